package sim

import (
	"slices"

	"holdfast/internal/raft/core"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// pipeline is the state of the two stages in which a process applies entries. Time passes between
// them, so that reads, checkpoints, repairs, later entries and crashes meet unwritten file data.
// A process with a fast part writes that data in a third stage, after its replies.
type pipeline struct {
	executing, finishing, writing bool // the stage is scheduled or running
	unfinished                    []unfinishedEntry
	// writes counts the writes to objects. owed is what that count must reach
	// for the executed entries.
	writes, owed int
}

type unfinishedEntry struct {
	// lent is a copy of the entry that is invalidated when it is finished, because a real node
	// reuses the buffers of large entries. Simulated entries are too small to trigger that reuse.
	lent []byte
	owed int // pipeline.owed after this entry
}

// stageDelay draws the time that a stage takes.
func (sp *serverProcess) stageDelay() int64 {
	delay := sp.rng.between(5*usec, 200*usec)
	if sp.rng.chance(sp.world.faults.SlowApply / 2) {
		delay += sp.rng.Int64N(100 * msec)
	}
	return delay
}

// applyNext mirrors the replica's apply worker.
func (sp *serverProcess) applyNext() {
	if sp.pipeline.executing || len(sp.applies) == 0 {
		return
	}
	sp.pipeline.executing = true

	sp.onDisk(sp.stageDelay(), func() {
		if sp.failed != nil {
			return
		}

		work := sp.applies[0]
		sp.applies = slices.Delete(sp.applies, 0, 1)
		sp.runDiskWork(func() error { return sp.execute(work) }, func(err error) {
			sp.pipeline.executing = false
			if err != nil {
				sp.fatal(err)
				return
			}
			sp.finishSoon()
			sp.writeSoon()
			sp.applyNext()
		})
	})
}

func (sp *serverProcess) execute(work core.ApplyWork) (err error) {
	defer sp.catch()
	if err := sp.awaitSpace(work.Entries); err != nil {
		return err
	}
	return sp.manual.Execute(work)
}

// finishSoon mirrors the replica's finish worker.
func (sp *serverProcess) finishSoon() {
	// On a shared disk, the space that awaitSpace has found must be taken at once.
	if sp.node.shared != nil {
		sp.finish()
		return
	}
	if sp.pipeline.finishing {
		return
	}

	sp.pipeline.finishing = true
	sp.after(sp.stageDelay(), func() { sp.whenMoving(sp.finish) })
}

func (sp *serverProcess) finish() {
	sp.pipeline.finishing = false
	if sp.failed != nil {
		return
	}
	defer sp.catch()

	works, err := sp.manual.Finish()
	if err != nil {
		sp.fatal(err)
		return
	}
	sp.turn(func(member *core.Core, now int64) {
		for i := range works {
			member.ApplyDone(now, &works[i])
		}
	})
}

// hasFastPart draws whether the process behaves as one whose file data is on a slower disk than its
// log. A node can gain or lose that at each start. A shared disk has only one account of space.
func (sp *serverProcess) hasFastPart() bool {
	rng := sp.world.stream("fast part", sp.node.id, uint64(sp.node.starts))
	return sp.node.shared == nil && rng.chance(1.0/3)
}

// writeSoon mirrors the server's data writer, on a disk that pauses often.
func (sp *serverProcess) writeSoon() {
	if sp.volume == nil || sp.pipeline.writing || !sp.volume.Backlog.Lags() || sp.volume.Backlog.Bytes() == 0 {
		return
	}

	delay := sp.stageDelay()
	if sp.rng.chance(0.1) {
		delay += sp.rng.Int64N(50 * msec)
	}
	sp.pipeline.writing = true
	sp.after(delay, func() { sp.whenMoving(sp.write) })
}

func (sp *serverProcess) write() {
	sp.pipeline.writing = false
	if sp.failed != nil {
		return
	}
	defer sp.catch()

	if err := sp.volume.Backlog.WriteNext(); err != nil {
		sp.fatal(err)
		return
	}
	sp.writeSoon()
}

// writeBacklog does all that is left to writeSoon, for a check that reads the objects directly.
func (sp *serverProcess) writeBacklog() error {
	for sp.volume.Backlog.Lags() && sp.volume.Backlog.Bytes() > 0 {
		if err := sp.volume.Backlog.WriteNext(); err != nil {
			return err
		}
	}
	return nil
}

// Execute implements durable.Pipeline. It ends batches at random, so that no two replicas divide
// the log alike.
func (m machine) Execute(first uint64, entries [][]byte, onReply func(reply []byte) (more bool)) error {
	server := m.node.up
	stages := &server.pipeline
	if len(stages.unfinished) == 0 {
		stages.owed = stages.writes // A restart or a snapshot may have written too.
	}

	lent := make([][]byte, len(entries))
	for i, entry := range entries {
		lent[i] = m.mutateEntry(slices.Clone(entry))
	}

	var replies [][]byte
	auditedBefore, _ := m.AuditPosition()
	err := m.Volume.Execute(first, lent, func(reply []byte) bool {
		replies = append(replies, reply)
		more := onReply(reply)
		return more && server.rng.chance(0.8)
	})

	// Readers can see the entries from now on, and a crash may preserve them.
	for i, reply := range replies {
		index := first + uint64(i)
		if len(entries[i]) > 0 {
			server.world.oracle.applied(server, index, entries[i], reply)
		}
		stages.owed += m.inspectEffects(index, lent[i])
		stages.unfinished = append(stages.unfinished, unfinishedEntry{lent: lent[i], owed: stages.owed})
	}
	if err == nil {
		server.world.oracle.audited(server, m.Applied(), auditedBefore)
	}
	return err
}

// mutateEntry returns the entry as the run's mutation changes it, perhaps in place.
func (m machine) mutateEntry(entry []byte) []byte {
	switch m.node.world.cfg.Mutation {
	case FoldStalePatch:
		m.node.store.renewFolds(entry)
	case MisreadACL:
		return misreadACL(entry)
	}
	return entry
}

// Finish implements durable.Pipeline. It checks that no reply outruns its data, unless the process
// has a fast part.
func (m machine) Finish(index uint64) error {
	if err := m.Volume.Finish(index); err != nil {
		return err
	}

	stages := &m.node.up.pipeline
	entry := stages.unfinished[0]
	stages.unfinished = stages.unfinished[1:]
	clear(entry.lent)
	if stages.writes < entry.owed && !m.Backlog.Lags() {
		m.node.world.fail("node %d answers entry %d before it has written the data", m.node.id, index)
	}
	return nil
}

// inspectEffects returns the number of writes to objects that an executed entry has recorded. It
// also notes whether the entry is an append, which World.lose needs to know.
func (m machine) inspectEffects(index uint64, entry []byte) (writes int) {
	effects, _ := m.node.store.Mem.Get(schema.EffectsKey(index)) // most entries have none
	ops, err := content.DecodeOps(effects, entry)
	if err != nil {
		m.node.world.fail("node %d cannot read the effects of entry %d: %v", m.node.id, index, err)
	}

	var dry dryRun
	_ = content.Apply(ops, &dry, content.NoPacks{}) // a dryRun cannot fail
	if dry.appends {
		m.node.world.oracle.appends[index] = true
	}
	return dry.writes
}

// dryRun is a store that only observes the changes of one entry.
type dryRun struct {
	store.Store
	writes  int
	end     objectOffset // of the last write
	appends bool
}

func (d *dryRun) WriteObject(id uint64, off int64, data []byte) error {
	// Only an append begins within a block, because other writes put zeros before their data.
	continues := d.end == objectOffset{id: id, off: off}
	if off%content.BlockBytes != 0 && !continues {
		d.appends = true
	}

	d.writes++
	d.end = objectOffset{id: id, off: off + int64(len(data))}
	return nil
}

func (d *dryRun) ShareObject(id uint64, off int64, data []byte, _ string) error {
	return d.WriteObject(id, off, data)
}

func (*dryRun) TruncateObject(uint64, int64) error        { return nil }
func (*dryRun) PunchObject(uint64, int64, int64) error    { return nil }
func (*dryRun) AllocateObject(uint64, int64, int64) error { return nil }
func (*dryRun) RemoveObject(uint64) error                 { return nil }

// countingStore keeps pipeline.writes.
type countingStore struct {
	store.Store
	server *serverProcess
}

func (s countingStore) WriteObject(id uint64, off int64, data []byte) error {
	if s.server.world.cfg.Mutation == WriteLate {
		kept := slices.Clone(data)
		s.server.after(usec, func() { _ = s.Store.WriteObject(id, off, kept) })
		return nil
	}

	s.server.pipeline.writes++
	return s.Store.WriteObject(id, off, data)
}

func (s countingStore) ShareObject(id uint64, off int64, data []byte, path string) error {
	s.server.pipeline.writes++
	return s.Store.ShareObject(id, off, data, path)
}
