package volumeserver

import (
	"cmp"
	"context"
	"path/filepath"

	"holdfast/internal/base/buffers"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/volume"
)

// openReplica creates this node's member of the volume's Raft group.
func (s *Server) openReplica(v *cluster.Volume, c *Config) error {
	link := volumeLink{space: s.peerSpace}
	var others replica.Transport = &link
	if c.Transport == nil {
		others = noTransport{}
	}
	// A member that returns must apply the log whether it fits or not, and may have only its
	// reserve free. After a snapshot, it fetches only what fits.
	retain := min(int64(v.Spec.Reserve/2), replica.DefaultRetainMaxBytes)
	r, err := newMember(v, c, s.fullDisk.waiter, replica.Config{
		Log: drainingLog{learnerLog{s.fullDisk.waiter.Log(s.wal), s.intake}, s.files.ahead}, StateMachine: machine{stateMachine{s.volume}, s.intake, s.worker}, Transport: others, Applied: s.applied, Sender: volume.Sender, Event: s.event, Logger: s.log,
		Reuse: buffers.Put, Incomplete: s.healer.Incomplete, MayBuffer: volume.MayBuffer, LossEntry: lossEntry, Boot: c.Platform.Boot(),
		// The real limit on in-flight requests is enforced by the RPC server, which gives each
		// address a share.
		QueueBytes:      2 * int64(c.InflightBytes),
		CheckpointBytes: c.CheckpointBytes, RetainBytes: cmp.Or(c.RetainBytes, min(retain, replica.DefaultRetainBytes)), RetainMaxBytes: cmp.Or(c.RetainMaxBytes, retain),
	})
	if err != nil {
		return err
	}
	*s.replica = r
	s.setDurability(&v.Spec)
	if c.Transport != nil {
		link.Group = c.Transport.Join(uint64(v.ID), v.MemberID(s.node.Number), receiver{r.Replica, s.intake})
		s.group = link.Group
	}
	return nil
}

// newMember creates this node's member of a volume's group, whose files are written through p.
func newMember(v *cluster.Volume, c *Config, p *capacity.Waiter, cfg replica.Config) (Member, error) {
	cfg.Meta = p.Meta(durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(c.Dir, MetaFile)})
	cfg.Fatal = p.Fail
	cfg.Clock, cfg.Seed = c.Platform, c.Platform.Random()
	r, err := c.Host.NewReplica(v, cfg)
	if err != nil {
		return Member{}, err
	}
	return Member{r}, nil
}

// groupLink connects a group to the other nodes. It is filled in after the replica is created,
// because joining the transport requires the replica. That is safe because the replica sends
// nothing before it is started.
type groupLink struct{ *transport.Group }

// applied is called for each entry that was applied.
func (s *Server) applied(index uint64, entry, reply []byte, more bool) {
	if len(entry) > 0 && volume.EntryKind(entry[0]) == volume.EntryMark {
		s.checker.marked(index, entry)
	}
	s.requests.applying.Store(index)
	s.gate.Applied(entry, reply, more)
	if !more {
		s.worker.applied()
		s.inheritance.applied()
		s.changes.Signal()
	}
}

// caches reports whether clients may soon read the data that this replica writes.
func (s *Server) caches() bool { return s.replica.Replica == nil || s.replica.Serving() }

// raft is the gateway's view of the Raft group.
type raft struct {
	ctx     context.Context
	replica *Member
}

func (r *raft) ServingTerm() uint64 { return r.replica.ServingTerm() }

func (r *raft) Propose(entry []byte) error { return r.replica.Propose(r.ctx, entry) }

// stateMachine adapts a volume to Raft's state machine interface.
type stateMachine struct{ *volume.Volume }

// Snapshot implements durable.StateMachine.
func (m stateMachine) Snapshot(since uint64) (durable.Snapshot, error) {
	s, err := m.Volume.Image(since)
	if err != nil {
		return nil, err
	}
	return snapshot{s}, nil
}

// ResumeSnapshot implements durable.Resumer.
func (m stateMachine) ResumeSnapshot(point []byte) (durable.Snapshot, error) {
	s, err := m.Volume.ResumeImage(point)
	if err != nil {
		return nil, err
	}
	return snapshot{s}, nil
}

var _ durable.Resumer = machine{}

// machine is the state machine of a server's replica, with checks for disk space.
type machine struct {
	stateMachine
	in     *intake
	worker *worker
}

// snapshot adapts a volume's snapshot to Raft's interface.
type snapshot struct{ *volume.Image }

func (s snapshot) Index() uint64 { return s.Image.Index }
