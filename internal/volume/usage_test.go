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
	check(t, scanInodes(tx.meta.Store, func(inode *schema.Inode) error {
		want += inode.Cost()
		return nil
	}))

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
		h.t.Errorf("%s: got %v, want %v", detail, got, want)
	}
}

func TestLimit(t *testing.T) {
	node := newHarness(t, store.NewMem())
	root := node.root()
	var small, large, sparse *schema.Inode
	node.do(func(tx *Tx) {
		small = must(t)(tx.Tree.Create(nil, root, "small", schema.TypeFile, namespace.CreateAttr{}))
		small = must(t)(tx.Files.Write(nil, small, 0, make([]byte, 500)))
		large = must(t)(tx.Tree.Create(nil, root, "large", schema.TypeFile, namespace.CreateAttr{}))
		large = must(t)(tx.Files.Write(nil, large, 0, make([]byte, 64<<10)))
		sparse = must(t)(tx.Tree.Create(nil, root, "sparse", schema.TypeFile, namespace.CreateAttr{}))
		sparse = must(t)(tx.Files.Write(nil, sparse, 1<<30, make([]byte, 4096)))
	})

	used, limit := node.v.Usage()
	if want := uint64(4*schema.InodeCost + 3*schema.NameCost + 512 + 64<<10 + 4096); used != want || limit != 0 {
		t.Fatalf("uses %d of %d, want %d of 0", used, limit, want)
	}

	write := func(inode *schema.Inode, off uint64, length int) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status {
			_, status := tx.Files.Write(nil, inode, off, make([]byte, length))
			return status
		}
	}
	resize := func(inode *schema.Inode, size uint64) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status {
			_, status := tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: &size}, true /* canWrite */)
			return status
		}
	}
	allocate := func(inode *schema.Inode, off, length uint64) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status {
			_, status := tx.Files.Allocate(nil, inode, off, length)
			return status
		}
	}
	create := func(name string, typ schema.FileType, attr namespace.CreateAttr) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status {
			_, status := tx.Tree.Create(nil, root, name, typ, attr)
			return status
		}
	}
	remove := func(name string) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status { return tx.Tree.Remove(nil, root, name, namespace.RemoveAny) }
	}

	node.setLimit(used)
	node.expect("write over", nfsstatus.OK, write(large, 0, 64<<10))
	node.expect("write over a small file", nfsstatus.OK, write(small, 100, 400))
	node.expect("append within the last block", nfsstatus.OK, write(small, 500, 12))
	node.expect("append", nfsstatus.ErrNoSpace, write(large, 64<<10, 1))
	node.expect("append to a small file", nfsstatus.ErrNoSpace, write(small, 512, 1))
	node.expect("write that turns a small file into a large one", nfsstatus.ErrNoSpace, write(small, 4096, 1))
	node.expect("write into a hole", nfsstatus.ErrNoSpace, write(sparse, 0, 1))
	node.expect("extend by a hole", nfsstatus.OK, resize(sparse, 2<<30))
	node.expect("extend a small file", nfsstatus.ErrNoSpace, resize(small, 2000))
	node.expect("extend a small file beyond inline", nfsstatus.ErrNoSpace, resize(small, 1<<20))
	node.expect("allocate", nfsstatus.ErrNoSpace, allocate(large, 64<<10, 4096))
	node.expect("allocate what is there", nfsstatus.OK, allocate(large, 0, 64<<10))
	node.expect("create", nfsstatus.ErrNoSpace, create("new", schema.TypeFile, namespace.CreateAttr{}))
	node.expect("link", nfsstatus.ErrNoSpace, func(tx *Tx) nfsstatus.Status {
		return tx.Tree.Link(nil, large, root, "link")
	})
	node.expect("mkdir", nfsstatus.ErrNoSpace, func(tx *Tx) nfsstatus.Status {
		_, status := tx.Tree.Mkdir(nil, root, "dir", namespace.SetAttr{})
		return status
	})
	node.expect("rename", nfsstatus.OK, func(tx *Tx) nfsstatus.Status {
		return tx.Tree.Rename(nil, root, "large", root, "big")
	})
	node.mustApply(Entry{Kind: EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{{Path: "/export"}})})
	if len(node.v.Exports()) != 1 {
		t.Errorf("a full volume has the exports %v, want /export", node.v.Exports())
	}

	// There is space for a name, but not for the rest of the new file.
	used, _ = node.v.Usage()
	node.setLimit(used + schema.InodeCost + schema.NameCost + 100)
	node.expect("long symlink", nfsstatus.ErrNoSpace,
		create("s", schema.TypeSymlink, namespace.CreateAttr{Target: strings.Repeat("x", 101)}))
	node.expect("create with a size", nfsstatus.ErrNoSpace, create("s", schema.TypeFile, namespace.CreateAttr{
		SetAttr: namespace.SetAttr{Size: ptr(uint64(4000))},
	}))
	node.expect("short symlink", nfsstatus.OK, create("s", schema.TypeSymlink, namespace.CreateAttr{Target: "x"}))

	node.setLimit(1)
	node.expect("write over beyond the limit", nfsstatus.OK, write(large, 0, 100))
	node.expect("append beyond the limit", nfsstatus.ErrNoSpace, write(large, 64<<10, 1))
	node.expect("truncate beyond the limit", nfsstatus.OK, resize(large, 4096))
	node.expect("punch beyond the limit", nfsstatus.OK, func(tx *Tx) nfsstatus.Status {
		_, status := tx.Files.Deallocate(nil, sparse, 0, 1<<31)
		return status
	})
	node.expect("remove beyond the limit", nfsstatus.OK, remove("big"))
	for _, name := range []string{"small", "sparse", "s", "export"} {
		want := nfsstatus.OK
		if name == "export" {
			want = nfsstatus.ErrAccess
		}
		node.expect("remove "+name, want, remove(name))
	}
	if used, limit := node.v.Usage(); used != 2*schema.InodeCost+schema.NameCost || limit != 1 {
		t.Errorf("an empty volume uses %d of %d, want %d of 1", used, limit, 2*schema.InodeCost+schema.NameCost)
	}

	node.setLimit(0)
	node.expect("create without a limit", nfsstatus.OK, create("new", schema.TypeFile, namespace.CreateAttr{}))
	node.open()
	if used, limit := node.v.Usage(); used != 3*schema.InodeCost+2*schema.NameCost || limit != 0 {
		t.Errorf("after reopening, the volume uses %d of %d, want %d of 0",
			used, limit, 3*schema.InodeCost+2*schema.NameCost)
	}
	node.v.View(func(tx *Tx) { checkUsage(t, tx) })
}

// TestLimitIsNeverPassed lets random operations run into limits.
func TestLimitIsNeverPassed(t *testing.T) {
	for seed := range uint64(8) {
		node := newReplica(t, store.NewMem())
		generator := newRandomOps(seed)
		refused := 0
		for i := range 800 {
			if i%100 == 50 {
				used, _ := node.v.Usage()
				node.apply((&Entry{Kind: EntryLimit, Payload: LimitPayload(used + uint64(i)*40)}).Encode())
			}

			call := generator.next()
			reply := node.apply(call.entry(int64(i)))
			res := decodeResult(t, call.kind, reply)
			generator.seen(res)
			if res.status == nfsstatus.ErrNoSpace {
				refused++
			}

			if used, limit := node.v.Usage(); limit > 0 && used > limit {
				t.Fatalf("seed %d, step %d: %v: the volume uses %d, want at most %d", seed, i, call, used, limit)
			}
		}

		if refused == 0 {
			t.Errorf("seed %d: no operation met the limit, want at least one", seed)
		}
		node.v.View(func(tx *Tx) { checkUsage(t, tx) })
	}
}

func TestSpaceOfALimitedVolume(t *testing.T) {
	node := newHarness(t, store.NewMem())
	used, _ := node.v.Usage()
	host, _, err := node.store.Space()
	if err != nil {
		t.Fatal(err)
	}

	for _, test := range []struct{ limit, total, free, avail uint64 }{
		{10000, 10000, 10000 - used, 10000 - used},
		{1, 1, 0, 0},
		{host * 8, host * 8, host*8 - used, host},
	} {
		node.setLimit(test.limit)
		want := FSStat{
			TotalBytes: test.total,
			FreeBytes:  test.free,
			AvailBytes: test.avail,
			TotalFiles: schema.MaxFiles,
			FreeFiles:  schema.MaxFiles - 1,
		}
		node.v.View(func(tx *Tx) {
			if got := tx.FSStat(); got != want {
				t.Errorf("limit %d: %+v, want %+v", test.limit, got, want)
			}
		})
	}

	// Apply uses only replicated statistics.
	node.mustApply(Entry{Kind: EntrySpace, Payload: SpacePayload(1000, 400, 400)})
	node.do(func(tx *Tx) {
		if stats := tx.FSStat(); stats.TotalBytes != host*8 || stats.FreeBytes != host*8-used ||
			stats.AvailBytes != 400 {
			t.Errorf("in apply: got %+v, want %d bytes, %d free and 400 available", stats, host*8, host*8-used)
		}
	})
}

// TestCapacity checks that clients see the space of the fullest replica, less the reserve, and that
// apply depends only on the log.
func TestCapacity(t *testing.T) {
	node := newHarness(t, store.NewMem())
	free, total, err := node.v.base.Store.Space()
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
		node.v.SetCapacity(tt.room)
		node.v.View(func(tx *Tx) {
			if stats := tx.FSStat(); stats.TotalBytes != tt.total || stats.FreeBytes != tt.free ||
				stats.AvailBytes != tt.avail {
				t.Errorf("capacity %+v: got %+v, want %d bytes, %d free and %d available",
					tt.room, stats, tt.total, tt.free, tt.avail)
			}
		})
	}

	node.mustApply(Entry{Kind: EntrySpace, Payload: SpacePayload(1000, 400, 400)})
	node.do(func(tx *Tx) {
		if stats := tx.FSStat(); stats.TotalBytes != 1000 || stats.AvailBytes != 400 {
			t.Errorf("in apply: got %+v, want 1000 bytes and 400 available", stats)
		}
	})
}

// TestCapacityForFiles checks that clients see how many non-inline files the fullest replica has
// inodes for.
func TestCapacityForFiles(t *testing.T) {
	node := newHarness(t, store.NewMem())
	for _, tt := range []struct {
		room        txn.Capacity
		total, free uint64
	}{
		{txn.Capacity{}, schema.MaxFiles, schema.MaxFiles - 1},
		{txn.Capacity{Inodes: 300, FewInodes: true}, 301, 300},
		{txn.Capacity{FewInodes: true}, 1, 0},
	} {
		node.v.SetCapacity(tt.room)
		node.v.View(func(tx *Tx) {
			if stats := tx.FSStat(); stats.TotalFiles != tt.total || stats.FreeFiles != tt.free {
				t.Errorf("capacity %+v: got %d of %d files free, want %d of %d",
					tt.room, stats.FreeFiles, stats.TotalFiles, tt.free, tt.total)
			}
		})
	}
}

func TestStateRecords(t *testing.T) {
	good := schema.State{Applied: 1, Version: clusterversion.Oldest, Used: 3, Limit: 4}
	for _, test := range []struct {
		name   string
		record []byte
		ok     bool
	}{
		{"the oldest version", good.Encode(), true},
		{"too old", (&schema.State{Version: clusterversion.Oldest - 1}).Encode(), false},
		{"cut off", good.Encode()[:schema.StateBytes-1], false},
		{"too long", append(good.Encode(), 0), false},
		{"of the future", (&schema.State{Version: clusterversion.Newest + 1}).Encode(), false},
		{"empty", nil, false},
	} {
		if _, err := schema.DecodeState(test.record); (err == nil) != test.ok {
			t.Errorf("%s: got error %v, want success %t", test.name, err, test.ok)
		}
	}

	longer := append((&schema.State{Version: clusterversion.Newest + 1}).Encode(), 0)
	if _, err := schema.DecodeState(longer); err == nil || errors.Is(err, content.ErrCorrupt) {
		t.Errorf("a longer record of the future: got %v, want an error other than ErrCorrupt", err)
	}

	if got, err := schema.DecodeState(good.Encode()); err != nil || got != good {
		t.Errorf("DecodeState: got %+v, %v; want %+v", got, err, good)
	}
}

// TestFullRefusesToSpill enlarges small files on a full disk by setting their size.
func TestFullRefusesToSpill(t *testing.T) {
	node := newHarness(t, store.NewMem())
	root := node.root()
	var small, empty *schema.Inode
	node.do(func(tx *Tx) {
		small = must(t)(tx.Tree.Create(nil, root, "small", schema.TypeFile, namespace.CreateAttr{}))
		small = must(t)(tx.Files.Write(nil, small, 0, make([]byte, 500)))
		empty = must(t)(tx.Tree.Create(nil, root, "empty", schema.TypeFile, namespace.CreateAttr{}))
	})

	node.room.Full = true
	resize := func(inode *schema.Inode, size uint64) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status {
			return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: &size}, true /* canWrite */))
		}
	}
	node.expect("a small file that stays small", nfsstatus.OK, resize(small, 510))
	node.expect("an empty file", nfsstatus.OK, resize(empty, 1<<20))
	node.expect("a small file that becomes a large one", nfsstatus.ErrNoSpace, resize(small, 1<<20))
}

// TestFullOverwrites overwrites existing data on a full disk. That needs no space, even if the
// range was once a hole, as in files written out of order.
func TestFullOverwrites(t *testing.T) {
	node := newHarness(t, store.NewMem())
	root := node.root()
	const part = 64 << 10
	var file *schema.Inode
	write := func(at uint64) func(tx *Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status { return second(tx.Files.Write(nil, file, at*part, make([]byte, part))) }
	}

	node.do(func(tx *Tx) { file = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })
	for _, at := range []uint64{1, 0, 3} {
		node.expect("a write with room", nfsstatus.OK, write(at))
	}

	node.room.Full = true
	node.expect("a write where there is data", nfsstatus.OK, write(0))
	node.expect("a write into a hole", nfsstatus.ErrNoSpace, write(2))
	node.expect("a write behind the end", nfsstatus.ErrNoSpace, write(4))
}
