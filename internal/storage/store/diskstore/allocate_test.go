package diskstore

import (
	"testing"

	"golang.org/x/sys/unix"
)

// TestAllocateLeavesSpace allocates more than the available space. The disk, which also holds the
// log, must not fill up, and no files may be created.
func TestAllocateLeavesSpace(t *testing.T) {
	d := openDisk(t, t.TempDir())
	before, total, err := d.Space()
	check(t, err)
	for _, length := range []int64{1<<63 - 1, 1 << 50, int64(before)} {
		check(t, d.AllocateObject(1, 0, length))
	}
	check(t, d.ListObjects(func(id uint64) bool {
		t.Errorf("object %d was made", id)
		return true
	}))
	if after, _, err := d.Space(); err != nil || after < before/2 {
		t.Errorf("%d of %d bytes are free, %d were (%v)", after, total, before, err)
	}
	check(t, d.AllocateObject(1, 0, 4096))
	check(t, d.Close())
}

// TestPunchOfHugeHole punches almost the entire range of an object.
func TestPunchOfHugeHole(t *testing.T) {
	d := openDisk(t, t.TempDir())
	const last = 1<<63 - 2
	for _, off := range []int64{0, 4096, 5 * chunkBytes, last} {
		check(t, d.WriteObject(1, off, []byte{1}))
	}
	check(t, d.PunchObject(1, 1, last-1))
	for off, want := range map[int64]byte{0: 1, 4096: 0, 5 * chunkBytes: 0, last: 1} {
		b := []byte{9}
		check(t, d.ReadObject(1, off, b))
		if b[0] != want {
			t.Errorf("byte %d is %d, want %d", off, b[0], want)
		}
	}
	check(t, d.Close())
}

// TestReservedIsFreed checks that punching or truncating a reserved range frees its space.
func TestReservedIsFreed(t *testing.T) {
	const size = 8 << 20
	for _, tt := range []struct {
		name string
		free func(d *Disk) error
		left int64
	}{
		{"half is punched", func(d *Disk) error { return d.PunchObject(1, 0, size/2) }, size / 2},
		{"all is punched", func(d *Disk) error { return d.PunchObject(1, 0, size) }, 0},
		{"half is cut off", func(d *Disk) error { return d.TruncateObject(1, size/2) }, size / 2},
		{"almost all is cut off", func(d *Disk) error { return d.TruncateObject(1, 1) }, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d := openDisk(t, t.TempDir())
			taken := func() int64 {
				var st unix.Stat_t
				check(t, unix.Stat(d.objects.path(fileKey{id: 1}), &st))
				return st.Blocks * 512
			}
			check(t, d.AllocateObject(1, 0, size))
			if taken() < size {
				t.Skip("this file system reserves nothing")
			}
			check(t, tt.free(d))
			if got := taken(); got < tt.left || got > tt.left+64<<10 {
				t.Errorf("%d bytes are taken, want %d", got, tt.left)
			}
			check(t, d.Close())
		})
	}
}
