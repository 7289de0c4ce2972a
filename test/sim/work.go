package sim

import (
	"context"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
	"holdfast/internal/volume"
)

// writeNext mirrors the replica's append worker. All queued work goes into one write, which takes
// simulated time.
func (l *serverProcess) writeNext() {
	if len(l.writing) > 0 || len(l.appends) == 0 {
		return
	}
	l.writing = l.appends
	l.appends = nil
	d := l.rng.between(40*usec, 600*usec)
	if l.n.slowDisk > 0 {
		d += l.rng.Int64N(l.n.slowDisk)
	}
	l.onDisk(d, func() {
		if l.failed != nil {
			return
		}
		works := l.writing
		l.runDiskWork(func() error { return l.store(works) }, func(err error) {
			if err != nil {
				l.fatal(err)
				return
			}
			l.writing = nil
			l.turn(func(member *core.Core, now int64) {
				for i := range works {
					member.AppendDone(now, &works[i])
				}
			})
		})
	})
}

func (l *serverProcess) store(works []core.AppendWork) (err error) {
	defer l.catch()
	if i := slices.IndexFunc(works, func(w core.AppendWork) bool { return len(w.Entries) > 0 }); i >= 0 {
		l.proven = works[i].Entries[0].Index - 1
	}
	return l.manual.Append(works)
}

// applyNext mirrors the replica's apply worker.
func (l *serverProcess) applyNext() {
	if l.applying || len(l.applies) == 0 {
		return
	}
	l.applying = true
	d := l.rng.between(5*usec, 200*usec)
	if l.rng.chance(l.w.faults.SlowApply) {
		d += l.rng.Int64N(100 * msec)
	}
	l.onDisk(d, func() {
		if l.failed != nil {
			return
		}
		work := l.applies[0]
		l.applies = slices.Delete(l.applies, 0, 1)
		l.runDiskWork(func() error { return l.apply(work.Entries) }, func(err error) {
			l.applying = false
			if err != nil {
				l.fatal(err)
				return
			}
			l.turn(func(member *core.Core, now int64) { member.ApplyDone(now, &work) })
		})
	})
}

func (l *serverProcess) apply(entries []raftpb.Entry) (err error) {
	defer l.catch()
	if err := l.awaitSpace(entries); err != nil {
		return err
	}
	return l.manual.Apply(entries)
}

// applied is called with each applied entry and its reply.
func (l *serverProcess) applied(index uint64, entry, reply []byte, more bool) {
	l.w.oracle.applied(l, index, entry, reply)
	l.serve.applying = index
	l.gate.Applied(entry, reply, more)
	l.serve.applying = 0
	l.recall(false)
	if volume.EntryKind(entry[0]) == volume.EntryLoss {
		l.checkUndamaged()
	}
	if isMark(entry) {
		l.digestMark(index)
	}
}

// checkpoint mirrors the replica's checkpoint worker.
func (l *serverProcess) checkpoint() {
	d := l.rng.between(200*msec, 2*sec)
	if l.w.faults.EagerCheckpoints {
		d /= 10
	}
	l.after(d, l.checkpoint)
	l.checkpointNow()
}

func (l *serverProcess) checkpointNow() {
	if l.failed != nil || l.n.hangs() || l.installing() || l.manual.Core.Status(l.n.clock()).Role == core.RoleBlank {
		return
	}
	if l.diskShare.checkpointing {
		return
	}
	l.w.note("checkpoint", l.n.id)
	l.diskShare.checkpointing = true
	was := l.checkpointed()
	l.runDiskWork(func() (err error) {
		defer l.catch()
		return l.manual.Checkpoint(context.Background(), l.n.clock())
	}, func(err error) {
		l.diskShare.checkpointing = false
		if err != nil {
			l.fatal(err)
		} else if l.n.shared != nil && l.checkpointed() != was {
			l.after(msec, l.watchSpace)
		}
	})
}

func (l *serverProcess) installing() bool { return l.manual.Core.Status(l.n.clock()).Installing }
