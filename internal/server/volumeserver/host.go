// Package volumeserver implements a node's role in one volume. On a data node, that is a replica of
// the data, a member of the volume's Raft group and, while the node leads, the server for the
// volume's clients. A witness only votes. The package owns the goroutines and sockets that the
// lower-level packages avoid.
//
// A Server consists of parts with one job each. A part has a field for every other part that it
// uses, and open.go connects them:
//
//   - Clients: listeners holds the addresses and accepts connections, connections tracks them,
//     kerberos and transportSecurity authenticate them, access decides on their rights, and
//     requests passes each NFS record through the rate limits to the gateway.
//     clientState and lockers manage the state that
//     clients hold, and namer names their files.
//   - The replica: heal.Healer repairs and fetches file data, damage tracks unreadable metadata,
//     checker compares the replicas, and space, peerSpace and intake keep disks from filling up.
//     reporter informs the leader.
//   - Leadership: leadership reacts to Raft events as package serving decides. While this node
//     leads, reconciler keeps the volume in line with its configuration, worker advances its
//     background work, and mover transfers leadership as package placement decides.
//
// What a volume can be served without is a feature, and lives outside this package. Package feature
// states what the server guarantees to them, and features.go has the server's side.
package volumeserver

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/resources"
	"holdfast/internal/cluster"
	"holdfast/internal/network/address"
	"holdfast/internal/network/forward"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/feature"
	"holdfast/internal/server/keyring"
	"holdfast/internal/server/monitor"
	"holdfast/internal/server/outage"
	"holdfast/internal/storage/store"
)

// Host is the interface that a volume's server needs from its process.
type Host interface {
	feature.Cluster
	// Confirm returns a cluster state that has every command that was acknowledged before the call.
	// It fails if a majority of the nodes does not confirm one within about a second.
	Confirm(ctx context.Context) (cluster.Confirmed, error)

	// Report records a failover report in the background, as soon as the cluster can accept it.
	Report(r cluster.Report)
	// Changed notifies watchers that this node's activity has changed.
	Changed()
	// Run runs f in the background. The server does not wait for it. ctx is done when the node
	// stops.
	Run(f func(ctx context.Context))
	// PeerAddresses returns the known IP addresses of the other nodes.
	PeerAddresses() []netip.Addr
	// NewReplica completes cfg, creates this node's member of the volume's group, and records the
	// membership.
	NewReplica(v *cluster.Volume, cfg replica.Config) (*replica.Replica, error)
	// ServeNodePort accepts clients at a port on the node's own address until ctx is done.
	ServeNodePort(ctx context.Context, port uint16, p forward.ProxyConfig)
	// Trash moves a directory aside for deletion.
	Trash(dir, name string) error
}

// Node identifies the node on which a server runs.
type Node struct {
	Number uint64
	Name   string
}

// Config configures a node's member of a volume.
type Config struct {
	Platform  platform.Platform
	Host      Host
	Node      Node
	Dir       string // the volume's directory
	Log       *slog.Logger
	Disk      *capacity.Disk
	Fast      *capacity.Disk       // holds the log and the metadata; nil if this replica has no fast part
	Transport *transport.Transport // nil for a volume that never has another member
	// Fail is called when the replica has failed. It must not block. The owner calls Stop
	// afterward.
	Fail func(error)

	// The remaining fields do not apply to witnesses.

	// OnFailure, if set, is called before Fail, and must not block either.
	OnFailure func(error)
	// Notices, if set, explains why former leaders have stopped.
	Notices *outage.Notices

	Network   *address.Host
	Neighbors *monitor.Neighbors
	Features  []feature.Plugin
	Keyring   *keyring.Ring
	// MaxConns limits the number of connected clients. InflightBytes limits the total size of their
	// unanswered requests.
	MaxConns, InflightBytes int
	SegmentBytes            int64 // log segment size
	Caches                  *Caches
	Metrics                 *metrics.Clients
	Meters                  *activity.Recorder
	// CPUShare, if not nil, says how much CPU the node has. It must not block.
	CPUShare func() resources.CPUShare
	// Volumes is the number of volumes on this node, which share the context's memory.Plan.
	Volumes int
	// CheckpointBytes, RetainBytes and RetainMaxBytes are passed to replica.Config.
	CheckpointBytes, RetainBytes, RetainMaxBytes int64
	// ScrubInterval is passed to heal.Config.
	ScrubInterval time.Duration
	// Wrap, if not nil, wraps the store.
	Wrap func(store.Store) store.Store
	// PreviousErr is the error from the previous attempt to open the volume.
	PreviousErr error
	// Begin is called whenever the replica's files have been opened, before its Raft member is
	// created. It lets the owner initialize files that have no Raft group yet, such as restored
	// ones.
	Begin func(f *ReplicaFiles) error
}

func (c *Config) parts() capacity.Parts { return capacity.Parts{Data: c.Disk, Fast: c.Fast} }
