package volume

import (
	"errors"
	"strings"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// checkUsage compares the usage in the state with the cost of its inodes. tx must have no pending
// changes.
func checkUsage(t *testing.T, tx *Tx) {
	t.Helper()
	want := uint64(0)
	if err := scanInodes(tx.meta.Store, func(n *schema.Inode) error { want += n.Cost(); return nil }); err != nil {
		t.Fatal(err)
	}
	if got := tx.v.base.State.Used; got != want {
		t.Fatalf("%d bytes are used, want %d", got, want)
	}
}

func (h *harness) setLimit(bytes uint64) {
	h.t.Helper()
	h.mustApply(Entry{Kind: EntryLimit, Payload: LimitPayload(bytes)})
}

// expect runs fn as an entry and fails the test unless it returns want.
func (h *harness) expect(detail string, want nfsstatus.Status, fn func(tx *Tx) nfsstatus.Status) {
	h.t.Helper()
	var got nfsstatus.Status
	h.do(func(tx *Tx) { got = fn(tx) })
	if got != want {
		h.t.Errorf("%s: %v, want %v", detail, got, want)
	}
}

func TestLimit(t *testing.T) {
	h := newHarness(t, store.NewMem())
	root := h.root()
	var small, large, sparse *schema.Inode
	h.do(func(tx *Tx) {
		small = must(t)(tx.Tree.Create(nil, root, "small", schema.TypeFile, namespace.CreateAttr{}))
		small = must(t)(tx.Files.Write(nil, small, 0, make([]byte, 500)))
		large = must(t)(tx.Tree.Create(nil, root, "large", schema.TypeFile, namespace.CreateAttr{}))
		large = must(t)(tx.Files.Write(nil, large, 0, make([]byte, 64<<10)))
		sparse = must(t)(tx.Tree.Create(nil, root, "sparse", schema.TypeFile, namespace.CreateAttr{}))
		sparse = must(t)(tx.Files.Write(nil, sparse, 1<<30, make([]byte, 4096)))
	})
	used, limit := h.v.Usage()
	if want := uint64(4*schema.InodeCost + 3*schema.NameCost + 512 + 64<<10 + 4096); used != want || limit != 0 {
		t.Fatalf("uses %d of %d, want %d of 0", used, limit, want)
	}
	write := func(n *schema.Inode, off uint64, length int) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status {
			_, errno := tx.Files.Write(nil, n, off, make([]byte, length))
			return errno
		}
	}
	resize := func(n *schema.Inode, size uint64) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status {
			_, errno := tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: &size}, true)
			return errno
		}
	}
	allocate := func(n *schema.Inode, off, length uint64) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status { _, errno := tx.Files.Allocate(nil, n, off, length); return errno }
	}
	create := func(name string, typ schema.FileType, attr namespace.CreateAttr) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status { _, errno := tx.Tree.Create(nil, root, name, typ, attr); return errno }
	}
	remove := func(name string) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status { return tx.Tree.Remove(nil, root, name, namespace.RemoveAny) }
	}

	h.setLimit(used)
	h.expect("write over", nfsstatus.OK, write(large, 0, 64<<10))
	h.expect("write over a small file", nfsstatus.OK, write(small, 100, 400))
	h.expect("append within the last block", nfsstatus.OK, write(small, 500, 12))
	h.expect("append", nfsstatus.ErrNoSpace, write(large, 64<<10, 1))
	h.expect("append to a small file", nfsstatus.ErrNoSpace, write(small, 512, 1))
	h.expect("write that turns a small file into a large one", nfsstatus.ErrNoSpace, write(small, 4096, 1))
	h.expect("write into a hole", nfsstatus.ErrNoSpace, write(sparse, 0, 1))
	h.expect("extend by a hole", nfsstatus.OK, resize(sparse, 2<<30))
	h.expect("extend a small file", nfsstatus.ErrNoSpace, resize(small, 2000))
	h.expect("extend a small file beyond inline", nfsstatus.ErrNoSpace, resize(small, 1<<20))
	h.expect("allocate", nfsstatus.ErrNoSpace, allocate(large, 64<<10, 4096))
	h.expect("allocate what is there", nfsstatus.OK, allocate(large, 0, 64<<10))
	h.expect("create", nfsstatus.ErrNoSpace, create("new", schema.TypeFile, namespace.CreateAttr{}))
	h.expect("link", nfsstatus.ErrNoSpace, func(tx *Tx) nfsstatus.Status { return tx.Tree.Link(nil, large, root, "link") })
	h.expect("mkdir", nfsstatus.ErrNoSpace, func(tx *Tx) nfsstatus.Status {
		_, errno := tx.Tree.Mkdir(nil, root, "dir", namespace.SetAttr{})
		return errno
	})
	h.expect("rename", nfsstatus.OK, func(tx *Tx) nfsstatus.Status { return tx.Tree.Rename(nil, root, "large", root, "big") })
	h.mustApply(Entry{Kind: EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{{Path: "/export"}})})
	if len(h.v.Exports()) != 1 {
		t.Error("an export of a full volume was not made")
	}

	// There is space for a name, but not for the rest of the new file.
	used, _ = h.v.Usage()
	h.setLimit(used + schema.InodeCost + schema.NameCost + 100)
	h.expect("long symlink", nfsstatus.ErrNoSpace, create("s", schema.TypeSymlink, namespace.CreateAttr{Target: strings.Repeat("x", 101)}))
	h.expect("create with a size", nfsstatus.ErrNoSpace, create("s", schema.TypeFile, namespace.CreateAttr{SetAttr: namespace.SetAttr{Size: ptr(uint64(4000))}}))
	h.expect("short symlink", nfsstatus.OK, create("s", schema.TypeSymlink, namespace.CreateAttr{Target: "x"}))

	h.setLimit(1)
	h.expect("write over beyond the limit", nfsstatus.OK, write(large, 0, 100))
	h.expect("append beyond the limit", nfsstatus.ErrNoSpace, write(large, 64<<10, 1))
	h.expect("truncate beyond the limit", nfsstatus.OK, resize(large, 4096))
	h.expect("punch beyond the limit", nfsstatus.OK, func(tx *Tx) nfsstatus.Status { _, errno := tx.Files.Deallocate(nil, sparse, 0, 1<<31); return errno })
	h.expect("remove beyond the limit", nfsstatus.OK, remove("big"))
	for _, name := range []string{"small", "sparse", "s", "export"} {
		want := nfsstatus.OK
		if name == "export" {
			want = nfsstatus.ErrAccess
		}
		h.expect("remove "+name, want, remove(name))
	}
	if used, limit := h.v.Usage(); used != 2*schema.InodeCost+schema.NameCost || limit != 1 {
		t.Errorf("an empty volume uses %d of %d", used, limit)
	}
	h.setLimit(0)
	h.expect("create without a limit", nfsstatus.OK, create("new", schema.TypeFile, namespace.CreateAttr{}))
	h.open()
	if used, limit := h.v.Usage(); used != 3*schema.InodeCost+2*schema.NameCost || limit != 0 {
		t.Errorf("after reopening it uses %d of %d", used, limit)
	}
	h.v.View(func(tx *Tx) { checkUsage(t, tx) })
}

// TestLimitIsNeverPassed lets random operations run into limits.
func TestLimitIsNeverPassed(t *testing.T) {
	for seed := range uint64(8) {
		r := newReplica(t, store.NewMem())
		g := newRandomOps(seed)
		refused := 0
		for i := range 800 {
			if i%100 == 50 {
				used, _ := r.v.Usage()
				r.apply((&Entry{Kind: EntryLimit, Payload: LimitPayload(used + uint64(i)*40)}).Encode())
			}
			c := g.next()
			res := decodeResult(t, c.kind, r.apply(c.entry(int64(i))))
			g.seen(res)
			if res.errno == nfsstatus.ErrNoSpace {
				refused++
			}
			if used, limit := r.v.Usage(); limit > 0 && used > limit {
				t.Fatalf("seed %d, step %d: %v: uses %d of %d", seed, i, c, used, limit)
			}
		}
		if refused == 0 {
			t.Errorf("seed %d: no operation met the limit", seed)
		}
		r.v.View(func(tx *Tx) { checkUsage(t, tx) })
	}
}

func TestSpaceOfALimitedVolume(t *testing.T) {
	h := newHarness(t, store.NewMem())
	used, _ := h.v.Usage()
	host, _, err := h.store.Space()
	if err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct{ limit, total, free, avail uint64 }{
		{10000, 10000, 10000 - used, 10000 - used},
		{1, 1, 0, 0},
		{host * 8, host * 8, host*8 - used, host},
	} {
		h.setLimit(test.limit)
		want := FSStat{TotalBytes: test.total, FreeBytes: test.free, AvailBytes: test.avail, TotalFiles: schema.MaxFiles, FreeFiles: schema.MaxFiles - 1}
		h.v.View(func(tx *Tx) {
			if got := tx.FSStat(); got != want {
				t.Errorf("limit %d: %+v, want %+v", test.limit, got, want)
			}
		})
	}
	// Apply uses only replicated statistics.
	h.mustApply(Entry{Kind: EntrySpace, Payload: SpacePayload(1000, 400, 400)})
	h.do(func(tx *Tx) {
		if s := tx.FSStat(); s.TotalBytes != host*8 || s.FreeBytes != host*8-used || s.AvailBytes != 400 {
			t.Errorf("in apply: %+v", s)
		}
	})
}

// TestCapacity checks that clients see the space of the fullest replica, less the reserve, and that
// apply depends only on the log.
func TestCapacity(t *testing.T) {
	h := newHarness(t, store.NewMem())
	free, total, err := h.v.base.Store.Space()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		room               txn.Capacity
		total, free, avail uint64
	}{
		{txn.Capacity{Free: 1000, Total: 5000, Available: 700}, 5000, 1000, 700},
		{txn.Capacity{Free: 200, Total: 5000, Available: 0}, 5000, 200, 0},
		{txn.Capacity{Free: 2 * total, Total: 4 * total, Available: free - 300}, total, free, free - 300},
	} {
		h.v.SetCapacity(tt.room)
		h.v.View(func(tx *Tx) {
			if s := tx.FSStat(); s.TotalBytes != tt.total || s.FreeBytes != tt.free || s.AvailBytes != tt.avail {
				t.Errorf("%+v: %+v", tt.room, s)
			}
		})
	}
	h.mustApply(Entry{Kind: EntrySpace, Payload: SpacePayload(1000, 400, 400)})
	h.do(func(tx *Tx) {
		if s := tx.FSStat(); s.TotalBytes != 1000 || s.AvailBytes != 400 {
			t.Errorf("in apply: %+v", s)
		}
	})
}

// TestCapacityForFiles checks that clients see how many non-inline files the fullest replica has
// inodes for.
func TestCapacityForFiles(t *testing.T) {
	h := newHarness(t, store.NewMem())
	for _, tt := range []struct {
		room        txn.Capacity
		total, free uint64
	}{
		{txn.Capacity{}, schema.MaxFiles, schema.MaxFiles - 1},
		{txn.Capacity{Inodes: 300, FewInodes: true}, 301, 300},
		{txn.Capacity{FewInodes: true}, 1, 0},
	} {
		h.v.SetCapacity(tt.room)
		h.v.View(func(tx *Tx) {
			if s := tx.FSStat(); s.TotalFiles != tt.total || s.FreeFiles != tt.free {
				t.Errorf("%+v: %d of %d files", tt.room, s.FreeFiles, s.TotalFiles)
			}
		})
	}
}

func TestStateRecords(t *testing.T) {
	good := schema.State{Applied: 1, Version: clusterversion.Oldest, Used: 3, Limit: 4}
	for _, test := range []struct {
		name string
		b    []byte
		ok   bool
	}{
		{"the oldest version", good.Encode(), true},
		{"too old", (&schema.State{Version: clusterversion.Oldest - 1}).Encode(), false},
		{"cut off", good.Encode()[:schema.StateBytes-1], false},
		{"too long", append(good.Encode(), 0), false},
		{"of the future", (&schema.State{Version: clusterversion.Newest + 1}).Encode(), false},
		{"empty", nil, false},
	} {
		if _, err := schema.DecodeState(test.b); (err == nil) != test.ok {
			t.Errorf("%s: %v", test.name, err)
		}
	}
	longer := append((&schema.State{Version: clusterversion.Newest + 1}).Encode(), 0)
	if _, err := schema.DecodeState(longer); err == nil || errors.Is(err, content.ErrCorrupt) {
		t.Errorf("a longer record of the future must not count as damage: %v", err)
	}
	if got, err := schema.DecodeState(good.Encode()); err != nil || got != good {
		t.Errorf("%+v, %v", got, err)
	}
}

// TestFullRefusesToSpill enlarges small files on a full disk by setting their size.
func TestFullRefusesToSpill(t *testing.T) {
	h := newHarness(t, store.NewMem())
	root := h.root()
	var small, empty *schema.Inode
	h.do(func(tx *Tx) {
		small = must(t)(tx.Tree.Create(nil, root, "small", schema.TypeFile, namespace.CreateAttr{}))
		small = must(t)(tx.Files.Write(nil, small, 0, make([]byte, 500)))
		empty = must(t)(tx.Tree.Create(nil, root, "empty", schema.TypeFile, namespace.CreateAttr{}))
	})
	h.room.Full = true
	resize := func(n *schema.Inode, size uint64) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status {
			return second(tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: &size}, true))
		}
	}
	h.expect("a small file that stays small", nfsstatus.OK, resize(small, 510))
	h.expect("an empty file", nfsstatus.OK, resize(empty, 1<<20))
	h.expect("a small file that becomes a large one", nfsstatus.ErrNoSpace, resize(small, 1<<20))
}

// TestFullOverwrites overwrites existing data on a full disk. That needs no space, even if the
// range was once a hole, as in files written out of order.
func TestFullOverwrites(t *testing.T) {
	h := newHarness(t, store.NewMem())
	root := h.root()
	const part = 64 << 10
	var f *schema.Inode
	write := func(at uint64) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status { return second(tx.Files.Write(nil, f, at*part, make([]byte, part))) }
	}
	h.do(func(tx *Tx) { f = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })
	for _, at := range []uint64{1, 0, 3} {
		h.expect("a write with room", nfsstatus.OK, write(at))
	}
	h.room.Full = true
	h.expect("a write where there is data", nfsstatus.OK, write(0))
	h.expect("a write into a hole", nfsstatus.ErrNoSpace, write(2))
	h.expect("a write behind the end", nfsstatus.ErrNoSpace, write(4))
}
