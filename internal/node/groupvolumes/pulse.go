package groupvolumes

import (
	"errors"
	"os"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/datadir"
)

// pulseEvery is how often it is tried whether the disk still works.
const pulseEvery = 5 * time.Second

// feelPulse gives the disk something to do now and then, until the storage is to be closed. That
// clients wait would not tell a disk that hangs from one that has much to do.
func (s *storage) feelPulse() {
	for {
		if wait.Pause(s.ctx, pulseEvery); s.ctx.Err() != nil {
			return
		}
		began := time.Now()
		s.pulse.Store(&began)
		if err := touch(s.folder.Join(datadir.GroupMark), began); err != nil {
			s.log.Debug("cannot find out whether the disk hangs", "err", err) // volumes notice one that fails
		}
		s.pulse.Store(nil)
	}
}

// touch has the disk write something that takes no space.
func touch(file string, now time.Time) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	return errors.Join(os.Chtimes(file, now, now), f.Sync(), f.Close())
}

// stands is for how long the pulse, or the closing, has been waiting for the disk.
func (s *storage) stands() time.Duration {
	var longest time.Duration
	for _, since := range []*time.Time{s.pulse.Load(), s.closing.Load()} {
		if since != nil {
			longest = max(longest, time.Since(*since))
		}
	}
	return longest
}
