package diskstore

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	hostfs "holdfast/internal/storage/vfs"
)

// IsFull reports whether err means that the host is out of space, inodes or quota.
func IsFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// retryIfFull calls fn, and retries as long as the host is out of space and OnFull returns nil.
// Failing is a last resort, because a committed log entry cannot be revoked and its changes must be
// applied.
func (o *Options) retryIfFull(fn func() error) error {
	for {
		// Await also waits out a shortage of descriptors or memory.
		_, err := hostfs.Await(func() (struct{}, error) { return struct{}{}, fn() })
		if o.OnFull == nil || !IsFull(err) {
			return err
		}
		if waitErr := o.OnFull(err); waitErr != nil {
			return errors.Join(waitErr, err)
		}
	}
}

// probeBytes is enough space for Pebble's manifest files and a few of its other files.
const probeBytes = 1 << 20

// probeSpace checks for free space by writing a file, because statfs does not reflect quotas.
func probeSpace(dir string) error {
	f, err := os.CreateTemp(dir, "room")
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, probeBytes))
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}

// mayWait reports whether Pebble may keep retrying while the host is out of space.
func (o *Options) mayWait() bool { return o.OnFull != nil && !o.abandoned.Load() }

// modify makes a change to an object, and repeats it on any duplicate. All changes must go through
// it or repeatWrite.
func (d *Disk) modify(span objectSpan, change func(*objects) error) error {
	if err := d.opt.retryIfFull(func() error { return change(d.objects) }); err != nil {
		return err
	}
	d.repeat(span, change)
	return nil
}

// WriteObject implements Store.
func (d *Disk) WriteObject(id uint64, off int64, data []byte) error {
	if err := d.opt.retryIfFull(func() error { return d.objects.WriteObject(id, off, data) }); err != nil {
		return err
	}
	d.repeatWrite(id, off, data)
	return nil
}

// TruncateObject implements Store.
func (d *Disk) TruncateObject(id uint64, size int64) error {
	return d.modify(wholeObject(id), func(o *objects) error { return o.TruncateObject(id, size) })
}

// PunchObject implements Store.
func (d *Disk) PunchObject(id uint64, off, length int64) error {
	span := objectSpan{id: id, off: off, length: length}
	return d.modify(span, func(o *objects) error { return o.PunchObject(id, off, length) })
}

// AllocateObject implements Store.
func (d *Disk) AllocateObject(id uint64, off, length int64) error {
	span := objectSpan{id: id, off: off, length: length}
	return d.modify(span, func(o *objects) error { return o.allocate(id, off, length, d.opt.KeptFree()) })
}

// RemoveObject implements Store. A copy-on-write file system may need space even for that.
func (d *Disk) RemoveObject(id uint64) error {
	return d.modify(wholeObject(id), func(o *objects) error { return o.RemoveObject(id) })
}
