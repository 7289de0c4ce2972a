package disk

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/datadir"
)

// The functions in this file carry out an administrator's changes. Calls of Add and Remove must not
// overlap.

// errRemoved takes a disk out of use that an administrator has removed or replaced.
var errRemoved = errors.New("it was removed")

// closeTimeout is how long a change waits for the replicas on a disk that is out of use to close.
const closeTimeout = 30 * time.Second

// Candidate is a directory that the node does not use.
type Candidate struct{ disk *Disk }

// Candidate returns the directory at path as it would be under a name. It changes nothing.
func (s *Set) Candidate(name, path string, local *config.Local) Candidate {
	return Candidate{disk: s.newDisk(name, path, local)}
}

// Dir returns the directory. Its methods wait for the disk.
func (c Candidate) Dir() *datadir.Dir { return c.disk.Dir }

// Space returns the free space and the size of the disk, in bytes. It waits for the disk.
func (c Candidate) Space() (free, total uint64, err error) { return c.disk.Space.Space() }

// OtherOwner is datadir.Dir.OtherOwner for the candidate's name. It waits for the disk.
func (c Candidate) OtherOwner() (node string, err error) {
	return c.disk.Dir.OtherOwner(c.disk.set.claimFor(c.disk.Name, datadir.Resume))
}

// Check returns the error with which Add would refuse the directory for what it holds. It gives up
// on a disk that hangs.
func (c Candidate) Check(ctx context.Context, intent datadir.Intent) error {
	verdict, err := InTime(ctx, c.disk.Dir.Path, func() error {
		err := c.disk.Dir.CheckClaim(c.disk.set.claimFor(c.disk.Name, intent))
		if err == nil {
			_ = c.disk.tryWriting() // only a hang matters: the service may not have its rights yet
		}
		return err
	})
	if err != nil {
		return err
	}
	return verdict
}

// InTime returns the result of a look at the disk in dir, or an error if the disk hangs. A system
// call cannot be interrupted, so look may go on afterward, and must change nothing.
func InTime[T any](ctx context.Context, dir string, look func() T) (result T, err error) {
	done := make(chan T, 1)
	go func() { done <- look() }()

	limited, cancel := pace.WithTimeout(ctx, hangTimeout)
	defer cancel()
	select {
	case result = <-done:
		return result, nil
	case <-limited.Done():
		return result, fmt.Errorf("%s is not responding: check the disk and the kernel log (`dmesg`)", dir)
	}
}

// Add begins to use a directory, in place of any disk of its name that is out of use. local gives
// it its fast part. After an error, the set is as it was. Add waits for the new disk.
func (s *Set) Add(ctx context.Context, candidate Candidate, intent datadir.Intent, local *config.Local) error {
	disk := candidate.disk
	old := s.Named(disk.Name)
	if old != nil {
		defer old.resume()
		if inUse := old.suspend(); inUse && old.Dir.Path == disk.Dir.Path {
			return nil // it has just come back by itself
		} else if inUse {
			return fmt.Errorf("%s has just come back, in %s", old, old.Dir.Path)
		}
		if err := old.awaitUnused(ctx); err != nil {
			return err
		}
	}

	if err := disk.attach(intent); err != nil {
		return err
	}

	s.mu.Lock()
	s.replaceLocked(old, disk)
	disk.supervise(datadir.Resume)
	if fast := s.linkFastLocked(disk, local); fast != nil {
		fast.supervise(datadir.Start)
	}
	s.mu.Unlock()

	// The replicas should find the fast part in use, or they would begin without it.
	s.awaitProbes(ctx, hangTimeout)
	s.cfg.Changes.Signal()
	return nil
}

// Remove stops using a disk. If the disk is in use, checkEmpty must return nil, and is called when
// nothing can come onto the disk any more. Remove then waits for the disk.
func (s *Set) Remove(ctx context.Context, disk *Disk, checkEmpty func() error) error {
	defer disk.resume()
	inUse := disk.suspend()
	if inUse {
		if err := checkEmpty(); err != nil {
			return err
		}
	}
	if err := disk.awaitUnused(ctx); err != nil {
		return err
	}

	// A directory of fast parts keeps its mark, because kept replicas may still refer to it.
	if !disk.IsFastOnly() {
		if err := s.data.Dir.Unclaim(disk.Name); err != nil {
			return err
		}
	}
	unmark := inUse && !disk.IsFastOnly() && disk.verify() != nil

	s.mu.Lock()
	s.replaceLocked(disk, nil /* next */)
	s.mu.Unlock()

	disk.awaitDismissed()
	if unmark {
		disk.Dir.RemoveMark()
	}
	s.cfg.Changes.Signal()
	return nil
}

// replaceLocked takes one disk out of the set, and puts another in its place. Either may be nil.
func (s *Set) replaceLocked(old, next *Disk) {
	if old != nil {
		old.dismiss(errRemoved)
		s.others = slices.DeleteFunc(s.others, func(disk *Disk) bool { return disk == old })
		s.dismissed = append(s.dismissed, old)
	}
	if next == nil {
		return
	}

	s.insertLocked(next)
	if old != nil {
		for _, disk := range slices.Concat([]*Disk{s.data}, s.others) {
			disk.fast.CompareAndSwap(old, next)
		}
	}
}

// suspend keeps the disk from coming into use and from getting new users, and reports whether it is
// in use.
func (d *Disk) suspend() (inUse bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.suspended = true
	return d.tenure != nil
}

// resume undoes suspend, unless the disk has been dismissed.
func (d *Disk) resume() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.suspended = d.dismissed
}

// awaitUnused returns an error if files on a suspended disk stay open.
func (d *Disk) awaitUnused(ctx context.Context) error {
	limited, cancel := pace.WithTimeout(ctx, closeTimeout)
	defer cancel()

	err := d.supervisor.progress.Until(limited, func() bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.users == 0
	})
	if err != nil {
		return fmt.Errorf("the node still has files on %s open: try again, or restart the node", d)
	}
	return nil
}
