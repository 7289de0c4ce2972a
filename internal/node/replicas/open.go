package replicas

import (
	"errors"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/disk"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/wal"
)

// open implements stepOpen, and reports whether the replica is open.
func (r *replica) open() bool {
	// Opening adds the ledger entry, so whether the replica is new must be read first.
	isNew := r.state() == absent

	member, err := r.openMember()
	if err != nil {
		r.place.release()
		if disk.IsBreakage(err) && r.place.disk != nil && r.place.blame(err).Name != disk.DataDir {
			r.place.blame(err).Fail(err)
		}
		if r.err == nil || r.err.Error() != err.Error() {
			r.log.Error("failed to open this node's replica of a volume; retrying", "err", err)
		}
		r.err = err
		r.stoppedWithDisk = false
		return false
	}

	r.phase = open
	r.member = member
	r.err = nil
	r.wasEmpty = false
	r.place.onLoss(member.Raft().Fail)
	if r.manager.ctx.Err() != nil {
		return true // the node is stopping, and closes it
	}

	r.publish(nil /* obstacle */)
	member.Start()

	// The first leader of a new volume is its home node, if that node is up.
	yieldsToHome := isNew && r.seen.state.InitialLeader(r.vol.Resource()) != r.manager.self()
	member.Raft().SetLowPriority(yieldsToHome || member.LowPriority())

	// The ballast has a part for each replica.
	r.place.disk.DoChoresSoon()
	if r.place.fast != nil {
		r.place.fast.DoChoresSoon()
	}

	r.log.Info("this node holds the volume", "id", r.id)
	return true
}

// openTurnTimeout is how long replicas wait for another one on their disk to open.
const openTurnTimeout = 5 * time.Second

// openMember opens the replica's files, and sets its place as far as it gets.
func (r *replica) openMember() (Member, error) {
	m := r.manager
	r.place = place{}
	home, err := m.cfg.Disks.Find(r.diskName())
	if err != nil {
		return nil, err
	}
	defer home.Await()()

	// Replicas open one at a time, which bounds the memory for replaying their logs, and keeps the
	// checks for space truthful. Clients are waiting for one that was closed only to move.
	if !r.hasJustMoved {
		endTurn, err := m.openTurn(home).take(m.ctx, func(held time.Duration) bool { return held >= openTurnTimeout })
		if err != nil {
			return nil, err
		}
		defer endTurn()
	}
	r.hasJustMoved = false

	defer m.survey.hold()()
	r.place.disk = home
	if err := r.place.acquire(home); err != nil {
		return nil, err
	}

	cfg := m.cfg.ServerConfig(r.vol, home)
	cfg.PreviousErr = r.err
	cfg.Fail = r.failureHandler()
	if durable.IsWitness(m.self()) {
		return volumeserver.OpenWitness(m.ctx, r.vol, cfg)
	}
	return r.openServer(cfg)
}

func (m *Manager) openTurn(on *disk.Disk) *turn {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.openTurns[on.Name] == nil {
		m.openTurns[on.Name] = new(turn)
	}
	return m.openTurns[on.Name]
}

// openServer opens a replica with data. The initial files of a restored or recovered volume, or
// those that have survived a former node, are moved into place first.
func (r *replica) openServer(cfg *volumeserver.Config) (Member, error) {
	m := r.manager
	vol := r.vol
	home := r.place.disk

	if err := m.moveFormer(vol, home, cfg.Dir); err != nil {
		return nil, err
	}
	if err := r.reuseSurvivor(cfg); err != nil {
		return nil, err
	}
	if err := r.prepareFastPart(cfg.Dir); err != nil {
		return nil, err
	}
	if fast := r.place.fast; fast != nil {
		defer fast.Await()()
		if _, err := fast.Space.SpaceToOpen(); err != nil {
			return nil, fmt.Errorf("the fast part in %s: %w", fast.Dir.Path, err)
		}
		cfg.Fast = &fast.Space
		cfg.Fail = r.failureHandler()
	}

	if err := r.checkSpaceToOpen(cfg.SegmentBytes); err != nil {
		return nil, err
	}
	if err := m.moveRestored(vol, home, cfg.Dir); err != nil {
		return nil, err
	}

	cfg.Begin = func(files *volumeserver.ReplicaFiles) error {
		// Each of these does nothing unless the volume is being restored or recovered here.
		restoredErr := m.initRestored(vol, files)
		formerErr := m.initFromFormer(vol, files)
		return errors.Join(restoredErr, formerErr)
	}
	server, err := volumeserver.Open(m.ctx, vol, cfg)
	if r.move != nil {
		r.move.noteReopening()
	}
	if err != nil {
		return nil, err
	}

	if err := fastpart.DropLeftovers(cfg.Dir, home.Dir); err != nil {
		r.log.Warn("failed to delete the files of an unfinished move", "err", err)
	}
	return server, nil
}

// checkSpaceToOpen refuses to open a replica on a full disk, where doing so would bring the node
// down. It also refuses to create a new replica if there is not even space for its log.
func (r *replica) checkSpaceToOpen(segmentBytes int64) error {
	space := &r.place.disk.Space
	free, err := space.SpaceToOpen()
	if err != nil {
		return err
	}
	if r.state() != absent {
		return nil // the replica has its log already
	}

	need := uint64(volumeserver.EmptyLogBytes(segmentBytes)) + space.MinFree()
	if free < need {
		return fmt.Errorf("%w: %s is free, and even an empty copy needs %s",
			capacity.ErrNoSpace, humanize.IBytes(free), humanize.IBytes(need))
	}
	return nil
}

// errMountFormerFast is wrapped by the error of a replica whose fast part is neither configured nor
// mounted any longer.
var errMountFormerFast = errors.New("mount that disk until they have moved, unless it is lost")

// prepareFastPart adds the disk with the fast part of the replica in dir to its place, if it has
// one. A new replica gets a fast part if it can, and otherwise moves later.
func (r *replica) prepareFastPart(dir string) error {
	if err := r.useConfiguredFastPart(dir); err != nil {
		return err
	}

	part, err := fastpart.Path(dir)
	if err != nil || part == "" {
		return err
	}
	fast := r.manager.cfg.Disks.Holding(fastpart.DiskOf(part))
	r.place.fast = fast

	// No mark tells whether a retired disk is mounted, so its absence must not count as corruption,
	// which would have the replica rebuilt without an administrator.
	if fast.IsRetired() && !fast.Health().LostWrite && r.manager.lacksFastPart(dir) {
		return fmt.Errorf("its log and metadata are still in %s: %w", fast.Dir.Path, errMountFormerFast)
	}

	// Nothing is tried on a hung disk, or the replica would keep its own disk's turn in vain.
	if err := fast.Err(); err != nil {
		return err
	}
	return r.place.acquire(fast)
}

// useConfiguredFastPart points the replica in dir to its disk's configured fast part, if the
// replica is new, or if its fast part is mounted there now.
func (r *replica) useConfiguredFastPart(dir string) error {
	home := r.place.disk
	fast := home.Fast()
	if fast == nil || fast.Err() != nil {
		return nil
	}
	use, err := fast.Acquire()
	if err != nil {
		return nil // a replica that needs it says so
	}
	defer use.Release()
	defer fast.Await()()

	if err := fastpart.Follow(dir, fast.Dir.Path); err != nil {
		return err
	}

	allowed := whyNotFast(r.seen.state, r.vol, fast) == ""
	if allowed && !r.manager.restoredHere(r.vol) && hasRoomForFastPart(fast, r.vol) {
		if err := fastpart.Create(dir, fast.Dir.Path); err != nil {
			r.log.Warn("failed to create the fast part of a copy", "err", err)
		}
	}
	return nil
}

// whyNotFast explains why a volume's replica must not have its fast part on a disk, or returns "".
func whyNotFast(state *cluster.State, vol *cluster.Volume, fast *disk.Disk) string {
	if state.Version < clusterversion.FastParts {
		return "release 1.0 could not read it, so it is used only once the upgrade is finalized"
	}
	return whyUnencrypted(vol, fast)
}

// whyUnencrypted explains that a disk lacks the encryption which a volume requires, or returns "".
func whyUnencrypted(vol *cluster.Volume, target *disk.Disk) string {
	if vol.Spec.Encryption != config.EncryptionRequired || config.IsEncrypted(target.Encryption()) {
		return ""
	}
	problem := cluster.DescribeUnencrypted(target.Dir.Path, target.Encryption())
	return "the volume requires encryption, but " + problem + "; " + cluster.EncryptionRemedy
}

// hasRoomForFastPart reports whether the fast part of an empty replica would leave a disk its
// reserve. Otherwise the replica would keep its volume from growing.
func hasRoomForFastPart(fast *disk.Disk, vol *cluster.Volume) bool {
	usage, err := fast.Space.Usage()
	reserve := max(capacity.FastReserve(uint64(vol.Spec.Reserve), usage.Total), fast.Space.MinFree())
	logBytes := uint64(volumeserver.EmptyLogBytes(wal.DefaultSegmentBytes))
	return err == nil && !usage.Below(reserve+logBytes)
}

// lacksFastPart reports whether the replica in dir has a fast part that has failed or is not there.
func (m *Manager) lacksFastPart(dir string) bool {
	// A disk that is out of use or hung is not touched.
	if part, _ := fastpart.Path(dir); part != "" && m.cfg.Disks.Holding(fastpart.DiskOf(part)).Err() != nil {
		return true
	}
	_, err := fastpart.Locate(dir)
	return errors.Is(err, fastpart.ErrMissing)
}

// close implements stepClose.
func (r *replica) close() {
	if server := r.server(); server != nil && !r.outOfSpace {
		r.wasEmpty = server.Volume().Applied() == 0 || !server.Volume().Valid()
	}

	if err := r.closeMember(); err != nil {
		r.log.Warn("failed to close this node's replica of a volume", "err", err)
		r.manager.containFailure(r.place, err)
	}
}

// closeMember closes an open replica, and waits for its disks.
func (r *replica) closeMember() error {
	member := r.withdrawMember()

	// Others must not use the member any more, but must not take the files for closed yet.
	r.phase = stopping
	r.publish(nil /* obstacle */)
	defer func() { r.phase = closed }()

	defer r.place.release()
	defer r.place.await()()
	return member.Close()
}

// withdrawMember ends all that concerns only an open replica, and returns its member.
func (r *replica) withdrawMember() Member {
	member := r.member
	r.member = nil
	r.outOfSpace = false
	r.reportStall(false /* stalled */)
	return member
}

// stop implements stepStop. The replica is closed without a checkpoint.
func (r *replica) stop() {
	member := r.withdrawMember()
	r.phase = stopping
	r.stoppedAt = time.Now()
	r.stoppedWithDisk = false

	endAwait := r.place.await()
	inBackground := func(closeFiles func()) {
		r.manager.cfg.Go(func() {
			defer r.wake()
			defer endAwait()
			closeFiles()
		})
	}
	r.err = volumeserver.Stop(member, member.Raft().Failure(), r.log, inBackground)
}

// finishStop implements stepFinishStop.
func (r *replica) finishStop() {
	r.stoppedWithDisk = r.place.isLost()
	r.place.release()
	r.phase = closed
}

// yield implements stepYield. Publishing the new state wakes the replica that is waiting for it.
func (r *replica) yield() {
	r.phase = yielded
	r.err = nil
}

// failureHandler returns volumeserver.Config.Fail for the replica's present place.
func (r *replica) failureHandler() func(error) {
	at := place{disk: r.place.disk, fast: r.place.fast}
	return func(err error) {
		r.manager.containFailure(at, err)
		r.wake()
	}
}
