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

	"holdfast/internal/storage/vfs"
)

// Dir is a Bucket in a directory. It never creates that directory, because the disk that should
// hold it may not be mounted.
type Dir string

func (d Dir) String() string { return string(d) }

func (d Dir) path(name string) string { return filepath.Join(string(d), name) }

// maxStuck limits the calls that have timed out in one directory, each of which holds a thread.
const maxStuck = 4

// stuck counts those calls.
var stuck = struct {
	sync.Mutex
	calls map[Dir]int
}{calls: map[Dir]int{}}

func (d Dir) addStuck(n int) int {
	stuck.Lock()
	defer stuck.Unlock()
	n += stuck.calls[d]
	if n == 0 {
		delete(stuck.calls, d)
	} else {
		stuck.calls[d] = n
	}
	return n
}

// abandonable calls f, but stops waiting when ctx ends or after requestTimeout. The directory is
// usually on another server, and a system call that hangs there must neither keep a volume from
// closing nor hold up the jobs that use other places.
func abandonable[T any](ctx context.Context, d Dir, f func() (T, error)) (none T, _ error) {
	hung := func() error {
		return fmt.Errorf("directory %s has not responded for %v: check its disk or its server", d, requestTimeout)
	}
	if ctx.Err() != nil {
		return none, context.Cause(ctx)
	} else if d.addStuck(0) >= maxStuck {
		return none, hung()
	}
	var v T
	done := make(chan error, 1)
	late := make(chan struct{})
	timer := time.AfterFunc(requestTimeout, func() {
		d.addStuck(1)
		close(late)
	})
	go func() {
		var err error
		v, err = f()
		if !timer.Stop() {
			d.addStuck(-1)
		}
		done <- err
	}()
	select {
	case err := <-done:
		return v, err
	case <-late:
		return none, hung()
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
}

// Put implements Bucket.
func (d Dir) Put(ctx context.Context, name string, data []byte) error {
	_, err := abandonable(ctx, d, func() (any, error) { return nil, d.put(d.path(name), data) })
	return err
}

func (d Dir) put(file string, data []byte) error {
	dir := filepath.Dir(file)
	if dir != d.path("") {
		err := os.Mkdir(dir, 0o700)
		if err == nil {
			err = vfs.OS().SyncDir(string(d))
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	f, err := os.CreateTemp(dir, filepath.Base(file)+".partial")
	if err != nil {
		return err
	}
	if _, err = f.Write(data); err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = os.Rename(f.Name(), file)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return vfs.OS().SyncDir(dir)
}

// Get implements Bucket.
func (d Dir) Get(ctx context.Context, name string, off, n int64) ([]byte, error) {
	return abandonable(ctx, d, func() ([]byte, error) {
		if n == 0 {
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
		b := make([]byte, max(0, min(n, info.Size()-off)))
		got, err := f.ReadAt(b, off)
		if err == io.EOF {
			err = nil
		}
		return b[:got], err
	})
}

// List implements Bucket.
func (d Dir) List(ctx context.Context, dir string) ([]string, error) {
	return abandonable(ctx, d, func() (names []string, _ error) {
		entries, err := os.ReadDir(d.path(dir))
		if errors.Is(err, fs.ErrNotExist) {
			if _, err = os.Stat(string(d)); errors.Is(err, fs.ErrNotExist) {
				return nil, fmt.Errorf("directory %s does not exist: mount its disk, or create it for the node's user, outside /tmp and /var/tmp", d)
			}
		}
		for _, e := range entries {
			names = append(names, e.Name())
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
