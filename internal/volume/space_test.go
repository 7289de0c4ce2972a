package volume

import (
	"cmp"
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
	s := newSite(t)
	f := s.create("f")
	data := noise(1, 16*content.BlockBytes)
	for i := range uint64(300) {
		s.ok(s.write(f, i<<28, data[:content.BlockBytes], false))
	}
	s.ok(s.write(f, 1<<20, data, true))
	used, _ := s.v.Usage()
	s.propose(Entry{Kind: EntryLimit, Payload: LimitPayload(used)}, nil)
	for i := range 20 {
		s.room.Full = i >= 10
		s.ok(s.write(f, 1<<20, data, !s.room.Full))
	}
	s.sweep()
	if s.inode(f).Used != 316*content.BlockBytes || s.hostBytes() != 316*content.BlockBytes {
		t.Errorf("used %d, stored %d", s.inode(f).Used, s.hostBytes())
	}
	if errno := s.write(f, 2<<20, data[:1], false); errno != nfsstatus.ErrNoSpace {
		t.Errorf("a write into a hole: %v", errno)
	}
	s.ok(s.punch(f, 1<<20, 1<<20))
	if s.inode(f).Used != 300*content.BlockBytes {
		t.Errorf("after a punch, used %d", s.inode(f).Used)
	}
}

// TestAllocateCeiling allocates without newer statistics. The same space must not be promised
// twice, and what was promised stays usable on a full disk.
func TestAllocateCeiling(t *testing.T) {
	const mib = 1 << 20
	s := newSite(t)
	a, b := s.create("a"), s.create("b")
	used, _ := s.v.Usage()
	s.room.Ceiling = used + 10*mib
	for i, tt := range []struct {
		file        schema.Ino
		off, length uint64
		full        bool
		want        nfsstatus.Status
	}{
		{a, 0, 9 * mib, false, nfsstatus.OK},
		{b, 0, 9 * mib, false, nfsstatus.ErrNoSpace},
		{a, 0, 9*mib + 1, true, nfsstatus.ErrNoSpace},
		{a, 0, 10*mib + 1, false, nfsstatus.ErrNoSpace},
		{a, mib, 9 * mib, false, nfsstatus.OK},
		{a, 0, 10 * mib, true, nfsstatus.OK},
	} {
		s.room.Full = tt.full
		if errno := s.allocate(tt.file, tt.off, tt.length); errno != tt.want {
			t.Errorf("allocation %d: %v, want %v", i, errno, tt.want)
		}
	}
	s.ok(s.write(a, 5*mib+1, noise(1, 3*content.BlockBytes), false))
	s.remove("a")
	s.room.Full = false
	s.ok(s.allocate(b, 0, 9*mib))
}

// withoutData is a store that discards file data.
type withoutData struct{ store.Store }

func (withoutData) WriteObject(uint64, int64, []byte) error         { return nil }
func (withoutData) ShareObject(uint64, int64, []byte, string) error { return nil }

// TestRoom crosses every change with every state of the disks. The files have large attributes,
// which a snapshot copies at the first change.
func TestRoom(t *testing.T) {
	const growth, overwrite, trim, removal = 0, 1, 2, 3 // a trim leaves its inode
	type change = func(tx *Tx, n *schema.Inode) nfsstatus.Status
	block := noise(1, content.BlockBytes)
	value := noise(2, 20000)
	write := func(off uint64, size int) change {
		return func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Write(nil, n, off, block[:size]))
		}
	}
	set := func(a namespace.SetAttr) change {
		return func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Tree.SetAttr(nil, n, a, true)) }
	}
	setXattr := func(name string) change {
		return func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetXattr(nil, n, name, value, namespace.XattrEither))
		}
	}
	rename := func(to string) change {
		return func(tx *Tx, n *schema.Inode) nfsstatus.Status { return tx.Tree.Rename(nil, n, "small", n, to) }
	}
	for _, op := range []struct {
		name, path string
		kind       int
		do         change
	}{
		{"create", "", growth, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.Create(nil, n, "n", schema.TypeFile, namespace.CreateAttr{}))
		}},
		{"mkdir", "", growth, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.Mkdir(nil, n, "n", namespace.SetAttr{}))
		}},
		{"link", "/small", growth, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return tx.Tree.Link(nil, n, must(t)(lookupPath(tx, "/x")), "n")
		}},
		{"append", "/large", growth, write(2*content.BlockBytes, content.BlockBytes)},
		{"extend inline", "/small", growth, set(namespace.SetAttr{Size: new(uint64(schema.InlineBytes))})},
		{"allocate", "/large", growth, func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Files.Allocate(nil, n, 0, 1<<20)) }},
		{"clone", "/large", growth, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			_, _, errno := tx.Files.CloneRange(nil, n, content.BlockBytes, n, 0, content.BlockBytes, false)
			return errno
		}},
		{"new xattr", "/small", growth, setXattr("b")},
		{"overwrite", "/large", overwrite, write(0, content.BlockBytes)},
		{"patch", "/large", overwrite, write(7, 100)},
		{"overwrite inline", "/small", overwrite, write(0, 3000)},
		{"allocate again", "/large", overwrite, func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Files.Allocate(nil, n, 0, 1)) }},
		{"replace xattr", "/small", overwrite, setXattr("a")},
		{"chmod", "/small", overwrite, set(namespace.SetAttr{Mode: new(uint32(0o400))})},
		{"rename", "", overwrite, rename("n")},
		{"remove while open", "", trim, rename(".nfs0001")},
		{"truncate", "/large", trim, set(namespace.SetAttr{Size: new(uint64(0))})},
		{"punch", "/large", trim, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Deallocate(nil, n, 0, content.BlockBytes))
		}},
		{"remove xattr", "/small", trim, func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Tree.RemoveXattr(nil, n, "a")) }},
		{"remove", "", removal, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return tx.Tree.Remove(nil, n, "small", namespace.RemoveAny)
		}},
	} {
		for _, tt := range []struct {
			room     txn.Room
			snapshot bool
			admits   int // this kind and the later ones
		}{
			{txn.Room{Ceiling: 1 << 30}, true, growth},
			{txn.Room{Ceiling: 1}, false, overwrite},
			{txn.Room{Ceiling: 1}, true, trim},
			{txn.Room{Full: true}, false, overwrite},
			{txn.Room{Full: true}, true, trim},
			{txn.Room{Full: true, Exhausted: true, Ceiling: 1, Brim: 1, Share: 1}, false, trim},
			{txn.Room{Full: true, Exhausted: true, Ceiling: 1, Brim: 1, Share: 1}, true, removal},
		} {
			s := newSite(t)
			s.export("/x")
			for name, size := range map[string]int{"/x/small": 3000, "/x/large": 2 * content.BlockBytes} {
				s.ok(cmp.Or(s.put(name, 0, value[:size]), s.at(name, setXattr("a"))))
			}
			if tt.snapshot {
				s.snapshot("/x", "s")
			}
			s.room = tt.room
			before := s.v.Footprint().Used
			want := nfsstatus.OK
			if op.kind < tt.admits {
				want = nfsstatus.ErrNoSpace
			}
			got := s.at("/x"+op.path, op.do)
			if after := s.v.Footprint().Used; got != want || (got != nfsstatus.OK && after != before) || (op.kind == removal && after > before+2*schema.InodeCost) {
				t.Errorf("%s with %+v: %v, want %v; the usage went from %d to %d", op.name, tt, got, want, before, after)
			}
		}
	}
}

// TestFrees compares the prediction with what deleting snapshots frees, and refuses a rollback
// whose records do not fit.
func TestFrees(t *testing.T) {
	for _, names := range [][]string{{"a"}, {"b"}, {"a", "b"}} {
		s := newSite(t)
		s.export("/x")
		for _, name := range []string{"/x/early", "/x/late", "/x/cloned"} {
			s.ok(s.put(name, 0, noise(1, 400*content.BlockBytes)))
		}
		s.ok(s.put("/x/copy", 0, nil))
		s.ok(s.at("/x/copy", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			_, _, errno := tx.Files.CloneRange(nil, n, 0, must(t)(lookupPath(tx, "/x/cloned")), 0, 0, false)
			return errno
		}))
		s.snapshot("/x", "a")
		for i := range uint64(200) {
			s.ok(s.at("/x/early", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
				return second(tx.Files.Deallocate(nil, n, 2*i*content.BlockBytes, content.BlockBytes))
			}))
		}
		s.unlink("/x/cloned")
		s.snapshot("/x", "b")
		s.unlink("/x/late")
		s.settle()
		before := s.v.Footprint().Used
		s.room = txn.Room{Full: true, Brim: before + 1000}
		s.refuses(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "a", Undo: schema.SnapshotSpec{ID: "u"}}}, cause.NoSpace, "too full")
		predicted, err := s.v.Frees(t.Context(), "/x", names, 1<<30)
		check(t, err)
		for _, name := range names {
			s.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: name}})
		}
		s.settle()
		if freed := before - s.v.Footprint().Used; predicted > freed || freed > predicted+content.BlockBytes {
			t.Errorf("deleting %v has freed %d bytes, and %d were predicted", names, freed, predicted)
		}
	}
}
