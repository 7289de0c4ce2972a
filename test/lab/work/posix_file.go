package work

import (
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

var fileChecks = []check{
	{name: "create-write-read", run: checkWriteRead},
	{name: "overwrite", run: checkOverwrite},
	{name: "append", run: checkAppend},
	{name: "truncate", run: checkTruncate},
	{name: "mmap", run: checkMmap},
	{name: "direct-io", run: checkDirect},
	{name: "exclusive-create", run: checkExclusive},
	{name: "create-without-permission", run: checkCreateModeZero},
	{name: "unlink-while-open", run: checkUnlinkOpen},
	{name: "rename-over-open", run: checkRenameOverOpen},
}

func checkWriteRead(env *scene) error {
	for i, size := range []int{0, 1, 4095, 4096, 4097, 65536, 1<<20 + 3, 5 << 20} {
		name := env.path(fmt.Sprintf("f%d", size))
		data := pattern(uint64(i), size)
		if err := os.WriteFile(name, data, 0o644); err != nil {
			return err
		}

		if err := sameContent(name, data); err != nil {
			return fmt.Errorf("from the cache: %w", err)
		}
		if err := sameOnServer(name, data); err != nil {
			return fmt.Errorf("from the server: %w", err)
		}

		st, err := stat(name)
		if err != nil {
			return err
		}
		if st.Size != int64(size) || st.Mode != unix.S_IFREG|0o644 || st.Nlink != 1 {
			return fmt.Errorf("%s: size %d, mode %o, nlink %d", name, st.Size, st.Mode, st.Nlink)
		}
	}
	return nil
}

// writeAndOpen creates a file with the given content and opens it for the next step of a check.
func writeAndOpen(name string, content []byte) (*os.File, error) {
	if err := os.WriteFile(name, content, 0o644); err != nil {
		return nil, err
	}
	return os.OpenFile(name, os.O_RDWR, 0)
}

func checkOverwrite(env *scene) error {
	name := env.path("f")
	want := pattern(1, 300000)
	file, err := writeAndOpen(name, want)
	if err != nil {
		return err
	}
	defer file.Close()

	// Some pieces cross the boundary of a page, and the last one extends the file.
	for i, off := range []int64{0, 4090, 65535, 131072, 299990} {
		piece := pattern(uint64(100+i), 37)
		if _, err := file.WriteAt(piece, off); err != nil {
			return err
		}
		if end := int(off) + len(piece); end > len(want) {
			want = append(want, make([]byte, end-len(want))...)
		}
		copy(want[off:], piece)
	}

	if err := file.Sync(); err != nil {
		return err
	}
	return sameOnServer(name, want)
}

// checkAppend checks that two descriptors with O_APPEND, used in turn, do not overwrite each other.
func checkAppend(env *scene) error {
	name := env.path("f")
	var files [2]*os.File
	for i := range files {
		file, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
		if err != nil {
			return err
		}
		defer file.Close()
		files[i] = file
	}

	var want []byte
	for i := range 40 {
		piece := pattern(uint64(i), 100+i)
		if _, err := files[i%2].Write(piece); err != nil {
			return err
		}
		want = append(want, piece...)
	}

	for _, file := range files {
		if err := file.Sync(); err != nil {
			return err
		}
	}
	return sameOnServer(name, want)
}

func checkTruncate(env *scene) error {
	name := env.path("f")
	data := pattern(7, 200000)
	if err := os.WriteFile(name, data, 0o644); err != nil {
		return err
	}

	for _, size := range []int{150001, 4096, 4097, 250000, 0, 5000} {
		if err := os.Truncate(name, int64(size)); err != nil {
			return err
		}
		if size <= len(data) {
			data = data[:size:size]
		} else {
			data = append(data, make([]byte, size-len(data))...)
		}
		if err := sameOnServer(name, data); err != nil {
			return fmt.Errorf("after truncating to %d: %w", size, err)
		}
	}

	file, err := os.OpenFile(name, os.O_RDWR|os.O_TRUNC, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	if st, err := file.Stat(); err != nil || st.Size() != 0 {
		return fmt.Errorf("after O_TRUNC: size %d, %v", st.Size(), err)
	}
	return expect("truncate of a missing file", os.Truncate(env.path("missing"), 1), unix.ENOENT)
}

func checkMmap(env *scene) error {
	name := env.path("f")
	want := pattern(3, 3*4096+100)
	file, err := writeAndOpen(name, want)
	if err != nil {
		return err
	}
	defer file.Close()

	mapping, err := unix.Mmap(int(file.Fd()), 0, len(want), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("mmap: %w", err)
	}
	if err := compare("mapping", mapping, want); err != nil {
		return err
	}

	piece := pattern(4, 5000)
	copy(mapping[4000:], piece)
	copy(want[4000:], piece)
	if err := unix.Msync(mapping, unix.MS_SYNC); err != nil {
		return fmt.Errorf("msync: %w", err)
	}
	if err := unix.Munmap(mapping); err != nil {
		return err
	}
	return sameOnServer(name, want)
}

func checkDirect(env *scene) error {
	name := env.path("f")
	fd, err := unix.Open(name, unix.O_CREAT|unix.O_RDWR|unix.O_DIRECT, 0o644)
	if err != nil {
		return fmt.Errorf("open with O_DIRECT: %w", err)
	}
	defer unix.Close(fd)

	// Mapped memory is aligned, for O_DIRECT.
	buf, err := unix.Mmap(-1, 0, 1<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Munmap(buf) }()

	want := pattern(5, len(buf))
	copy(buf, want)
	if n, err := unix.Pwrite(fd, buf, 8192); err != nil || n != len(buf) {
		return fmt.Errorf("wrote %d: %w", n, err)
	}

	clear(buf)
	if n, err := unix.Pread(fd, buf, 8192); err != nil || n != len(buf) {
		return fmt.Errorf("read %d: %w", n, err)
	}
	return compare("direct read", buf, want)
}

// checkExclusive checks that exactly one of several concurrent creations with O_EXCL succeeds.
func checkExclusive(env *scene) error {
	name := env.path("f")
	var won atomic.Int32
	var wg sync.WaitGroup
	errs := make(chan error, 8)
	for range cap(errs) {
		wg.Go(func() {
			err := touch(name, 0o600)
			if err == nil {
				won.Add(1)
				return
			}
			if err := expect("losing O_EXCL", err, unix.EEXIST); err != nil {
				errs <- err
			}
		})
	}
	wg.Wait()

	select {
	case err := <-errs:
		return err
	default:
	}
	if won.Load() != 1 {
		return fmt.Errorf("%d of 8 creations with O_EXCL succeeded", won.Load())
	}

	if err := os.Symlink("nowhere", env.path("link")); err != nil {
		return err
	}
	return expect("O_EXCL on a dangling symlink", touch(env.path("link"), 0o600), unix.EEXIST)
}

// checkCreateModeZero checks that the descriptor from open(O_CREAT) has the requested access,
// regardless of the mode.
func checkCreateModeZero(env *scene) error {
	return asUser(1000, []int{1000}, func() error {
		for _, excl := range []int{0, os.O_EXCL} {
			name := env.path(fmt.Sprintf("f%d", excl))
			file, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR|excl, 0)
			if err != nil {
				return err
			}
			defer file.Close()

			if _, err := file.Write([]byte("data")); err != nil {
				return err
			}
			if err := file.Sync(); err != nil {
				return fmt.Errorf("fsync: %w", err)
			}

			st, err := stat(name)
			ownedByUser := st.Uid == 1000 && st.Gid == 1000
			if err != nil || st.Mode != unix.S_IFREG || !ownedByUser {
				return fmt.Errorf("mode %o, uid %d, gid %d, %v", st.Mode, st.Uid, st.Gid, err)
			}

			_, err = os.ReadFile(name)
			if err := expect("opening it again", err, unix.EACCES); err != nil {
				return err
			}
		}
		return nil
	})
}

func checkUnlinkOpen(env *scene) error {
	name := env.path("f")
	want := pattern(9, 100000)
	file, err := writeAndOpen(name, want)
	if err != nil {
		return err
	}
	defer file.Close()

	if err := os.Remove(name); err != nil {
		return err
	}
	_, err = os.Stat(name)
	if err := expect("stat after unlink", err, unix.ENOENT); err != nil {
		return err
	}

	more := pattern(10, 70000)
	if _, err := file.WriteAt(more, int64(len(want))); err != nil {
		return fmt.Errorf("write after unlink: %w", err)
	}
	if err := file.Sync(); err != nil {
		return fmt.Errorf("fsync after unlink: %w", err)
	}

	if err := dropCaches(); err != nil {
		return err
	}
	want = append(want, more...)
	got := make([]byte, len(want))
	if _, err := file.ReadAt(got, 0); err != nil && err != io.EOF {
		return fmt.Errorf("read after unlink: %w", err)
	}
	if err := compare("unlinked file", got, want); err != nil {
		return err
	}

	if err := file.Chmod(0o600); err != nil {
		return fmt.Errorf("fchmod after unlink: %w", err)
	}
	return expect("creating the name again", touch(name, 0o644))
}

func checkRenameOverOpen(env *scene) error {
	oldData := pattern(11, 50000)
	newData := pattern(12, 60000)
	if err := os.WriteFile(env.path("target"), oldData, 0o644); err != nil {
		return err
	}
	if err := os.WriteFile(env.path("source"), newData, 0o644); err != nil {
		return err
	}

	file, err := os.Open(env.path("target"))
	if err != nil {
		return err
	}
	defer file.Close()

	if err := os.Rename(env.path("source"), env.path("target")); err != nil {
		return err
	}
	if err := dropCaches(); err != nil {
		return err
	}

	got, err := io.ReadAll(file)
	if err != nil {
		return fmt.Errorf("reading the replaced file: %w", err)
	}
	if err := compare("replaced file", got, oldData); err != nil {
		return err
	}
	return sameContent(env.path("target"), newData)
}
