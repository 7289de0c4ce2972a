package replicas

import (
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/disk"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
)

// replica runs the state machine of state.go. Its goroutine owns all fields that do not synchronize
// themselves; others see only what it publishes.
//
// While the replica is open, that goroutine makes no call on a disk, so that it can always hand
// new settings to the member, and close it. Any work on disks is then done in the background.
type replica struct {
	manager *Manager
	id      uint32 // of the Raft group

	woken     chan struct{}
	published atomic.Pointer[report]
	// settledIn is the last of the Manager's rounds after which nothing was left to do.
	settledIn atomic.Uint64
	ended     chan struct{}

	// seen is the cluster state on which the present step is based. vol is the volume in it, or nil
	// if that has been deleted.
	seen       *view
	vol        *cluster.Volume
	assignment assignment
	log        *slog.Logger

	// phase is the state, except that it is closed in place of absent, which the ledger tells.
	phase state
	// member is nil unless the replica is open.
	member Member
	// place is where the files were when the replica was last opened, or failed to open.
	place place
	// err is why the replica has stopped, or failed to open.
	err error
	// stoppedAt is when it entered the state stopping. stoppedWithDisk means that its disk went out
	// of use, so that it need not pause once the disk is back.
	stoppedAt       time.Time
	stoppedWithDisk bool
	// outOfSpace is set from a request to give up a partial copy until the replica closes.
	outOfSpace bool
	// wasEmpty means that the replica had no data, or only part of a full copy, when it was closed.
	wasEmpty bool
	// discardErr is why the last attempt to discard the replica has failed.
	discardErr error
	// leftoverIsStuck means that the last attempt to dispose of the leftover has failed.
	leftoverIsStuck atomic.Bool
	// endStall ends the call of disk.Disk.Await for a member that makes no progress. It may be nil.
	endStall func()

	// wanted is the move that the replica needs, or nil. refusal says why it cannot have one.
	wanted  route
	refusal string
	move    *move
	retry   moveRetry
	// abandoned has the disks with staging directories from which no move will continue.
	abandoned []*disk.Disk
	// hasJustMoved is set from commitMove until the replica is opened again.
	hasJustMoved bool

	// working has a channel for each disk on which background work may delete the replica's
	// directory, by the disk's name. It is closed when that work has ended.
	working map[string]chan struct{}
}

// report is what a replica tells others. It is never modified.
type report struct {
	state      state
	assignment assignment
	member     Member
	// err is why the replica has failed or cannot be opened.
	err        error
	move       *move
	refusal    string
	discardErr error
}

func newReplica(manager *Manager, id uint32) *replica {
	r := &replica{
		manager: manager,
		id:      id,
		woken:   make(chan struct{}, 1),
		ended:   make(chan struct{}),
		log:     manager.cfg.Log.With("id", id),
		phase:   closed,
		working: map[string]chan struct{}{},
	}
	r.published.Store(&report{state: r.state()})
	return r
}

// wake makes the replica consider its next step. It never blocks.
func (r *replica) wake() { wait.Notify(r.woken) }

// run takes steps until the replica is no longer needed, or the node stops.
func (r *replica) run() {
	defer close(r.ended)
	for wait.For(r.manager.ctx, r.woken) == nil {
		round := r.manager.rounds.Load()
		if ended := r.advance(); ended {
			return
		}
		r.settledIn.Store(round)
		r.manager.settled.Signal()
	}
}

// advance takes steps until none is left, and reports whether the replica has ended.
func (r *replica) advance() (ended bool) {
	var tried steps
	for r.manager.ctx.Err() == nil {
		f := r.observe()
		f.tried = tried

		switch chosen := next(f); chosen {
		case stepIdle:
			r.publish(r.obstacle(f))
			r.configure()
			return false
		case stepEnd:
			if r.manager.remove(r, r.seen) {
				return true
			}
		default:
			if again := r.take(chosen); !again {
				tried = tried.with(chosen)
			}
			r.publish(nil /* obstacle */)
		}
	}
	return false
}

// take takes a step. It returns false if the step must not be taken again before the next waking.
func (r *replica) take(chosen step) (again bool) {
	switch chosen {
	case stepOpen:
		return r.open()
	case stepDiscard:
		return r.discard()
	case stepForget:
		return r.forget()
	case stepDropLeftover:
		r.dropLeftover()
		return false // its outcome is not known yet
	case stepDropStaging:
		r.dropStaging()
		return false // likewise
	case stepDropRecord:
		r.dropRecord()
		return false // likewise
	case stepClose:
		r.close()
	case stepStop:
		r.stop()
	case stepFinishStop:
		r.finishStop()
	case stepYield:
		r.yield()
	case stepPlanMove:
		r.planMove()
	case stepStartMove:
		r.startMove()
	case stepCommitMove:
		r.commitMove()
	case stepRetryMove:
		r.retryMove(r.move.err, r.move.retryDelay())
	case stepCancelMove:
		r.cancelMove()
	}
	return true
}

func (r *replica) state() state {
	_, recorded := r.manager.cfg.Ledger.Get(uint64(r.id))
	if hasNoOpenFiles := r.phase == closed || r.phase == yielded; hasNoOpenFiles && !recorded {
		return absent
	}
	return r.phase
}

// observe gathers the facts, without waiting for any disk.
func (r *replica) observe() facts {
	m := r.manager
	r.see(m.latest.Load())

	f := facts{state: r.state(), assignment: m.assignmentIn(r.seen, r.id)}
	saved := m.saved.Load()
	f.saved = saved != nil && m.assignmentIn(saved, r.id) == unassigned
	if f.assignment == assigned {
		f.awaitsFormer = m.awaitsFormer(r.vol)
	}

	for name, ended := range r.working {
		if wait.Ended(ended) {
			delete(r.working, name)
		}
	}
	f.working = len(r.working) > 0
	f.disk = r.accessTo(r.diskName())
	if entry, _ := m.cfg.Ledger.Get(uint64(r.id)); entry.Leftover != nil {
		f.hasLeftover = true
		f.leftover = r.accessTo(*entry.Leftover)
	}
	f.leftoverIsStuck = r.leftoverIsStuck.Load()
	r.assignment = f.assignment

	r.observeMember(&f)
	r.observeMove(&f)
	r.observeAbandoned(&f)
	return f
}

// see makes a cluster state the basis of the next step.
func (r *replica) see(latest *view) {
	vol := latest.state.VolumeByID(r.id)
	if vol != nil && r.vol == nil {
		r.log = r.manager.cfg.Log.With("volume", vol.Spec.Name)
	}
	r.seen = latest
	r.vol = vol
}

// diskName returns the name of the disk that has the replica, or is to have it.
func (r *replica) diskName() string {
	entry, recorded := r.manager.cfg.Ledger.Get(uint64(r.id))
	if recorded || r.vol == nil {
		return entry.Disk
	}
	return r.manager.DiskOf(r.vol)
}

func (r *replica) accessTo(name string) access {
	found := r.manager.cfg.Disks.Named(name)
	switch {
	case found != nil && !found.Health().Responds():
		return unavailable
	case r.working[name] != nil:
		return occupied
	case found == nil:
		return unconfigured
	default:
		return ready
	}
}

// closeTimeout is how long a replica that is to be discarded waits for a failed member to close.
const closeTimeout = 30 * time.Second

// observeMember adds the facts about a member that is open, or has failed.
func (r *replica) observeMember(f *facts) {
	if stopped, ok := errors.AsType[*volumeserver.StoppedError](r.err); ok {
		f.filesClosed = wait.Ended(stopped.Closed())
		f.closeOverdue = time.Since(r.stoppedAt) >= closeTimeout
		f.paused = !f.filesClosed || (volumeserver.TooSoonToReopen(stopped) && !r.stoppedWithDisk)
	}
	if r.member == nil {
		return
	}

	if err := r.member.Raft().Failure(); err != nil && r.manager.isFatal(r.place, err) {
		f.failure = fatal
	} else if err != nil {
		f.failure = failed
	}
	if r.place.disk.Space.Shortages.TakeDiscard(r.id) {
		r.outOfSpace = true
	}
	f.outOfSpace = r.outOfSpace
	f.hasData = r.server() != nil && r.server().Volume().Applied() > 0
}

// server returns the member if it is open and has data, and otherwise nil.
func (r *replica) server() *volumeserver.Server {
	server, _ := r.member.(*volumeserver.Server)
	return server
}

// obstacle returns the present reason why an idle replica that should be open has not been tried,
// or nil.
func (r *replica) obstacle(f facts) error {
	if f.assignment != assigned || r.member != nil {
		return nil
	}

	found, err := r.manager.cfg.Disks.Find(r.diskName())
	if err != nil {
		return err
	}
	if err := found.Err(); err != nil {
		return err
	}
	if f.awaitsFormer && r.manager.tooFullToSave.Load() {
		return fmt.Errorf("%w: the cluster's state cannot be saved", capacity.ErrNoSpace)
	}
	return nil
}

// publish tells others the replica's condition. An obstacle takes the place of an earlier error.
func (r *replica) publish(obstacle error) {
	next := report{
		state:      r.state(),
		assignment: r.assignment,
		member:     r.member,
		err:        r.err,
		move:       r.move,
		refusal:    r.refusal,
		discardErr: r.discardErr,
	}
	if obstacle != nil {
		next.err = obstacle
	}

	previous := r.published.Swap(&next)
	if next.state != previous.state {
		r.manager.cfg.Cluster.Changes.Signal()
	}
}

// configure hands the cluster state to an open replica.
func (r *replica) configure() {
	if r.member == nil {
		return
	}
	r.member.Configure()

	// Until a leader is elected, a node other than the volume's home keeps its low priority.
	raft := r.member.Raft()
	status := raft.Status()
	if self := r.seen.state.Node(r.manager.self()); self != nil {
		if status.Leader != 0 || self.Standby || self.Leaving {
			raft.SetLowPriority(r.member.LowPriority())
		}
	}
	r.reportStall(StalledFor(r.member, &status) >= core.DefaultDiskTimeout)
}

// StalledFor returns how long a member has made no progress on work for its disks. status is that
// of its Raft member.
func StalledFor(member Member, status *core.Status) time.Duration {
	stalled := time.Duration(status.DiskHangsNS)
	if server, ok := member.(*volumeserver.Server); ok {
		stalled = max(stalled, server.DataDiskHungFor())
	}
	return stalled
}

// reportStall has the supervisors find out whether a disk is why the member makes no progress.
func (r *replica) reportStall(stalled bool) {
	switch {
	case stalled && r.endStall == nil:
		r.endStall = r.place.await()
	case !stalled && r.endStall != nil:
		r.endStall()
		r.endStall = nil
	}
}

// inBackground runs work that may delete the replica's directory on the named disk. Until it has
// ended, the replica starts nothing else there. Work that is not done does not wake the replica,
// which would try it again at once.
func (r *replica) inBackground(diskName string, work func() (done bool)) {
	earlier := r.working[diskName]
	ended := make(chan struct{})
	r.working[diskName] = ended

	r.manager.cfg.Go(func() {
		done := work()
		if earlier != nil {
			<-earlier
		}
		close(ended)
		if done {
			r.wake()
		}
	})
}

// shutDown closes the replica of a node that is stopping.
func (r *replica) shutDown() error {
	<-r.ended

	r.cancelMove()
	member := r.member
	if member == nil {
		return nil
	}
	err := r.closeMember()
	if err == nil || r.manager.isFatal(r.place, err) {
		return err
	}

	// What would not have stopped the running node is no failure of its shutdown.
	r.manager.containFailure(r.place, err)
	if member.Raft().Failure() != nil || !r.place.isMounted() {
		r.log.Warn("failed to close a replica that has failed or lost its disk", "err", err)
		return nil
	}
	return err
}
