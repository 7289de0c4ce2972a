package groupvolumes

import (
	"errors"
	"os"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/datadir"
)

// probeInterval is how often the disk is probed.
const probeInterval = 5 * time.Second

// probeDisk periodically writes to the disk until the storage is closing. Client wait times alone
// cannot distinguish a hung disk from a busy disk.
func (s *storage) probeDisk() {
	for {
		if wait.Pause(s.ctx, probeInterval); s.ctx.Err() != nil {
			return
		}
		began := time.Now()
		s.probingSince.Store(&began)
		if err := touch(s.dir.Join(datadir.GroupMark), began); err != nil {
			s.log.Debug("failed to check whether the disk is hung", "err", err) // the volumes detect a failing disk themselves
		}
		s.probingSince.Store(nil)
	}
}

// touch performs a disk write that uses no space.
func touch(file string, now time.Time) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	return errors.Join(os.Chtimes(file, now, now), f.Sync(), f.Close())
}

// blockedFor returns how long the current probe or close operation has been blocked on the disk.
func (s *storage) blockedFor() time.Duration {
	var longest time.Duration
	for _, since := range []*time.Time{s.probingSince.Load(), s.closingSince.Load()} {
		if since != nil {
			longest = max(longest, time.Since(*since))
		}
	}
	return longest
}
