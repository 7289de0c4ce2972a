package replicas

// state is the state of a replica. Its goroutine gathers facts, lets next choose a step, and takes
// that step, until next finds nothing to do.
//
//	state     step       precondition                                           next state
//	absent    open       assigned, its disk is ready, and it awaits no former   open
//	closed    open       the same, and it has not failed recently               open
//	open      stop       it has failed                                          stopping
//	open      close      it is not assigned, or has run out of space            closed
//	open      commitMove a move has copied nearly everything                    closed
//	stopping  finishStop its files are closed                                   closed
//	closed    yield      a recovered volume is to start from its files          yielded
//	closed    discard    unassigned in a saved state, and its disk is ready     absent
//	closed    forget     the same, but its disk is no longer configured         absent
//	absent    end        unassigned, and no background work is left
//
// A yielded replica is like a closed one that never opens again. A step that fails leaves the
// replica where it was, except that commitMove has closed it, or has halted it.
//
// A move has a life of its own, beside an open replica or one that lacks the space to open:
//
//	progress   step        next progress
//	wanted     planMove    delayed, and due when the delay is over
//	due        startMove   copying, and then prepared or failed
//	prepared   commitMove  none
//	failed     retryMove   wanted, with a longer delay
//	outdated   cancelMove  none, or wanted
//
// The next attempt to move a whole replica continues from the staging directory of the last, so
// neither retryMove nor cancelMove deletes that, unless the target lacks room. Two other steps tidy
// up, in any state but halted and stopping, unless the replica is undecided:
//
//	step         precondition
//	dropStaging  a ready disk has a staging directory, and is not where the replica is to move
//	dropRecord   the open replica records its changes for a move, and is not to move
//
// # When files are deleted
//
// Deleting is final: what goes to the trash is removed at once. Only the first two cases below
// concern a complete replica.
//
//  1. The step discard disposes of a replica that the cluster has taken from this node, and of its
//     fast part. The cluster state that says so must be on disk, or the node could restart as a
//     member without its files. That other replicas exist is the cluster's concern (package
//     redundancy). The directory is not deleted, but handed back if `volume release` has marked it,
//     and moved to datadir.Kept if redundancy.MayDelete says no. A replica without usable data is
//     deleted nevertheless, unless its volume was abandoned.
//  2. A move leaves a second directory, the leftover, on the disk that the ledger names for that.
//     The step dropLeftover deletes it once the replica is open with its data on the other disk.
//     It also does so before discard, where it keeps the leftover if redundancy.MayDelete says no.
//     A move back to that disk deletes the leftover when it has a newer copy there (announce).
//  3. A move deletes its own staging directory, and the log and metadata that it has replaced.
//  4. A replica that receives a full copy deletes the data that this supersedes, and the incomplete
//     copy if it runs out of space (volumeserver.DiscardPartial).
//  5. When a disk comes into use, its supervisor deletes unfinished restores. If the disk is full,
//     it also deletes staging directories and incomplete copies (package disk).
//
// No other directory that the ledger does not name is ever deleted, and nothing in datadir.Kept. A
// former node's files become the replica's own when it starts from them (reuseSurvivor). Volumes on
// a failover group's storage are not replicas in this sense; see package groupvolumes.
type state int

const (
	// absent means that the ledger has no entry, so the replica has promised nothing.
	absent state = iota
	// closed means that the ledger has an entry, and no file is open.
	closed
	// open means that the replica takes part in its Raft group.
	open
	// stopping means that the replica has failed, and its files are being closed in the background.
	stopping
	// yielded means that the files belong to the Raft group of a recovered volume now.
	yielded
	// halted means that it is unknown which of two disks the ledger names. The node is stopping,
	// and finds out when it starts again.
	halted
)

// assignment is what a cluster state says about a replica.
type assignment int

const (
	// assigned means that the node is to have the replica, in the generation that it has.
	assigned assignment = iota
	// undecided means that the cluster state is older than the replica, as after a crash.
	undecided
	// inherited means that a recovered volume has yet to start from the replica's files.
	inherited
	// unassigned means that the node is no longer to have the replica. It may be meant to have
	// another generation, which begins once this one is absent.
	unassigned
)

// access is how a replica can use a disk.
type access int

const (
	// ready means that the disk is in use and responds.
	ready access = iota
	// occupied means that it would be ready, but background work of this replica may still delete
	// the replica's directory there.
	occupied
	// unavailable means that the disk is out of use or hung. It may come back.
	unavailable
	// unconfigured means that the node has no disk of that name, and so expects none back.
	unconfigured
)

// failure says whether an open replica has failed.
type failure int

const (
	healthy failure = iota
	failed
	// fatal is a failure that stops the node. The files stay as it has left them.
	fatal
)

// moveProgress says how far a move has got.
type moveProgress int

const (
	moveNone moveProgress = iota
	moveWanted
	moveDelayed
	moveDue
	moveCopying
	movePrepared
	moveFailed
	// moveOutdated means that the replica is to go elsewhere or nowhere, or that it has been
	// reopened since the copying began.
	moveOutdated
)

// facts is all that the next step depends on.
type facts struct {
	state      state
	assignment assignment
	// saved means that the cluster state on disk has the replica unassigned too.
	saved bool
	// awaitsFormer means that the replica is to start from the files of a former Raft group, and
	// either that replica has not yielded, or the cluster state on disk predates the recovery.
	awaitsFormer bool

	// disk concerns the disk that has the replica, or is to have it.
	disk access
	// hasLeftover means that the ledger names a second directory. leftover concerns its disk.
	hasLeftover bool
	leftover    access
	// leftoverIsStuck means that the last attempt to dispose of it has failed.
	leftoverIsStuck bool
	// working means that the replica has background work on any disk.
	working bool

	// These concern an open replica. hasData means that it has applied an entry, and outOfSpace
	// that it must give up a copy that it was receiving.
	failure    failure
	hasData    bool
	outOfSpace bool

	// These concern a stopping replica.
	filesClosed  bool
	closeOverdue bool
	// paused means that a closed replica has failed too recently to be opened.
	paused bool

	move moveProgress
	// target concerns the disk to which the move goes.
	target access
	// holdsStill means that a replica which lacks the space to open is being copied. An attempt to
	// open it may change its files, and the move would have to start over.
	holdsStill bool

	// These concern what is left of moves that are no longer wanted.
	abandonedStaging bool
	abandonedRecord  bool

	// tried has the steps that have failed since the replica was last woken.
	tried steps
}

// step is something that a replica's goroutine does.
type step int

const (
	stepIdle step = iota
	stepOpen
	stepClose
	stepStop
	stepFinishStop
	stepYield
	stepDiscard
	stepForget
	stepEnd
	stepDropLeftover
	stepPlanMove
	stepStartMove
	stepCommitMove
	stepRetryMove
	stepCancelMove
	stepDropStaging
	stepDropRecord
)

// steps is a set of steps.
type steps uint32

func (s steps) has(member step) bool   { return s&(1<<member) != 0 }
func (s steps) with(member step) steps { return s | 1<<member }

// next returns the step that a replica must take. It depends on nothing but its argument.
func next(f facts) step {
	// Any other step could change the files that the move is reading.
	if f.move == moveOutdated {
		return stepCancelMove
	}

	switch f.state {
	case halted:
		return stepIdle
	case stopping:
		return whileStopping(f)
	}

	// These steps only start background work, so they delay no other.
	if f.assignment != undecided {
		switch {
		case f.abandonedStaging && !f.tried.has(stepDropStaging):
			return stepDropStaging
		case f.abandonedRecord && f.disk == ready && !f.tried.has(stepDropRecord):
			return stepDropRecord
		}
	}

	switch {
	case f.state == open:
		return whileOpen(f)
	case f.assignment == unassigned:
		return towardAbsence(f)
	case f.assignment == inherited && f.state == closed:
		return stepYield
	case f.assignment == assigned && f.state != yielded:
		return towardOpen(f)
	}
	return stepIdle
}

func whileStopping(f facts) step {
	// A panic may have left a lock held, so that the files never close. The replica no longer
	// writes to them, so they can be discarded, but they must not be opened a second time.
	if f.filesClosed || (f.closeOverdue && f.assignment == unassigned) {
		return stepFinishStop
	}
	return stepIdle
}

func whileOpen(f facts) step {
	switch {
	case f.failure == fatal:
		return stepIdle
	case f.failure == failed:
		return stepStop
	case f.assignment == unassigned, f.assignment == inherited, f.outOfSpace:
		return stepClose
	}

	// Once a move has begun, the leftover may be the directory that it is about to create.
	moveHasBegun := f.move >= moveCopying
	if f.hasData && !moveHasBegun && mayDropLeftover(f) {
		return stepDropLeftover
	}
	return towardMove(f)
}

// towardOpen returns the step for an assigned replica that is absent or closed.
func towardOpen(f facts) step {
	if f.move == movePrepared {
		return stepCommitMove
	}

	held := f.paused || f.holdsStill || f.awaitsFormer
	if f.disk == ready && !held && !f.tried.has(stepOpen) {
		return stepOpen
	}
	return towardMove(f)
}

// towardMove returns the step that advances a move, if there is one.
func towardMove(f facts) step {
	switch {
	case f.move == moveWanted:
		return stepPlanMove
	case f.move == moveDue && f.disk == ready && f.target == ready:
		return stepStartMove
	case f.move == movePrepared:
		return stepCommitMove
	case f.move == moveFailed:
		return stepRetryMove
	}
	return stepIdle
}

// towardAbsence returns the step for an unassigned replica whose files are not open.
func towardAbsence(f facts) step {
	switch {
	case f.state == absent && !f.working:
		return stepEnd
	case f.state == absent, !f.saved:
		return stepIdle
	case mayDropLeftover(f) && !f.leftoverIsStuck: // a rebuild must not wait for it forever
		return stepDropLeftover
	case f.hasLeftover && f.leftover == occupied:
		return stepIdle // only the ledger knows of that directory, so the entry must outlast it
	case f.disk == ready && !f.tried.has(stepDiscard):
		return stepDiscard
	case f.disk == unconfigured && !f.tried.has(stepForget):
		return stepForget
	}

	// The ledger keeps its entry, so that the files are discarded when their disk is back.
	return stepIdle
}

func mayDropLeftover(f facts) bool {
	hopeful := f.leftover == ready || f.leftover == unconfigured
	return f.hasLeftover && hopeful && !f.tried.has(stepDropLeftover)
}
