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
func (w *writeback) add(key fileKey, bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.files == nil {
		w.files = map[fileKey]struct{}{}
	}
	w.files[key] = struct{}{}
	w.bytes += max(bytes, unix.Getpagesize()) // even a single byte dirties a page

	if w.bytes >= writebackBytes && !w.running {
		w.running = true
		w.worker.Go(w.run)
	}
}

// run is the worker. It ends when no files are due.
func (w *writeback) run() {
	for files := w.take(); files != nil; files = w.take() {
		for key := range files {
			w.start(key)
		}
	}
}

// take removes and returns the recorded files if at least writebackBytes have been written to them.
// Otherwise it marks the worker as ended and returns nil.
func (w *writeback) take() map[fileKey]struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.running = w.bytes >= writebackBytes
	if !w.running {
		return nil
	}

	files := w.files
	w.files = nil
	w.bytes = 0
	return files
}

// startWriteback asks the kernel to start writing a file's dirty pages. It must not wait for the
// writes, because that would consume their errors, which the checkpoint's fdatasync has to report.
func (o *objects) startWriteback(key fileKey) {
	f, err := o.open(key, false /* create */)
	if err != nil || f == nil {
		return
	}
	defer o.files.put(f)

	const wholeFile = 0
	_ = unix.SyncFileRange(f.fd, 0, wholeFile, unix.SYNC_FILE_RANGE_WRITE)
}
