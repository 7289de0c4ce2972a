package simdisk

import (
	"io"
	"io/fs"
	"syscall"
)

// simFile is an open file of a Disk.
type simFile struct {
	sim        *Disk
	node       *node
	name       string
	crashCount int
	closed     bool
}

// begin returns an error if the file is unusable or an injected fault makes the operation fail.
// sim.mu must be held.
func (f *simFile) begin(op Op, verb string) error {
	if f.closed {
		return pathError(verb, f.name, fs.ErrClosed)
	}
	if f.crashCount != f.sim.crashCount {
		return pathError(verb, f.name, ErrCrashed)
	}
	return f.sim.check(op, verb, f.node.name)
}

// ReadAt implements io.ReaderAt.
func (f *simFile) ReadAt(buf []byte, off int64) (int, error) {
	f.sim.mu.Lock()
	defer f.sim.mu.Unlock()

	f.sim.counters.Reads++
	if err := f.begin(OpRead, "read"); err != nil {
		return 0, err
	}
	if off < 0 {
		return 0, pathError("read", f.name, syscall.EINVAL)
	}

	n := f.node.read(buf, off)
	f.sim.counters.BytesRead += int64(n)
	if n < len(buf) {
		return n, io.EOF
	}
	return n, nil
}

// WriteAt implements io.WriterAt.
func (f *simFile) WriteAt(buf []byte, off int64) (int, error) {
	n, err := f.WriteVAt([][]byte{buf}, off)
	return int(n), err
}

// WriteVAt implements File. A write that is interrupted by a fault or a power failure may be
// partially applied.
func (f *simFile) WriteVAt(bufs [][]byte, off int64) (int64, error) {
	f.sim.mu.Lock()
	defer f.sim.mu.Unlock()

	f.sim.counters.Writes++
	var want int64
	for _, buf := range bufs {
		want += int64(len(buf))
	}

	if err := f.begin(OpWrite, "write"); err != nil {
		if isFault(err) {
			return f.writeRandomPrefix(bufs, off, want), err
		}
		return 0, err
	}
	if off < 0 {
		return 0, pathError("write", f.name, syscall.EINVAL)
	}
	if interrupted := f.sim.powerFails(); interrupted {
		return f.writeRandomPrefix(bufs, off, want), pathError("write", f.name, ErrStopped)
	}

	done := f.write(bufs, off, want)
	if done < want {
		return done, pathError("write", f.name, syscall.ENOSPC)
	}
	return done, nil
}

// writeRandomPrefix simulates an interrupted write of size bytes, and returns how many it wrote.
func (f *simFile) writeRandomPrefix(bufs [][]byte, off, size int64) int64 {
	limit := f.sim.rand.Int64N(size + 1)
	return f.write(bufs, off, limit)
}

// WriteVSync implements File.
func (f *simFile) WriteVSync(bufs [][]byte, off int64) (int64, error) {
	n, err := f.WriteVAt(bufs, off)
	if err != nil {
		return n, err
	}
	return n, f.sync(func() {
		f.sim.counters.WriteSyncs++
		f.node.settleRange(off, off+n)
	})
}

// write stores the first limit bytes of bufs, or as many as there is space for.
func (f *simFile) write(bufs [][]byte, off, limit int64) int64 {
	var done int64
	for _, buf := range bufs {
		buf = buf[:min(int64(len(buf)), limit-done)]
		n := f.node.write(f.sim, buf, off+done)
		done += int64(n)
		if n < len(buf) {
			break
		}
	}

	f.sim.counters.BytesWritten += done
	return done
}

// Sync implements File.
func (f *simFile) Sync() error { return f.sync(f.node.settle) }

// sync simulates a sync, calling settle to make the data durable.
func (f *simFile) sync(settle func()) error {
	f.sim.mu.Lock()
	defer f.sim.mu.Unlock()

	f.sim.counters.Syncs++
	if err := f.begin(OpSync, "sync"); err != nil {
		if isFault(err) {
			// Like Linux, the disk never tries again to write the data of a failed sync.
			f.node.doom()
		}
		return err
	}

	// A sync that a power failure interrupts may or may not have taken effect.
	interrupted := f.sim.powerFails()
	if !interrupted || f.sim.coinToss() {
		settle()
	}
	if interrupted {
		return pathError("sync", f.name, ErrStopped)
	}
	return nil
}

// mutate runs fn as an atomic operation of kind OpWrite.
func (f *simFile) mutate(verb string, fn func() error) error {
	f.sim.mu.Lock()
	defer f.sim.mu.Unlock()

	if err := f.begin(OpWrite, verb); err != nil {
		return err
	}

	// An operation that a power failure interrupts may or may not have taken effect.
	interrupted := f.sim.powerFails()
	if interrupted && f.sim.coinToss() {
		return pathError(verb, f.name, ErrStopped)
	}
	err := fn()
	if interrupted {
		err = ErrStopped
	}
	if err != nil {
		return pathError(verb, f.name, err)
	}
	return nil
}

// Truncate implements File.
func (f *simFile) Truncate(size int64) error {
	return f.mutate("truncate", func() error {
		if size < 0 {
			return syscall.EINVAL
		}
		f.node.truncate(f.sim, size)
		return nil
	})
}

// Preallocate implements File.
func (f *simFile) Preallocate(off, length int64) error {
	return f.mutate("fallocate", func() error {
		if off < 0 || length <= 0 {
			return syscall.EINVAL
		}
		if !f.node.reserve(f.sim, off, length) {
			return syscall.ENOSPC
		}
		f.node.setSize(max(f.node.size, off+length))
		return nil
	})
}

// Size implements File.
func (f *simFile) Size() (int64, error) {
	f.sim.mu.Lock()
	defer f.sim.mu.Unlock()
	if err := f.begin(OpRead, "stat"); err != nil {
		return 0, err
	}
	return f.node.size, nil
}

// Close implements File.
func (f *simFile) Close() error {
	f.sim.mu.Lock()
	defer f.sim.mu.Unlock()

	if f.closed {
		return pathError("close", f.name, fs.ErrClosed)
	}

	f.closed = true
	// A crash has already dropped the handles that were opened before it.
	if f.crashCount == f.sim.crashCount {
		f.node.handles--
		f.sim.release(f.node)
	}
	return nil
}
