package diskstore

import (
	"sync"

	"golang.org/x/sys/unix"
)

// writebackBytes is how much of small writes may stay in the page cache. Left alone, the kernel or
// the next checkpoint would write half a minute's worth at once, and the log's flushes would wait
// behind all of it: long enough for the disk to count as hung.
const writebackBytes = 1 << 20

// writeback passes small writes to the disk as steadily as they arrive. It works in the background,
// because starting a write may wait for the disk's queue or the file system's journal.
type writeback struct {
	start  func(fileKey)
	worker sync.WaitGroup

	mu      sync.Mutex
	files   map[fileKey]struct{}
	bytes   int // written to files
	running bool
}

// add records a write to the page cache.
func (w *writeback) add(k fileKey, bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.files == nil {
		w.files = map[fileKey]struct{}{}
	}
	w.files[k] = struct{}{}
	w.bytes += max(bytes, unix.Getpagesize())
	if w.bytes >= writebackBytes && !w.running {
		w.running = true
		w.worker.Go(func() {
			for files := w.take(); files != nil; files = w.take() {
				for k := range files {
					w.start(k)
				}
			}
		})
	}
}

// take returns the files that are due, or nil if the worker must end.
func (w *writeback) take() (files map[fileKey]struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.running = w.bytes >= writebackBytes
	if w.running {
		files, w.files, w.bytes = w.files, nil, 0
	}
	return files
}

// startWriteback is advisory. It must not wait for the writes, because that would consume their
// errors, which the checkpoint's fdatasync has to report.
func (o *objects) startWriteback(k fileKey) {
	if f, err := o.open(k, false); err == nil && f != nil {
		defer o.files.put(f)
		_ = unix.SyncFileRange(f.fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE)
	}
}
