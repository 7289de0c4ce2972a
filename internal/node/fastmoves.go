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
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/wire/predecessor"
)

// A replica whose log and metadata are not where the node's configuration wants them is moved in
// the background (fastpart.Move). When little is left to copy, reconciliation closes the replica,
// commits the move and reopens it, so that nothing else can open or drop the replica meanwhile.

const (
	// moveDelay is how long a replica runs before its move begins, times its position among the
	// volume's members. Finalizing an upgrade thus does not restart all replicas at once.
	moveDelay = 10 * time.Second
	// moveRetry is the pause after a move that has failed although it had room. Each attempt may
	// copy everything, and restart the replica.
	moveRetry = time.Hour
	// A move copies what has changed meanwhile until that takes less than moveLastRound, but at
	// most moveRounds times.
	moveLastRound = 500 * time.Millisecond
	moveRounds    = 20
)

// fastMove is one attempt to move a replica's log and metadata.
type fastMove struct {
	vol    *cluster.Volume
	disk   *dataDisk
	target *dataDisk            // disk, if the replica loses its fast part
	server *volumeserver.Server // nil if the replica lacks the space to open
	cancel context.CancelFunc

	doneBytes, totalBytes atomic.Int64
	problem               atomic.Pointer[error]  // why the move is not making progress
	awaited               atomic.Pointer[string] // the last result of whyNotRestart, which raises no alert

	// ended is closed when the background work has ended, which owns the following fields until
	// then.
	ended chan struct{}
	files *fastpart.Move
	err   error
}

// fastTarget returns the device that should hold a replica's log and metadata, which now are on
// current. why explains it if that is not the configured one.
func (rs *replicas) fastTarget(vol *cluster.Volume, disk, current *dataDisk) (target *dataDisk, why string) {
	if disk.fast == nil {
		return disk, ""
	}

	// The release runs as root, and must not follow a path that the service has written.
	mark := filepath.Join(disk.dir.Volume(vol.Spec.Name, vol.ID), datadir.ReleaseMark)
	if _, err := os.Lstat(mark); err == nil {
		return disk, "`holdfast volume release` has begun: run it again if it was interrupted"
	}

	if disk.fast.failed() != nil {
		return current, "" // the failure has its own fault
	}
	why = whyNotFast(rs.cluster.State(), vol, disk)
	if why != "" && current == disk.fast {
		// Moving would not erase what the SSD has seen, and the volume reports its lack of
		// encryption.
		return current, ""
	}
	if why != "" {
		return current, why
	}
	return disk.fast, ""
}

// reconcileMoves starts, commits and cancels the moves of the volumes that are assigned to this
// node, and records the reasons against them.
func (rs *replicas) reconcileMoves(state *cluster.State, assigned []*cluster.Volume) {
	moves := map[uint32]*fastMove{}
	refusals := map[uint32]string{}
	for _, vol := range assigned {
		disk := rs.disks.named(rs.disks.nameFor(vol))
		server, current := rs.movable(vol, disk)
		if current == nil {
			continue
		}

		target, why := rs.fastTarget(vol, disk, current)
		refusals[vol.ID] = why
		if target == current {
			continue
		}
		if move := rs.advanceMove(&fastMove{vol: vol, disk: disk, target: target, server: server}); move != nil {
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
	rs.fastRefusals = refusals
	rs.unusedFast = unused
}

// movable returns the device that holds the log of this node's replica of a volume, or nil if there
// is no replica that could be moved. server is nil for a replica that lacks the space to open.
func (rs *replicas) movable(vol *cluster.Volume, disk *dataDisk) (server *volumeserver.Server, current *dataDisk) {
	member, openErr := rs.lookup(vol.ID)
	if server, ok := member.(*volumeserver.Server); ok && server.Raft().Failure() == nil {
		return server, cmp.Or(rs.disks.fastHolding(server), disk)
	}

	if member != nil || !capacity.IsFull(openErr) || volumeserver.TooSoonToReopen(openErr) {
		return nil, nil
	}
	current, _ = rs.disks.fastOf(disk.dir.Volume(vol.Spec.Name, vol.ID)) // opening reports the error
	return nil, current
}

// advanceMove takes the next step toward a move that has not been started. It returns the attempt
// that is now in progress, or nil if the replica has moved.
func (rs *replicas) advanceMove(wanted *fastMove) *fastMove {
	move := rs.moves[wanted.vol.ID]
	if move == nil || move.target != wanted.target || move.server != wanted.server {
		position := max(slices.Index(wanted.vol.Members, rs.id.Node), 0)
		rs.startMove(wanted, time.Duration(1+position)*moveDelay)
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
		rs.recordOpenError(wanted.vol, rs.ensureReplica(wanted.vol))
		wanted.server, _ = rs.movable(wanted.vol, wanted.disk)
	}
	if err == nil || rs.ctx.Err() != nil {
		return nil
	}

	if move.problem.Load() == nil {
		rs.log.Error("failed to move the log and metadata of a copy; retrying",
			"volume", move.vol.Spec.Name, "err", err)
	}
	delay := moveRetry
	if errors.Is(err, errNoRoomToMove) {
		delay = moveDelay
	}
	wanted.problem.Store(&err)
	rs.startMove(wanted, delay)
	return wanted
}

// startMove starts the background work of a move after a delay.
func (rs *replicas) startMove(move *fastMove, delay time.Duration) {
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
func (rs *replicas) prepareMove(ctx context.Context, move *fastMove) error {
	for ctx.Err() == nil {
		awaited := rs.whyNotRestart(move.server)
		move.awaited.Store(&awaited)
		if awaited != "" {
			wait.Pause(ctx, moveDelay)
			continue
		}

		// One move at a time keeps a hard disk from seeking, and the check for room truthful.
		select {
		case rs.moveTurn <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		err := move.copyAhead(ctx)
		<-rs.moveTurn
		if err != nil || move.server == nil {
			return err
		}

		if rs.whyNotRestart(move.server) == "" {
			limited, cancel := pace.WithTimeout(ctx, handOverTimeout)
			move.server.HandOver(limited, "the copy on node "+rs.id.Name+" restarts to change its fast part")
			cancel()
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

// errNoRoomToMove is wrapped by the error of a move that lacks the space to begin or to end.
var errNoRoomToMove = errors.New("the log and metadata do not fit")

// checkRoom returns an error unless the target has room for more bytes besides the volume's
// reserve. The guard notices if that changes.
func (m *fastMove) checkRoom(bytes int64) (*capacity.Guard, error) {
	free, total, err := m.target.space.Space()
	if err != nil {
		return nil, err
	}

	reserve := uint64(m.vol.Spec.Reserve)
	if m.target != m.disk {
		// Many files raise the reserve, and a move must not leave any volume unable to grow.
		var load capacity.Load
		if m.server != nil {
			load = m.server.Load()
		}
		reserve = m.target.space.ReserveWith(load, capacity.FastReserve(reserve, total))
	}
	need := uint64(bytes) + reserve + m.target.space.MinFree()
	if free < need {
		return nil, fmt.Errorf("%w in %s: free %s there",
			errNoRoomToMove, m.target.dir.Path, humanize.IBytes(need-free))
	}
	return &capacity.Guard{Disk: &m.target.space, Reserve: reserve}, nil
}

// copyAhead copies files until closing the replica and committing will be quick.
func (m *fastMove) copyAhead(ctx context.Context) (err error) {
	if m.files == nil {
		m.files, err = fastpart.NewMove(m.disk.dir.Volume(m.vol.Spec.Name, m.vol.ID), m.disk.dir, m.target.dir)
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
func (m *fastMove) copyRound(ctx context.Context, sealed []string, guard *capacity.Guard) error {
	done, total, err := m.files.Survey()
	if err != nil {
		return err
	}
	m.doneBytes.Store(done)
	m.totalBytes.Store(total)

	// The move yields to the clients of the slowest disk that it uses.
	slowest := &m.disk.space
	if m.target != m.disk && m.server != nil && m.server.Fast() != nil {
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
func (rs *replicas) commitMove(move *fastMove) error {
	if !rs.disks.works(move.target) {
		return move.target.failed()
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

	rs.log.Info("moved the log and metadata of a copy",
		"volume", move.vol.Spec.Name, "to", move.target.dir.Path, "closed_for", time.Since(began))
	rs.recordEvent(event.Event{
		Kind: event.Member, Volume: move.vol.Spec.Name, Node: rs.id.Name,
		Text: fmt.Sprintf("the log and metadata of the copy on node %s have moved to %s",
			rs.id.Name, move.target.dir.Path),
	})
	return nil
}

// cleanUp deletes what an attempt has left, once its background work has ended.
func (m *fastMove) cleanUp() {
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
	if len(rs.disks.faults(state)) > 0 {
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
		status := api.FastMove{
			Volume:     move.vol.Spec.Name,
			To:         move.target.dir.Path,
			DoneBytes:  uint64(min(move.doneBytes.Load(), total)),
			TotalBytes: uint64(total),
		}
		if problem := move.problem.Load(); problem != nil {
			status.Problem = (*problem).Error()
		}
		if awaited := move.awaited.Load(); awaited != nil && *awaited != "" {
			status.Problem = "waiting until " + *awaited
		}

		disk := &disks[slices.Index(rs.disks.all, move.disk)]
		disk.Moves = append(disk.Moves, status)
	}
}

// fastFaults reports it if a volume's log and metadata cannot go where they are configured to be.
func (rs *replicas) fastFaults(id uint32) []api.Fault {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	why := rs.fastRefusals[id]
	if move := rs.moves[id]; move != nil {
		why = ""
		if problem := move.problem.Load(); problem != nil {
			why = (*problem).Error()
		}
	}

	if why == "" {
		return nil
	}
	return []api.Fault{{Kind: api.FaultNotInEffect, Node: rs.id.Name, Setting: "the setting `fast`", Detail: why}}
}
