package capacity

import (
	"crypto/rand"
	"io"
	"time"

	"holdfast/internal/storage/vfs"
)

const (
	// settleInterval is the least time between the commits of Settle.
	settleInterval = 500 * time.Millisecond
	// freeingTime is how long ZFS may take to free a removed file: three transaction groups.
	freeingTime = 15 * time.Second
)

// hostSpace has no Kind if the disk is simulated or cannot be measured. Space reports the error.
func (d *Disk) hostSpace() vfs.Space {
	space, _ := d.measure()
	return space
}

// Settle makes Btrfs free the space of removed and overwritten data if that space may be needed, or
// if full is set. Left alone it takes half a minute, in which overwriting could use up the reserve.
// Settle waits for the disk, and should be called about every second. d may be nil.
func (d *Disk) Settle(full bool) {
	if d == nil || d.marginBytes.Load() == 0 {
		return
	}
	last := d.settledAt.Load()
	if last != nil && time.Since(*last) < settleInterval {
		return // another replica has just done it
	}

	space := d.hostSpace()
	needed := full || space.Free < 2*space.Margin() || space.Uncommitted > space.Free/8
	if space.Kind == vfs.Btrfs && needed {
		d.settledAt.Store(new(time.Now()))
		_ = vfs.Commit(d.Data) // the replicas' own syncs report a failed disk
	}
}

// awaitStartSpace gives a copy-on-write file system time to free the released ballast.
func (d *Disk) awaitStartSpace() {
	for began := time.Now(); time.Since(began) < freeingTime; time.Sleep(settleInterval) {
		d.Settle(true /* full */)
		space := d.hostSpace()
		if !space.Kind.CopiesOnWrite() || space.Free >= startSpace {
			return
		}
	}
}

// occupy makes an empty file take the given bytes of its disk.
func occupy(file vfs.File, bytes int64) error {
	if vfs.KindOf(file) != vfs.ZFS {
		return file.Preallocate(0, bytes)
	}

	// ZFS accepts fallocate but reserves nothing, and it compresses and deduplicates what it can.
	_, err := io.CopyN(io.NewOffsetWriter(file, 0), rand.Reader, bytes)
	return err
}

// sameBtrfs reports whether two directories are on one Btrfs, whose subvolumes share their space
// but not their device number.
func sameBtrfs(a, b string) bool {
	sysA, errA := vfs.BtrfsSysDir(a)
	sysB, errB := vfs.BtrfsSysDir(b)
	return errA == nil && errB == nil && sysA == sysB
}
