package volume

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

var oldServer = predecessor.Server{Name: "old", Exports: []predecessor.Export{{Path: "/a"}}}

// formerOf returns the change that gives a file its handle of the old server, and the number 5000 -
// id.
func formerOf(id schema.FileID, handle string) snapdiff.Change {
	f := schema.FormerFile{
		Number:  5000 - uint64(id),
		Stamp:   "stamp",
		Handles: []schema.FormerHandle{{Via: 1, Export: exportfs.ID("/a"), Bytes: handle}},
	}
	return snapdiff.Change{Kind: snapdiff.ChangeFormer, ID: id, Attr: snapdiff.FileAttr{Former: f.Encode()}}
}

// newCopy returns a volume that is copying /a, with a directory d and the files 3 to 40. The old
// handle of each is its name. meanwhile is called when half of the handles are still others.
func newCopy(t *testing.T, meanwhile func(node *site)) *site {
	node := newKeyedSite(t)
	node.v.base.StepRecords = 8
	node.export("/a")
	node.run(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: oldServer}})
	node.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/a", ID: "t"}})

	first := []snapdiff.Change{formerOf(schema.RootID, "a")}
	second := []snapdiff.Change{}
	for id := schema.FileID(2); id <= 40; id++ {
		name, typ := fmt.Sprint(id), schema.TypeFile
		if id == 2 {
			name, typ = "d", schema.TypeDir
		}
		firstHandle := name
		if id%2 == 1 {
			firstHandle += "was"
		}

		first = append(first,
			snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: snapdiff.FileAttr{Type: typ, Mode: 0o777}},
			snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: name, Child: id},
			formerOf(id, firstHandle))
		second = append(second, formerOf(id, name))
	}

	for _, changes := range [][]snapdiff.Change{first, second} {
		meanwhile(node)
		batch := snapdiff.Batch{Path: "/a", Transfer: "t", Changes: changes}
		check(t, node.execEntry(EntryReceive, batch.Encode()))
	}

	node.refuses(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: oldServer, Switch: true}}, cause.Busy,
		"not complete")
	node.run(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/a", ID: "t"}})
	node.settle()
	return node
}

func (s *site) switchOver() *site {
	s.run(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: oldServer, Switch: true}})
	s.run(dataset.Command{SetStage: predecessor.Switched})
	return s
}

// honors reports whether an old handle opens the file at a path, and checks that it is given out
// for that file exactly if it does.
func (s *site) honors(old, pathname string) bool {
	s.t.Helper()
	own, err := s.v.Translate([]byte(old))
	check(s.t, err)
	inode, status := s.openHandle(own)

	want := s.inodeAt(pathname)
	var given string
	s.v.View(func(tx *Tx) {
		given = string(tx.AppendHandle(nil, tx.HandleIn(exportfs.ID("/a"), schema.Handle{Via: 1}, want)))
	})

	opens := status == nfsstatus.OK
	opensOther := opens && inode.Ino != want.Ino
	if opensOther || opens != (given == old) {
		s.t.Errorf("the handle %q opens %+v (%v), and that of %s is %q; want it to open inode %d if they are equal, "+
			"and nothing otherwise", old, inode, status, pathname, given, want.Ino)
	}
	return opens
}

func TestLifeOfOldHandles(t *testing.T) {
	retire := func(node *site) { node.run(dataset.Command{SetStage: predecessor.Retired}) }
	newEpoch := func(e Epoch) func(node *site) *site {
		return func(node *site) *site {
			check(node.t, node.v.StartEpoch(node.v.Applied(), e))
			return node
		}
	}

	for name, test := range map[string]struct {
		event           func(node *site) *site
		root, dir, file bool
		left            uint64
	}{
		"crash": {func(node *site) *site {
			node.checkpoint()
			node.crash(rand.New(rand.NewPCG(1, 1)))
			return node
		}, true, true, true, 40},
		"another export": {func(node *site) *site {
			node.export("/a", "/a/new", "/b")
			return node
		}, true, true, true, 40},
		"a snapshot": {func(node *site) *site {
			node.snapshot("/a", "s")
			node.unlink("/a/9")
			return node
		}, true, true, true, 39},
		"a nested export": {func(node *site) *site {
			node.export("/a", "/a/d")
			return node
		}, true, false, true, 40},
		"exported again": {func(node *site) *site {
			node.export()
			node.export("/a")
			return node
		}, true, false, false, 40},
		"unexported": {func(node *site) *site {
			node.export()
			return node
		}, false, false, false, 40},
		"lost entries": {func(node *site) *site {
			node.propose(Entry{Kind: EntryLoss}, nil)
			return node
		}, true, true, false, 40},
		"restored":  {(*site).successor, true, true, false, 2},
		"recovered": {newEpoch(takeOver), true, true, false, 2},
		"another secret": {
			newEpoch(Epoch{Now: 1, Version: takeOver.Version, Secret: schema.Secret{9}}), false, false, false, 40,
		},
		"retired": {func(node *site) *site {
			retire(node)
			node.settle()
			return node
		}, false, false, false, 0},
		"retired, restored": {func(node *site) *site {
			retire(node)
			return node.successor()
		}, false, false, false, 2},
		"retired with a past": {func(node *site) *site {
			node.snapshot("/a", "s")
			node.unlink("/a/9")
			retire(node)
			node.settle()
			return node
		}, false, false, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			switched := newCopy(t, func(*site) {}).switchOver()
			node := test.event(switched)

			root := node.honors("a", "/a")
			dir := node.honors("d", "/a/d")
			file := node.honors("3", "/a/3")
			if root != test.root || dir != test.dir || file != test.file {
				t.Errorf("valid handles: got root %t, directory %t, file %t; want %t, %t, %t",
					root, dir, file, test.root, test.dir, test.file)
			}

			if node.honors("3was", "/a/3") {
				t.Error("a replaced handle is still valid")
			}
			if got := node.v.Inherited(); got != test.left {
				t.Errorf("%d files have an old handle, want %d", got, test.left)
			}
			if got := node.inodeAt("/a/3").Number(); got != 4997 {
				t.Errorf("/a/3 has the number %d, want 4997", got)
			}
			check(t, node.v.CheckRecords())
		})
	}
}

// TestOldHandlesInImages checks that a replica derives the index from whatever images it gets.
func TestOldHandlesInImages(t *testing.T) {
	receiver := newSite(t)
	update := func(node *site) {
		t.Helper()
		pairs := imageFor(t, node.v, receiver.v)
		_ = receiver.v.Install(streamOf(pairs[:len(pairs)/2], false /* whole */)) // it breaks off
		installFrom(t, node.v, receiver.v)
		if receiver.digest() != node.digest() {
			t.Fatalf("at %d: the replica's digest is %x, want %x", node.v.Applied(), receiver.digest(), node.digest())
		}
	}

	node := newCopy(t, update).switchOver()
	node.unlink("/a/9")
	update(node)
	if valid := receiver.honors("3", "/a/3"); !valid || receiver.v.Inherited() != 39 {
		t.Errorf("on the replica: got valid %t for an old handle, and %d of them; want true and 39",
			valid, receiver.v.Inherited())
	}

	node.run(dataset.Command{SetStage: predecessor.Retired})
	for node.v.HasWork() {
		node.step()
		update(node)
	}
}

func TestStagesOfSwitch(t *testing.T) {
	stage := func(to predecessor.Stage) dataset.Command { return dataset.Command{SetStage: to} }
	copying := dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: oldServer}}
	used := newKeyedSite(t)
	used.export("/a")
	used.ok(used.put("/a/f", 0, nil))
	used.refuses(copying, cause.Conflict, "files of its own")
	used.refuses(stage(predecessor.Retired), cause.NotFound, "has not taken over")

	used.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/b", ID: "t"}})
	batch := snapdiff.Batch{Path: "/b", Transfer: "t", Changes: []snapdiff.Change{formerOf(schema.RootID, "a")}}
	if err := used.execEntry(EntryReceive, batch.Encode()); err == nil {
		t.Error("an ordinary transfer has planted a handle, want an error")
	}

	node := newCopy(t, func(*site) {})
	write := func() nfsstatus.Status { return node.write(node.inodeAt("/a/3").Ino, 0, []byte("x"), false /* bulk */) }
	if node.honors("3", "/a/3") {
		t.Error("an old handle is already valid in an unfinished copy")
	}
	if status := write(); status != nfsstatus.ErrROFS {
		t.Errorf("a write to an unfinished copy: got %v, want ErrROFS", status)
	}

	kept := newCopy(t, func(*site) {})
	kept.run(stage(predecessor.Retired))
	kept.ok(kept.put("/a/new", 0, nil))

	ino := node.inodeAt("/a/3").Ino
	node.switchOver()
	node.refuses(copying, cause.Conflict, "already taken over")
	node.run(stage(predecessor.Withdrawn))
	if status := node.write(ino, 0, []byte("x"), false /* bulk */); status != nfsstatus.ErrDelay {
		t.Errorf("a write that arrives after the clients were given back: got %v, want ErrDelay", status)
	}

	node.run(copying)
	node.switchOver()
	node.ok(write())
	node.refuses(stage(predecessor.Withdrawn), cause.Conflict, "lacks those changes")
	node.ok(node.put("/a/new", 0, nil))
	if node.inodeAt("/a/new").Number() < 5000 {
		t.Errorf("a new file has the number %d, want at least 5000, above those of the old files",
			node.inodeAt("/a/new").Number())
	}
}

func FuzzFormer(f *testing.F) {
	f.Add(string(formerOf(1, "handle").Attr.Former))
	f.Fuzz(func(t *testing.T, in string) {
		if former := schema.Former(in); in != "" && former.Valid() {
			if file := former.Decode(); file.Encode() != former || !former.Bare().Valid() {
				t.Errorf("%q is decoded as %+v, want it to encode to the same and to be valid when bare", in, file)
			}
		}
	})
}
