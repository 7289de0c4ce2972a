package work

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

func init() {
	registry["stream"] = with(stream)
	registry["check-stream"] = with(checkStream)
}

// StreamKind is an operation that a stream repeats.
type StreamKind string

// The kinds of streams.
const (
	StreamCreate StreamKind = "create" // create a file, write 4 KiB, close it
	StreamMail   StreamKind = "mail"   // deliver 4 KiB to a maildir
	StreamSync   StreamKind = "sync"   // append 4 KiB with O_SYNC
	StreamImage  StreamKind = "image"  // overwrite a random 4 KiB of an existing file with O_DIRECT
	StreamRead   StreamKind = "read"   // read a random 4 KiB of that file with O_DIRECT
	StreamMixed  StreamKind = "mixed"  // as StreamImage, and read another 4 KiB
	StreamSpool  StreamKind = "spool"  // as StreamMail; list the maildir, and empty it if it is full
	StreamLarge  StreamKind = "large"  // append 1 MiB; fsync at the end
)

// ImageBytes is the size of the file "image" that StreamImage expects.
const ImageBytes = 32 << 20

// spoolMessages is how many messages fill the maildir of StreamSpool.
const spoolMessages = 50

// StreamArgs describes concurrent workers that repeat an operation.
type StreamArgs struct {
	Kind StreamKind
	// Dirs has an existing directory for each worker. They may be the same.
	Dirs []string
	// Duration ends the task "stream", unless Counts is set.
	Duration time.Duration
	// Counts has the number of operations of each worker. The task "check-stream" verifies the data
	// of that many.
	Counts []int
	// Series distinguishes the names of the messages from those of an earlier stream.
	Series int
}

// StreamResult is the result of the task "stream".
type StreamResult struct {
	Counts       []int         // as in StreamArgs
	Longest, P99 time.Duration // of all operations
}

// streamer is one worker.
type streamer struct {
	StreamArgs
	worker int
	// data is what to write, and read where to read. Both are aligned, for O_DIRECT.
	data, read []byte
}

// eachStreamer runs f concurrently for all workers.
func eachStreamer(a StreamArgs, f func(*streamer) error) error {
	size := 4 << 10
	if a.Kind == StreamLarge {
		size = 1 << 20
	}
	// A worker must not have to wait until Go's scheduler notices that another one is blocked.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(len(a.Dirs) + 2))
	var workers errgroup.Group
	for w := range a.Dirs {
		workers.Go(func() error {
			data, err := unix.Mmap(-1, 0, 2*size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
			if err != nil {
				return err
			}
			copy(data, pattern(1, size))
			return errors.Join(f(&streamer{a, w, data[:size], data[size:]}), unix.Munmap(data))
		})
	}
	return workers.Wait()
}

// place returns where operation i leaves its data, and sets s.data to that data.
func (s *streamer) place(i int) (path string, offset int64) {
	name := fmt.Sprint(s.Kind, s.worker)
	stamp := uint64(s.worker)<<32 | uint64(i)
	switch s.Kind {
	case StreamCreate:
		name = fmt.Sprintf("%s-%d", name, i)
	case StreamMail, StreamSpool:
		name = fmt.Sprintf("new/%d-%s-%d", s.Series, name, i)
	case StreamImage, StreamRead, StreamMixed: // multiplying by a prime permutes the blocks
		name = "image"
		offset = int64(i*len(s.Dirs)+s.worker) * 2654435761 % (ImageBytes >> 12) << 12
		stamp = 0 // another worker may write the same block later
	default:
		offset = int64(i * len(s.data))
	}
	for at := 0; at < len(s.data); at += 4 << 10 {
		binary.LittleEndian.PutUint64(s.data[at:], stamp)
		binary.LittleEndian.PutUint64(s.data[at+8:], uint64(offset)+uint64(at))
	}
	return filepath.Join(s.Dirs[s.worker], name), offset
}

// openFlags has the kinds of streams that keep one file open.
var openFlags = map[StreamKind]int{
	StreamSync: os.O_WRONLY | os.O_SYNC, StreamLarge: os.O_WRONLY,
	StreamImage: os.O_WRONLY | unix.O_DIRECT, StreamRead: os.O_RDONLY | unix.O_DIRECT, StreamMixed: os.O_RDWR | unix.O_DIRECT,
}

func stream(ctx context.Context, a StreamArgs, _ func(any)) (StreamResult, error) {
	counts := make([]int, len(a.Dirs))
	took := make([][]time.Duration, len(a.Dirs))
	end := time.Now().Add(a.Duration)
	err := eachStreamer(a, func(s *streamer) error {
		var f *os.File
		var err error
		path, _ := s.place(0)
		if flags, ok := openFlags[a.Kind]; ok {
			if f, err = create(path, flags); err != nil {
				return err
			}
		}
		for i := &counts[s.worker]; err == nil; *i++ {
			began := time.Now()
			if (a.Counts == nil && began.After(end)) || (a.Counts != nil && *i == a.Counts[s.worker]) {
				break
			}
			switch path, offset := s.place(*i); a.Kind {
			case StreamCreate:
				err = store(path, s.data)
			case StreamMail:
				err = deliver(path, s.data)
			case StreamSpool:
				if err = deliver(path, s.data); err == nil {
					err = collect(filepath.Dir(path), *i%spoolMessages == spoolMessages-1)
				}
			case StreamRead:
				_, err = f.ReadAt(s.read, offset)
			case StreamMixed:
				if _, err = f.WriteAt(s.data, offset); err == nil {
					_, err = f.ReadAt(s.read, offset*7919%ImageBytes)
				}
			default:
				_, err = f.WriteAt(s.data, offset)
			}
			took[s.worker] = append(took[s.worker], time.Since(began))
			err = errors.Join(err, ctx.Err())
		}
		if f != nil {
			err = errors.Join(err, f.Sync(), f.Close())
		}
		return err
	})
	all := slices.Concat(append(took, []time.Duration{0})...)
	slices.Sort(all)
	return StreamResult{counts, all[len(all)-1], all[len(all)*99/100]}, err
}

// collect lists a directory, and removes its files if it is full.
func collect(dir string, full bool) error {
	entries, err := os.ReadDir(dir)
	if !full {
		return err
	}
	for _, e := range entries {
		err = errors.Join(err, unix.Unlink(filepath.Join(dir, e.Name())))
	}
	return err
}

// create opens a file with fewer system calls than os.OpenFile. They are slow in a guest.
func create(path string, flags int) (*os.File, error) {
	fd, err := unix.Open(path, unix.O_CREAT|unix.O_CLOEXEC|flags, 0o644)
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", path, err)
	}
	return os.NewFile(uintptr(fd), path), nil
}

func store(path string, data []byte) error {
	f, err := create(path, unix.O_WRONLY|unix.O_TRUNC)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

// deliver writes a message to tmp/ in a maildir, makes it durable, and renames it to path in new/.
func deliver(path string, data []byte) error {
	f, err := create(filepath.Join(path, "../../tmp", filepath.Base(path)), unix.O_WRONLY|unix.O_EXCL)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close(), unix.Rename(f.Name(), path))
}

func checkStream(_ context.Context, a StreamArgs, _ func(any)) (any, error) {
	return nil, eachStreamer(a, func(s *streamer) (err error) {
		var f *os.File
		defer func() { f.Close() }()
		first, count := 0, a.Counts[s.worker]
		if a.Kind == StreamSpool { // the others were collected
			first = count - count%spoolMessages
		}
		for i := first; i < count; i++ {
			path, offset := s.place(i)
			if f == nil || f.Name() != path {
				f.Close() // does nothing if f is nil
				if f, err = os.Open(path); err != nil {
					return err
				}
			}
			if _, err := f.ReadAt(s.read, offset); err != nil {
				return fmt.Errorf("read %s at %d: %w", path, offset, err)
			}
			if !bytes.Equal(s.read, s.data) {
				return fmt.Errorf("%s has wrong data at %d", path, offset)
			}
		}
		return nil
	})
}
