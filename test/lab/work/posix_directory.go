package work

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

var directoryChecks = []check{
	{name: "directories", run: checkDirs},
	{name: "readdir-while-changing", run: checkReaddirChanging},
	{name: "seekdir", run: checkSeekdir},
	{name: "big-directory", run: checkBigDir},
}

func checkDirs(env *scene) error {
	// A directory has two links, and one more for each subdirectory.
	nlink := func(want uint64) func() error {
		return func() error {
			st, err := stat(env.dir)
			if err == nil && uint64(st.Nlink) != want {
				err = fmt.Errorf("the directory has %d links, want %d", st.Nlink, want)
			}
			return err
		}
	}

	return steps(
		nlink(2),
		func() error { return os.Mkdir(env.path("d"), 0o751) },
		nlink(3),
		func() error {
			st, err := stat(env.path("d"))
			if err == nil && st.Mode != unix.S_IFDIR|0o751 {
				err = fmt.Errorf("mode %o", st.Mode)
			}
			return err
		},
		func() error { return expect("mkdir again", os.Mkdir(env.path("d"), 0o755), unix.EEXIST) },
		func() error {
			return expect("mkdir below nothing", os.Mkdir(env.path("x/y"), 0o755), unix.ENOENT)
		},
		func() error { return touch(env.path("d/f"), 0o644) },
		func() error { return expect("rmdir with entries", unix.Rmdir(env.path("d")), unix.ENOTEMPTY) },
		func() error { return expect("rmdir of a file", unix.Rmdir(env.path("d/f")), unix.ENOTDIR) },
		func() error {
			return expect("unlink of a directory", unix.Unlink(env.path("d")), unix.EISDIR, unix.EPERM)
		},
		func() error {
			return expect("mkdir below a file", os.Mkdir(env.path("d/f/x"), 0o755), unix.ENOTDIR)
		},
		func() error {
			_, err := os.OpenFile(env.path("d"), os.O_WRONLY, 0)
			return expect("open a directory for writing", err, unix.EISDIR)
		},
		func() error { return unix.Unlink(env.path("d/f")) },
		func() error { return unix.Rmdir(env.path("d")) },
		nlink(2),
		func() error { return expect("rmdir of nothing", unix.Rmdir(env.path("d")), unix.ENOENT) },
	)
}

// entry is one record of getdents64(2).
type entry struct {
	name   string
	cookie int64 // position after this entry
}

// readEntries reads one buffer of entries from an open directory, omitting "." and "..". An empty
// read marks the end.
func readEntries(fd int, size int) (entries []entry, end bool, err error) {
	buf := make([]byte, size)
	filled, err := unix.Getdents(fd, buf)
	if err != nil {
		return nil, false, fmt.Errorf("getdents: %w", err)
	}

	for rest := buf[:filled]; len(rest) > 0; {
		dirent := (*unix.Dirent)(unsafe.Pointer(&rest[0]))
		name := unix.ByteSliceToString(rest[unsafe.Offsetof(dirent.Name):dirent.Reclen])
		if name != "." && name != ".." {
			entries = append(entries, entry{name: name, cookie: dirent.Off})
		}
		rest = rest[dirent.Reclen:]
	}
	return entries, filled == 0, nil
}

// fill creates the files NAME0..NAMEn-1, several at a time.
func fill(dir, name string, n int) error {
	return parallel(n, func(i int) error { return touch(fmt.Sprintf("%s/%s%d", dir, name, i), 0o644) })
}

// parallel runs f for 0..n-1 on four goroutines and returns the errors.
func parallel(n int, f func(i int) error) error {
	const workers = 4
	errs := make([]error, workers)
	var wg sync.WaitGroup
	for worker := range workers {
		wg.Go(func() {
			for i := worker; i < n && errs[worker] == nil; i += workers {
				errs[worker] = f(i)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// checkReaddirChanging checks that entries that exist throughout a listing appear exactly once,
// even while other entries are added and removed.
func checkReaddirChanging(env *scene) error {
	const (
		stay            = 400
		removedPerRound = 8
	)
	if err := fill(env.dir, "stay-", stay); err != nil {
		return err
	}
	if err := fill(env.dir, "go-", stay); err != nil {
		return err
	}
	if err := dropCaches(); err != nil {
		return err
	}

	fd, err := unix.Open(env.dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	seen := make(map[string]int)
	for round := 0; ; round++ {
		entries, end, err := readEntries(fd, 4096)
		if err != nil {
			return err
		}
		if end {
			break
		}
		for _, e := range entries {
			seen[e.name]++
		}

		if round < stay/removedPerRound {
			for i := range removedPerRound {
				if err := os.Remove(env.path(fmt.Sprintf("go-%d", round*removedPerRound+i))); err != nil {
					return err
				}
			}
			if err := touch(env.path(fmt.Sprintf("new-%d", round)), 0o644); err != nil {
				return err
			}
		}
	}

	for i := range stay {
		if name := fmt.Sprintf("stay-%d", i); seen[name] != 1 {
			return fmt.Errorf("%s was listed %d times", name, seen[name])
		}
	}
	for name, n := range seen {
		if n != 1 {
			return fmt.Errorf("%s was listed %d times", name, n)
		}
	}
	return nil
}

// checkSeekdir checks that seeking to a previously returned position yields the entry after it.
func checkSeekdir(env *scene) error {
	if err := fill(env.dir, "f", 300); err != nil {
		return err
	}
	fd, err := unix.Open(env.dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	var all []entry
	for {
		entries, end, err := readEntries(fd, 2048)
		if err != nil {
			return err
		}
		if end {
			break
		}
		all = append(all, entries...)
	}
	if len(all) != 300 {
		return fmt.Errorf("%d entries of 300", len(all))
	}

	for _, i := range []int{250, 10, 123, 298} {
		if err := dropCaches(); err != nil {
			return err
		}
		if _, err := unix.Seek(fd, all[i].cookie, unix.SEEK_SET); err != nil {
			return fmt.Errorf("seek to entry %d: %w", i+1, err)
		}
		entries, _, err := readEntries(fd, 512)
		if err != nil {
			return err
		}
		if len(entries) == 0 || entries[0].name != all[i+1].name {
			return fmt.Errorf("after seeking to entry %d: got %v, want %s", i+1, entries, all[i+1].name)
		}
	}
	return nil
}

func checkBigDir(env *scene) error {
	count := env.entries
	if err := fill(env.dir, "entry-with-a-name-of-usual-length-", count); err != nil {
		return err
	}
	if err := dropCaches(); err != nil {
		return err
	}

	entries, err := os.ReadDir(env.dir)
	if err != nil {
		return err
	}
	seen := make(map[string]bool, count)
	for _, e := range entries {
		seen[e.Name()] = true
	}
	if len(entries) != count || len(seen) != count {
		return fmt.Errorf("%d entries listed, %d different, of %d", len(entries), len(seen), count)
	}

	if err := parallel(count, func(i int) error { return unix.Unlink(env.path(entries[i].Name())) }); err != nil {
		return err
	}
	if entries, err = os.ReadDir(env.dir); err != nil || len(entries) != 0 {
		return fmt.Errorf("%d entries after removing all: %v", len(entries), err)
	}
	return nil
}
