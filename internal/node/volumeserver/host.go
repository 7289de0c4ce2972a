// Package volumeserver is a node's part in one volume: a copy of its data, its member of the
// volume's raft group, and, while it leads, the server of the volume's clients; or the witness,
// which only votes. It owns the goroutines and sockets that the packages below do without.
//
// Requests come by Handle, which takes each NFS record to the gateway. What raft says comes by
// event; package serving decides what follows from it. While this node leads, govern keeps the
// volume as it is configured, and the placer transfers leadership when package placement says so.
package volumeserver

import (
	"context"
	"log/slog"
	"net/netip"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/cluster"
	"holdfast/internal/network/address"
	"holdfast/internal/network/forward"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/monitor"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/wal"
)

// Host is what the server of a volume needs of the process that it is in.
type Host interface {
	// State returns the cluster's state as far as this node knows it.
	State() *cluster.State
	// Do has the cluster execute a command for somebody, and returns when this node has applied it.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
	// Note writes an event, in the background, when the cluster can.
	Note(e cluster.Event)
	// Changed tells those who follow what this node does that something is not as it was.
	Changed()
	// Run runs f beside the server, which does not wait for it. ctx ends with the node.
	Run(f func(ctx context.Context))
	// Peer returns a client of another node's API.
	Peer(node uint64) (*api.Client, error)
	// PeerAddresses returns the IP addresses of the other nodes, as far as they are known.
	PeerAddresses() []netip.Addr
	// NewReplica makes this node's member of the volume's group, with what cfg lacks, and writes
	// down that it has one.
	NewReplica(v *cluster.Volume, cfg replica.Config) (*replica.Replica, error)
	// ServeNodePort accepts clients at a port of the node's own address until ctx ends.
	ServeNodePort(ctx context.Context, port uint16, p forward.ProxyConfig)
	// Logs returns the figures of the logs of all volumes that share the disk.
	Logs() []wal.Stats
	// Trash puts a folder aside, to be deleted.
	Trash(dir, name string) error
}

// Node is the node that a server is at.
type Node struct {
	Number uint64
	Name   string
}

// Config is what a node's part in a volume works with.
type Config struct {
	Host      Host
	Node      Node
	Dir       string // the volume's own
	Log       *slog.Logger
	Disk      *capacity.Disk
	Transport *transport.Transport // nil for a volume that never has another member
	// Fail is told when the replica has failed. It must not block; the owner calls Stop afterwards.
	Fail func(error)

	// What follows is not for witnesses.

	Network    *address.Host
	Neighbours *monitor.Neighbours
	// MaxConns is how many clients may be connected, and InflightBytes how much their requests may
	// take that are not answered yet.
	MaxConns, InflightBytes int
	SegmentBytes            int64 // of the log
	Caches                  *Caches
	Metrics                 *metrics.Clients
	// CheckpointBytes, RetainBytes and RetainMaxBytes are replica.Config's.
	CheckpointBytes, RetainBytes, RetainMaxBytes int64
	// Wrap is put around the store, if it is not nil.
	Wrap func(store.Store) store.Store
	// Failed is why the volume could not be opened the last time.
	Failed error
	// Begin makes what a copy begins with that has files, but no group yet.
	Begin func(f *CopyFiles) error
}
