//go:build !race

package volume

import (
	"context"
	"math"
	"runtime"
	"slices"
	"testing"
	"time"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/fsck"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// meteredStore discards file data, and counts the records that are read and changed.
type meteredStore struct {
	withoutData
	records int
}

func (s *meteredStore) Get(key []byte) ([]byte, error) {
	s.records++
	return s.Store.Get(key)
}

func (s *meteredStore) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	return s.Store.Scan(lo, hi, func(key, value []byte) bool {
		s.records++
		return fn(key, value)
	})
}

func (s *meteredStore) Stage(b *store.Batch) error { return s.Commit(b) }

func (s *meteredStore) Commit(b *store.Batch) error {
	s.records += len(b.Ops)
	return s.Store.Commit(b)
}

func (*meteredStore) AllocateObject(uint64, int64, int64) error { return nil }

// hugeSite has the file /a/f, and notes the most expensive entry.
type hugeSite struct {
	diskSite
	meter   *meteredStore
	size    uint64
	records int
	cpu     time.Duration
}

const (
	hugePiece  = content.ChunkBlocks * content.BlockBytes
	stepPieces = txn.StepRecords * txn.StepRecords / content.ChunkBlocks // what one entry frees
)

// hugeShapes are the ways to fill a piece of a file, so that each piece has records of its own.
var hugeShapes = []struct {
	name string
	fill func(tx *Tx, inode *schema.Inode, off uint64, block []byte) (*schema.Inode, nfsstatus.Status)
}{
	{"sparse", func(tx *Tx, inode *schema.Inode, off uint64, block []byte) (*schema.Inode, nfsstatus.Status) {
		tx.Files.Bulk = nil
		return tx.Files.Write(nil, inode, off, block)
	}},
	{"packed", func(tx *Tx, inode *schema.Inode, off uint64, block []byte) (*schema.Inode, nfsstatus.Status) {
		return tx.Files.Write(nil, inode, off, block)
	}},
	{"allocated", func(tx *Tx, inode *schema.Inode, off uint64, block []byte) (*schema.Inode, nfsstatus.Status) {
		return tx.Files.Allocate(nil, inode, off, uint64(len(block)))
	}},
}

// newHugeSite returns a site whose file has the given number of pieces, filled by
// hugeShapes[shape].
func newHugeSite(t testing.TB, backing store.Store, shape int, pieces uint64) *hugeSite {
	node := &hugeSite{meter: &meteredStore{withoutData: withoutData{backing}}, size: pieces * hugePiece}
	node.harness = &harness{t: t, store: node.meter, packs: &testPacks{}}
	node.open()
	node.apply(EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/a"}}))
	node.finish()

	node.request("/a", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
		inode := must(t)(tx.Tree.Create(nil, dir, "f", schema.TypeFile, namespace.CreateAttr{}))
		return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: &node.size}, false /* canWrite */))
	})

	bulk := make([]byte, packSlotBytes)
	for off := uint64(0); off < node.size; {
		node.request("/a/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			tx.meta.Entry = bulk
			tx.Files.Bulk = bulk
			for at := 0; at < len(bulk) && off < node.size; at += content.BlockBytes {
				inode = must(t)(hugeShapes[shape].fill(tx, inode, off, bulk[at:][:content.BlockBytes]))
				off += hugePiece
			}
			return nfsstatus.OK
		})
	}

	check(t, backing.FlushMeta(t.Context()))
	node.records = 0
	node.cpu = 0
	return node
}

// measure runs an entry, and notes its costs if they are the highest so far.
func (h *hugeSite) measure(entry func()) {
	recordsBefore := h.meter.records
	cpuBefore := threadTime(h.t)
	entry()
	h.records = max(h.records, h.meter.records-recordsBefore)
	h.cpu = max(h.cpu, threadTime(h.t)-cpuBefore)
}

// try makes a request for the file at a path.
func (h *hugeSite) try(path string, op func(tx *Tx, inode *schema.Inode) nfsstatus.Status) (status nfsstatus.Status) {
	h.measure(func() {
		h.do(func(tx *Tx) {
			inode := must(h.t)(lookupPath(tx, path))
			status = op(tx, inode)
		})
	})
	return status
}

// request makes a request that must succeed without waiting.
func (h *hugeSite) request(path string, op func(tx *Tx, inode *schema.Inode) nfsstatus.Status) {
	h.t.Helper()
	must(h.t)(nil, h.try(path, op))
}

func (h *hugeSite) command(command dataset.Command) {
	h.measure(func() { h.apply(EntryDataset, command.Encode()) })
}

// finish runs all jobs to their end.
func (h *hugeSite) finish() {
	for h.v.HasWork() {
		h.measure(func() { h.apply(EntryWork, nil) })
	}
}

func (h *hugeSite) write(off uint64) nfsstatus.Status {
	return h.try("/a/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Files.Write(nil, inode, off, []byte{1}))
	})
}

func (h *hugeSite) truncate(size uint64) {
	h.request("/a/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: &size}, false /* canWrite */))
	})
}

func (h *hugeSite) punch() nfsstatus.Status {
	return h.try("/a/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Files.Deallocate(nil, inode, hugePiece, h.size))
	})
}

func (h *hugeSite) remove() {
	h.request("/a", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return tx.Tree.Remove(nil, inode, "f", namespace.RemoveAny)
	})
}

func (h *hugeSite) deleteSnapshot() {
	h.finish()
	h.command(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/a", Name: "s"}})
}

// hugeOperation returns the number of blocks that are left in the end.
type hugeOperation struct {
	name string
	run  func(node *hugeSite) (blocks uint64)
}

var hugeOperations = []hugeOperation{
	{"remove", func(node *hugeSite) uint64 {
		node.remove()
		return 0
	}},
	{"truncate", func(node *hugeSite) uint64 {
		node.truncate(node.size / 2)
		must(node.t)(nil, node.write(node.size-1))
		return node.size/2/hugePiece + 1
	}},
	{"rewrite", func(node *hugeSite) uint64 {
		node.truncate(0)
		node.truncate(node.size)
		must(node.t)(nil, node.write(0))
		node.snapshot("s") // it must not keep what was truncated
		return 1
	}},
	{"punch", func(node *hugeSite) uint64 {
		must(node.t)(nil, node.punch())
		must(node.t)(nil, node.write(node.size-1))
		return 2
	}},
	{"delete-snapshot", func(node *hugeSite) uint64 {
		node.snapshot("s")
		node.remove()
		node.deleteSnapshot()
		return 0
	}},
	{"clone-export", func(node *hugeSite) uint64 {
		must(node.t)(nil, node.write(node.size))
		node.snapshot("s")
		must(node.t)(nil, node.write(node.size+hugePiece))
		node.command(dataset.Command{Clone: &dataset.Clone{Path: "/a", Name: "s", To: "/b", ID: "c"}})
		must(node.t)(nil, node.write(node.size+2*hugePiece)) // the clients of the source do not wait
		return node.size/hugePiece + 3
	}},
}

// TestHugeFiles checks that no entry handles all records of a file, and that no request waits for
// the job that does.
func TestHugeFiles(t *testing.T) {
	const pieces, most = 24_000, 12_000
	for shape := range hugeShapes {
		filled := store.NewMem()
		newHugeSite(t, filled, shape, pieces)

		for _, op := range hugeOperations {
			t.Run(hugeShapes[shape].name+"/"+op.name, func(t *testing.T) {
				var batch store.Batch
				check(t, filled.Scan(nil, nil, func(key, value []byte) bool {
					batch.Set(key, value)
					return true
				}))
				node := &hugeSite{
					meter: &meteredStore{withoutData: withoutData{store.NewMem()}},
					size:  pieces * hugePiece,
				}
				check(t, node.meter.Commit(&batch))
				node.harness = &harness{t: t, store: node.meter, packs: &testPacks{}}
				node.open()

				want := op.run(node)
				node.finish()

				if node.records > most {
					t.Errorf("an entry has read and changed %d records, want at most %d", node.records, most)
				}
				_, err := fsck.Structure(node.store, schema.HashName)
				check(t, err)
				if used, _ := node.v.Usage(); used/content.BlockBytes < want || used/content.BlockBytes > want+4 {
					t.Errorf("%d blocks are used, want %d and a few records", used/content.BlockBytes, want)
				}
			})
		}
	}
}

// TestSpaceOfHugeFile checks that a client can count on the space of a file that it has removed.
func TestSpaceOfHugeFile(t *testing.T) {
	const pieces = 8 * stepPieces
	node := newHugeSite(t, store.NewMem(), 1, pieces)
	node.room.Ceiling, _ = node.v.Usage()
	node.remove()
	node.request("/a", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.Create(nil, inode, "f", schema.TypeFile, namespace.CreateAttr{}))
	})

	allocate := func(blocks uint64) nfsstatus.Status {
		return node.try("/a/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Allocate(nil, inode, 0, blocks*content.BlockBytes))
		})
	}

	during := allocate(pieces)
	node.finish()
	after := allocate(pieces)
	more := allocate(pieces + 1)
	if during != nfsstatus.ErrDelay || after != nfsstatus.OK || more != nfsstatus.ErrNoSpace {
		t.Errorf("got %v during the job, %v after it, and %v for more space; want ErrDelay, OK and ErrNoSpace",
			during, after, more)
	}
}

// TestPendingSpace checks that a request waits for a job if, and only if, that may free its space.
func TestPendingSpace(t *testing.T) {
	limit := func(node *hugeSite, bytes uint64) { node.setLimit(bytes) }
	disk := func(node *hugeSite, bytes uint64) {
		node.room.Full = true
		node.room.Ceiling = bytes
	}
	quota := func(node *hugeSite, bytes uint64) {
		spec := schema.ExportSpec{Path: "/a", Quota: exportfs.Quota{EachUser: exportfs.Usage{Bytes: bytes}}}
		node.apply(EntryExports, schema.EncodeExports([]schema.ExportSpec{spec}))
	}
	truncate := func(node *hugeSite) { node.truncate(0) }

	for _, tc := range []struct {
		name  string
		free  func(node *hugeSite)
		limit func(node *hugeSite, bytes uint64)
		bytes uint64
		uid   uint32 // the huge file belongs to 7
		want  nfsstatus.Status
	}{
		{"limit", (*hugeSite).remove, limit, 1 << 20, 8, nfsstatus.ErrDelay},
		{"hopeless limit", (*hugeSite).remove, limit, 1, 8, nfsstatus.ErrNoSpace},
		{"disk", (*hugeSite).remove, disk, 1 << 20, 8, nfsstatus.ErrDelay},
		{"hopeless disk", (*hugeSite).remove, disk, 1, 8, nfsstatus.ErrNoSpace},
		{"own quota", truncate, quota, 1 << 20, 7, nfsstatus.ErrDelay},
		{"another's quota", truncate, quota, schema.InodeCost, 8, nfsstatus.ErrDQuot},
	} {
		t.Run(tc.name, func(t *testing.T) {
			node := newHugeSite(t, store.NewMem(), 1, 2*stepPieces)
			node.request("/a", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
				huge := must(t)(lookupPath(tx, "/a/f"))
				must(t)(tx.Tree.SetAttr(nil, huge, namespace.SetAttr{UID: new(uint32(7))}, false /* canWrite */))
				attr := namespace.CreateAttr{SetAttr: namespace.SetAttr{UID: &tc.uid}}
				return second(tx.Tree.Create(nil, dir, "g", schema.TypeFile, attr))
			})

			tc.free(node)
			tc.limit(node, tc.bytes)

			for name, op := range map[string]func(tx *Tx, inode *schema.Inode) nfsstatus.Status{
				"write": func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
					return second(tx.Files.Write(nil, inode, 0, []byte{1}))
				},
				"extend": func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
					return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: new(uint64(1))},
						false /* canWrite */))
				},
				"xattr": func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
					return second(tx.Tree.SetXattr(nil, inode, "a", nil, namespace.XattrEither))
				},
				"mkdir": func(tx *Tx, _ *schema.Inode) nfsstatus.Status {
					dir := must(t)(lookupPath(tx, "/a"))
					return second(tx.Tree.Mkdir(nil, dir, "d", namespace.SetAttr{UID: &tc.uid}))
				},
			} {
				if status := node.try("/a/g", op); status != tc.want {
					t.Errorf("%s: got %v, want %v", name, status, tc.want)
				}
			}
		})
	}
}

// TestHugeFileStaysPlain checks that a file that shares nothing is stored as before once its blocks
// are freed, even if it was written in random order meanwhile.
func TestHugeFileStaysPlain(t *testing.T) {
	for name, free := range map[string]func(node *hugeSite){
		"recreate": func(node *hugeSite) {
			node.truncate(0)
			node.truncate(node.size)
		},
		"shorten": func(node *hugeSite) {
			node.truncate(hugePiece + 1)
			node.truncate(node.size)
		},
		"punch": func(node *hugeSite) { must(t)(nil, node.punch()) },
	} {
		t.Run(name, func(t *testing.T) {
			const pieces = 2 * stepPieces
			node := newHugeSite(t, store.NewMem(), 1, pieces)
			free(node)
			for i := range uint64(pieces / 2) {
				must(t)(nil, node.write(i*scatterStride%pieces*hugePiece))
			}
			node.finish()

			node.request("/a/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
				if !inode.Plain() || inode.Used != pieces/2*content.BlockBytes {
					t.Errorf("the file is %+v, want a plain file that uses %d bytes",
						inode, pieces/2*content.BlockBytes)
				}
				return second(tx.Files.Allocate(nil, inode, 0, node.size))
			})
		})
	}
}

// TestPunchOnFullDisk checks that a hole that frees blocks needs no space.
func TestPunchOnFullDisk(t *testing.T) {
	for name, prepare := range map[string]func(node *hugeSite){
		"during a job": func(*hugeSite) {},
		"after a job":  (*hugeSite).finish,
		"after a snapshot": func(node *hugeSite) {
			node.snapshot("s")
			node.deleteSnapshot()
			node.finish()
		},
	} {
		t.Run(name, func(t *testing.T) {
			node := newHugeSite(t, store.NewMem(), 1, 2*stepPieces)
			punch := func(off, length uint64) {
				node.request("/a/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
					return second(tx.Files.Deallocate(nil, inode, off, length))
				})
			}

			punch(0, node.size*3/4)
			prepare(node)

			node.room.Full = true
			node.room.Ceiling = 1
			node.room.Brim = 1
			punch(node.size*3/4, node.size/4)
		})
	}
}

// lockWatcher is a context that notes the most records that were read between two calls of Err,
// which Catalog.Frees makes once for each hold of the volume's lock.
type lockWatcher struct {
	context.Context
	meter *meteredStore
	most  int
}

func (w *lockWatcher) Err() error {
	w.most = max(w.most, w.meter.records)
	w.meter.records = 0
	return nil
}

// TestFreesOfHugeFile checks that a long extent is counted in parts.
func TestFreesOfHugeFile(t *testing.T) {
	const pieces, most = 24_000, 12_000
	node := newHugeSite(t, store.NewMem(), 0, pieces)
	node.snapshot("s")
	node.truncate(0)
	must(t)(nil, node.write(hugePiece))

	node.meter.records = 0
	watcher := &lockWatcher{Context: t.Context(), meter: node.meter}
	bytes, err := node.v.catalog.Frees(watcher, "/a", []string{"s"}, math.MaxUint64)
	check(t, err)
	if bytes/content.BlockBytes != pieces || watcher.most > most {
		t.Errorf("got %d blocks, and %d records in one hold; want %d, and at most %d",
			bytes/content.BlockBytes, watcher.most, pieces, most)
	}
}

// TestSeekInHugeFile checks that a SEEK finds a near hole, and does not read all records to find a
// distant one.
func TestSeekInHugeFile(t *testing.T) {
	const dataBytes = 24 << 30
	meter := &meteredStore{withoutData: withoutData{store.NewMem()}}
	node := newHarness(t, meter)

	var ino schema.Ino
	node.do(func(tx *Tx) {
		inode := *must(t)(tx.Tree.Create(nil, node.inodeIn(tx, schema.RootIno), "f", schema.TypeFile,
			namespace.CreateAttr{}))
		f := content.File{ID: uint64(inode.Ino), Size: 2 * dataBytes}
		tx.meta.Blocks.Adopt(&f, 0, dataBytes)
		inode.SetFile(&f)
		tx.meta.Touch(&inode)
		ino = inode.Ino
	})

	for off, want := range map[uint64]uint64{0: 2 * dataBytes, dataBytes / 2: dataBytes} {
		meter.records = 0
		node.v.View(func(tx *Tx) {
			got, _, status := tx.Files.Seek(node.inodeIn(tx, ino), off, true /* hole */)
			const most = dataBytes / hugePiece * 3 / 4
			if got != want || status != nfsstatus.OK || meter.records > most {
				t.Errorf("from %d: got %d, %v after %d records; want %d, OK after at most %d",
					off, got, status, meter.records, want, most)
			}
		})
	}
}

// hugeRequests must count blocks before they can reply, and do a part of their work if there are
// too many.
var hugeRequests = []hugeOperation{
	{"punch-in-snapshot", func(node *hugeSite) uint64 {
		node.snapshot("s")
		for {
			if status := node.punch(); status != nfsstatus.ErrDelay {
				return 0
			}
		}
	}},
	{"copy", func(node *hugeSite) uint64 {
		node.request("/a", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
			dst := must(node.t)(tx.Tree.Create(nil, dir, "g", schema.TypeFile, namespace.CreateAttr{}))
			src := must(node.t)(lookupPath(tx, "/a/f"))
			_, _, status := tx.Files.CloneRange(nil, dst, 0, src, hugePiece, 0, true /* partial */)
			return status
		})
		return 0
	}},
}

// BenchmarkHugeFiles reports the most expensive entry for files with as many records as 64 GiB of
// data have. The store discards the data, so the host's work is not included.
func BenchmarkHugeFiles(b *testing.B) {
	for shape := range hugeShapes {
		for _, op := range slices.Concat(hugeOperations, hugeRequests) {
			b.Run(hugeShapes[shape].name+"/"+op.name, func(b *testing.B) {
				runtime.LockOSThread()
				defer runtime.UnlockOSThread()
				for b.Loop() {
					disk, err := diskstore.Open(b.TempDir(), diskstore.Options{})
					check(b, err)
					node := newHugeSite(b, disk, shape, 64<<30/hugePiece)

					first := node.v.Applied()
					op.run(node)
					node.finish()

					b.ReportMetric(node.cpu.Seconds()*1e3, "longest-cpu-ms")
					b.ReportMetric(float64(node.records), "most-records")
					b.ReportMetric(float64(node.v.Applied()-first), "entries")
					check(b, disk.Close())
				}
			})
		}
	}
}
