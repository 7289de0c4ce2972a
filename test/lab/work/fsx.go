package work

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	fsxMaxSize  = 256 << 10
	fsxMaxRange = 40 << 10
	fsxHistory  = 30 // number of recent operations included in a failure report
)

// fsx performs random operations on a private file and compares what it reads with an in-memory
// model, like the fsx tool from Apple and the Linux Test Project. It is reproducible from its seed
// as long as nothing fails.
//
// If the file system is full, step returns ENOSPC. Unsynced data may then be present or missing,
// but everything else must be unchanged.
type fsx struct {
	path   string
	rnd    *rand.Rand
	sparse bool // hole punching, allocation and seeking for data are available (not in NFSv3)
	file   *os.File
	model  []byte
	// unsynced marks the bytes written since the last fsync. resized means that those writes may
	// have changed the size.
	unsynced [fsxMaxSize]bool
	resized  bool
	ops      int
	history  []string
}

// fsxOp is a kind of operation. weight is its relative frequency.
type fsxOp struct {
	name   string
	weight int
	sparse bool // only if fsx.sparse
	run    func(x *fsx, off, length int) error
}

var fsxOps = []fsxOp{
	{name: "read", weight: 20, run: (*fsx).read},
	{name: "write", weight: 22, run: (*fsx).write},
	{name: "mapread", weight: 8, run: (*fsx).mapRead},
	{name: "mapwrite", weight: 10, run: (*fsx).mapWrite},
	{name: "truncate", weight: 8, run: func(x *fsx, off, _ int) error { return x.truncate(off) }},
	{name: "sync", weight: 6, run: func(x *fsx, _, _ int) error { return x.sync() }},
	{name: "reopen", weight: 3, run: func(x *fsx, _, _ int) error { return x.reopen() }},
	{name: "verify", weight: 6, run: func(x *fsx, _, _ int) error { return x.verify() }},
	{name: "punch", weight: 8, sparse: true, run: (*fsx).punch},
	{name: "allocate", weight: 4, sparse: true, run: (*fsx).allocate},
	{name: "copy", weight: 4, sparse: true, run: (*fsx).copy},
	{name: "seek", weight: 4, sparse: true, run: (*fsx).seek},
}

// newFsx starts over with an empty file.
func newFsx(path string, seed uint64, sparse bool) (*fsx, error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_TRUNC, 0o644)
	if err != nil {
		return nil, err
	}

	const stream = 0x66_73_78 // "fsx"
	return &fsx{path: path, rnd: rand.New(rand.NewPCG(seed, stream)), sparse: sparse, file: file}, nil
}

func (x *fsx) close() error { return x.file.Close() }

// pickOp returns a random operation, according to the weights.
func (x *fsx) pickOp() fsxOp {
	total := 0
	for _, op := range fsxOps {
		total += op.weight
	}

	pick := x.rnd.IntN(total)
	op := fsxOps[0]
	for _, op = range fsxOps {
		pick -= op.weight
		if pick < 0 {
			break
		}
	}
	return op
}

// pickRange returns a random range, which may be empty. Most ranges start within the file.
func (x *fsx) pickRange() (off, length int) {
	off = x.rnd.IntN(fsxMaxSize)
	length = 1 + x.rnd.IntN(fsxMaxRange)
	if x.rnd.IntN(3) > 0 {
		off = x.rnd.IntN(len(x.model) + 1)
	}

	// Bugs are likely at page boundaries, so some offsets and lengths are rounded to whole pages.
	const pageMask = 4095
	if x.rnd.IntN(4) == 0 {
		off &^= pageMask
	}
	if x.rnd.IntN(4) == 0 {
		length = (length + pageMask) &^ pageMask
	}
	return off, min(length, fsxMaxSize-off)
}

// step performs one operation. The caller may continue after ENOSPC; any other error is a failure.
func (x *fsx) step() error {
	op := x.pickOp()
	off, length := x.pickRange()
	unsupported := op.sparse && !x.sparse
	if unsupported || length == 0 {
		return nil
	}

	x.ops++
	x.history = append(x.history, fmt.Sprintf("%d %s(%d, %d) of %d", x.ops, op.name, off, length, len(x.model)))
	if len(x.history) > fsxHistory {
		x.history = x.history[1:]
	}

	err := op.run(x, off, length)
	if err != nil && !errors.Is(err, unix.ENOSPC) {
		// The kernel may write back at any time. It drops rejected data from its cache and reports
		// that only at the next fsync.
		if refused := x.file.Sync(); errors.Is(refused, unix.ENOSPC) {
			err = fmt.Errorf("written back before: %w", refused)
		}
	}

	if errors.Is(err, unix.ENOSPC) {
		x.history[len(x.history)-1] += " refused"
		if adoptErr := x.adopt(); adoptErr != nil {
			return x.finding(fmt.Errorf("after %s: %w", err, adoptErr))
		}
		return err
	}
	return x.finding(err)
}

// finding annotates an error with the operations that led to it.
func (x *fsx) finding(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w; before: %s", x.path, err, strings.Join(x.history, ", "))
}

// within clamps a range to the file size.
func (x *fsx) within(off, length int) (from, to int) {
	from = min(off, len(x.model))
	return from, min(off+length, len(x.model))
}

// wrote records a pending write to [off, off+len(data)).
func (x *fsx) wrote(off int, data []byte) {
	if end := off + len(data); end > len(x.model) {
		x.model = append(x.model, make([]byte, end-len(x.model))...)
		x.resized = true
	}

	copy(x.model[off:], data)
	for i := range data {
		x.unsynced[off+i] = true
	}
}

func (x *fsx) data(n int) []byte { return pattern(x.rnd.Uint64(), n) }

func (x *fsx) read(off, length int) error {
	from, to := x.within(off, length)
	got := make([]byte, length)
	n, err := x.file.ReadAt(got, int64(off))
	if err != nil && err != io.EOF {
		return fmt.Errorf("read: %w", err)
	}
	return compare("read", got[:n], x.model[from:to])
}

func (x *fsx) write(off, length int) error {
	data := x.data(length)
	x.wrote(off, data) // record first, since a failed write may be partial
	if _, err := x.file.WriteAt(data, int64(off)); err != nil {
		return fmt.Errorf("write: %w", err)
	}
	return nil
}

func (x *fsx) truncate(size int) error {
	if err := x.file.Truncate(int64(size)); err != nil {
		return fmt.Errorf("truncate: %w", err)
	}

	if size > len(x.model) {
		x.model = append(x.model, make([]byte, size-len(x.model))...)
		return nil
	}
	x.model = x.model[:size:size] // so that growth appends zeros
	return nil
}

// sync makes the file's contents durable.
func (x *fsx) sync() error {
	if err := x.file.Sync(); err != nil {
		return fmt.Errorf("fsync: %w", err)
	}
	x.unsynced = [fsxMaxSize]bool{}
	x.resized = false
	return nil
}

func (x *fsx) reopen() error {
	if err := x.sync(); err != nil {
		return err
	}
	return x.openAgain()
}

// openAgain closes and reopens the file, so that the client gets its size from the server
// (close-to-open consistency). Any error from close is returned afterward.
func (x *fsx) openAgain() error {
	closeErr := x.file.Close()
	file, err := os.OpenFile(x.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	x.file = file

	if closeErr != nil {
		return fmt.Errorf("close: %w", closeErr)
	}
	return nil
}

// stored returns the server's contents by reading after dropping the client's clean pages.
func (x *fsx) stored() ([]byte, error) {
	if err := unix.Fadvise(int(x.file.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
		return nil, fmt.Errorf("drop pages: %w", err)
	}

	// The limit is beyond the largest valid size, so that a file that is too long shows.
	got, err := io.ReadAll(io.NewSectionReader(x.file, 0, 2*fsxMaxSize))
	if err != nil {
		return nil, fmt.Errorf("read all: %w", err)
	}
	return got, nil
}

// verify compares the whole file on the server with the model.
func (x *fsx) verify() error {
	if err := x.sync(); err != nil {
		return err
	}
	got, err := x.stored()
	if err != nil {
		return err
	}

	info, err := x.file.Stat()
	if err != nil {
		return err
	}
	if info.Size() != int64(len(x.model)) {
		return fmt.Errorf("stat says %d bytes, want %d", info.Size(), len(x.model))
	}
	return compare("verify", got, x.model)
}

// adopt updates the model from the file after the file system was full, provided that all synced
// data is present.
func (x *fsx) adopt() error {
	// The first fsync reports the earlier failure and discards the data that could not be written.
	for range 2 {
		if err := x.file.Sync(); err != nil && !errors.Is(err, unix.ENOSPC) {
			return err
		}
	}

	// Linux keeps using the size that the file would have had.
	if err := x.openAgain(); err != nil && !errors.Is(err, unix.ENOSPC) {
		return err
	}
	got, err := x.stored()
	if err != nil {
		return err
	}

	// Only the loss of unsynced writes that extended the file may leave it shorter.
	tooShort := len(got) < len(x.model) && !x.resized
	if tooShort || len(got) > len(x.model) {
		return fmt.Errorf("has %d bytes, want %d", len(got), len(x.model))
	}
	for i, b := range got {
		if b != x.model[i] && !x.unsynced[i] {
			return fmt.Errorf("byte %d, which was synced before, is %#x, want %#x", i, b, x.model[i])
		}
	}

	x.model = got
	x.unsynced = [fsxMaxSize]bool{}
	x.resized = false
	return nil
}

// mapped maps a range of the file and runs access on it. A page that cannot be read or written
// raises SIGBUS, which is returned as an error.
func (x *fsx) mapped(from, to, prot int, access func(b []byte)) (err error) {
	pageStart := from &^ (os.Getpagesize() - 1)
	mapping, err := unix.Mmap(int(x.file.Fd()), int64(pageStart), to-pageStart, prot, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("mmap: %w", err)
	}

	oldSetting := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(oldSetting)
	defer func() {
		if fault := recover(); fault != nil {
			err = errors.Join(fmt.Errorf("access to mapped memory: %v", fault), x.whyFault())
		}
		unmapErr := unix.Munmap(mapping)
		if err == nil && unmapErr != nil {
			err = fmt.Errorf("munmap: %w", unmapErr)
		}
	}()

	access(mapping[from-pageStart:])
	return nil
}

// whyFault returns the cause of a SIGBUS, if it can be determined.
func (x *fsx) whyFault() error {
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(x.file.Fd()), &st); err == nil && st.Bavail == 0 {
		return unix.ENOSPC
	}
	return x.file.Sync() // it reports a failed writeback
}

func (x *fsx) mapRead(off, length int) error {
	from, to := x.within(off, length)
	if from == to {
		return nil
	}

	var differs error
	err := x.mapped(from, to, unix.PROT_READ, func(b []byte) { differs = compare("mapped", b, x.model[from:to]) })
	return errors.Join(err, differs)
}

func (x *fsx) mapWrite(off, length int) error {
	from, to := x.within(off, length)
	if from == to {
		return nil
	}

	data := x.data(to - from)
	x.wrote(from, data)
	return x.mapped(from, to, unix.PROT_READ|unix.PROT_WRITE, func(b []byte) { copy(b, data) })
}

func (x *fsx) punch(off, length int) error {
	const mode = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
	if err := unix.Fallocate(int(x.file.Fd()), mode, int64(off), int64(length)); err != nil {
		return fmt.Errorf("punch: %w", err)
	}

	from, to := x.within(off, length)
	clear(x.model[from:to])
	return nil
}

func (x *fsx) allocate(off, length int) error {
	if err := unix.Fallocate(int(x.file.Fd()), 0, int64(off), int64(length)); err != nil {
		return fmt.Errorf("allocate: %w", err)
	}
	if end := off + length; end > len(x.model) {
		x.model = append(x.model, make([]byte, end-len(x.model))...)
	}
	return nil
}

// copy copies a range to a non-overlapping position in the file.
func (x *fsx) copy(off, length int) error {
	from, to := x.within(off, length)
	dest := x.rnd.IntN(fsxMaxSize)
	size := min(to-from, fsxMaxSize-dest)
	overlaps := dest < from+size && from < dest+size
	if size <= 0 || overlaps {
		return nil
	}

	data := append([]byte(nil), x.model[from:from+size]...)
	x.wrote(dest, data)

	readOffset := int64(from)
	writeOffset := int64(dest)
	for done := 0; done < size; {
		copied, err := unix.CopyFileRange(int(x.file.Fd()), &readOffset, int(x.file.Fd()), &writeOffset, size-done, 0)
		if err != nil {
			return fmt.Errorf("copy %d bytes to %d: %w", size, dest, err)
		}
		if copied == 0 {
			return fmt.Errorf("copy %d bytes to %d: ended after %d", size, dest, done)
		}
		done += copied
	}
	return nil
}

// seek finds the next data after off and checks that all skipped bytes are zero.
func (x *fsx) seek(off, _ int) error {
	if off >= len(x.model) {
		return nil
	}

	found, err := unix.Seek(int(x.file.Fd()), int64(off), unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		found = int64(len(x.model)) // there is no more data
	} else if err != nil {
		return fmt.Errorf("seek for data: %w", err)
	}

	if found < int64(off) || found > int64(len(x.model)) {
		return fmt.Errorf("seek for data from %d: found at %d of %d", off, found, len(x.model))
	}
	for i, b := range x.model[off:found] {
		if b != 0 {
			return fmt.Errorf("seek for data from %d: found at %d, but there is some at %d", off, found, off+i)
		}
	}
	return nil
}

// FsxResult describes the expected final contents of an fsx file.
type FsxResult struct {
	Ops  int
	Size int
	Sum  string // SHA-256
}

func (x *fsx) result() FsxResult {
	sum := sha256.Sum256(x.model)
	return FsxResult{Ops: x.ops, Size: len(x.model), Sum: hex.EncodeToString(sum[:])}
}

// verifyFsx compares a file with the final state of its fsx model.
func verifyFsx(path string, want FsxResult) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if len(data) != want.Size {
		return fmt.Errorf("%d bytes, want %d", len(data), want.Size)
	}
	if sum := sha256.Sum256(data); hex.EncodeToString(sum[:]) != want.Sum {
		return errors.New("content differs")
	}
	return nil
}

// fsx performs random operations on a private file until ctx is done, and then verifies the whole
// file.
func (l *load) fsx(ctx context.Context, i int) (err error) {
	tester, err := newFsx(l.own(fmt.Sprintf("fsx%d", i)), l.args.Seed+uint64(i), l.args.Sparse)
	if err != nil {
		return err
	}
	defer func() {
		closeErr := tester.close()
		if err == nil {
			err = closeErr
		}
	}()

	for ctx.Err() == nil {
		if err := tester.step(); err != nil && !l.refused(err) {
			return err
		}
		pause(ctx, 5*time.Millisecond)
	}

	if err := tester.finding(tester.verify()); err != nil {
		return err
	}
	l.count(func(r *LoadResult) { r.Fsx[i] = tester.result() })
	return nil
}
