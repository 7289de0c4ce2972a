package replica

import (
	"time"

	"go.etcd.io/raft/v3"
)

// DefaultDiskTimeout is how long a leader's disk may do nothing, with work waiting for it, before
// another member takes over.
const DefaultDiskTimeout = time.Second

// ownDisk is what a replica knows of its own disk and state machine: what it gave them to do, and
// when they last got anything done. A disk that hangs says nothing, neither an error nor an end.
type ownDisk struct {
	appends, applies, reads busy
	took                    int64 // how long the last write took
	usual                   int64 // the mean of what writes take, in which the last eight count most
}

// busy is a queue of work that is being done in order.
type busy struct {
	works int
	moved int64 // when something was finished last, or work came after there was none
}

func (b *busy) begin(now int64, works int) {
	if b.works == 0 {
		b.moved = now
	}
	b.works += works
}

func (b *busy) end(now int64) {
	b.works--
	b.moved = now
}

// stands returns for how long nothing was finished although there was work.
func (b *busy) stands(now int64) int64 {
	if b.works == 0 {
		return 0
	}
	return max(0, now-b.moved)
}

// stands returns for how long the disk or the state machine has finished nothing although there was
// work.
func (d *ownDisk) stands(now int64) int64 {
	return max(d.appends.stands(now), d.applies.stands(now), d.reads.stands(now))
}

// wrote notes that a write is done. Several may be told at the same moment that were one.
func (d *ownDisk) wrote(now int64) {
	if took := d.appends.stands(now); took > 0 {
		// One write that hung does not make a slow disk: an idle one would be taken for it for
		// long.
		d.usual += (min(took, max(d.took, int64(time.Second))) - d.usual) / 8
		d.took = took
	}
	d.appends.end(now)
}

// forgive takes off a time in which this replica itself stood still.
func (d *ownDisk) forgive(ns int64) {
	d.appends.moved += ns
	d.applies.moved += ns
	d.reads.moved += ns
}

// AppendMoves and ApplyMoves tell that a part of the work that is being done is finished: one write
// of many, or one entry.
func (c *Core) AppendMoves(now int64) { c.disk.appends.moved = max(c.disk.appends.moved, now) }

// ApplyMoves is AppendMoves for the state machine.
func (c *Core) ApplyMoves(now int64) { c.disk.applies.moved = max(c.disk.applies.moved, now) }

// diskHangs reports whether the disk has stood still for half the time after which a leader gives
// up its lead: then this replica does not campaign, and tells the leader not to choose it. So where
// all disks are slow at once, the others say so before the leader looks for one of them.
func (c *Core) diskHangs() bool { return c.disk.stands(c.now) >= int64(c.cfg.DiskTimeout)/2 }

// leadsHung reports whether this replica leads and cannot do anything with it because its own disk
// hangs.
func (c *Core) leadsHung() bool {
	return c.rn != nil && c.state.role == raft.StateLeader && c.diskHangs()
}

// easyEntries is how many entries a follower at ease may have left to apply. Those of a leader that
// is lost are done long before another can be elected.
const easyEntries = 32

// atEase reports whether nobody waits for this replica to apply: it follows a leader, and keeps up.
func (c *Core) atEase() bool {
	return c.state.role == raft.StateFollower && c.state.lead != 0 && !c.install.active && c.last <= c.applied+easyEntries
}

// progress is what the Core was told of the workers' progress.
type progress struct {
	written, executed uint64
	installed         int64
}

// noteProgress tells the Core what the workers have got done of works that are not finished.
func (r *Replica) noteProgress(now int64) {
	p := progress{r.written.Load(), r.executed.Load(), r.installedBytes.Load()}
	if p.written != r.moved.written {
		r.core.AppendMoves(now)
	}
	if p.executed != r.moved.executed {
		r.core.ApplyMoves(now)
	}
	if p.installed != r.moved.installed {
		r.core.InstallMoves(now)
	}
	r.moved = p
}
