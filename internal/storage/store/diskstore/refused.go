package diskstore

import (
	"errors"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	hostfs "holdfast/internal/storage/vfs"
)

// IsFull reports whether the host refused something for lack of space, of inodes, or by a quota.
func IsFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// insist does fn, and again as long as the host refuses it for lack of room and Refused says so.
// What an entry changes must be done: nobody can take the entry back any more.
func (o *Options) insist(fn func() error) error {
	for {
		_, err := hostfs.Await(func() (struct{}, error) { return struct{}{}, fn() })
		if o.Refused == nil || !IsFull(err) {
			return err
		}
		if end := o.Refused(err); end != nil {
			return errors.Join(end, err)
		}
	}
}

// metadataFS is the file system under the metadata. It waits for room as well.
func (o *Options) metadataFS(dir string) vfs.FS {
	if o.Refused == nil {
		return awaitFS{vfs.Default}
	}
	return vfs.OnDiskFull(quotaFS{awaitFS{vfs.Default}}, func() {
		err := o.Refused(unix.ENOSPC)
		for err == nil && IsFull(tryRoom(dir)) { // Pebble tries once more only
			err = o.Refused(unix.ENOSPC)
		}
		o.gaveUp.Store(err != nil)
	})
}

// triedBytes is room for the files by which Pebble knows its others, and some of those.
const triedBytes = 1 << 20

// tryRoom finds out whether there is room, which figures do not tell where there are quotas.
func tryRoom(dir string) error {
	f, err := os.CreateTemp(dir, "room")
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, triedBytes))
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}

// patient reports whether Pebble may continue trying where the host has no room.
func (o *Options) patient() bool { return o.Refused != nil && !o.gaveUp.Load() }

// WriteObject implements Store.
func (d *Disk) WriteObject(id uint64, off int64, data []byte) error {
	return d.opt.insist(func() error { return d.objects.WriteObject(id, off, data) })
}

// TruncateObject implements Store.
func (d *Disk) TruncateObject(id uint64, size int64) error {
	return d.opt.insist(func() error { return d.objects.TruncateObject(id, size) })
}

// PunchObject implements Store.
func (d *Disk) PunchObject(id uint64, off, length int64) error {
	return d.opt.insist(func() error { return d.objects.PunchObject(id, off, length) })
}

// AllocateObject implements Store.
func (d *Disk) AllocateObject(id uint64, off, length int64) error {
	return d.opt.insist(func() error { return d.objects.AllocateObject(id, off, length) })
}

// RemoveObject implements Store. Even a rename may need room: for a block of the folder.
func (d *Disk) RemoveObject(id uint64) error {
	return d.opt.insist(func() error { return d.objects.RemoveObject(id) })
}
