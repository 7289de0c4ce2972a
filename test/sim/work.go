package sim

import (
	"context"
	"slices"

	"holdfast/internal/raft/core"
	"holdfast/internal/volume"
)

// writeNext mirrors the replica's append worker. All queued work goes into one write, which takes
// simulated time.
func (sp *serverProcess) writeNext() {
	if len(sp.writing) > 0 || len(sp.appends) == 0 {
		return
	}

	sp.writing = sp.appends
	sp.appends = nil

	delay := sp.rng.between(40*usec, 600*usec)
	if sp.node.slowDisk > 0 {
		delay += sp.rng.Int64N(sp.node.slowDisk)
	}

	sp.onDisk(delay, func() {
		if sp.failed != nil {
			return
		}

		works := sp.writing
		sp.runDiskWork(func() error { return sp.store(works) }, func(err error) {
			if err != nil {
				sp.fatal(err)
				return
			}

			sp.writing = nil
			sp.turn(func(member *core.Core, now int64) {
				for i := range works {
					member.AppendDone(now, &works[i])
				}
			})
		})
	})
}

// store writes to the log, and records where the write begins; see provenPacks.
func (sp *serverProcess) store(works []core.AppendWork) (err error) {
	defer sp.catch()

	hasEntries := func(work core.AppendWork) bool { return len(work.Entries) > 0 }
	if i := slices.IndexFunc(works, hasEntries); i >= 0 {
		sp.proven = works[i].Entries[0].Index - 1
	}
	return sp.manual.Append(works)
}

// applied is called with each applied entry and its reply.
func (sp *serverProcess) applied(index uint64, entry, reply []byte, more bool) {
	// simConn.Reply takes a reply that is sent meanwhile as the acknowledgment of this entry.
	sp.serve.applying = index
	sp.gate.Applied(entry, reply, more)
	sp.serve.applying = 0

	sp.recall(false /* again */)
	if volume.EntryKind(entry[0]) == volume.EntryLoss {
		sp.checkUndamaged()
	}
	if isMark(entry) {
		sp.digestMark(index)
	}
}

// checkpoint mirrors the replica's checkpoint worker.
func (sp *serverProcess) checkpoint() {
	delay := sp.rng.between(200*msec, 2*sec)
	if sp.world.faults.EagerCheckpoints {
		delay /= 10
	}
	sp.after(delay, sp.checkpoint)
	sp.checkpointNow()
}

// checkpointNow starts a checkpoint if the replica is able to and none is in progress.
func (sp *serverProcess) checkpointNow() {
	if sp.failed != nil || sp.node.hangs() || sp.installing() {
		return
	}
	if sp.raftStatus().Role == core.RoleBlank || sp.diskShare.checkpointing {
		return
	}

	sp.world.note("checkpoint", sp.node.id)
	sp.diskShare.checkpointing = true
	was := sp.checkpointed()
	sp.runDiskWork(func() (err error) {
		defer sp.catch()
		return sp.manual.Checkpoint(context.Background(), sp.node.clock())
	}, func(err error) {
		sp.diskShare.checkpointing = false
		if err != nil {
			sp.fatal(err)
		} else if sp.node.shared != nil && sp.checkpointed() != was {
			sp.after(msec, sp.watchSpace) // the checkpoint may have freed part of the log
		}
	})
}

func (sp *serverProcess) installing() bool { return sp.manual.Core.Status(sp.node.clock()).Installing }
