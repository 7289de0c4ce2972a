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
	StreamLarge  StreamKind = "large"  // append 1 MiB; fsync at the end
)

// ImageBytes is the size of the file "image" that StreamImage expects.
const ImageBytes = 32 << 20

// StreamArgs describes concurrent workers that repeat an operation.
type StreamArgs struct {
	Kind StreamKind
	// Dirs has an existing directory for each worker. They may be the same.
	Dirs []string
	// Duration ends the task "stream", unless Counts is set.
	Duration time.Duration
	// Counts has the number of operations of each worker. The task "stream" returns them, and
	// "check-stream" verifies the data of that many.
	Counts []int
}

// streamer is one worker.
type streamer struct {
	StreamArgs
	worker int
	data   []byte // aligned, for O_DIRECT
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
			data, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
			if err != nil {
				return err
			}
			copy(data, pattern(1, size))
			return errors.Join(f(&streamer{a, w, data}), unix.Munmap(data))
		})
	}
	return workers.Wait()
}

// place returns where operation i leaves its data, and sets s.data to that data.
func (s *streamer) place(i int) (path string, offset int64) {
	name, stamp := fmt.Sprint(s.Kind, s.worker), uint64(s.worker)<<32|uint64(i)
	switch s.Kind {
	case StreamCreate:
		name = fmt.Sprintf("%s-%d", name, i)
	case StreamMail:
		name = fmt.Sprintf("new/%s-%d", name, i)
	case StreamImage: // multiplying by a prime permutes the blocks
		name, offset = "image", int64(i*len(s.Dirs)+s.worker)*2654435761%(ImageBytes>>12)<<12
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

func stream(ctx context.Context, a StreamArgs, _ func(any)) ([]int, error) {
	counts, end := make([]int, len(a.Dirs)), time.Now().Add(a.Duration)
	return counts, eachStreamer(a, func(s *streamer) error {
		var f *os.File
		var err error
		path, _ := s.place(0)
		if flags, ok := map[StreamKind]int{StreamSync: os.O_SYNC, StreamImage: unix.O_DIRECT, StreamLarge: 0}[a.Kind]; ok {
			if f, err = create(path, flags); err != nil {
				return err
			}
		}
		for i := &counts[s.worker]; err == nil; *i++ {
			if a.Counts == nil && time.Now().After(end) || a.Counts != nil && *i == a.Counts[s.worker] {
				break
			}
			switch path, offset := s.place(*i); a.Kind {
			case StreamCreate:
				err = store(path, s.data)
			case StreamMail:
				err = deliver(path, s.data)
			default:
				_, err = f.WriteAt(s.data, offset)
			}
			err = errors.Join(err, ctx.Err())
		}
		if f != nil {
			err = errors.Join(err, f.Sync(), f.Close())
		}
		return err
	})
}

// create opens a file with fewer system calls than os.OpenFile. They are slow in a guest.
func create(path string, flags int) (*os.File, error) {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CREAT|unix.O_CLOEXEC|flags, 0o644)
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", path, err)
	}
	return os.NewFile(uintptr(fd), path), nil
}

func store(path string, data []byte) error {
	f, err := create(path, unix.O_TRUNC)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

// deliver writes a message to tmp/ in a maildir, makes it durable, and renames it to path in new/.
func deliver(path string, data []byte) error {
	f, err := create(filepath.Join(path, "../../tmp", filepath.Base(path)), unix.O_EXCL)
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
		got := make([]byte, len(s.data))
		for i := range a.Counts[s.worker] {
			path, offset := s.place(i)
			if f == nil || f.Name() != path {
				f.Close() // does nothing if f is nil
				if f, err = os.Open(path); err != nil {
					return err
				}
			}
			if _, err := f.ReadAt(got, offset); err != nil {
				return fmt.Errorf("read %s at %d: %w", path, offset, err)
			}
			if !bytes.Equal(got, s.data) {
				return fmt.Errorf("%s has wrong data at %d", path, offset)
			}
		}
		return nil
	})
}
