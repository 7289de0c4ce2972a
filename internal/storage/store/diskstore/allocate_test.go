package diskstore

import "testing"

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
