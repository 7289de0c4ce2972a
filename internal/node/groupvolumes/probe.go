package groupvolumes

import (
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// probeInterval is how often the disk is probed.
const probeInterval = 5 * time.Second

// probeDisk periodically writes to the disk until the storage is closing. Client wait times alone
// cannot distinguish a hung disk from a busy disk.
func (s *storage) probeDisk() {
	for {
		wait.Pause(s.ctx, probeInterval)
		if s.ctx.Err() != nil {
			return
		}

		began := time.Now()
		s.probingSince.Store(&began)
		if err := vfs.Touch(s.dir.Join(datadir.GroupMark), began); err != nil {
			// The volumes detect a failing disk themselves.
			s.log.Debug("failed to check whether the disk is hung", "err", err)
		}
		s.probingSince.Store(nil)
	}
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
