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
	return s.Store.Scan(lo, hi, func(key, value []byte) bool { s.records++; return fn(key, value) })
}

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
	fill func(tx *Tx, n *schema.Inode, off uint64, block []byte) (*schema.Inode, nfsstatus.Status)
}{
	{"sparse", func(tx *Tx, n *schema.Inode, off uint64, block []byte) (*schema.Inode, nfsstatus.Status) {
		tx.Files.Bulk = nil
		return tx.Files.Write(nil, n, off, block)
	}},
	{"packed", func(tx *Tx, n *schema.Inode, off uint64, block []byte) (*schema.Inode, nfsstatus.Status) {
		return tx.Files.Write(nil, n, off, block)
	}},
	{"allocated", func(tx *Tx, n *schema.Inode, off uint64, block []byte) (*schema.Inode, nfsstatus.Status) {
		return tx.Files.Allocate(nil, n, off, uint64(len(block)))
	}},
}

func newHugeSite(t testing.TB, s store.Store, shape int, pieces uint64) *hugeSite {
	h := &hugeSite{meter: &meteredStore{withoutData: withoutData{s}}, size: pieces * hugePiece}
	h.harness = &harness{t: t, store: h.meter, packs: &testPacks{}}
	h.open()
	h.apply(EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/a"}}))
	h.finish()
	h.request("/a", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
		n := must(t)(tx.Tree.Create(nil, dir, "f", schema.TypeFile, namespace.CreateAttr{}))
		return second(tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: &h.size}, false))
	})
	bulk := make([]byte, packSlotBytes)
	for off := uint64(0); off < h.size; {
		h.request("/a/f", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			tx.meta.Entry = bulk
			tx.Files.Bulk = bulk
			for at := 0; at < len(bulk) && off < h.size; at, off = at+content.BlockBytes, off+hugePiece {
				n = must(t)(hugeShapes[shape].fill(tx, n, off, bulk[at:][:content.BlockBytes]))
			}
			return nfsstatus.OK
		})
	}
	check(t, s.FlushMeta(t.Context()))
	h.records = 0
	h.cpu = 0
	return h
}

func (h *hugeSite) measure(entry func()) {
	records, cpu := h.meter.records, threadTime(h.t)
	entry()
	h.records, h.cpu = max(h.records, h.meter.records-records), max(h.cpu, threadTime(h.t)-cpu)
}

// try makes a request for the file at a path.
func (h *hugeSite) try(path string, op func(tx *Tx, n *schema.Inode) nfsstatus.Status) (errno nfsstatus.Status) {
	h.measure(func() { h.do(func(tx *Tx) { errno = op(tx, must(h.t)(lookupPath(tx, path))) }) })
	return errno
}

// request makes a request that must succeed without waiting.
func (h *hugeSite) request(path string, op func(tx *Tx, n *schema.Inode) nfsstatus.Status) {
	h.t.Helper()
	must(h.t)(nil, h.try(path, op))
}

func (h *hugeSite) command(c dataset.Command) {
	h.measure(func() { h.apply(EntryDataset, c.Encode()) })
}

func (h *hugeSite) finish() {
	for h.v.HasWork() {
		h.measure(func() { h.apply(EntryWork, nil) })
	}
}

func (h *hugeSite) write(off uint64) nfsstatus.Status {
	return h.try("/a/f", func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Files.Write(nil, n, off, []byte{1})) })
}

func (h *hugeSite) truncate(size uint64) {
	h.request("/a/f", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: &size}, false))
	})
}

func (h *hugeSite) punch() nfsstatus.Status {
	return h.try("/a/f", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		return second(tx.Files.Deallocate(nil, n, hugePiece, h.size))
	})
}

func (h *hugeSite) remove() {
	h.request("/a", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		return tx.Tree.Remove(nil, n, "f", namespace.RemoveAny)
	})
}

func (h *hugeSite) deleteSnapshot() {
	h.finish()
	h.command(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/a", Name: "s"}})
}

// hugeOperation returns the number of blocks that are left in the end.
type hugeOperation struct {
	name string
	run  func(h *hugeSite) (blocks uint64)
}

var hugeOperations = []hugeOperation{
	{"remove", func(h *hugeSite) uint64 { h.remove(); return 0 }},
	{"truncate", func(h *hugeSite) uint64 {
		h.truncate(h.size / 2)
		must(h.t)(nil, h.write(h.size-1))
		return h.size/2/hugePiece + 1
	}},
	{"rewrite", func(h *hugeSite) uint64 {
		h.truncate(0)
		h.truncate(h.size)
		must(h.t)(nil, h.write(0))
		h.snapshot("s") // it must not keep what was truncated
		return 1
	}},
	{"punch", func(h *hugeSite) uint64 {
		must(h.t)(nil, h.punch())
		must(h.t)(nil, h.write(h.size-1))
		return 2
	}},
	{"delete-snapshot", func(h *hugeSite) uint64 {
		h.snapshot("s")
		h.remove()
		h.deleteSnapshot()
		return 0
	}},
	{"clone-export", func(h *hugeSite) uint64 {
		must(h.t)(nil, h.write(h.size))
		h.snapshot("s")
		must(h.t)(nil, h.write(h.size+hugePiece))
		h.command(dataset.Command{Clone: &dataset.Clone{Path: "/a", Name: "s", To: "/b", ID: "c"}})
		must(h.t)(nil, h.write(h.size+2*hugePiece)) // the clients of the source do not wait
		return h.size/hugePiece + 3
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
				var b store.Batch
				check(t, filled.Scan(nil, nil, func(key, value []byte) bool { b.Set(key, value); return true }))
				h := &hugeSite{meter: &meteredStore{withoutData: withoutData{store.NewMem()}}, size: pieces * hugePiece}
				check(t, h.meter.Commit(&b))
				h.harness = &harness{t: t, store: h.meter, packs: &testPacks{}}
				h.open()
				want := op.run(h)
				h.finish()
				if h.records > most {
					t.Errorf("an entry has read and changed %d records, want at most %d", h.records, most)
				}
				_, err := fsck.Structure(h.store, schema.HashName)
				check(t, err)
				if used, _ := h.v.Usage(); used/content.BlockBytes < want || used/content.BlockBytes > want+4 {
					t.Errorf("%d blocks are used, want %d and a few records", used/content.BlockBytes, want)
				}
			})
		}
	}
}

// TestSpaceOfHugeFile checks that a client can count on the space of a file that it has removed.
func TestSpaceOfHugeFile(t *testing.T) {
	const pieces = 8 * stepPieces
	h := newHugeSite(t, store.NewMem(), 1, pieces)
	h.room.Ceiling, _ = h.v.Usage()
	h.remove()
	h.request("/a", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.Create(nil, n, "f", schema.TypeFile, namespace.CreateAttr{}))
	})
	allocate := func(blocks uint64) nfsstatus.Status {
		return h.try("/a/f", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Allocate(nil, n, 0, blocks*content.BlockBytes))
		})
	}
	during := allocate(pieces)
	h.finish()
	if after, more := allocate(pieces), allocate(pieces+1); during != nfsstatus.ErrDelay || after != nfsstatus.OK || more != nfsstatus.ErrNoSpace {
		t.Errorf("got %v during the job, %v after it, and %v for more space", during, after, more)
	}
}

// TestPendingSpace checks that a request waits for a job if, and only if, that may free its space.
func TestPendingSpace(t *testing.T) {
	limit := func(h *hugeSite, bytes uint64) { h.setLimit(bytes) }
	disk := func(h *hugeSite, bytes uint64) {
		h.room.Full = true
		h.room.Ceiling = bytes
	}
	quota := func(h *hugeSite, bytes uint64) {
		h.apply(EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/a", Quota: exportfs.Quota{EachUser: exportfs.Usage{Bytes: bytes}}}}))
	}
	truncate := func(h *hugeSite) { h.truncate(0) }
	for _, tc := range []struct {
		name  string
		free  func(h *hugeSite)
		limit func(h *hugeSite, bytes uint64)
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
			h := newHugeSite(t, store.NewMem(), 1, 2*stepPieces)
			h.request("/a", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
				must(t)(tx.Tree.SetAttr(nil, must(t)(lookupPath(tx, "/a/f")), namespace.SetAttr{UID: new(uint32(7))}, false))
				return second(tx.Tree.Create(nil, dir, "g", schema.TypeFile, namespace.CreateAttr{SetAttr: namespace.SetAttr{UID: &tc.uid}}))
			})
			tc.free(h)
			tc.limit(h, tc.bytes)
			for name, op := range map[string]func(tx *Tx, n *schema.Inode) nfsstatus.Status{
				"write": func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Files.Write(nil, n, 0, []byte{1})) },
				"extend": func(tx *Tx, n *schema.Inode) nfsstatus.Status {
					return second(tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: new(uint64(1))}, false))
				},
				"xattr": func(tx *Tx, n *schema.Inode) nfsstatus.Status {
					return second(tx.Tree.SetXattr(nil, n, "a", nil, namespace.XattrEither))
				},
				"mkdir": func(tx *Tx, _ *schema.Inode) nfsstatus.Status {
					return second(tx.Tree.Mkdir(nil, must(t)(lookupPath(tx, "/a")), "d", namespace.SetAttr{UID: &tc.uid}))
				},
			} {
				if errno := h.try("/a/g", op); errno != tc.want {
					t.Errorf("%s: got %v, want %v", name, errno, tc.want)
				}
			}
		})
	}
}

// TestHugeFileStaysPlain checks that a file that shares nothing is stored as before once its blocks
// are freed, even if it was written in random order meanwhile.
func TestHugeFileStaysPlain(t *testing.T) {
	for name, free := range map[string]func(h *hugeSite){
		"recreate": func(h *hugeSite) { h.truncate(0); h.truncate(h.size) },
		"shorten":  func(h *hugeSite) { h.truncate(hugePiece + 1); h.truncate(h.size) },
		"punch":    func(h *hugeSite) { must(t)(nil, h.punch()) },
	} {
		t.Run(name, func(t *testing.T) {
			const pieces = 2 * stepPieces
			h := newHugeSite(t, store.NewMem(), 1, pieces)
			free(h)
			for i := range uint64(pieces / 2) {
				must(t)(nil, h.write(i*7919%pieces*hugePiece))
			}
			h.finish()
			h.request("/a/f", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
				if !n.Plain() || n.Used != pieces/2*content.BlockBytes {
					t.Errorf("the file is %+v", n)
				}
				return second(tx.Files.Allocate(nil, n, 0, h.size))
			})
		})
	}
}

// TestPunchOnFullDisk checks that a hole that frees blocks needs no space.
func TestPunchOnFullDisk(t *testing.T) {
	for name, prepare := range map[string]func(h *hugeSite){
		"during a job": func(*hugeSite) {},
		"after a job":  (*hugeSite).finish,
		"after a snapshot": func(h *hugeSite) {
			h.snapshot("s")
			h.deleteSnapshot()
			h.finish()
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHugeSite(t, store.NewMem(), 1, 2*stepPieces)
			punch := func(off, length uint64) {
				h.request("/a/f", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
					return second(tx.Files.Deallocate(nil, n, off, length))
				})
			}
			punch(0, h.size*3/4)
			prepare(h)
			h.room.Full = true
			h.room.Ceiling = 1
			h.room.Brim = 1
			punch(h.size*3/4, h.size/4)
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
	h := newHugeSite(t, store.NewMem(), 0, pieces)
	h.snapshot("s")
	h.truncate(0)
	must(t)(nil, h.write(hugePiece))
	h.meter.records = 0
	w := &lockWatcher{Context: t.Context(), meter: h.meter}
	bytes, err := h.v.catalog.Frees(w, "/a", []string{"s"}, math.MaxUint64)
	check(t, err)
	if bytes/content.BlockBytes != pieces || w.most > most {
		t.Errorf("got %d blocks, and %d records in one hold; want %d, and at most %d", bytes/content.BlockBytes, w.most, pieces, most)
	}
}

// TestSeekInHugeFile checks that a SEEK finds a near hole, and does not read all records to find a
// distant one.
func TestSeekInHugeFile(t *testing.T) {
	const dataBytes = 24 << 30
	meter := &meteredStore{withoutData: withoutData{store.NewMem()}}
	h := newHarness(t, meter)
	var ino schema.Ino
	h.do(func(tx *Tx) {
		n := *must(t)(tx.Tree.Create(nil, h.inodeIn(tx, schema.RootIno), "f", schema.TypeFile, namespace.CreateAttr{}))
		f := content.File{ID: uint64(n.Ino), Size: 2 * dataBytes}
		tx.meta.Blocks.Adopt(&f, 0, dataBytes)
		n.SetFile(&f)
		tx.meta.Touch(&n)
		ino = n.Ino
	})
	for off, want := range map[uint64]uint64{0: 2 * dataBytes, dataBytes / 2: dataBytes} {
		meter.records = 0
		h.v.View(func(tx *Tx) {
			at, _, errno := tx.Files.Seek(h.inodeIn(tx, ino), off, true)
			if at != want || errno != nfsstatus.OK || meter.records > dataBytes/hugePiece*3/4 {
				t.Errorf("from %d: got %d, %v after %d records; want %d", off, at, errno, meter.records, want)
			}
		})
	}
}

// hugeRequests must count blocks before they can reply, and do a part of their work if there are
// too many.
var hugeRequests = []hugeOperation{
	{"punch-in-snapshot", func(h *hugeSite) uint64 {
		for h.snapshot("s"); h.punch() == nfsstatus.ErrDelay; {
		}
		return 0
	}},
	{"copy", func(h *hugeSite) uint64 {
		h.request("/a", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
			dst := must(h.t)(tx.Tree.Create(nil, dir, "g", schema.TypeFile, namespace.CreateAttr{}))
			_, _, errno := tx.Files.CloneRange(nil, dst, 0, must(h.t)(lookupPath(tx, "/a/f")), hugePiece, 0, true)
			return errno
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
					s, err := diskstore.Open(b.TempDir(), diskstore.Options{})
					check(b, err)
					h := newHugeSite(b, s, shape, 64<<30/hugePiece)
					first := h.v.Applied()
					op.run(h)
					h.finish()
					b.ReportMetric(h.cpu.Seconds()*1e3, "longest-cpu-ms")
					b.ReportMetric(float64(h.records), "most-records")
					b.ReportMetric(float64(h.v.Applied()-first), "entries")
					check(b, s.Close())
				}
			})
		}
	}
}
