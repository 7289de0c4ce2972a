package diskstore

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
)

// trash deletes files in the background, because deleting a large file is slow.
type trash struct {
	dir  string
	keep string // the name of a file that is not deleted
	mu   sync.Mutex
	next int64

	wake chan struct{}
	stop chan struct{}
	done chan struct{}
}

// trashStepBytes is the number of bytes freed per step when deleting a large file, to avoid
// stalling the host's journal.
const trashStepBytes = 1 << 30

// trashDir is the directory of the trash, within that of a store.
const trashDir = "trash"

func openTrash(dir, keep string) (*trash, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}

	t := &trash{
		dir:  dir,
		keep: keep,
		// Names must not collide with names left by an earlier run.
		next: time.Now().UnixNano(),
		wake: make(chan struct{}, 1),
		stop: make(chan struct{}),
		done: make(chan struct{}),
	}
	t.wake <- struct{}{} // an earlier run may have left files
	go t.run()
	return t, nil
}

// take moves the file at path to the trash.
func (t *trash) take(path string) error {
	t.mu.Lock()
	t.next++
	name := filepath.Join(t.dir, strconv.FormatInt(t.next, 36))
	t.mu.Unlock()

	err := os.Rename(path, name)
	if IsFull(err) {
		// The trash directory would need another block.
		return os.Remove(path)
	}
	if err != nil {
		return err
	}

	wait.Notify(t.wake)
	return nil
}

func (t *trash) close() {
	close(t.stop)
	<-t.done
}

func (t *trash) run() {
	defer close(t.done)
	for {
		select {
		case <-t.stop:
			return
		case <-t.wake:
		}
		t.empty()
	}
}

// empty deletes all files in the trash. A file that cannot be deleted only wastes its space, and
// the next call tries it again.
func (t *trash) empty() {
	dir, err := os.Open(t.dir)
	if err != nil {
		return
	}
	defer dir.Close()

	for {
		names, err := dir.Readdirnames(256)
		if err != nil {
			return // io.EOF after the last name
		}
		for _, name := range names {
			if name == t.keep {
				continue
			}
			if !t.delete(filepath.Join(t.dir, name)) {
				return
			}
		}
	}
}

// delete frees a file step by step and removes it. It returns false if the trash is being closed.
func (t *trash) delete(path string) bool {
	const statBlockBytes = 512
	var stat unix.Stat_t
	err := unix.Lstat(path, &stat)
	large := err == nil && stat.Blocks*statBlockBytes > trashStepBytes

	// Do not truncate a file that has another hard link, because its content is shared (see
	// LinkObject).
	if large && stat.Nlink == 1 {
		for size := stat.Size - trashStepBytes; size > 0; size -= trashStepBytes {
			if t.stopped() {
				return false
			}
			if err := os.Truncate(path, size); err != nil {
				break
			}
		}
	}

	_ = os.Remove(path) // a failure only wastes space
	return !t.stopped()
}

func (t *trash) stopped() bool {
	select {
	case <-t.stop:
		return true
	default:
		return false
	}
}
