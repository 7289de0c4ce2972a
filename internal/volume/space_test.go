package volume

import (
	"fmt"
	"slices"
	"testing"

	"holdfast/internal/base/cause"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// TestRewritesOfThinImage writes the same range of a file with many extents again and again. That
// takes no space, so it works at the volume's limit and on a full disk.
func TestRewritesOfThinImage(t *testing.T) {
	node := newSite(t)
	ino := node.create("f")
	data := noise(1, 16*content.BlockBytes)
	for i := range uint64(300) {
		node.ok(node.write(ino, i<<28, data[:content.BlockBytes], false /* bulk */))
	}
	node.ok(node.write(ino, 1<<20, data, true /* bulk */))

	used, _ := node.v.Usage()
	node.propose(Entry{Kind: EntryLimit, Payload: LimitPayload(used)}, nil)
	for i := range 20 {
		node.room.Full = i >= 10
		node.ok(node.write(ino, 1<<20, data, !node.room.Full))
	}

	node.sweep()
	if node.inode(ino).Used != 316*content.BlockBytes || node.hostBytes() != 316*content.BlockBytes {
		t.Errorf("%d bytes are used and %d stored, want %d for both",
			node.inode(ino).Used, node.hostBytes(), 316*content.BlockBytes)
	}
	if status := node.write(ino, 2<<20, data[:1], false /* bulk */); status != nfsstatus.ErrNoSpace {
		t.Errorf("a write into a hole: got %v, want ErrNoSpace", status)
	}

	node.ok(node.punch(ino, 1<<20, 1<<20))
	if node.inode(ino).Used != 300*content.BlockBytes {
		t.Errorf("after a punch, %d bytes are used, want %d", node.inode(ino).Used, 300*content.BlockBytes)
	}
}

// TestAllocateCeiling allocates without newer statistics. The same space must not be promised
// twice, and what was promised stays usable on a full disk.
func TestAllocateCeiling(t *testing.T) {
	const mib = 1 << 20
	node := newSite(t)
	fileA := node.create("a")
	fileB := node.create("b")
	used, _ := node.v.Usage()
	node.room.Ceiling = used + 10*mib

	for i, tt := range []struct {
		file        schema.Ino
		off, length uint64
		full        bool
		want        nfsstatus.Status
	}{
		{fileA, 0, 9 * mib, false, nfsstatus.OK},
		{fileB, 0, 9 * mib, false, nfsstatus.ErrNoSpace},
		{fileA, 0, 9*mib + 1, true, nfsstatus.ErrNoSpace},
		{fileA, 0, 10*mib + 1, false, nfsstatus.ErrNoSpace},
		{fileA, mib, 9 * mib, false, nfsstatus.OK},
		{fileA, 0, 10 * mib, true, nfsstatus.OK},
	} {
		node.room.Full = tt.full
		if status := node.allocate(tt.file, tt.off, tt.length); status != tt.want {
			t.Errorf("allocation %d: %v, want %v", i, status, tt.want)
		}
	}

	node.ok(node.write(fileA, 5*mib+1, noise(1, 3*content.BlockBytes), false /* bulk */))
	node.remove("a")
	node.room.Full = false
	node.ok(node.allocate(fileB, 0, 9*mib))
}

// TestMetadataRoom changes files without newer statistics of a fast part. Its space must not be
// promised twice, and file data must neither use it up nor add to it.
func TestMetadataRoom(t *testing.T) {
	node := newSite(t)
	node.upgrade()
	node.export("/x")
	node.ok(node.put("/x/a", 0, noise(1, 3000)))
	node.ok(node.put("/x/b", 0, noise(2, 3000)))
	node.snapshot("/x", "s")
	large := node.create("large")
	if got := node.v.Footprint().Admitted; got != 0 {
		t.Errorf("without a fast part, %d bytes are counted, want 0", got)
	}

	node.room.Metadata = txn.MetadataRoom{Ceiling: 5000, Brim: 5000}
	node.ok(node.allocate(large, 0, 9<<20))
	node.ok(node.put("/x/a", 0, []byte{1}))
	node.remove("large")
	node.settle()
	if status := node.put("/x/b", 0, []byte{1}); status != nfsstatus.ErrDelay {
		t.Errorf("a second copy for the snapshot: got %v, want ErrDelay", status)
	}

	want := node.v.base.State
	if got, err := schema.DecodeState(want.Encode()); err != nil || got != want {
		t.Errorf("the stored state is %+v (%v), want %+v", got, err, want)
	}
}

// withoutData is a store that discards file data.
type withoutData struct{ store.Store }

func (withoutData) WriteObject(uint64, int64, []byte) error         { return nil }
func (withoutData) ShareObject(uint64, int64, []byte, string) error { return nil }

// TestRoom crosses every change with every state of the disks. The files have large attributes,
// which a snapshot copies at the first change.
func TestRoom(t *testing.T) {
	// An update changes attributes, an overwrite changes data, and a trim leaves its inode.
	const growth, update, overwrite, trim, removal = 0, 1, 2, 3, 4
	type change = func(tx *Tx, inode *schema.Inode) nfsstatus.Status
	block := noise(1, content.BlockBytes)
	value := noise(2, 20000)

	write := func(off uint64, size int) change {
		return func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Write(nil, inode, off, block[:size]))
		}
	}
	set := func(a namespace.SetAttr) change {
		return func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetAttr(nil, inode, a, true /* canWrite */))
		}
	}
	setXattr := func(name string) change {
		return func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetXattr(nil, inode, name, value, namespace.XattrEither))
		}
	}
	rename := func(to string) change {
		return func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return tx.Tree.Rename(nil, inode, "small", inode, to)
		}
	}

	for _, op := range []struct {
		name, path string
		kind       int
		do         change
	}{
		{"create", "", growth, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.Create(nil, inode, "n", schema.TypeFile, namespace.CreateAttr{}))
		}},
		{"mkdir", "", growth, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.Mkdir(nil, inode, "n", namespace.SetAttr{}))
		}},
		{"link", "/small", growth, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return tx.Tree.Link(nil, inode, must(t)(lookupPath(tx, "/x")), "n")
		}},
		{"append", "/large", growth, write(2*content.BlockBytes, content.BlockBytes)},
		{"extend inline", "/small", growth, set(namespace.SetAttr{Size: new(uint64(schema.InlineBytes))})},
		{"allocate", "/large", growth, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Allocate(nil, inode, 0, 1<<20))
		}},
		{"clone", "/large", growth, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			_, _, status := tx.Files.CloneRange(nil, inode, 2*content.BlockBytes, inode, 0, content.BlockBytes,
				false /* partial */)
			return status
		}},
		{"clone over data", "/large", overwrite, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			_, _, status := tx.Files.CloneRange(nil, inode, content.BlockBytes, inode, 0, content.BlockBytes,
				false /* partial */)
			return status
		}},
		{"new xattr", "/small", growth, setXattr("b")},
		{"overwrite", "/large", overwrite, write(0, content.BlockBytes)},
		{"patch", "/large", overwrite, write(7, 100)},
		{"overwrite inline", "/small", overwrite, write(0, 3000)},
		{"allocate again", "/large", update, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Allocate(nil, inode, 0, 1))
		}},
		{"replace xattr", "/small", update, setXattr("a")},
		{"chmod", "/small", update, set(namespace.SetAttr{Mode: new(uint32(0o400))})},
		{"rename", "", update, rename("n")},
		{"remove while open", "", trim, rename(".nfs0001")},
		{"truncate", "/large", trim, set(namespace.SetAttr{Size: new(uint64(0))})},
		{"punch", "/large", trim, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Deallocate(nil, inode, 0, content.BlockBytes))
		}},
		{"remove xattr", "/small", trim, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.RemoveXattr(nil, inode, "a"))
		}},
		{"remove", "", removal, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return tx.Tree.Remove(nil, inode, "small", namespace.RemoveAny)
		}},
	} {
		for _, tt := range []struct {
			room     txn.Room
			snapshot bool
			admits   int // this kind and the later ones
		}{
			{txn.Room{Ceiling: 1 << 30}, true, growth},
			{txn.Room{Ceiling: 1}, false, update},
			{txn.Room{Ceiling: 1}, true, overwrite},
			{txn.Room{Metadata: txn.MetadataRoom{Ceiling: 1 << 30, Brim: 1 << 30}}, true, growth},
			{txn.Room{Metadata: txn.MetadataRoom{Ceiling: 1, Brim: 1 << 30}}, true, overwrite},
			{txn.Room{Exhausted: true, Metadata: txn.MetadataRoom{Ceiling: 1, Brim: 1}}, true, removal},
			{txn.Room{Full: true}, false, update},
			{txn.Room{Full: true}, true, overwrite},
			{txn.Room{Full: true, Exhausted: true, Ceiling: 1, Brim: 1, Share: 1}, false, trim},
			{txn.Room{Full: true, Exhausted: true, Ceiling: 1, Brim: 1, Share: 1}, true, removal},
		} {
			node := newSite(t)
			node.upgrade()
			node.export("/x")
			for name, size := range map[string]int{"/x/small": 3000, "/x/large": 2 * content.BlockBytes} {
				node.ok(node.put(name, 0, value[:size]))
				node.ok(node.at(name, setXattr("a")))
			}
			if tt.snapshot {
				node.snapshot("/x", "s")
			}

			node.room = tt.room
			before := node.v.Footprint().Used
			want := nfsstatus.OK
			if op.kind < tt.admits {
				want = nfsstatus.ErrNoSpace
			}
			// A hole is admitted like a trim, but changes data, and so waits like an overwrite.
			changesData := op.kind == overwrite || op.name == "punch"
			if changesData && op.kind < tt.admits {
				want = nfsstatus.ErrDelay
			}

			got := node.at("/x"+op.path, op.do)
			after := node.v.Footprint().Used
			refusalChangedUsage := got != nfsstatus.OK && after != before
			removalTookSpace := op.kind == removal && after > before+2*schema.InodeCost
			if got != want || refusalChangedUsage || removalTookSpace {
				t.Errorf("%s with %+v: got %v, want %v; the usage went from %d to %d, want no change by a refusal "+
					"and at most two inodes more by a removal", op.name, tt, got, want, before, after)
			}
		}
	}
}

// TestFrees compares the prediction with what deleting snapshots frees, and refuses a rollback
// whose records do not fit.
func TestFrees(t *testing.T) {
	for _, names := range [][]string{{"a"}, {"b"}, {"a", "b"}} {
		node := newSite(t)
		node.export("/x")
		for _, name := range []string{"/x/early", "/x/late", "/x/cloned"} {
			node.ok(node.put(name, 0, noise(1, 400*content.BlockBytes)))
		}
		node.ok(node.put("/x/copy", 0, nil))
		node.ok(node.at("/x/copy", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			_, _, status := tx.Files.CloneRange(nil, inode, 0, must(t)(lookupPath(tx, "/x/cloned")), 0, 0,
				false /* partial */)
			return status
		}))

		node.snapshot("/x", "a")
		for i := range uint64(200) {
			node.ok(node.at("/x/early", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
				return second(tx.Files.Deallocate(nil, inode, 2*i*content.BlockBytes, content.BlockBytes))
			}))
		}
		node.unlink("/x/cloned")
		node.snapshot("/x", "b")
		node.unlink("/x/late")
		node.settle()

		before := node.v.Footprint().Used
		node.room = txn.Room{Full: true, Brim: before + 1000}
		rollback := &dataset.Rollback{Path: "/x", Name: "a", Undo: schema.SnapshotSpec{ID: "u"}}
		node.refuses(dataset.Command{Rollback: rollback}, cause.NoSpace, "too full")

		predicted, err := node.v.Frees(t.Context(), "/x", names, 1<<30)
		check(t, err)
		for _, name := range names {
			node.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: name}})
		}
		node.settle()
		if freed := before - node.v.Footprint().Used; predicted > freed || freed > predicted+content.BlockBytes {
			t.Errorf("deleting %v has freed %d bytes, want the predicted %d and at most a block more",
				names, freed, predicted)
		}
	}
}

// TestOverwritesAtLimits overwrites files whose blocks are shared, when each limit is reached.
func TestOverwritesAtLimits(t *testing.T) {
	const size = 4 * content.BlockBytes
	sharers := map[string]func(*site){
		"nothing":    func(*site) {},
		"a snapshot": func(node *site) { node.snapshot("/x", "s") },
		"a copy": func(node *site) {
			node.ok(node.put("/x/copy", 0, nil))
			node.ok(node.at("/x/copy", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
				source := must(t)(lookupPath(tx, "/x/f"))
				_, _, status := tx.Files.CloneRange(nil, inode, 0, source, 0, 0, false /* partial */)
				return status
			}))
		},
	}
	limits := map[string]func(*site){
		"the size":      func(node *site) { node.propose(Entry{Kind: EntryLimit, Payload: LimitPayload(1)}, nil) },
		"the reserve":   func(node *site) { node.room = txn.Room{Full: true, Ceiling: 1, Brim: 1 << 30} },
		"the fast part": func(node *site) { node.room = txn.Room{Full: true, Metadata: txn.MetadataRoom{Ceiling: 1}} },
	}

	for sharer, share := range sharers {
		for limit, reach := range limits {
			node := newSite(t)
			node.upgrade()
			node.export("/x")
			node.ok(node.put("/x/f", 0, noise(1, size)))
			node.ok(node.at("/x/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
				return second(tx.Files.Write(nil, inode, 2*size, noise(1, size))) // after a hole
			}))
			node.ok(node.put("/x/tiny", 0, noise(1, 100)))
			share(node)
			reach(node)

			for _, tt := range []struct {
				path         string
				off          uint64
				length, want int // want is 0 for ErrNoSpace
			}{
				{"/x/f", 0, size, size},
				{"/x/f", 2*size + 7, 100, 100},
				{"/x/f", size - 10, size, 10},            // into the hole
				{"/x/f", 2*size + 5, 2 * size, size - 5}, // beyond the end
				{"/x/f", size, 1, 0},
				{"/x/f", 3 * size, 1, 0},
				{"/x/tiny", 0, 100, 100},
				{"/x/tiny", 0, 2 * size, 100},
			} {
				var written int
				status := node.at(tt.path, func(tx *Tx, inode *schema.Inode) (status nfsstatus.Status) {
					_, written, status = tx.Files.WriteSome(nil, inode, tt.off, noise(2, tt.length))
					return status
				})
				if written != tt.want || (status != nfsstatus.OK) != (tt.want == 0) {
					t.Errorf("at %s, with blocks shared by %s: %+v wrote %d bytes with %v",
						limit, sharer, tt, written, status)
				}
			}

			// A write that begins in the hole fails, but what it overwrites is stored.
			data := noise(3, 3*size)
			var ino schema.Ino
			status := node.at("/x/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
				ino = inode.Ino
				_, _, status := tx.Files.WriteSome(nil, inode, size, data)
				return status
			})
			if status != nfsstatus.ErrNoSpace {
				t.Errorf("at %s, with blocks shared by %s: a write from the hole got %v", limit, sharer, status)
			}
			node.wantData(ino, size, slices.Concat(make([]byte, size), data[size:2*size]))
		}
	}
}

// TestChangesAtSizeLimit changes the attributes and the name of a file that a snapshot has.
func TestChangesAtSizeLimit(t *testing.T) {
	node := newSite(t)
	node.upgrade()
	node.export("/x")
	node.ok(node.put("/x/a", 0, noise(1, 100)))
	node.ok(node.put("/x/b", 0, noise(1, 100)))
	node.snapshot("/x", "s")
	node.propose(Entry{Kind: EntryLimit, Payload: LimitPayload(1)}, nil)

	node.ok(node.at("/x/a", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{MtimeNow: true}, true /* canWrite */))
	}))
	node.ok(node.at("/x", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
		return tx.Tree.Rename(nil, dir, "b", dir, "c")
	}))
}

// TestHoleWaits punches a hole into shared blocks when overwrites have used the reserve.
func TestHoleWaits(t *testing.T) {
	node := newSite(t)
	node.upgrade()
	node.export("/x")
	node.ok(node.put("/x/f", 0, noise(1, 4*content.BlockBytes)))
	node.snapshot("/x", "s")
	node.room = txn.Room{Full: true, Ceiling: 1, Brim: 1}

	status := node.at("/x/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Files.Deallocate(nil, inode, content.BlockBytes, content.BlockBytes))
	})
	if reported := node.v.TakeOverwriteDelayed(); status != nfsstatus.ErrDelay || !reported {
		t.Errorf("got %v (reported: %t), want ErrDelay to be reported", status, reported)
	}
}

// TestLargeCopiesSpareFastPart has a snapshot copy large attributes on a full fast part, whose brim
// the overwrites of all its volumes need.
func TestLargeCopiesSpareFastPart(t *testing.T) {
	const files, attributeBytes = 20, 60_000
	for name, change := range map[string]func(*Tx, *schema.Inode) nfsstatus.Status{
		"overwrite": func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Write(nil, inode, 0, []byte{1}))
		},
		"truncate": func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: new(uint64)}, true /* canWrite */))
		},
		"remove an attribute": func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.RemoveXattr(nil, inode, "x"))
		},
	} {
		node := newSite(t)
		node.upgrade()
		node.export("/x")
		node.ok(node.put("/x/table", 0, noise(1, 100_000)))
		for i := range files {
			node.ok(node.put(fmt.Sprint("/x/", i), 0, noise(1, 100)))
			node.ok(node.at(fmt.Sprint("/x/", i), func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
				return second(tx.Tree.SetXattr(nil, inode, "x", noise(2, attributeBytes), namespace.XattrEither))
			}))
		}
		node.snapshot("/x", "s")

		const room = files / 2 * attributeBytes
		before := node.v.Footprint().Admitted
		limits := txn.MetadataRoom{Ceiling: before + 1, Brim: before + room}
		node.room = txn.Room{Full: true, Brim: 1 << 30, Metadata: limits}
		for i := range files {
			_ = node.at(fmt.Sprint("/x/", i), change) // some are refused
		}

		if taken := node.v.Footprint().Admitted - before; taken == 0 || taken > room*3/4+1 {
			t.Errorf("%s: the copies have taken %d of %d bytes, want some, and a quarter left", name, taken, room)
		}
		node.ok(node.at("/x/table", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Write(nil, inode, 0, noise(3, 100)))
		}))
	}
}

// TestRemovalsArePaced removes files that a snapshot must copy, without newer statistics.
func TestRemovalsArePaced(t *testing.T) {
	node := newSite(t)
	node.upgrade()
	node.export("/x")
	for _, name := range []string{"/x/a", "/x/b", "/x/c"} {
		node.ok(node.put(name, 0, noise(1, 3000)))
	}
	node.ok(node.put("/x/large", 0, noise(1, 100_000)))
	node.snapshot("/x", "s")
	remove := func(name string) nfsstatus.Status {
		return node.at("/x", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
			return tx.Tree.Remove(nil, dir, name, namespace.RemoveAny)
		})
	}

	node.room = txn.Room{Full: true, Exhausted: true, Ceiling: 1, Brim: 1, RemovalEnd: 3000}
	node.ok(remove("a"))
	if status := remove("b"); status != nfsstatus.ErrDelay {
		t.Errorf("a second copy: got %v, want ErrDelay", status)
	}
	node.ok(remove("large")) // the snapshot takes over its blocks

	node.room.RemovalEnd = node.v.Footprint().Admitted + 1
	node.ok(remove("b"))
}

// TestOverwriteBeforeFinalization checks that release 1.1 would refuse the same entries.
func TestOverwriteBeforeFinalization(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	node.ok(node.put("/x/f", 0, noise(1, 2*content.BlockBytes)))
	node.snapshot("/x", "s")

	node.room.Full = true
	if status := node.put("/x/f", 0, []byte{1}); status != nfsstatus.ErrNoSpace {
		t.Errorf("got %v, want ErrNoSpace", status)
	}
}
