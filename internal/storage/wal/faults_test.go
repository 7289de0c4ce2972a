//go:build !race

package wal

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/test/tier"
)

// TestCrashes appends, commits, truncates, resets and cuts the power at random, and checks that the
// log keeps its guarantees.
func TestCrashes(t *testing.T) {
	for seed := range uint64(*crashRuns) {
		fsys := simdisk.New(seed)
		fsys.SetTornSectors(seed%3 == 0)
		rnd := newRand(seed)
		opts := testOptions(rnd)
		opts.Spares = int(seed%4) - 1
		if seed%5 == 0 { // segments grow
			opts.SegmentBytes = 4 * MinSegmentBytes
			opts.FirstBytes = MinSegmentBytes
		}
		if seed%7 < 3 {
			opts.Bulk = testBulk
		}

		r := &crashRun{t: t, rand: rnd, fs: fsys, opts: opts, now: newModel(), term: 1}
		r.packs = map[uint64]bool{}
		if err := r.run(20); err != nil {
			t.Fatalf("seed %d, crash %d: %v\n%s", seed, r.crashes, err, fsys)
		}
	}
}

// TestFlippedBits flips a bit in nearly every synced byte. The log must either report damage or
// have unchanged contents. Only data from the last sync may be treated as torn, and only if the log
// was not closed.
func TestFlippedBits(t *testing.T) {
	for _, closed := range []bool{true, false} {
		t.Run(fmt.Sprintf("closed=%v", closed), func(t *testing.T) {
			fsys, opts, want := damageLog(t, closed)
			rnd := newRand(2)
			files := segmentFiles(t, fsys)
			if len(files) < 3 {
				t.Fatalf("got %d segments, want at least 3", len(files))
			}

			found, harmless := 0, 0
			for k, name := range files {
				end, last := usedBytes(t, fsys, name)
				if !closed && k == len(files)-1 {
					end = last.synced
				}
				for off := int64(0); off < end; off += 1 + rnd.Int64N(12) {
					if off >= segmentFieldBytes && off < segmentHeaderBytes {
						off = segmentHeaderBytes // the rest of the page is not used
					}
					bit := uint(rnd.IntN(8))
					must(t, fsys.FlipBit(name, off, bit))

					l, err := Open(fsys, testDir, opts)
					if err == nil {
						if err = want.matches(l); err == nil {
							harmless++
							must(t, l.Close())
							fsys, opts, want = damageLog(t, closed)
							continue
						}
					}

					var versionErr *VersionError
					if !errors.Is(err, ErrCorrupt) && !errors.As(err, &versionErr) {
						t.Fatalf("%s, offset %d, bit %d: got %v, want ErrCorrupt or a VersionError",
							name, off, bit, err)
					}
					found++
					must(t, fsys.FlipBit(name, off, bit))
				}
			}

			// Flips are harmless in padding and, if closed, in the frame that Close wrote.
			if found < 50*harmless {
				t.Errorf("%d flips were found and %d were harmless, want a ratio of at least 50", found, harmless)
			}
		})
	}
}

// TestRefusedWrites fails writes to allocated space with a full disk, as copy-on-write file systems
// do. A failed write may still be partly applied. The test also cuts the power between writes.
func TestRefusedWrites(t *testing.T) {
	for seed := range tier.Size[uint64](30, 300) {
		rnd := newRand(seed)
		fsys := simdisk.New(seed)
		opts := testOptions(rnd)
		log := mustOpen(t, fsys, opts)

		refusal := []error{syscall.ENOSPC, syscall.EDQUOT}[rnd.IntN(2)]
		fault := simdisk.Fault{Ops: simdisk.OpWrite, Rate: 0.3, Err: refusal}
		remove := fsys.AddFault(fault)

		var want []raftpb.Entry // starting at the first entry
		check := func() {
			t.Helper()
			remove()
			first := log.FirstIndex()
			wantLog(t, log, first, want[first-1:])
			remove = fsys.AddFault(fault)
		}

		refused := 0
		for range 40 {
			last := uint64(len(want))
			n := 1 + rnd.Uint64N(4)
			size := rnd.IntN(3000)
			if rnd.IntN(10) == 0 { // more than a segment
				n = 12
				size = 3000
			}
			batch := span(last+1, last+n, 1, size)

			for {
				err := log.Append(Batch{Entries: batch})
				if err == nil {
					break
				}
				if !errors.Is(err, refusal) || errors.Is(err, ErrFailed) {
					t.Fatalf("seed %d: Append: got %v, want %v without ErrFailed", seed, err, refusal)
				}
				refused++
				if refused%7 == 0 { // another frame replaces the failed frame
					_ = log.TruncatePrefix(last / 2)
				}
			}
			want = append(want, batch...)
			last += n

			// This batch is not retried if it fails. Any part that was appended, or is recovered
			// after a crash, stays.
			size = rnd.IntN(9000)
			_ = log.Append(Batch{Entries: span(last+1, last+2, 1, size)})
			crash := rnd.IntN(5) == 0
			if crash {
				remove()
				fsys.Crash()
				log = mustOpen(t, fsys, opts)
			}

			if log.LastIndex() < last {
				t.Fatalf("seed %d: the last entry is %d, want %d", seed, log.LastIndex(), last)
			}
			want = append(want, span(last+1, log.LastIndex(), 1, size)...)
			check()
		}

		remove()
		must(t, log.Close())
		log = mustOpen(t, fsys, opts)
		check()
		remove()
		must(t, log.Close())
		if refused == 0 {
			t.Fatalf("seed %d: no append was refused, want at least one", seed)
		}
	}
}

// countingFS counts the files that are open.
type countingFS struct {
	vfs.FS
	open atomic.Int64
}

type countedFile struct {
	vfs.File
	fs *countingFS
}

func (c *countingFS) Open(name string) (vfs.File, error)   { return c.count(c.FS.Open(name)) }
func (c *countingFS) Create(name string) (vfs.File, error) { return c.count(c.FS.Create(name)) }

func (c *countingFS) count(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	c.open.Add(1)
	return countedFile{File: file, fs: c}, nil
}

func (f countedFile) Close() error {
	f.fs.open.Add(-1)
	return f.File.Close()
}

// The disk fails at each step in turn. An open file would keep it from being unmounted.
func TestFailedLogLeavesNothingOpen(t *testing.T) {
	const everything = simdisk.OpOpen | simdisk.OpRead | simdisk.OpWrite | simdisk.OpSync | simdisk.OpSyncDir |
		simdisk.OpNames

	use := func(fsys vfs.FS) error {
		opts := packOptions()
		opts.Spares = 1
		log, err := Open(fsys, testDir, opts)
		if err != nil {
			return err
		}

		for i := 0; i < 8 && err == nil; i++ {
			next := log.LastIndex() + 1
			large, small := span(next, next, 1, 3*pageBytes), span(next+1, next+9, 1, 3000)
			err = log.Append(Batch{Entries: slices.Concat(large, small)})
		}
		if err == nil {
			err = log.TruncatePrefix(log.LastIndex() - 10)
		}
		return errors.Join(err, log.Close())
	}

	for step, failed := 1, true; failed; step++ {
		disk := simdisk.New(1)
		fsys := &countingFS{FS: disk}
		must(t, use(fsys))
		disk.AddFault(simdisk.Fault{Ops: everything, Nth: step})

		failed = use(fsys) != nil
		if open := fsys.open.Load(); open != 0 {
			t.Errorf("the disk failed at step %d: got %d open files, want none", step, open)
		}
	}
}
