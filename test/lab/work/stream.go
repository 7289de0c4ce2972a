package work

import (
	"bytes"
	"cmp"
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
	// Bytes, if not 0, is the size of the files of StreamCreate. It is a multiple of 4 KiB.
	Bytes int
	// ImageBytes, if not 0, makes StreamImage write to the file "large-image" of that size.
	ImageBytes int64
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

// eachStreamer calls run concurrently for all workers.
func eachStreamer(args StreamArgs, run func(*streamer) error) error {
	size := cmp.Or(args.Bytes, 4<<10)
	if args.Kind == StreamLarge {
		size = 1 << 20
	}

	// A worker must not have to wait until Go's scheduler notices that another one is blocked.
	oldProcs := runtime.GOMAXPROCS(len(args.Dirs) + 2)
	defer runtime.GOMAXPROCS(oldProcs)

	var workers errgroup.Group
	for worker := range args.Dirs {
		workers.Go(func() error {
			data, err := unix.Mmap(-1, 0, 2*size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
			if err != nil {
				return err
			}
			copy(data, pattern(1, size))

			err = run(&streamer{StreamArgs: args, worker: worker, data: data[:size], read: data[size:]})
			return errors.Join(err, unix.Munmap(data))
		})
	}
	return workers.Wait()
}

// prepare returns where operation i leaves its data, and sets s.data to that data.
func (s *streamer) prepare(i int) (path string, offset int64) {
	const blockSize = 4 << 10

	name := fmt.Sprint(s.Kind, s.worker)
	stamp := uint64(s.worker)<<32 | uint64(i)
	switch s.Kind {
	case StreamCreate:
		name = fmt.Sprintf("%s-%d", name, i)
	case StreamMail, StreamSpool:
		name = fmt.Sprintf("new/%d-%s-%d", s.Series, name, i)
	case StreamImage, StreamRead, StreamMixed:
		// Multiplying by a prime permutes the blocks.
		const prime = 2654435761
		sequence := int64(i*len(s.Dirs) + s.worker)
		block := (sequence * prime) % (cmp.Or(s.ImageBytes, ImageBytes) / blockSize)
		name = "image"
		if s.ImageBytes > 0 {
			name = "large-image"
		}
		offset = block * blockSize
		stamp = 0 // another worker may write the same block later
	default:
		offset = int64(i * len(s.data))
	}

	// Each block names its operation and its position, so that check notices misplaced data.
	for at := 0; at < len(s.data); at += blockSize {
		binary.LittleEndian.PutUint64(s.data[at:], stamp)
		binary.LittleEndian.PutUint64(s.data[at+8:], uint64(offset)+uint64(at))
	}
	return filepath.Join(s.Dirs[s.worker], name), offset
}

// openFlags has the kinds of streams that keep one file open.
var openFlags = map[StreamKind]int{
	StreamSync:  os.O_WRONLY | os.O_SYNC,
	StreamLarge: os.O_WRONLY,
	StreamImage: os.O_WRONLY | unix.O_DIRECT,
	StreamRead:  os.O_RDONLY | unix.O_DIRECT,
	StreamMixed: os.O_RDWR | unix.O_DIRECT,
}

// stream runs the workers, and measures their operations.
func stream(ctx context.Context, args StreamArgs, _ func(any)) (StreamResult, error) {
	counts := make([]int, len(args.Dirs))
	took := make([][]time.Duration, len(args.Dirs))
	end := time.Now().Add(args.Duration)
	err := eachStreamer(args, func(s *streamer) error {
		durations, err := s.run(ctx, end)
		took[s.worker] = durations
		counts[s.worker] = len(durations)
		return err
	})

	// The extra zero gives a stream without any operations a result too.
	all := append(slices.Concat(took...), 0)
	slices.Sort(all)
	return StreamResult{Counts: counts, Longest: all[len(all)-1], P99: all[len(all)*99/100]}, err
}

// run repeats the worker's operation up to its count or, without Counts, until end. It returns the
// duration of each operation, including one that failed.
func (s *streamer) run(ctx context.Context, end time.Time) ([]time.Duration, error) {
	var file *os.File
	var err error
	// A stream that keeps its file open has the same path in all operations.
	path, _ := s.prepare(0)
	if flags, ok := openFlags[s.Kind]; ok {
		if file, err = create(path, flags); err != nil {
			return nil, err
		}
	}

	var took []time.Duration
	for i := 0; err == nil; i++ {
		began := time.Now()
		timeUp := s.Counts == nil && began.After(end)
		countReached := s.Counts != nil && i == s.Counts[s.worker]
		if timeUp || countReached {
			break
		}

		err = s.do(file, i)
		took = append(took, time.Since(began))
		err = errors.Join(err, ctx.Err())
	}

	if file != nil {
		syncErr := file.Sync()
		err = errors.Join(err, syncErr, file.Close())
	}
	return took, err
}

// do carries out operation i. The file is nil unless the kind of stream is in openFlags.
func (s *streamer) do(file *os.File, i int) error {
	path, offset := s.prepare(i)
	switch s.Kind {
	case StreamCreate:
		return store(path, s.data)

	case StreamMail:
		return deliver(path, s.data)

	case StreamSpool:
		if err := deliver(path, s.data); err != nil {
			return err
		}
		full := i%spoolMessages == spoolMessages-1
		return collect(filepath.Dir(path), full)

	case StreamRead:
		_, err := file.ReadAt(s.read, offset)
		return err

	case StreamMixed:
		if _, err := file.WriteAt(s.data, offset); err != nil {
			return err
		}
		const prime = 7919 // permutes the blocks once more
		_, err := file.ReadAt(s.read, (offset*prime)%ImageBytes)
		return err

	default:
		_, err := file.WriteAt(s.data, offset)
		return err
	}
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
	file, err := create(path, unix.O_WRONLY|unix.O_TRUNC)
	if err != nil {
		return err
	}
	_, err = file.Write(data)
	return errors.Join(err, file.Close())
}

// deliver writes a message to tmp/ in a maildir, makes it durable, and renames it to path in new/.
func deliver(path string, data []byte) error {
	file, err := create(filepath.Join(path, "../../tmp", filepath.Base(path)), unix.O_WRONLY|unix.O_EXCL)
	if err != nil {
		return err
	}

	_, writeErr := file.Write(data)
	syncErr := file.Sync()
	closeErr := file.Close()
	renameErr := unix.Rename(file.Name(), path)
	return errors.Join(writeErr, syncErr, closeErr, renameErr)
}

func checkStream(_ context.Context, args StreamArgs, _ func(any)) (any, error) {
	return nil, eachStreamer(args, (*streamer).check)
}

// check verifies the data that the worker's operations have left.
func (s *streamer) check() (err error) {
	var file *os.File
	defer func() { file.Close() }()

	count := s.Counts[s.worker]
	first := 0
	if s.Kind == StreamSpool {
		// The earlier messages were collected.
		first = count - count%spoolMessages
	}

	for i := first; i < count; i++ {
		path, offset := s.prepare(i)
		if file == nil || file.Name() != path {
			file.Close() // does nothing if file is nil
			if file, err = os.Open(path); err != nil {
				return err
			}
		}

		if _, err := file.ReadAt(s.read, offset); err != nil {
			return fmt.Errorf("read %s at %d: %w", path, offset, err)
		}
		if !bytes.Equal(s.read, s.data) {
			return fmt.Errorf("%s has wrong data at %d", path, offset)
		}
	}
	return nil
}
