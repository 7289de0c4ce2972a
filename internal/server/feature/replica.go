package feature

import (
	"context"
	"log/slog"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/server/capacity"
	"holdfast/internal/volume"
	"holdfast/internal/volume/filedata"
)

// Replica is a feature's handle on one replica of a volume. It is safe for concurrent use, and its
// fields never change.
type Replica struct {
	Server

	// ID and Name identify the volume, and Node and NodeName this node.
	ID       uint32
	Name     string
	Node     uint64
	NodeName string
	// Dir is the replica's directory. What a feature keeps there is deleted with the replica.
	Dir string

	// Volume is for reading; changes go through Exec. It is open during Run, Lead and Go. Other
	// code, such as a route, must read it inside Use or ReadAsLeader.
	Volume *volume.Volume
	// Spec returns the volume's current settings, which must not be modified.
	Spec func() *config.VolumeSpec
	// TimeZone returns the current time zone of schedules.
	TimeZone func() *time.Location
	// Now reads the wall clock.
	Now func() time.Time
	Log *slog.Logger

	Cluster Cluster
	Space   Space
}

// Server is what the server of a volume does for its features.
type Server interface {
	// Go runs f in a goroutine that the server waits for when it stops. It is for Run, Prepare and
	// Lead, and f must return when their context is done.
	Go(f func())
	// Use keeps the replica open while it calls f. Closing the replica cancels f's context.
	Use(ctx context.Context, f func(ctx context.Context) error) error
	// ReadAsLeader is like Use, but fails with gateway.ErrNotServing unless the replica has all
	// acknowledged changes when f begins.
	ReadAsLeader(ctx context.Context, f func(ctx context.Context, v *volume.Volume) error) error

	// ConfirmSpec returns nil once Replica.Spec is at least as new as every change that was
	// acknowledged before the call. Whatever deletes by the settings calls it first, reads them
	// afterward, and postpones its work if it fails.
	ConfirmSpec(ctx context.Context) error
	// HasLease reports whether this node is the leader and holds the lease.
	HasLease() bool
	// IsServing reports whether this node is the leader, holds the lease, and admits clients.
	IsServing() bool

	// Exec proposes an entry, and returns its outcome once it is applied.
	Exec(ctx context.Context, kind volume.EntryKind, payload []byte) error
	// TryExec is like Exec, but fails instead of waiting if the log has no room.
	TryExec(ctx context.Context, kind volume.EntryKind, payload []byte) error
	// TryExecAll is like TryExec for several entries; see gateway.Gateway.ExecAll.
	TryExecAll(ctx context.Context, kind volume.EntryKind, payloads [][]byte) (int, error)

	// ReportFault puts a fault in the status, until it is called for that subject with a nil error.
	ReportFault(kind api.FaultKind, subject string, err error)

	// Repair replaces the blocks that a read has found damaged with those of another replica.
	Repair(ctx context.Context, damage *filedata.BlockError) error
	// Completeness says up to when the replica has all writes, or why it cannot be used.
	Completeness() api.LastCopy
	// OwnerID asks the name service for the ID of a user or a group that NFSv4 names.
	OwnerID(ctx context.Context, name string, group bool) (id uint32, ok bool)
	// Receiving returns the transfer that any Receiver is running for a dataset, or "".
	Receiving(path string) cause.Transfer
}

// Cluster connects a replica to the rest of the cluster.
type Cluster interface {
	// State returns this node's view of the cluster state, which may be arbitrarily old. The
	// volume's settings come from Replica.Spec instead.
	State() *cluster.State
	// Do executes a cluster command on behalf of a user, and returns when this node has applied it.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
	// AgreedTime returns a time that the clocks of a majority of the nodes have reached.
	AgreedTime(ctx context.Context) (time.Time, error)
	// MajorityTime returns the time on which a majority of the nodes agrees, if this node's clock
	// differs from it. Schedules then go by that time.
	MajorityTime(ctx context.Context) (_ time.Time, outvoted bool)
	// Note records an event in the background, as soon as the cluster can accept it.
	Note(e event.Event)
	// Peer returns a client for another node's API.
	Peer(node uint64) (*peerapi.Client, error)
}

// Space describes the room on a volume's disks.
type Space interface {
	// BelowReserve measures this replica's disk, and reports whether less than the reserve is free.
	BelowReserve() bool
	// Lacks returns the bytes that must be freed to end an alert about space, or 0.
	Lacks() uint64
	// Headroom returns the bytes by which clients can still make the volume grow. writesWait means
	// that their overwrites are waiting for space, because snapshots or clones share the blocks.
	Headroom() (bytes uint64, writesWait bool)
	// Guard returns a guard that keeps a feature's own files from filling this replica's disk.
	Guard() *capacity.Guard
}
