package replicas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/disk"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/store"
	"holdfast/internal/wire/predecessor"
)

// A replica whose files are not where the configuration wants them is copied in the background.
// When little is left, its goroutine closes it, commits the move and opens it again.

const (
	// moveGap is how often a move checks whether it may go on. It also gives the replica that has
	// moved before it time to catch up.
	moveGap = 2 * time.Second
	// After a failure, a move pauses moveRetryFactor times as long as it has copied, within the
	// bounds that follow.
	moveRetryFactor = 4
	minMoveRetry    = 10 * time.Second
	maxMoveRetry    = time.Hour
	// A move copies what has changed meanwhile until that takes less than moveLastRound, but at
	// most moveRounds times.
	moveLastRound = 500 * time.Millisecond
	moveRounds    = 20
	// handOverTimeout limits the transfer of leadership before the replica closes.
	handOverTimeout = 5 * time.Second
	// newLeaderPoll is how often a move asks afterward whether the replica may close.
	newLeaderPoll = 100 * time.Millisecond
)

// move is one attempt to take a route.
type move struct {
	manager *Manager
	vol     *cluster.Volume
	route   route
	due     time.Time

	// The replica's goroutine sets the following fields when the move starts.

	// ctx ends when the move is canceled, or one of its disks goes out of use.
	ctx    context.Context
	cancel context.CancelCauseFunc
	server *volumeserver.Server // nil if the replica lacks the space to open
	// prepared is closed when the background work has ended, which owns the fields from used to err
	// until then.
	prepared chan struct{}
	// reopened is set if the files of a closed replica may have changed after the copying began.
	reopened bool

	used      place
	files     movingFiles
	copiedFor time.Duration
	err       error

	fast                  atomic.Pointer[disk.Disk] // the replica's fast part when the move started, if any
	copying               atomic.Bool               // set before the first file is read
	doneBytes, totalBytes atomic.Int64
	problem               atomic.Pointer[error]  // why the last attempt has failed
	awaited               atomic.Pointer[string] // what the move waits for, which raises no alert
}

// moveRetry remembers the failure of a route for the next attempt.
type moveRetry struct {
	route   route
	due     time.Time
	problem error
	// restarts counts the attempts that have failed after closing the replica.
	restarts int
}

func (m *move) hasStarted() bool { return m.prepared != nil }

// noteReopening records an attempt to open the replica. A fastpart.Move of a closed replica has
// copied only files that never change.
func (m *move) noteReopening() {
	if _, whole := m.route.(diskRoute); whole && m.copying.Load() {
		m.reopened = true
	}
}

// observeMove adds the facts about the replica's move.
func (r *replica) observeMove(f *facts) {
	r.wanted, r.refusal = nil, ""
	if f.assignment == assigned && f.state != absent {
		r.wanted, r.refusal = r.wantedRoute(f)
	}
	if f.state == open && r.wanted != r.retry.route {
		r.retry = moveRetry{}
	}

	f.move = r.moveProgress()
	if r.wanted == nil {
		return
	}
	home, target := r.wanted.disks()
	f.target = r.accessTo(target.Name)

	if _, whole := r.wanted.(diskRoute); whole && f.move == moveCopying && r.move.server == nil {
		f.holdsStill = r.move.copying.Load() && home.Usage().Below(uint64(r.vol.Spec.Reserve))
	}
}

func (r *replica) moveProgress() moveProgress {
	m := r.move
	switch {
	case m == nil && r.wanted == nil:
		return moveNone
	case m == nil:
		return moveWanted
	case m.route != r.wanted:
		return moveOutdated
	case !m.hasStarted() && time.Now().Before(m.due):
		return moveDelayed
	case !m.hasStarted():
		return moveDue
	case m.server != r.server() || m.reopened:
		return moveOutdated
	case !wait.Ended(m.prepared):
		return moveCopying
	case m.err != nil:
		return moveFailed
	default:
		return movePrepared
	}
}

// planMove implements stepPlanMove.
func (r *replica) planMove() {
	m := &move{manager: r.manager, vol: r.vol, route: r.wanted}
	m.due = time.Now().Add(m.route.delay(m))
	if r.retry.route == m.route {
		m.due = r.retry.due
		m.problem.Store(new(r.retry.problem))
	}
	r.move = m
}

// startMove implements stepStartMove.
func (r *replica) startMove() {
	m := r.move
	m.ctx, m.cancel = context.WithCancelCause(r.manager.ctx)
	m.server = r.server()
	m.fast.Store(r.place.fast)
	m.prepared = make(chan struct{})

	r.manager.cfg.Go(func() {
		defer r.wake()
		defer close(m.prepared)
		m.err = m.prepare()
		if m.err != nil && m.ctx.Err() != nil {
			m.err = context.Cause(m.ctx)
		}
	})
}

// cancelMove implements stepCancelMove. The attempt ends in the background.
func (r *replica) cancelMove() {
	m := r.move
	r.move = nil
	if m == nil || !m.hasStarted() {
		return
	}
	m.cancel(nil)

	// Nothing that is copied to the replica's own disk can get the name of its directory, so the
	// replica may open there meanwhile.
	_, target := m.route.disks()
	if target.Name == r.diskName() {
		r.manager.cfg.Go(m.cleanUp)
		return
	}
	r.inBackground(target.Name, func() bool {
		m.cleanUp()
		return true
	})
}

// cleanUp closes the files of an attempt, once its background work has ended.
func (m *move) cleanUp() {
	<-m.prepared
	defer m.used.release()
	if m.files == nil {
		return
	}

	_, target := m.route.disks()
	defer m.manager.survey.hold()()
	defer target.DoChoresSoon()
	if err := m.files.Close(); err != nil {
		target.Dir.Log.Warn("failed to delete the files of an unfinished move", "err", err)
	}

	// The volumes on the target need the space more than a move that may never fit.
	if errors.Is(m.err, errDoesNotFit) || capacity.IsFull(m.err) {
		dropStagingOn(target, m.vol.ID)
	}
}

// retryDelay returns the pause after the copying has failed, which grows with what that has cost.
func (m *move) retryDelay() time.Duration {
	return min(max(minMoveRetry, moveRetryFactor*m.copiedFor), maxMoveRetry)
}

// restartPause returns the least pause after a number of attempts that have restarted the replica
// in vain. Clients may notice each, so it soon becomes long.
func restartPause(restarts int) time.Duration {
	pauses := []time.Duration{minMoveRetry, 5 * time.Minute, maxMoveRetry}
	return pauses[min(restarts, len(pauses))-1]
}

// retryMove implements stepRetryMove.
func (r *replica) retryMove(err error, delay time.Duration) {
	m := r.move
	r.cancelMove()
	if r.manager.ctx.Err() != nil {
		return
	}

	if m.problem.Load() == nil {
		r.log.Error("failed to move "+m.route.subject()+"; retrying", "err", err)
	}
	if errors.Is(err, store.ErrUnreadable) {
		err = fmt.Errorf("%w; `holdfast volume check %s` repairs or lists the damaged files", err, m.vol.Spec.Name)
	}
	if delay > minMoveRetry {
		next := r.manager.cfg.Clock.Now().Add(delay)
		err = fmt.Errorf("%w; the next attempt is at %s", err, next.Format("15:04 MST"))
	}
	r.retry = moveRetry{route: m.route, due: time.Now().Add(delay), problem: err, restarts: r.retry.restarts}
}

// commitMove implements stepCommitMove.
func (r *replica) commitMove() {
	m := r.move
	began := time.Now()
	err := r.closeAndCommit()
	r.hasJustMoved = true

	switch {
	case errors.Is(err, errSwitchInDoubt):
		r.phase = halted
		r.manager.cfg.Fail(err)
	case err != nil:
		r.retry.restarts++
		r.retryMove(err, max(m.retryDelay(), restartPause(r.retry.restarts)))
	default:
		_, target := m.route.disks()
		r.log.Info("moved "+m.route.subject(), "to", target.Dir.Path, "closed_for", time.Since(began))
		r.retry = moveRetry{}
		r.err = nil // any lack of space concerned the former place
		r.cancelMove()
	}
}

// closeAndCommit closes a replica whose move is prepared, and completes the move.
func (r *replica) closeAndCommit() error {
	m := r.move
	defer r.manager.survey.hold()()
	defer m.used.await()()

	// A full disk may be the reason for the move. It leaves the files as a crash would.
	if r.member != nil {
		if err := r.closeMember(); err != nil && !capacity.IsFull(err) {
			r.manager.containFailure(r.place, err)
			return fmt.Errorf("close the copy: %w", err)
		}
	}

	if err := context.Cause(m.ctx); err != nil {
		return err
	}
	if err := m.files.Commit(); err != nil {
		return err
	}
	return m.route.complete(m)
}

// prepare does all that is possible while the replica is open, and gives up its leadership.
func (m *move) prepare() error {
	home, target := m.route.disks()
	m.used = place{disk: home, fast: target}
	for _, one := range []*disk.Disk{home, target} {
		if err := m.used.acquire(one); err != nil {
			return err
		}
	}
	m.used.onLoss(m.cancel)

	for {
		if err := m.awaitMayMove(); err != nil {
			return err
		}
		if err := m.copyInTurn(); err != nil {
			return err
		}
		if err := m.route.announce(m.ctx, m); err != nil {
			return err
		}

		// The replica must not close for a target that is known to hang.
		if target.Check(m.ctx) == nil && m.readyToClose() {
			return m.ctx.Err()
		}
	}
}

// readyToClose gives up the replica's leadership, and reports whether the replica may close now.
func (m *move) readyToClose() bool {
	if m.whyNotRestart() != "" {
		return false
	}
	if m.server == nil || m.server.Raft().Status().Role != core.RoleLeader {
		return true
	}

	limited, cancel := pace.WithTimeout(m.ctx, handOverTimeout)
	defer cancel()
	node := m.manager.cfg.Identity.Name
	m.server.HandOver(limited, "the copy on node "+node+" restarts to change its disk or fast part")

	// The transfer takes time, and its writes may reveal a hung disk. The new leader needs a moment
	// to hear from all members, so its first "no" is not final.
	for m.whyNotRestart() != "" {
		if !wait.Pause(limited, newLeaderPoll) {
			return false
		}
	}
	return true
}

// awaitMayMove waits until it is the turn of this node, and the replica could be restarted.
func (m *move) awaitMayMove() error {
	for m.ctx.Err() == nil {
		begun := m.copying.Load()
		awaited := m.whyNotRestart()
		if first := m.route.awaited(m); !begun && first != "" {
			awaited = first
		}
		if m.hasHungDisk() {
			awaited = "its disks respond"
		}
		m.awaited.Store(&awaited)

		// The clients' writes keep reaching the target.
		if _, whole := m.route.(diskRoute); whole && begun {
			if _, err := m.checkRoom(0 /* bytes */); err != nil {
				return err
			}
		}

		wait.Pause(m.ctx, moveGap)
		if awaited == "" {
			break
		}
	}
	return m.ctx.Err()
}

func (m *move) hasHungDisk() bool {
	home, target := m.route.disks()
	hangs := func(one *disk.Disk) bool { return one != nil && one.Health().HungFor > 0 }
	return hangs(home) || hangs(target) || hangs(m.fast.Load())
}

// whyNotRestart says what the replica must wait for before closing and reopening it costs no more
// than a pause. It returns "" if that is so now.
func (m *move) whyNotRestart() string {
	server := m.server
	if server == nil {
		return ""
	}

	status := server.Raft().PairStatus()
	alone := status.State == core.PairAlone || status.State == core.PairWaits

	// Closing forgets the voucher, without which this replica cannot continue alone.
	raft := server.Raft().Status()
	awaitsFencing := status.State == core.PairReady && status.SilentFor > raft.Timing.ElectionTimeout()

	switch {
	case !server.Volume().Valid():
		return "the copy has been received"
	case server.Volume().Predecessor().In(predecessor.Copying, predecessor.Grace):
		return "the volume has taken over from the other server"
	case alone || awaitsFencing:
		return "the volume's other nodes are back"
	case len(raft.Peers) == 0:
		return "" // there is no other member to ask about
	}

	clusterStatus := m.manager.cfg.Status(m.ctx)
	live := cmp.Or(clusterStatus.Volume(m.vol.Spec.Name), &api.VolumeStatus{})
	if answer := redundancy.MayRestart(&clusterStatus, live, clusterStatus.Node); !answer.Yes {
		return "the volume can do without this copy (" + answer.Why + ")"
	}
	return ""
}

// copyInTurn is copyAhead for one move of the node at a time, which keeps a hard disk from seeking,
// and the check for room truthful.
func (m *move) copyInTurn() error {
	isStuck := func(time.Duration) bool { return m.ctx.Err() != nil || m.hasHungDisk() }
	endTurn, err := m.manager.moveTurn.take(m.ctx, isStuck)
	if err != nil {
		return err
	}
	defer endTurn()
	defer m.used.await()()
	if fast := m.fast.Load(); fast != nil {
		defer fast.Await()()
	}

	began := time.Now()
	defer func() { m.copiedFor += time.Since(began) }()
	return m.copyAhead()
}

// copyAhead copies files until closing the replica and committing will be quick.
func (m *move) copyAhead() (err error) {
	if m.files == nil {
		m.files, err = m.route.newFiles(m)
		if err != nil {
			return err
		}
	}

	done, total, err := m.files.Survey()
	if err != nil {
		return err
	}
	guard, err := m.checkRoom(total - done)
	if err != nil {
		return err
	}
	m.problem.Store(nil)
	m.copying.Store(true)

	for range moveRounds {
		var sealed []string
		if m.server != nil {
			sealed = m.server.PrepareMove(m.ctx)
		}

		began := time.Now()
		if err := m.copyRound(sealed, guard); err != nil {
			return err
		}
		if time.Since(began) < moveLastRound {
			break
		}
	}

	// The previous move has been committed meanwhile, and may have raised the reserve.
	_, err = m.checkRoom(0 /* bytes */)
	return err
}

// copyRound copies the files that have been completed since the previous round.
func (m *move) copyRound(sealed []string, guard *capacity.Guard) error {
	done, total, err := m.files.Survey()
	if err != nil {
		return err
	}
	m.doneBytes.Store(done)
	m.totalBytes.Store(total)

	slowest := m.route.pacedBy(m)
	return m.files.CopyAhead(sealed, func(step func(limit int64) (int64, error)) error {
		var copied int64
		var stepErr error
		turnErr := slowest.Pace.Do(m.ctx, func(turn *pace.Turn) { copied, stepErr = step(int64(turn.Bytes)) })
		if err := errors.Join(turnErr, stepErr); err != nil {
			return err
		}
		m.doneBytes.Add(copied)
		return guard.Admit(int(copied))
	})
}

// checkRoom returns an error unless the target has room for more bytes besides the volume's
// reserve. The guard notices if that changes.
func (m *move) checkRoom(bytes int64) (*capacity.Guard, error) {
	_, target := m.route.disks()
	free, total, err := target.Space.Space()
	if err != nil {
		return nil, err
	}

	reserve := m.route.reserve(m, total)
	need := uint64(bytes) + reserve + target.Space.MinFree()
	if free < need {
		return nil, fmt.Errorf("%w in %s: free %s there", errDoesNotFit, target.Dir.Path, humanize.IBytes(need-free))
	}
	return &capacity.Guard{Disk: &target.Space, Reserve: reserve}, nil
}
