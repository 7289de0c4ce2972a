package diskstore

import (
	"errors"
	"testing"

	"holdfast/internal/storage/store"

	"golang.org/x/sys/unix"
)

// TestAllocateLeavesSpace allocates more than the available space. The call must say so, and the
// disk, which also holds the log, must not fill up.
func TestAllocateLeavesSpace(t *testing.T) {
	d := openDisk(t, smallDisk(t, "size=64m"))
	for range 2 { // a range that is reserved already needs no more space
		check(t, d.AllocateObject(1, 0, 24<<20))
	}
	for _, length := range []int64{1<<63 - 1, 1 << 50, 64 << 20} {
		if err := d.AllocateObject(2, 0, length); !errors.Is(err, store.ErrNotReserved) {
			t.Errorf("reserving %d bytes: %v", length, err)
		}
	}
	if free, _, err := d.Space(); err != nil || free < allocateLeaves-1<<20 {
		t.Errorf("%d bytes are free (%v)", free, err)
	}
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
