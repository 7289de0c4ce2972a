package volumeserver

import (
	"cmp"
	"context"
	"path/filepath"
	"sync/atomic"
	"time"

	"holdfast/internal/base/buffers"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/volume"
)

// openReplica creates this node's member of the volume's Raft group.
func (s *Server) openReplica(vol *cluster.Volume, cfg *Config) error {
	link := volumeLink{space: s.peerSpace}
	var others replica.Transport = &link
	if cfg.Transport == nil {
		others = noTransport{}
	}

	// A member that returns must apply the log whether it fits or not, and may have only its
	// reserve free. After a snapshot, it fetches only what fits.
	plan := memory.From(s.ctx)
	retain := min(int64(vol.Spec.Reserve/2), int64(plan.RetainedLog(replica.DefaultRetainMaxBytes, cfg.Volumes)))
	s.volume.Backlog.AllowRedo(s.readEntry)
	log := drainingLog{
		learnerLog: learnerLog{Log: s.fullDisk.metadata.WrapLog(s.wal), intake: s.intake, disk: s.metadataPace()},
		writer:     s.dataWriter,
	}
	member, err := newMember(vol, cfg, s.fullDisk.metadata, replica.Config{
		Log:            log,
		StateMachine:   &machine{stateMachine: stateMachine{Volume: s.volume}, intake: s.intake, worker: s.worker},
		Transport:      others,
		Applied:        s.applied,
		Sender:         volume.Sender,
		Event:          s.event,
		Logger:         s.log,
		Reuse:          buffers.Put,
		Incomplete:     s.healer.Incomplete,
		SharesFullDisk: cfg.parts().SharesFullDisk,
		MayBuffer:      volume.MayBuffer,
		LossEntry:      lossEntry,
		Boot:           cfg.Platform.Boot(),
		// The RPC server enforces InflightBytes, and divides it among the clients' addresses.
		// Raft's queue is larger, so that it is not the limit that clients meet.
		QueueBytes:      2 * int64(cfg.InflightBytes),
		InflightBytes:   uint64(plan.RaftWindow(core.DefaultInflightBytes)),
		ApplyBytes:      uint64(plan.PerVolume(core.DefaultApplyBytes, cfg.Volumes)),
		Memory:          plan.Appends,
		Owner:           memory.Owner{Group: vol.ID},
		CheckpointBytes: cfg.CheckpointBytes,
		RetainBytes:     cmp.Or(cfg.RetainBytes, min(retain, replica.DefaultRetainBytes)),
		RetainMaxBytes:  cmp.Or(cfg.RetainMaxBytes, retain),
		CatchUpEntries:  uint64(plan.CatchUpEntries(cfg.Volumes)),
	})
	if err != nil {
		return err
	}

	*s.replica = member
	s.setDurability(&vol.Spec)
	if cfg.Transport != nil {
		handler := receiver{Replica: member.Replica, intake: s.intake}
		link.Group = cfg.Transport.Join(uint64(vol.ID), vol.MemberID(s.node.Number), handler)
		s.group = link.Group
	}
	return nil
}

// newMember creates this node's member of a volume's group, whose files are written through waiter.
func newMember(vol *cluster.Volume, cfg *Config, waiter *capacity.Waiter, raft replica.Config) (Member, error) {
	logDir, err := fastpart.Locate(cfg.Dir)
	if err != nil {
		return Member{}, err
	}

	raft.Meta = waiter.WrapMeta(durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(logDir, MetaFile)})
	raft.Fatal = waiter.Fail
	raft.Clock = cfg.Platform
	raft.Seed = cfg.Platform.Random()

	member, err := cfg.Host.NewReplica(vol, raft)
	if err != nil {
		return Member{}, err
	}
	return Member{Replica: member}, nil
}

// groupLink connects a group to the other nodes. It is filled in after the replica is created,
// because joining the transport requires the replica. That is safe because the replica sends
// nothing before it is started.
type groupLink struct{ *transport.Group }

// applied is called for each entry that was applied. more means that another one follows at once,
// so the waiting goroutines are woken only after the last.
func (s *Server) applied(index uint64, entry, reply []byte, more bool) {
	if len(entry) > 0 && volume.EntryKind(entry[0]) == volume.EntryMark {
		s.checker.handleMark(index, entry)
	}

	if len(entry) > 0 && volume.EntryKind(entry[0]) == volume.EntrySettings {
		wait.Notify(s.settings.carriedChanged)
	}

	s.requests.replyIndex.Store(index) // for logSlow, which the reply may cause
	s.gate.Applied(entry, reply, more)
	if !more {
		s.worker.applied()
		s.inheritance.applied()
		s.changes.Signal()
	}
}

// cachesWrites reports whether clients may soon read the data that this replica writes. That is so
// on the leader, and is assumed while the replica is being opened.
func (s *Server) cachesWrites() bool { return s.replica.Replica == nil || s.replica.Serving() }

// cachesBulk is like cachesWrites for the bulk of a log entry, but excepts long streams.
func (s *Server) cachesBulk(entry []byte) bool {
	return s.cachesWrites() && !s.streams.add(time.Now(), volume.Sender(entry), len(entry))
}

// gatewayRaft is the gateway's view of the Raft group.
type gatewayRaft struct {
	ctx     context.Context
	replica *Member
}

// ServingTerm implements gateway.Raft.
func (r *gatewayRaft) ServingTerm() uint64 { return r.replica.ServingTerm() }

// Propose implements gateway.Raft.
func (r *gatewayRaft) Propose(entry []byte) error { return r.replica.Propose(r.ctx, entry) }

// stateMachine adapts a volume to Raft's state machine interface.
type stateMachine struct{ *volume.Volume }

// Snapshot implements durable.StateMachine.
func (m stateMachine) Snapshot(since uint64) (durable.Snapshot, error) {
	image, err := m.Volume.Image(since)
	if err != nil {
		return nil, err
	}
	return snapshot{Image: image}, nil
}

// ResumeSnapshot implements durable.Resumer.
func (m stateMachine) ResumeSnapshot(point []byte) (durable.Snapshot, error) {
	image, err := m.Volume.ResumeImage(point)
	if err != nil {
		return nil, err
	}
	return snapshot{Image: image}, nil
}

var (
	_ durable.Resumer  = (*machine)(nil)
	_ durable.Pipeline = (*machine)(nil)

	_ durable.MeasuredSnapshot = snapshot{}
)

// machine is the state machine of a server's replica, with checks for disk space.
type machine struct {
	stateMachine
	intake *intake
	worker *worker
	// executeNS is the time spent in Execute that no entry has been charged for yet.
	executeNS atomic.Int64
}

// snapshot adapts a volume's snapshot to Raft's interface.
type snapshot struct{ *volume.Image }

// Index implements durable.Snapshot.
func (s snapshot) Index() uint64 { return s.Image.Index }

// readEntry implements txn.EntryReader.
func (s *Server) readEntry(index uint64) ([]byte, error) {
	entries, err := s.wal.Entries(index, index+1, 0 /* maxBytes */)
	if err != nil {
		return nil, err
	}
	return entries[0].Data, nil
}
