package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/node/atrest"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// probeInterval is how often a supervisor looks at its disk, and does its chores.
const probeInterval = 2 * time.Second

// probeFile never exists. An attempt to remove it changes nothing, but fails on a file system that
// has become read-only, and waits on one that is frozen.
const probeFile = "probe.absent"

// errNotProbed is why a disk is out of use before its first probe has ended.
var errNotProbed = errors.New("the node is opening it")

// errSuspended means that an administrator's change has come before a probe.
var errSuspended = errors.New("the disk is being changed")

// supervisor is the background work for one disk. Probes and chores have a goroutine each, because
// a chore may take long on a disk that works.
type supervisor struct {
	stop context.CancelFunc
	work sync.WaitGroup

	probeDue, choresDue chan struct{}
	// begun and ended count the probes.
	begun, ended atomic.Uint64
	// progress is signaled when a probe or a use ends, and when the disk comes or goes.
	progress wait.Changes
}

// supervise starts the supervisor. intent applies to its first attempt to use the disk.
func (d *Disk) supervise(intent datadir.Intent) {
	ctx, stop := context.WithCancel(d.set.ctx)
	d.supervisor.stop = stop

	d.supervisor.work.Go(func() { d.probeRegularly(ctx, intent) })
	d.supervisor.work.Go(func() {
		for ctx.Err() == nil {
			d.doChores()
			wait.AtMost(ctx, wait.UntilBeat(probeInterval), d.supervisor.choresDue)
		}
	})
}

func (d *Disk) probeRegularly(ctx context.Context, intent datadir.Intent) {
	for ctx.Err() == nil {
		number := d.supervisor.begun.Add(1)
		d.setProbing(time.Now())
		d.probe(intent)
		d.setProbing(time.Time{})

		// An administrator who puts a disk right leaves its mount point bare for a while, so only
		// the disk's mark counts from now on.
		intent = datadir.Resume

		d.supervisor.ended.Store(number)
		d.supervisor.progress.Signal()
		wait.AtMost(ctx, wait.UntilBeat(probeInterval), d.supervisor.probeDue)
	}
}

func (d *Disk) setProbing(since time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.probingSince = since
}

// probe brings the disk into use if it can, and checks and measures one that is in use.
func (d *Disk) probe(intent datadir.Intent) {
	if d.mayAttach() {
		d.recordAttempt(d.attach(intent))
	}

	current := d.verify()
	if current == nil {
		return
	}
	if err := d.tryWriting(); IsBreakage(err) {
		d.Fail(fmt.Errorf("write to %s: %w", d.Dir.Path, err))
		return
	}

	usage, _ := d.Space.Usage() // zero stands for unknown
	contents := readContents(d.Dir)

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.tenure == current {
		d.found.usage = usage
		d.found.contents = contents
	}
}

// mayAttach reports whether a disk that is out of use may come into use by itself. Its former users
// must have closed their files, which may yet reveal a lost write.
func (d *Disk) mayAttach() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.tenure == nil && !d.lostWrite && !d.suspended && d.users == 0
}

// recordAttempt records why the supervisor could not bring the disk into use, if it could not.
func (d *Disk) recordAttempt(err error) {
	if err == nil || errors.Is(err, errSuspended) {
		return
	}

	d.mu.Lock()
	previous := d.why
	if !d.lostWrite {
		d.why = err
	}
	d.mu.Unlock()

	if previous.Error() != err.Error() && !d.retired {
		d.Dir.Log.Error("this disk cannot be used; the node continues without its copies", "err", err)
	}
}

// attach claims and locks the disk, makes room on it if it is full, and begins a tenure. It waits
// for the disk.
func (d *Disk) attach(intent datadir.Intent) error {
	mark, unlock, err := d.claim(intent)
	if err != nil {
		return err
	}

	// A retired directory may have been given up because it is full, and its replicas must leave.
	if err := d.makeSpaceToStart(); err != nil && !d.retired {
		unlock()
		return err
	} else if err != nil {
		d.Dir.Log.Warn("failed to make space on a former fast part", "err", err)
	}

	if err := d.beginTenure(mark, unlock); err != nil {
		unlock()
		return err
	}
	d.Dir.Log.Info("this disk is in use", "directory", d.Dir.Path)
	d.changed()
	return nil
}

// claim verifies the disk's identity and locks it.
func (d *Disk) claim(intent datadir.Intent) (mark string, unlock func(), err error) {
	if d.retired {
		return "", func() {}, d.checkHasFastParts()
	}

	// The mark comes first, so that not even a lock file is left in a bare mount point.
	mark, err = d.Dir.Claim(d.set.claimFor(d.Name, intent))
	if err != nil {
		return "", nil, err
	}
	unlock, err = d.Dir.Lock()
	return mark, unlock, err
}

// checkHasFastParts stands in for the record of a retired directory's mark. Any mark will do that
// is not another node's.
func (d *Disk) checkHasFastParts() error {
	_, err := d.Dir.Files().Stat(d.Dir.Join(datadir.FastParts))
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w: %w", datadir.ErrAbsent, err)
	}
	if err != nil {
		return err
	}

	_, err = d.Dir.MarkedName(d.set.Owner())
	return err
}

func (d *Disk) beginTenure(mark string, unlock func()) error {
	// The directory may be on another device than when the disk was last in use.
	storage := atrest.Find(d.set.cfg.Sys, d.Dir.Path, d.declaredEncrypted)

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.suspended || d.lostWrite {
		return errSuspended
	}

	ctx, end := context.WithCancelCause(context.Background())
	d.tenure = &tenure{mark: mark, unlock: unlock, ctx: ctx, end: end}
	d.why = nil
	d.found = findings{storage: storage}
	return nil
}

// verify takes the disk out of use if it is no longer mounted. It returns the tenure, or nil if the
// disk is out of use. It waits for the disk.
func (d *Disk) verify() *tenure {
	d.mu.Lock()
	current := d.tenure
	d.mu.Unlock()
	if current == nil || d.Name == DataDir {
		return current
	}

	var err error
	if d.retired {
		err = d.checkHasFastParts()
	} else {
		err = d.Dir.CheckMark(current.mark)
	}

	// A lack of file descriptors or memory says nothing about the disk.
	if err == nil || vfs.Exhausted(err) {
		return current
	}
	d.lose(current, err)
	return nil
}

// tryWriting returns the error, or waits, as a write would.
func (d *Disk) tryWriting() error {
	if d.awaited.Load() > 0 {
		return d.Dir.Files().Touch(d.Dir.Path, time.Now())
	}
	if d.retired {
		return nil // the service may no longer be allowed to write there
	}
	return d.Dir.Files().Remove(d.Dir.Join(probeFile))
}

// doChores keeps the ballast complete and the trash empty.
func (d *Disk) doChores() {
	current := d.verify()
	if current == nil {
		return
	}

	// Deleting may take hours, and ends with the tenure.
	if err := d.Dir.EmptyTrash(current.ctx, d.supervisor.work.Go); err != nil {
		d.Dir.Log.Warn("failed to empty the trash; retrying", "err", err)
	}

	// A witness holds no data and should stay small, so it reserves no space.
	if d.retired || durable.IsWitness(d.set.cfg.Identity.Node) {
		return
	}
	if err := d.Space.EnsureBallast(); IsBreakage(err) {
		d.Fail(err)
	} else if err != nil {
		d.Dir.Log.Debug("failed to create the ballast; retrying", "err", err)
	}
}

// DoChoresSoon has the supervisor see to the trash and the ballast before its next round.
func (d *Disk) DoChoresSoon() { wait.Notify(d.supervisor.choresDue) }

// Check waits for a new probe, and then returns Err. It gives up when the disk counts as hung.
func (d *Disk) Check(ctx context.Context) error {
	if !d.awaitProbe(ctx, hangTimeout+pace.From(ctx).Slack()) && d.InUse() {
		return d.unusable(fmt.Errorf("%s is not responding", d.Dir.Path))
	}
	return d.Err()
}

// awaitProbe asks for a new probe, and reports whether it has ended within timeout. The time that
// the present probe has already taken counts too, so a hung disk delays only the first caller.
func (d *Disk) awaitProbe(ctx context.Context, timeout time.Duration) bool {
	d.mu.Lock()
	timeout -= d.probingForLocked()
	d.mu.Unlock()

	wanted := d.supervisor.begun.Load() + 1
	wait.Notify(d.supervisor.probeDue)

	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return d.supervisor.progress.Until(limited, func() bool { return d.supervisor.ended.Load() >= wanted }) == nil
}

// dismiss takes the disk out of use, and stops its supervisor.
func (d *Disk) dismiss(why error) {
	d.mu.Lock()
	d.suspended = true
	d.dismissed = true
	d.endTenureLocked(why)
	d.mu.Unlock()

	d.supervisor.stop()
}

// awaitDismissed waits until the node has let go of a dismissed disk, unless that hangs.
func (d *Disk) awaitDismissed() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		d.supervisor.work.Wait()
	}()
	wait.AtMost(context.Background(), hangTimeout, done)
}
