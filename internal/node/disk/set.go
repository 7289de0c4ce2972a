package disk

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/datadir"
)

// Config configures the disks of a node.
type Config struct {
	Identity *identity.Identity
	Log      *slog.Logger
	// Changes is signaled when a disk comes into use or goes out of use.
	Changes *wait.Changes
	// Fail stops the node. It must not block.
	Fail func(error)
	// OnLoss, if set, is called when a named disk has failed, or else has vanished, while it was in
	// use. It must not block.
	OnLoss func(failed bool)

	// The remaining fields are for tests, and may be zero.

	// FS replaces the operating system's file system.
	FS datadir.FS
	// Space and Inodes replace the measurements of the disk in a directory.
	Space  func(dir string) (free, total uint64, err error)
	Inodes func(dir string) (free, total uint64)
	// Sys replaces /sys.
	Sys string
}

// Set holds the disks of a node. Its methods never wait for a disk, unless they say so.
type Set struct {
	cfg  Config
	ctx  context.Context // has the values of the node's context
	data *Disk

	mu sync.Mutex
	// others holds the named disks and the directories of fast parts, sorted by name.
	others []*Disk
	// dismissed holds the disks that have left the set, whose supervisors may still be ending.
	dismissed []*Disk
	closed    bool
}

// Open locks the data directory. If check then returns nil, Open makes room there if that is
// necessary. It waits for that disk. The caller must call Start next, and Close in the end.
func Open(ctx context.Context, cfg Config, local *config.Local, check func() error) (*Set, error) {
	set := &Set{cfg: cfg, ctx: context.WithoutCancel(ctx)}
	set.data = set.newDisk(DataDir, local.Data, local)

	unlock, err := set.data.Dir.Lock()
	if err != nil {
		return nil, err
	}
	err = check()
	if err == nil {
		err = set.data.makeSpaceToStart()
	}
	if err == nil {
		err = set.data.beginTenure("" /* mark */, unlock)
	}
	if err != nil {
		unlock()
		return nil, err
	}

	set.data.supervise(datadir.Resume)
	return set, nil
}

// Start adds the named disks and the fast parts in local. It waits until each has been probed, or
// counts as hung.
func (s *Set) Start(local *config.Local) {
	if durable.IsWitness(s.cfg.Identity.Node) {
		for _, name := range local.DiskNames() {
			s.cfg.Log.Warn("a witness stores no data, so it does not use this disk", "disk", name)
		}
		return
	}

	s.mu.Lock()
	for _, name := range local.DiskNames() {
		s.insertLocked(s.newDisk(name, local.Disks[name], local))
	}
	for _, disk := range slices.Concat([]*Disk{s.data}, s.others) {
		s.linkFastLocked(disk, local)
	}

	// Each supervisor must know of all other disks, in case it finds one of them in its directory.
	for _, disk := range s.others {
		disk.supervise(datadir.Start)
	}
	s.mu.Unlock()

	s.awaitProbes(s.ctx, hangTimeout)
}

// newDisk returns a disk that is out of use, and has no supervisor yet.
func (s *Set) newDisk(name, path string, local *config.Local) *Disk {
	log := s.cfg.Log
	if name != DataDir {
		log = log.With("disk", name)
	}

	disk := &Disk{
		Name:              name,
		Dir:               &datadir.Dir{Path: path, Log: log, FS: s.cfg.FS},
		set:               s,
		declaredEncrypted: local.DeclaresEncrypted(path),
		why:               errNotProbed,
	}
	disk.Space.Data = path
	disk.Space.Log = log
	disk.Space.FS = disk.Dir.Files()
	disk.Space.MeasureSpace = s.cfg.Space
	disk.Space.MeasureInodes = s.cfg.Inodes
	disk.supervisor.stop = func() {}
	disk.supervisor.probeDue = make(chan struct{}, 1)
	disk.supervisor.choresDue = make(chan struct{}, 1)
	return disk
}

// linkFastLocked gives a disk its configured fast part. If that directory is new to the set, it is
// returned, and the caller must start its supervisor.
func (s *Set) linkFastLocked(disk *Disk, local *config.Local) (added *Disk) {
	path := local.FastDir(disk.Name)
	if path == "" {
		return nil
	}

	fast := s.atLocked(path)
	if fast == nil {
		fast = s.newDisk(path, path, local)
		s.insertLocked(fast)
		added = fast
	}
	disk.fast.Store(fast)
	return added
}

func (s *Set) insertLocked(disk *Disk) {
	s.others = append(s.others, disk)
	slices.SortFunc(s.others, func(a, b *Disk) int { return strings.Compare(a.Name, b.Name) })
}

// Close stops the supervisors and unlocks the disks. It does not wait for one that hangs.
func (s *Set) Close() {
	s.mu.Lock()
	s.closed = true
	all := slices.Concat([]*Disk{s.data}, s.others, s.dismissed)
	s.mu.Unlock()

	wait.Each(all, func(disk *Disk) struct{} {
		disk.dismiss(errors.New("the node has stopped"))
		disk.awaitDismissed()
		return struct{}{}
	})
}

// Data returns the data directory.
func (s *Set) Data() *Disk { return s.data }

// All returns the data directory, followed by the named disks and the directories of fast parts.
func (s *Set) All() []*Disk {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Concat([]*Disk{s.data}, s.others)
}

// ForVolumes is like All, but leaves out the directories that hold only fast parts.
func (s *Set) ForVolumes() []*Disk { return slices.DeleteFunc(s.All(), (*Disk).IsFastOnly) }

// Named returns the disk of that name in any state, or nil if there is none.
func (s *Set) Named(name string) *Disk {
	for _, disk := range s.All() {
		if disk.Name == name {
			return disk
		}
	}
	return nil
}

// Find is like Named, but returns an *UnusableError if there is no such disk.
func (s *Set) Find(name string) (*Disk, error) {
	disk := s.Named(name)
	if disk == nil {
		return nil, &UnusableError{text: fmt.Sprintf("node %s has no disk named %s", s.cfg.Identity.Name, name)}
	}
	return disk, nil
}

// WhileInUse calls use with the directory of the named disk, and a context that ends if the disk
// goes out of use. It waits for that disk.
func (s *Set) WhileInUse(ctx context.Context, name string, use func(context.Context, *datadir.Dir) error) error {
	disk, err := s.Find(name)
	if err != nil {
		return err
	}
	if err := disk.Err(); err != nil {
		return err
	}
	acquired, err := disk.Acquire()
	if err != nil {
		return err
	}
	defer acquired.Release()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(acquired.Context, func() { cancel(context.Cause(acquired.Context)) })()

	if err := use(ctx, disk.Dir); err != nil {
		return errors.Join(context.Cause(acquired.Context), err)
	}
	return nil
}

// InUse reports whether the node uses a disk of that name.
func (s *Set) InUse(name string) bool {
	disk := s.Named(name)
	return disk != nil && disk.InUse()
}

// At returns the disk in a directory, or nil.
func (s *Set) At(path string) *Disk {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.atLocked(path)
}

func (s *Set) atLocked(path string) *Disk {
	for _, disk := range slices.Concat([]*Disk{s.data}, s.others) {
		if filepath.Clean(disk.Dir.Path) == path {
			return disk
		}
	}
	return nil
}

// Holding returns the disk in a directory in which a replica has its fast part. If the directory is
// no longer configured, it joins the set as a retired disk, and Holding waits for its first probe.
func (s *Set) Holding(path string) *Disk {
	s.mu.Lock()
	disk := s.atLocked(path)
	if disk == nil {
		disk = s.newDisk(path, path, new(config.Local))
		disk.retired = true
		s.insertLocked(disk)
		if !s.closed {
			disk.supervise(datadir.Resume)
		}
	}
	s.mu.Unlock()

	if disk.retired && disk.supervisor.ended.Load() == 0 {
		disk.awaitProbe(s.ctx, hangTimeout)
	}
	return disk
}

// refreshTimeout is how long a status waits for a disk before it uses the last findings.
const refreshTimeout = 100 * time.Millisecond

// Refresh probes all disks now, but waits for them only briefly.
func (s *Set) Refresh(ctx context.Context) { s.awaitProbes(ctx, refreshTimeout) }

func (s *Set) awaitProbes(ctx context.Context, timeout time.Duration) {
	wait.Each(s.All(), func(disk *Disk) bool { return disk.awaitProbe(ctx, timeout) })
}

// Owner identifies this node in the marks of its disks.
func (s *Set) Owner() string {
	return fmt.Sprintf("%s/%d", s.cfg.Identity.ClusterID, s.cfg.Identity.Node)
}

// claimFor describes the disk that the node expects under a name.
func (s *Set) claimFor(name string, intent datadir.Intent) datadir.Claim {
	claim := datadir.Claim{Data: s.data.Dir, Owner: s.Owner(), Name: name, Intent: intent}
	for _, other := range s.All() {
		if other.Name != name && other != s.data && !other.retired {
			claim.Others = append(claim.Others, other.Name)
		}
	}
	return claim
}
