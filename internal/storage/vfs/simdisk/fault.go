package simdisk

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"syscall"
)

// ErrCrashed is returned by a file that was open when Crash was called.
var ErrCrashed = errors.New("vfs: the simulated machine has crashed since the file was opened")

// ErrStopped is returned by every operation between the power failure scheduled by StopAfter and
// the next Crash.
var ErrStopped = errors.New("vfs: the simulated machine has lost power")

// Op is a set of operation kinds that a Fault applies to.
type Op uint8

// The kinds of operation.
const (
	OpOpen    Op = 1 << iota // Open, Create, OpenOrCreate, List, Stat, Space
	OpRead                   // ReadAt, Size
	OpWrite                  // WriteAt, WriteVAt, Truncate, Preallocate
	OpSync                   // vfs.File.Sync
	OpSyncDir                // SyncDir
	OpNames                  // the creation of a name by Create, OpenOrCreate or MkdirAll; Rename, Remove
)

// Fault specifies which operations fail and how. A failed write may be partially applied. After a
// failed Sync, data that was not durable may be lost in a crash even if later Syncs succeed.
type Fault struct {
	Ops   Op
	Name  string  // path.Match pattern for the file's current base name; "" matches any file
	Nth   int     // start at the nth matching operation from now; 0 starts at the first
	Rate  float64 // probability of failure; 0 means always
	Times int     // number of failures before the fault clears; 0 means never
	Err   error   // nil: EIO
}

type fault struct {
	Fault
	matchCount, triggerCount int
}

// faultError marks an error as injected, as opposed to one that follows from the state of the disk.
type faultError struct{ error }

func (e faultError) Unwrap() error { return e.error }

func isFault(err error) bool {
	var injected faultError
	return errors.As(err, &injected)
}

// AddFault arms f and returns a function that disarms it.
func (s *Disk) AddFault(f Fault) (remove func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	armed := &fault{Fault: f}
	s.faults = append(s.faults, armed)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.faults = slices.DeleteFunc(s.faults, func(f *fault) bool { return f == armed })
	}
}

// triggers counts an operation on the named file and reports whether the fault makes it fail.
func (f *fault) triggers(disk *Disk, op Op, name string) bool {
	spent := f.Times > 0 && f.triggerCount >= f.Times
	if f.Ops&op == 0 || spent {
		return false
	}
	if f.Name != "" {
		if ok, err := path.Match(f.Name, path.Base(name)); err != nil || !ok {
			return false
		}
	}

	f.matchCount++
	if f.matchCount < f.Nth {
		return false
	}
	if f.Rate > 0 && disk.rand.Float64() >= f.Rate {
		return false
	}
	f.triggerCount++
	return true
}

// check returns an error if the power has failed, or if an injected fault hits an operation of the
// kind op on the named file. verb describes the operation in the error.
func (s *Disk) check(op Op, verb, name string) error {
	if s.stopped {
		return pathError(verb, name, ErrStopped)
	}

	for _, armed := range s.faults {
		if armed.triggers(s, op, name) {
			err := armed.Err
			if err == nil {
				err = syscall.EIO
			}
			return pathError(verb, name, faultError{err})
		}
	}
	return nil
}

// StopAfter cuts the power during the nth mutating operation (write, sync or name change) from now.
// That operation is partially applied, and it and all later operations return ErrStopped until
// Crash. An n of 0 cancels the power cut.
func (s *Disk) StopAfter(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopAfter = n
}

// Stopped reports whether the power cut of StopAfter has happened.
func (s *Disk) Stopped() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stopped
}

// powerFails counts a mutating operation and reports whether the power fails during it.
func (s *Disk) powerFails() bool {
	if s.stopAfter == 0 {
		return false
	}
	s.stopAfter--
	s.stopped = s.stopAfter == 0
	return s.stopped
}

// coinToss returns true half of the time. It decides whether an operation that a power failure
// interrupts takes effect.
func (s *Disk) coinToss() bool { return s.rand.IntN(2) == 0 }

// pick returns one of the choices at random.
func (s *Disk) pick(choices ...float64) float64 { return choices[s.rand.IntN(len(choices))] }

// SetTornSectors sets whether a crash may leave a sector partly new and partly old. Real disks
// promise not to do that.
func (s *Disk) SetTornSectors(torn bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.torn = torn
}

// SetHarsh sets whether a crash always loses the newest content of every sector that is not
// durable.
func (s *Disk) SetHarsh(harsh bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.harsh = harsh
}

// SetFree sets the capacity so that the given number of bytes, rounded up to a 4 KiB page, remains
// free. A negative value removes the limit.
func (s *Disk) SetFree(free int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.capacity = 0
	if free >= 0 {
		// A capacity of 0 would mean no limit.
		s.capacity = max(s.usedBytes+s.externalBytes+roundUpToPage(free), 1)
	}
}

// SetNoFiles sets whether creating a file fails regardless of free space. Existing files can still
// be written, renamed and removed.
func (s *Disk) SetNoFiles(none bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noFiles = none
}

// allocate allocates one page and reports whether it succeeded.
func (s *Disk) allocate() bool {
	if s.capacity > 0 && s.usedBytes+s.externalBytes+pageBytes > s.capacity {
		return false
	}
	s.usedBytes += pageBytes
	return true
}

// FlipBit inverts a bit of the named file, as a failing disk would. Neither Sync nor a crash
// restores it. Bytes in holes and beyond the end are not stored, so flipping them is an error.
func (s *Disk) FlipBit(name string, off int64, bit uint) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	file := s.lookup(name)
	if file == nil || file.isDir {
		return pathError("flip", name, fs.ErrNotExist)
	}
	if off < 0 || off >= file.size || file.sector(off/sectorBytes) == nil {
		return fmt.Errorf("%s: offset %d: %w", name, off, syscall.ENXIO)
	}

	file.flip(off, bit)
	return nil
}

// Crash simulates a power cycle. Some, all or none of the non-durable changes are lost, and every
// open file becomes unusable. Faults and limits stay in effect.
func (s *Disk) Crash() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.crashCount++
	s.stopped = false
	s.stopAfter = 0
	s.crashNames()

	// Pick one survival probability per crash, so that the extremes (nothing or everything
	// survives) are likely.
	keep := s.pick(0, 0.5, 0.9, 1)
	if s.harsh {
		keep = 0
	}
	s.walk("/", s.root, func(_ string, file *node) {
		file.handles = 0
		file.revert(s, s.rand, keep, s.torn)
		file.links = 1 // there are no hard links
	})
	s.recount()
}

// crashNames keeps a prefix of each directory's pending changes. A change that touches two
// directories survives in both or neither.
func (s *Disk) crashNames() {
	cutChance := s.pick(0, 0.1, 0.5, 1)
	cut := map[*node]bool{} // the directories that have lost a change, and so lose all later ones
	for _, op := range s.pending {
		lost := s.rand.Float64() < cutChance || op.touches(cut)
		if !lost {
			op.settle()
			continue
		}
		for _, change := range op {
			cut[change.dir] = true
		}
	}

	s.pending = nil
	restoreNames(s.root)
}

// restoreNames resets the entries of n and all directories below it to their durable state.
func restoreNames(n *node) {
	if !n.isDir {
		return
	}
	n.entries = maps.Clone(n.durableEntries)
	for name, child := range n.entries {
		child.name = name
		restoreNames(child)
	}
}

// recount recomputes the used space from the remaining files.
func (s *Disk) recount() {
	s.usedBytes = 0
	s.walk("/", s.root, func(_ string, n *node) { s.usedBytes += n.allocated() })
}
