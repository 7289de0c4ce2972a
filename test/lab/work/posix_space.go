package work

import (
	"bytes"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

var spaceChecks = []check{
	{name: "holes", run: checkHoles},
	{name: "seek-hole-data", since: "4.2", run: checkSeekHole},
	{name: "fallocate", since: "4.2", run: checkFallocate},
	{name: "large-offset", run: checkLargeOffset},
	{name: "copy-range", run: checkCopyRange},
}

// writeIslands creates a 2 MiB file with 64 KiB of data at offset 0 and at 1 MiB, and a hole at the
// end. It returns the open file and its content.
func writeIslands(name string) (*os.File, []byte, error) {
	file, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, nil, err
	}

	want := make([]byte, 2<<20)
	for _, off := range []int{0, 1 << 20} {
		copy(want[off:], pattern(uint64(off+1), 64<<10))
		if _, err := file.WriteAt(want[off:off+64<<10], int64(off)); err != nil {
			file.Close()
			return nil, nil, err
		}
	}

	if err := file.Truncate(int64(len(want))); err != nil {
		file.Close()
		return nil, nil, err
	}
	if err := file.Sync(); err != nil {
		file.Close()
		return nil, nil, err
	}
	return file, want, dropCaches()
}

func checkHoles(env *scene) error {
	file, want, err := writeIslands(env.path("f"))
	if err != nil {
		return err
	}
	defer file.Close()

	if err := sameContent(env.path("f"), want); err != nil {
		return err
	}

	st, err := stat(env.path("f"))
	if err != nil {
		return err
	}
	if st.Blocks*512 >= 1<<20 {
		return fmt.Errorf("a file with 128 KiB of data takes %d KiB", st.Blocks/2)
	}
	return nil
}

func checkSeekHole(env *scene) error {
	file, _, err := writeIslands(env.path("f"))
	if err != nil {
		return err
	}
	defer file.Close()
	fd := int(file.Fd())

	const kib, mib = 1 << 10, 1 << 20
	seeks := []struct {
		from   int64
		whence int
		want   int64
		errno  unix.Errno
	}{
		{from: 0, whence: unix.SEEK_DATA, want: 0},
		{from: 5, whence: unix.SEEK_DATA, want: 5},
		{from: 0, whence: unix.SEEK_HOLE, want: 64 * kib},
		{from: 512 * kib, whence: unix.SEEK_HOLE, want: 512 * kib},
		{from: 512 * kib, whence: unix.SEEK_DATA, want: mib},
		{from: mib, whence: unix.SEEK_HOLE, want: mib + 64*kib},
		{from: mib + 512*kib, whence: unix.SEEK_DATA, errno: unix.ENXIO},
		{from: 2 * mib, whence: unix.SEEK_HOLE, errno: unix.ENXIO},
		{from: 3 * mib, whence: unix.SEEK_DATA, errno: unix.ENXIO},
	}

	for _, seek := range seeks {
		got, err := unix.Seek(fd, seek.from, seek.whence)
		what := fmt.Sprintf("seek(%d, whence %d)", seek.from, seek.whence)
		if seek.errno != 0 {
			if err := expect(what, err, seek.errno); err != nil {
				return err
			}
		} else if err != nil || got != seek.want {
			return fmt.Errorf("%s: got %d, %v, want %d", what, got, err, seek.want)
		}
	}
	return nil
}

func checkFallocate(env *scene) error {
	name := env.path("f")
	want := pattern(21, 256<<10)
	if err := os.WriteFile(name, want, 0o644); err != nil {
		return err
	}

	file, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	fd := int(file.Fd())

	if err := unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 64<<10, 100_000); err != nil {
		return fmt.Errorf("punch: %w", err)
	}
	clear(want[64<<10 : 64<<10+100_000])
	if err := sameOnServer(name, want); err != nil {
		return fmt.Errorf("after punching: %w", err)
	}

	// The range overlaps existing data, which must stay, and extends the file to 512 KiB.
	if err := unix.Fallocate(fd, 0, 200<<10, 312<<10); err != nil {
		return fmt.Errorf("allocate: %w", err)
	}
	want = append(want, make([]byte, 512<<10-len(want))...)
	if err := sameOnServer(name, want); err != nil {
		return fmt.Errorf("after allocating: %w", err)
	}

	// Punching beyond the end changes nothing.
	if err := unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 1<<20, 4096); err != nil {
		return fmt.Errorf("punch beyond the end: %w", err)
	}
	return sameContent(name, want)
}

func checkLargeOffset(env *scene) error {
	const off = 1<<41 + 12345
	file, err := os.OpenFile(env.path("f"), os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()

	want := pattern(22, 10_000)
	if _, err := file.WriteAt(want, off); err != nil {
		return err
	}
	if err := file.Sync(); err != nil {
		return err
	}

	if err := dropCaches(); err != nil {
		return err
	}
	got := make([]byte, len(want)+4096)
	if _, err := file.ReadAt(got, off-4096); err != nil {
		return err
	}
	if !bytes.Equal(got[:4096], make([]byte, 4096)) {
		return fmt.Errorf("the hole before the data is not zero")
	}
	if err := compare("data at 2 TiB", got[4096:], want); err != nil {
		return err
	}

	if st, err := file.Stat(); err != nil || st.Size() != off+int64(len(want)) {
		return fmt.Errorf("size %d, %v", st.Size(), err)
	}
	return nil
}

func checkCopyRange(env *scene) error {
	want := pattern(23, 300_000)
	if err := os.WriteFile(env.path("from"), want, 0o644); err != nil {
		return err
	}

	from, err := os.Open(env.path("from"))
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := os.Create(env.path("to"))
	if err != nil {
		return err
	}
	defer to.Close()

	for left := len(want); left > 0; {
		n, err := unix.CopyFileRange(int(from.Fd()), nil, int(to.Fd()), nil, left, 0)
		if err != nil || n == 0 {
			return fmt.Errorf("copy_file_range with %d bytes to go: %d, %w", left, n, err)
		}
		left -= n
	}

	if err := to.Sync(); err != nil {
		return err
	}
	return sameOnServer(env.path("to"), want)
}
