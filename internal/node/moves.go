package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/relocate"
	"holdfast/internal/storage/staging"
	"holdfast/internal/storage/store"
	"holdfast/internal/wire/predecessor"
)

// A replica whose log and metadata are not where the node's configuration wants them is moved in
// the background (fastpart.Move), and so is one that is not on its volume's disk (diskmoves.go).
// When little is left to copy, reconciliation closes the replica, commits the move and reopens it,
// so that nothing else can open or drop the replica meanwhile.

const (
	// moveDelay is how long a replica runs before its move begins, times its position among the
	// volume's members. Finalizing an upgrade thus does not restart all replicas at once.
	moveDelay = 10 * time.Second
	// moveGap is how often a move checks whether it may go on. It also gives the replica that has
	// moved before it time to catch up.
	moveGap = 2 * time.Second
	// After a failure, a move pauses moveRetryFactor times as long as it has copied, but at most
	// for moveRetry.
	moveRetryFactor = 4
	moveRetry       = time.Hour
	// A move copies what has changed meanwhile until that takes less than moveLastRound, but at
	// most moveRounds times.
	moveLastRound = 500 * time.Millisecond
	moveRounds    = 20
)

// movingFiles is a fastpart.Move or a relocate.Copy.
type movingFiles interface {
	Survey() (done, total int64, err error)
	CopyAhead(sealed []string, pace staging.Pacer) error
	Commit() error
	Close() error
}

// replicaMove is one attempt to move a replica, or its log and metadata.
type replicaMove struct {
	vol    *cluster.Volume
	disk   *dataDisk
	target *dataDisk            // disk, if the replica loses its fast part
	server *volumeserver.Server // nil if the replica lacks the space to open
	whole  bool                 // the replica leaves disk
	cancel context.CancelFunc
	// reopened is set if the files of a closed replica may have changed after copying began.
	reopened bool

	copying               atomic.Bool // set before the first file is read
	doneBytes, totalBytes atomic.Int64
	problem               atomic.Pointer[error]  // why the move is not making progress
	awaited               atomic.Pointer[string] // the last result of whyNotRestart, which raises no alert

	// ended is closed when the background work has ended, which owns the following fields until
	// then.
	ended     chan struct{}
	files     movingFiles
	copiedFor time.Duration
	err       error
}

// fastTarget returns the device that should hold a replica's log and metadata, which now are on
// current. why explains it if that is not the configured one.
func (rs *replicas) fastTarget(vol *cluster.Volume, disk, current *dataDisk) (target *dataDisk, why string) {
	if disk.fast() == nil {
		return disk, ""
	}

	// The release runs as root, and must not follow a path that the service has written.
	if isBeingReleased(vol, disk) {
		return disk, releaseBegun
	}

	if disk.fast().failed() != nil {
		return current, "" // the failure has its own fault
	}
	why = whyNotFast(rs.cluster.State(), vol, disk)
	if why != "" && current == disk.fast() {
		// Moving would not erase what the SSD has seen, and the volume reports its lack of
		// encryption.
		return current, ""
	}
	if why != "" {
		return current, why
	}
	return disk.fast(), ""
}

// reconcileMoves starts, commits and cancels the moves of the volumes that are assigned to this
// node, and records the reasons against them.
func (rs *replicas) reconcileMoves(state *cluster.State, assigned []*cluster.Volume) {
	moves := map[uint32]*replicaMove{}
	refusals := map[uint32]string{}
	for _, vol := range assigned {
		wanted, why := rs.wantedMove(vol)
		refusals[vol.ID] = why
		if wanted == nil {
			continue
		}
		if move := rs.advanceMove(wanted); move != nil {
			moves[vol.ID] = move
		}
	}

	for id, move := range rs.moves {
		if moves[id] != move {
			move.cancel()
			rs.work.Go(move.cleanUp)
		}
	}
	unused := rs.unusedFastParts(state)

	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.moves = moves
	rs.moveRefusals = refusals
	rs.unusedFast = unused
}

// wantedMove returns the move that this node's replica of a volume needs, or nil. why explains it
// if the replica cannot go where it is configured to be.
func (rs *replicas) wantedMove(vol *cluster.Volume) (wanted *replicaMove, why string) {
	disk := rs.disks.named(rs.diskOf(vol))
	server, movable := rs.movable(vol)
	rs.tidyAfterMove(vol, server)

	if rs.mustChangeDisk(vol) {
		if disk == nil || disk.failed() != nil {
			return nil, "the disk that has the copy is missing; bring it back or, if other nodes have copies, " +
				"give it up with `holdfast node disk remove " + rs.diskOf(vol) + "`"
		}
		target, why := rs.diskTarget(vol, disk)
		if _, openErr := rs.lookup(vol.ID); !movable && openErr != nil {
			why = "the copy cannot be opened, and must be repaired or rebuilt first: " + openErr.Error()
		}
		if target == nil || !movable {
			return nil, why
		}
		return &replicaMove{vol: vol, disk: disk, target: target, server: server, whole: true}, ""
	}
	if !movable || disk == nil {
		return nil, ""
	}

	var fast *dataDisk
	if server != nil {
		fast = rs.disks.fastHolding(server)
	} else {
		fast, _ = rs.disks.fastOf(disk.dir.Volume(vol.Spec.Name, vol.ID)) // opening reports the error
	}
	if server == nil && fast == nil {
		return nil, ""
	}

	// A replica that has moved to the disk of its fast part has no more use for two parts.
	current := cmp.Or(fast, disk)
	target, why := rs.fastTarget(vol, disk, current)
	if target == current && fast != disk {
		return nil, why
	}
	return &replicaMove{vol: vol, disk: disk, target: target, server: server}, why
}

// movable reports whether this node has a replica of a volume that could be moved. server is nil
// for one that lacks the space to open.
func (rs *replicas) movable(vol *cluster.Volume) (server *volumeserver.Server, ok bool) {
	member, openErr := rs.lookup(vol.ID)
	if server, ok := member.(*volumeserver.Server); ok && server.Raft().Failure() == nil {
		return server, true
	}
	return nil, member == nil && capacity.IsFull(openErr) && !volumeserver.TooSoonToReopen(openErr)
}

// continues reports whether the attempt is still good for a move that is wanted.
func (m *replicaMove) continues(wanted *replicaMove) bool {
	samePlaces := m.disk == wanted.disk && m.target == wanted.target && m.whole == wanted.whole
	return samePlaces && m.server == wanted.server && !m.reopened
}

// advanceMove takes the next step toward a move that has not been started. It returns the attempt
// that is now in progress, or nil if the replica has moved.
func (rs *replicas) advanceMove(wanted *replicaMove) *replicaMove {
	move := rs.moves[wanted.vol.ID]
	if move == nil || !move.continues(wanted) {
		position := max(slices.Index(wanted.vol.Members, rs.id.Node), 0)
		delay := time.Duration(1+position) * moveDelay
		if wanted.whole {
			delay = 0 // the nodes take turns; see movesFirst
		}
		rs.startMove(wanted, delay)
		return wanted
	}

	select {
	case <-move.ended:
	default:
		return move
	}

	err := move.err
	if err == nil {
		err = rs.commitMove(move)
		if errors.Is(err, errSwitchInDoubt) {
			rs.halted = true
			rs.fail(err)
			return nil
		}

		move.copying.Store(false)
		rs.recordOpenError(wanted.vol, rs.ensureReplica(wanted.vol))
		wanted.server, _ = rs.movable(wanted.vol)
		rs.tidyAfterMove(wanted.vol, wanted.server)
	}
	if err == nil || rs.ctx.Err() != nil {
		return nil
	}

	if move.problem.Load() == nil {
		rs.log.Error("failed to move "+move.subject()+"; retrying",
			"volume", move.vol.Spec.Name, "err", err)
	}
	if errors.Is(err, store.ErrUnreadable) {
		err = fmt.Errorf("%w; `holdfast volume check %s` repairs or lists the damaged files", err, move.vol.Spec.Name)
	}
	delay := move.retryDelay()
	if delay > moveDelay {
		err = fmt.Errorf("%w; the next attempt is at %s", err, rs.clock.Now().Add(delay).Format("15:04 MST"))
	}
	wanted.problem.Store(&err)
	rs.startMove(wanted, delay)
	return wanted
}

// retryDelay returns the pause after a failed attempt, which grows with what that has cost.
func (m *replicaMove) retryDelay() time.Duration {
	if restartedReplica := m.err == nil; restartedReplica {
		return moveRetry
	}
	return min(max(moveDelay, moveRetryFactor*m.copiedFor), moveRetry)
}

// subject says what moves, for the log.
func (m *replicaMove) subject() string {
	if m.whole {
		return "a copy"
	}
	return "the log and metadata of a copy"
}

// startMove starts the background work of a move after a delay.
func (rs *replicas) startMove(move *replicaMove, delay time.Duration) {
	ctx, cancel := context.WithCancel(rs.ctx)
	move.cancel = cancel
	move.ended = make(chan struct{})

	rs.work.Go(func() {
		wait.Pause(ctx, delay)
		move.err = rs.prepareMove(ctx, move)
		close(move.ended)
		rs.cluster.Changes.Signal() // triggers reconcile
	})
}

// prepareMove does all that is possible while the replica is open, and gives up its leadership.
func (rs *replicas) prepareMove(ctx context.Context, move *replicaMove) error {
	for ctx.Err() == nil {
		if err := rs.awaitMayMove(ctx, move); err != nil {
			return err
		}

		// One move at a time keeps a hard disk from seeking, and the check for room truthful.
		select {
		case rs.moveTurn <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		began := time.Now()
		err := move.copyAhead(ctx)
		move.copiedFor += time.Since(began)
		<-rs.moveTurn
		if err != nil || move.server == nil {
			return err
		}

		if rs.whyNotRestart(move.server) == "" {
			limited, cancel := pace.WithTimeout(ctx, handOverTimeout)
			move.server.HandOver(limited, "the copy on node "+rs.id.Name+" restarts to change its disk or fast part")
			cancel()
			break
		}
	}
	return ctx.Err()
}

// awaitMayMove waits until it is the turn of a replica, and the replica could be restarted.
func (rs *replicas) awaitMayMove(ctx context.Context, move *replicaMove) error {
	for ctx.Err() == nil {
		awaited := rs.whyNotRestart(move.server)
		begun := move.copying.Load()
		if first := rs.movesFirst(move.vol.ID); move.whole && !begun && first != "" {
			awaited = "the copy on node " + first + " has moved"
		}
		move.awaited.Store(&awaited)

		// The clients' writes keep reaching the target.
		if move.whole && begun {
			if _, err := move.checkRoom(0 /* bytes */); err != nil {
				return err
			}
		}

		wait.Pause(ctx, moveGap)
		if awaited == "" {
			break
		}
	}
	return ctx.Err()
}

// whyNotRestart says what a replica must wait for before closing and reopening it costs no more
// than a pause. It returns "" if that is so now.
func (rs *replicas) whyNotRestart(server *volumeserver.Server) string {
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
	case alone || awaitsFencing || rs.awaitsVoters(&raft):
		return "the volume's other nodes are back"
	}
	return ""
}

// awaitsVoters reports whether some voters are absent, and the rest are no majority without this
// node.
func (rs *replicas) awaitsVoters(raft *core.Status) bool {
	var present, absent int
	for _, voter := range raft.Voters {
		// Only a leader hears from all replicas. The others know whether their nodes are running.
		silent := raft.Role == core.RoleLeader && slices.ContainsFunc(raft.Peers, func(peer core.PeerStatus) bool {
			return peer.ID == voter && !peer.Active
		})

		switch {
		case voter == raft.ID:
		case rs.connected(voter.Node()) && !silent:
			present++
		default:
			absent++
		}
	}
	return absent > 0 && 2*present <= len(raft.Voters)
}

// checkRoom returns an error unless the target has room for more bytes besides the volume's
// reserve. The guard notices if that changes.
func (m *replicaMove) checkRoom(bytes int64) (*capacity.Guard, error) {
	free, total, err := m.target.space.Space()
	if err != nil {
		return nil, err
	}

	reserve := uint64(m.vol.Spec.Reserve)
	if m.target != m.disk && !m.whole {
		// Many files raise the reserve, and a move must not leave any volume unable to grow.
		var load capacity.Load
		if m.server != nil {
			load = m.server.Load()
		}
		reserve = m.target.space.ReserveWith(load, capacity.FastReserve(reserve, total))
	}
	need := uint64(bytes) + reserve + m.target.space.MinFree()
	if free < need {
		return nil, fmt.Errorf("the files do not fit in %s: free %s there",
			m.target.dir.Path, humanize.IBytes(need-free))
	}
	return &capacity.Guard{Disk: &m.target.space, Reserve: reserve}, nil
}

func (m *replicaMove) planFiles() (movingFiles, error) {
	dir := m.disk.dir.Volume(m.vol.Spec.Name, m.vol.ID)
	switch {
	case m.whole && m.server == nil:
		return relocate.New(dir, nil /* replica */, m.target.dir), nil
	case m.whole:
		files := relocate.New(dir, m.server, m.target.dir)
		files.ClientsWait = len(m.server.Raft().Status().Voters) <= 2
		return files, nil
	}

	files, err := fastpart.NewMove(dir, m.disk.dir, m.target.dir)
	if err != nil {
		return nil, err
	}
	return files, nil
}

// copyAhead copies files until closing the replica and committing will be quick.
func (m *replicaMove) copyAhead(ctx context.Context) (err error) {
	if m.files == nil {
		m.files, err = m.planFiles()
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
			sealed = m.server.PrepareMove(ctx)
		}

		began := time.Now()
		if err := m.copyRound(ctx, sealed, guard); err != nil {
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
func (m *replicaMove) copyRound(ctx context.Context, sealed []string, guard *capacity.Guard) error {
	done, total, err := m.files.Survey()
	if err != nil {
		return err
	}
	m.doneBytes.Store(done)
	m.totalBytes.Store(total)

	// The move yields to the clients of the slowest disk that it uses.
	slowest := &m.disk.space
	toFastPart := m.target != m.disk && !m.whole
	if toFastPart && m.server != nil && m.server.Fast() != nil {
		slowest = m.server.Fast()
	}

	return m.files.CopyAhead(sealed, func(step func(limit int64) (int64, error)) error {
		var copied int64
		var stepErr error
		turnErr := slowest.Pace.Do(ctx, func(turn *pace.Turn) { copied, stepErr = step(int64(turn.Bytes)) })
		if err := errors.Join(turnErr, stepErr); err != nil {
			return err
		}
		m.doneBytes.Add(copied)
		return guard.Admit(int(copied))
	})
}

// commitMove closes a replica whose move is prepared, and completes the move.
func (rs *replicas) commitMove(move *replicaMove) error {
	if !rs.disks.works(move.target) {
		return move.target.failed()
	}
	if move.whole {
		if err := rs.announceCopy(move); err != nil {
			return err
		}
	}

	rs.mu.Lock()
	stopping := rs.isClosedLocked()
	delete(rs.groups, move.vol.ID)
	rs.mu.Unlock()
	if stopping {
		return nil
	}

	// A full disk may be the reason for the move. It leaves the files as a crash would.
	began := time.Now()
	if move.server != nil {
		if err := move.server.Close(); err != nil && !capacity.IsFull(err) {
			rs.handleFailure(rs.disks.causing(move.server, err), err)
			return fmt.Errorf("close the copy: %w", err)
		}
	}
	if err := move.files.Commit(); err != nil {
		return err
	}
	if move.whole {
		if err := rs.switchDisk(move); err != nil {
			return err
		}
	}

	rs.log.Info("moved "+move.subject(),
		"volume", move.vol.Spec.Name, "to", move.target.dir.Path, "closed_for", time.Since(began))
	if move.whole {
		return nil // the housekeeper reports it
	}
	rs.recordEvent(event.Event{
		Kind: event.Member, Volume: move.vol.Spec.Name, Node: rs.id.Name,
		Text: fmt.Sprintf("the log and metadata of the copy on node %s have moved to %s",
			rs.id.Name, move.target.dir.Path),
	})
	return nil
}

// cleanUp deletes what an attempt has left, once its background work has ended.
func (m *replicaMove) cleanUp() {
	<-m.ended
	if m.files == nil {
		return
	}
	if err := m.files.Close(); err != nil {
		m.target.dir.Log.Warn("failed to delete the files of an unfinished move", "err", err)
	}
}

// unusedFastParts returns the fast parts of kept copies, and of copies whose large disk was
// replaced. The node never deletes them, because their other parts may only be absent.
func (rs *replicas) unusedFastParts(state *cluster.State) (unused []string) {
	if len(rs.missingDisks(state)) > 0 {
		return nil // a missing disk may use any of them
	}

	for _, device := range rs.disks.devices() {
		parts, _ := fastpart.List(device.dir) // what cannot be listed is not reported
		unused = append(unused, parts...)
	}
	open := slices.DeleteFunc(rs.servers(), func(s *volumeserver.Server) bool { return s.Fast() == nil })
	if len(unused) == len(open) {
		return nil // the usual case
	}

	used, err := rs.disks.usedFastParts()
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(unused, func(part string) bool {
		// Only the names are compared, because a disk can be visible at several paths.
		inUse := slices.ContainsFunc(used, func(path string) bool { return filepath.Base(path) == filepath.Base(part) })

		// The alert asks for the contents to be deleted. This removes the empty directory
		// afterward.
		return inUse || os.Remove(part) == nil
	})
}

// describeMoves adds the moves to the result of disks.status.
func (rs *replicas) describeMoves(disks []api.DiskStatus) {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	for _, id := range slices.Sorted(maps.Keys(rs.moves)) {
		move := rs.moves[id]
		total := move.totalBytes.Load()
		status := api.DiskMove{
			Volume:     move.vol.Spec.Name,
			To:         move.target.dir.Path,
			DoneBytes:  uint64(min(move.doneBytes.Load(), total)),
			TotalBytes: uint64(total),
			Whole:      move.whole,
		}
		if problem := move.problem.Load(); problem != nil {
			status.Problem = (*problem).Error()
		}
		if awaited := move.awaited.Load(); awaited != nil && *awaited != "" {
			status.Problem = "waiting until " + *awaited
		}

		if disk := statusOfDisk(disks, move.disk.name); disk != nil {
			disk.Moves = append(disk.Moves, status)
		}
	}
}

// moveFaults reports it if a replica, or its log and metadata, cannot go where they are configured
// to be.
func (rs *replicas) moveFaults(vol *cluster.Volume) []api.Fault {
	setting := "the setting `fast`"
	if rs.mustChangeDisk(vol) {
		setting = api.SettingDisk
	}

	rs.mu.Lock()
	defer rs.mu.Unlock()

	why := rs.moveRefusals[vol.ID]
	if move := rs.moves[vol.ID]; move != nil {
		why = ""
		if problem := move.problem.Load(); problem != nil {
			why = (*problem).Error()
		}
	}

	if why == "" {
		return nil
	}
	return []api.Fault{{Kind: api.FaultNotInEffect, Node: rs.id.Name, Setting: setting, Detail: why}}
}
