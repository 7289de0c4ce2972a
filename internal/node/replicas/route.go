package replicas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/node/disk"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/relocate"
	"holdfast/internal/storage/staging"
)

// route says what moves where. It is a diskRoute or a fastRoute, and can be compared with ==.
type route interface {
	// disks returns the disk that has the replica's directory, and the one to which files go.
	disks() (home, target *disk.Disk)
	// subject says what moves, for the log.
	subject() string
	// delay returns how long a replica waits before its first attempt.
	delay(m *move) time.Duration
	// awaited says what must happen before the copying begins, or returns "".
	awaited(m *move) string
	// newFiles plans the copying.
	newFiles(m *move) (movingFiles, error)
	// reserve returns the bytes that must stay free on the target, whose size is total.
	reserve(m *move, total uint64) uint64
	// pacedBy returns the slowest disk that the move uses, to whose clients it yields.
	pacedBy(m *move) *capacity.Disk
	// announce records what is needed to clean up after a crash during the commit.
	announce(ctx context.Context, m *move) error
	// complete does what is left once the files have been committed, while the replica is closed.
	complete(m *move) error
}

// movingFiles is a fastpart.Move or a relocate.Copy.
type movingFiles interface {
	Survey() (done, total int64, err error)
	CopyAhead(sealed []string, pace staging.Pacer) error
	Commit() error
	Close() error
}

const releaseBegun = "`holdfast volume release` has begun: run it again if it was interrupted"

// mustChangeDisk reports whether this node keeps a replica of a volume that is not on its disk.
func (m *Manager) mustChangeDisk(vol *cluster.Volume) bool {
	entry, recorded := m.cfg.Ledger.Get(uint64(vol.ID))
	return recorded && entry.Disk != vol.Spec.Disk && slices.Contains(vol.DataMembers(), m.self())
}

// wantedRoute returns the move that an assigned replica needs, or nil. refusal explains it if the
// replica cannot go where it is configured to be.
func (r *replica) wantedRoute(f *facts) (wanted route, refusal string) {
	// A full disk is a reason to move, so a replica that lacks the space to open can move too.
	lacksSpace := r.phase == closed && capacity.IsFull(r.err) && !f.paused
	movable := lacksSpace || (r.server() != nil && f.failure == healthy)

	home := r.manager.cfg.Disks.Named(r.diskName())
	if r.manager.mustChangeDisk(r.vol) {
		return r.wantedDiskRoute(home, movable)
	}
	if !movable || home == nil || home != r.place.disk {
		return nil, ""
	}
	return r.wantedFastRoute(home)
}

func (r *replica) wantedDiskRoute(home *disk.Disk, movable bool) (wanted route, refusal string) {
	vol := r.vol
	target := r.manager.cfg.Disks.Named(vol.Spec.Disk)

	switch {
	case home == nil || !home.InUse():
		return nil, "the disk that has the copy is missing; bring it back or, if other nodes have copies, " +
			"give it up with `holdfast node disk remove " + r.diskName() + "`"
	case !movable && r.err != nil:
		return nil, "the copy cannot be opened, and must be repaired or rebuilt first: " + r.err.Error()
	case target == nil || !target.InUse():
		return nil, "the node has no working disk named " + vol.Spec.Disk + "; " + cluster.DiskRemedy(vol.Spec.Disk)
	case home.Contents().Replicas[r.id].BeingReleased:
		return nil, releaseBegun
	}

	if refusal := whyUnencrypted(vol, target); refusal != "" || !movable {
		return nil, refusal
	}
	return diskRoute{home: home, target: target}, ""
}

func (r *replica) wantedFastRoute(home *disk.Disk) (wanted route, refusal string) {
	fast := r.place.fast
	if r.member == nil && fast == nil {
		return nil, ""
	}

	// A replica that has moved to the disk of its fast part has no more use for two parts.
	current := cmp.Or(fast, home)
	target, refusal := r.fastTarget(home, current)
	if target == current && fast != home {
		return nil, refusal
	}
	return fastRoute{home: home, target: target}, refusal
}

// fastTarget returns the disk that should hold a replica's log and metadata, which now are on
// current. refusal explains it if that is not the configured one.
func (r *replica) fastTarget(home, current *disk.Disk) (target *disk.Disk, refusal string) {
	configured := home.Fast()
	switch {
	case configured == nil:
		return home, ""
	case home.Contents().Replicas[r.id].BeingReleased:
		// The release runs as root, and must not follow a path that the service has written.
		return home, releaseBegun
	case !configured.InUse():
		return current, "" // that has a fault of its own
	}

	refusal = whyNotFast(r.seen.state, r.vol, configured)
	switch {
	case refusal == "":
		return configured, ""
	case current == configured:
		// Moving would not erase what the SSD has seen, and the volume reports its lack of
		// encryption.
		return current, ""
	default:
		return current, refusal
	}
}

// diskRoute takes a whole replica to another disk (package relocate).
//
// The ledger alone says which disk has the replica, so one write of it switches over. Just before
// and after that write, both disks have the replica's directory. The ledger then also names the
// other one as the leftover, which stepDropLeftover deletes.
type diskRoute struct{ home, target *disk.Disk }

func (d diskRoute) disks() (home, target *disk.Disk) { return d.home, d.target }
func (diskRoute) subject() string                    { return "a copy" }
func (diskRoute) delay(*move) time.Duration          { return 0 } // the nodes take turns instead
func (diskRoute) reserve(m *move, _ uint64) uint64   { return uint64(m.vol.Spec.Reserve) }
func (d diskRoute) pacedBy(*move) *capacity.Disk     { return &d.home.Space }

// awaited makes the nodes move one at a time, which leaves a majority of the disks free for the
// clients.
func (diskRoute) awaited(m *move) string {
	cfg := &m.manager.cfg
	state := cfg.Cluster.State()
	vol := state.VolumeByID(m.vol.ID)
	if vol == nil {
		return ""
	}

	for _, number := range vol.DataMembers() {
		node := state.Node(number)
		from := vol.DiskOn(number)
		if node == nil || number >= cfg.Identity.Node || from == vol.Spec.Disk {
			continue
		}
		if canMove := cfg.Connected(number) && node.HasDisk(from) && node.HasDisk(vol.Spec.Disk); canMove {
			return "the copy on node " + node.Name + " has moved"
		}
	}
	return ""
}

func (d diskRoute) newFiles(m *move) (movingFiles, error) {
	dir := d.home.Dir.Volume(m.vol.Spec.Name, m.vol.ID)
	if m.server == nil {
		return relocate.New(dir, nil /* replica */, d.target.Dir), nil
	}

	files := relocate.New(dir, m.server, d.target.Dir)
	files.ClientsWait = len(m.server.Raft().Status().Voters) <= 2
	files.StartsOver = m.manager.cfg.Cluster.State().Version < clusterversion.ResumedMoves
	return files, nil
}

// announce frees the name that the directory is to get on the target, and records it in the ledger.
func (d diskRoute) announce(ctx context.Context, m *move) error {
	manager := m.manager
	entry, _ := manager.cfg.Ledger.Get(uint64(m.vol.ID))
	dir := d.target.Dir.Volume(m.vol.Spec.Name, m.vol.ID)

	var err error
	if entry.Leftover != nil && *entry.Leftover == d.target.Name {
		err = d.target.Dir.Discard(dir) // an earlier move has left it, and this one has a newer copy
	} else if _, statErr := d.target.Dir.Files().Lstat(dir); statErr == nil {
		err = manager.setAside(d.target, dir, m.vol.Spec.Name, "the current copy has moved there")
	}
	if err != nil {
		return err
	}

	// The target may have kept this goroutine waiting until another move has begun.
	err = manager.editLedger(m.vol.ID, func(entry *ledger.Entry) {
		if ctx.Err() == nil {
			entry.Leftover = &d.target.Name
		}
	})
	if err != nil {
		return err
	}
	return ctx.Err()
}

// errSwitchInDoubt stops the node, which reads the outcome when it starts again.
var errSwitchInDoubt = errors.New("it is unknown whether a copy has switched to its new disk")

// complete makes the directory on the target the replica.
func (d diskRoute) complete(m *move) error {
	manager := m.manager

	// A disk that was unmounted meanwhile has taken or given nothing.
	for _, used := range []*disk.Disk{d.home, d.target} {
		if err := used.Check(manager.ctx); err != nil {
			return err
		}
	}
	if err := context.Cause(m.ctx); err != nil {
		return err // one was away, and is back
	}

	err := manager.editLedger(m.vol.ID, func(entry *ledger.Entry) {
		entry.Disk = d.target.Name
		entry.Leftover = &d.home.Name
	})
	if err == nil {
		return nil // the node reports the move once the leftover is gone
	}

	// If the file may have changed nevertheless, then neither directory is safe to write to.
	data := manager.cfg.Disks.Data().Dir
	if stored, loadErr := ledger.Load(data.Files(), data.Path); loadErr == nil {
		if entry, _ := stored.Get(uint64(m.vol.ID)); entry.Disk == d.home.Name {
			return err
		}
	}
	return fmt.Errorf("%w: %w", errSwitchInDoubt, err)
}

// fastRoute takes a replica's log and metadata to another disk (fastpart.Move). If target is home,
// the replica loses its fast part. The pointer in the replica's directory says where they are, so
// the ledger is not involved.
type fastRoute struct{ home, target *disk.Disk }

// fastMoveDelay is how long a replica runs before its log and metadata move, times its position
// among the volume's members. Finalizing an upgrade thus does not restart all replicas at once.
const fastMoveDelay = 10 * time.Second

func (f fastRoute) disks() (home, target *disk.Disk)    { return f.home, f.target }
func (fastRoute) subject() string                       { return "the log and metadata of a copy" }
func (fastRoute) awaited(*move) string                  { return "" }
func (fastRoute) announce(context.Context, *move) error { return nil }

func (fastRoute) delay(m *move) time.Duration {
	position := max(slices.Index(m.vol.Members, m.manager.self()), 0)
	return time.Duration(1+position) * fastMoveDelay
}

func (f fastRoute) newFiles(m *move) (movingFiles, error) {
	files, err := fastpart.NewMove(f.home.Dir.Volume(m.vol.Spec.Name, m.vol.ID), f.home.Dir, f.target.Dir)
	if err != nil {
		return nil, err
	}
	return files, nil
}

func (f fastRoute) reserve(m *move, total uint64) uint64 {
	reserve := uint64(m.vol.Spec.Reserve)
	if f.target == f.home {
		return reserve
	}

	// Many files raise the reserve, and a move must not leave any volume unable to grow.
	var load capacity.Load
	if m.server != nil {
		load = m.server.Load()
	}
	return f.target.Space.ReserveWith(load, capacity.FastReserve(reserve, total))
}

func (f fastRoute) pacedBy(m *move) *capacity.Disk {
	if betweenFastDisks := f.target != f.home && m.server != nil && m.server.Fast() != nil; betweenFastDisks {
		return m.server.Fast()
	}
	return &f.home.Space
}

func (f fastRoute) complete(m *move) error {
	node := m.manager.cfg.Identity.Name
	m.manager.cfg.RecordEvent(event.Event{
		Kind: event.Member, Volume: m.vol.Spec.Name, Node: node,
		Text: fmt.Sprintf("the log and metadata of the copy on node %s have moved to %s", node, f.target.Dir.Path),
	})
	return nil
}
