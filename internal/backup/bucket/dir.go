package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs"
)

// Dir is a Bucket in a directory. It never creates that directory, because the disk that should
// hold it may not be mounted.
type Dir string

// ErrNoDir means that the directory of a Dir is missing, rather than an object in it.
var ErrNoDir = errors.New("does not exist")

func (d Dir) String() string { return string(d) }

func (d Dir) path(name string) string { return filepath.Join(string(d), name) }

// maxStuck limits the calls that have timed out in one directory, each of which holds a thread.
const maxStuck = 4

// stuck counts those calls.
var stuck = struct {
	sync.Mutex
	calls map[Dir]int
}{calls: map[Dir]int{}}

// stuckCalls returns the number of calls in d that have timed out and not returned yet.
func (d Dir) stuckCalls() int {
	stuck.Lock()
	defer stuck.Unlock()
	return stuck.calls[d]
}

func (d Dir) addStuck(delta int) {
	stuck.Lock()
	defer stuck.Unlock()

	stuck.calls[d] += delta
	if stuck.calls[d] == 0 {
		delete(stuck.calls, d)
	}
}

// abandonable calls fn, but stops waiting when ctx ends or after requestTimeout. The directory is
// usually on another server, and a system call that hangs there must neither keep a volume from
// closing nor hold up the jobs that use other places. fn then goes on in the background. While
// maxStuck calls in dir have timed out without returning, further calls fail at once.
func abandonable[T any](ctx context.Context, dir Dir, fn func() (T, error)) (T, error) {
	return extendable(ctx, dir, func(func()) (T, error) { return fn() })
}

// extendable is like abandonable, but fn can restart the timeout by calling extend.
func extendable[T any](ctx context.Context, dir Dir, fn func(extend func()) (T, error)) (none T, _ error) {
	hung := func() error {
		return fmt.Errorf("directory %s has not responded for %v: check its disk or its server", dir, requestTimeout)
	}
	if ctx.Err() != nil {
		return none, context.Cause(ctx)
	}
	if dir.stuckCalls() >= maxStuck {
		return none, hung()
	}

	late := make(chan struct{})
	timer := time.AfterFunc(requestTimeout, func() {
		dir.addStuck(1)
		close(late)
	})

	extend := func() {
		if inTime := timer.Stop(); inTime {
			timer.Reset(requestTimeout)
		}
	}

	var result T
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = fn(extend)
		if inTime := timer.Stop(); !inTime {
			dir.addStuck(-1)
		}
		done <- err
	}()

	select {
	case err := <-done:
		return result, err
	case <-late:
		return none, hung()
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
}

// Do calls fn, which uses the directory's file system, and stops waiting for it as the other
// methods do. If fn returns an error, that is the result.
func (d Dir) Do(ctx context.Context, fn func() error) error {
	_, err := abandonable(ctx, d, func() (any, error) { return nil, fn() })
	return err
}

// Ping returns an error unless the directory is writable and its server, if it has one, responds. A
// server answers that from memory, so its disks can sleep.
func (d Dir) Ping(ctx context.Context) error {
	return d.Do(ctx, func() error {
		if err := unix.Statfs(string(d), new(unix.Statfs_t)); err != nil {
			return err
		}
		return unix.Access(string(d), unix.W_OK|unix.X_OK)
	})
}

// Put implements Bucket.
func (d Dir) Put(ctx context.Context, name string, data []byte) error {
	_, err := extendable(ctx, d, func(extend func()) (any, error) {
		return nil, d.put(ctx, d.path(name), data, extend)
	})
	return err
}

// put writes a file durably. It uses a temporary file, so that no reader sees a part of it.
func (d Dir) put(ctx context.Context, file string, data []byte, extend func()) error {
	dir := filepath.Dir(file)
	// Only a subdirectory is created on demand. If d itself is missing, its disk may not be
	// mounted.
	if dir != d.path("") {
		if err := d.mkdir(vfs.OS(), dir); err != nil {
			return err
		}
	}

	temp, err := os.CreateTemp(dir, filepath.Base(file)+".partial")
	if err != nil {
		return err
	}
	if err := writeAndClose(ctx, temp, data, extend); err != nil {
		return errors.Join(err, os.Remove(temp.Name()))
	}

	if err := os.Rename(temp.Name(), file); err != nil {
		return errors.Join(err, os.Remove(temp.Name()))
	}
	return vfs.OS().SyncDir(dir)
}

// mkdir makes sure that a directory directly below d durably exists. If it is there already, the
// call that created it may have failed to sync it, or still be doing so.
func (d Dir) mkdir(files vfs.FS, dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return files.SyncDir(string(d))
}

// writeAndClose writes and syncs f, and closes it even if that fails. It calls extend whenever a
// throttle lets it continue.
func writeAndClose(ctx context.Context, f *os.File, data []byte, extend func()) error {
	_, err := throttleOf(ctx).Write(ctx, data, func(piece []byte, limited bool) error {
		if _, err := f.Write(piece); err != nil || !limited {
			return err
		}

		// Otherwise the kernel would collect the pieces, and send them to a NAS at full speed.
		extend()
		return f.Sync()
	})
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// Get implements Bucket. A length of 0 reads the whole object.
func (d Dir) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	return abandonable(ctx, d, func() ([]byte, error) {
		if length == 0 {
			return os.ReadFile(d.path(name))
		}

		f, err := os.Open(d.path(name))
		if err != nil {
			return nil, err
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil {
			return nil, err
		}

		available := info.Size() - off
		buf := make([]byte, max(0, min(length, available)))
		got, err := f.ReadAt(buf, off)
		if err == io.EOF {
			err = nil
		}
		return buf[:got], err
	})
}

// List implements Bucket.
func (d Dir) List(ctx context.Context, dir string) ([]string, error) {
	return abandonable(ctx, d, func() (names []string, _ error) {
		entries, err := os.ReadDir(d.path(dir))
		if errors.Is(err, fs.ErrNotExist) {
			// A missing subdirectory counts as empty, provided that d itself exists.
			_, err = os.Stat(string(d))
			if errors.Is(err, fs.ErrNotExist) {
				return nil, fmt.Errorf("directory %s %w: check the path, and that its disk is mounted", d, ErrNoDir)
			}
		}

		for _, entry := range entries {
			names = append(names, entry.Name())
		}
		return names, err
	})
}

// Delete implements Bucket.
func (d Dir) Delete(ctx context.Context, name string) error {
	_, err := abandonable(ctx, d, func() (any, error) { return nil, os.Remove(d.path(name)) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
