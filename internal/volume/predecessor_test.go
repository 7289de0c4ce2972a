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

func formerOf(id schema.FileID, handle string) snapdiff.Change {
	f := schema.FormerFile{Number: 5000 - uint64(id), Stamp: "stamp", Handles: []schema.FormerHandle{{Via: 1, Export: exportfs.ID("/a"), Bytes: handle}}}
	return snapdiff.Change{Kind: snapdiff.ChangeFormer, ID: id, Attr: snapdiff.FileAttr{Former: f.Encode()}}
}

// newCopy returns a volume that is copying /a, with a directory d and the files 3 to 40. The old
// handle of each is its name. meanwhile is called when half of the handles are still others.
func newCopy(t *testing.T, meanwhile func(s *site)) *site {
	s := newKeyedSite(t)
	s.v.base.StepRecords = 8
	s.export("/a")
	s.run(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: oldServer}})
	s.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/a", ID: "t"}})
	first := []snapdiff.Change{formerOf(schema.RootID, "a")}
	second := []snapdiff.Change{}
	for id := schema.FileID(2); id <= 40; id++ {
		name, typ := fmt.Sprint(id), schema.TypeFile
		if id == 2 {
			name, typ = "d", schema.TypeDir
		}
		first = append(first, snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: snapdiff.FileAttr{Type: typ, Mode: 0o777}},
			snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: name, Child: id}, formerOf(id, name+"was"[:id%2*3]))
		second = append(second, formerOf(id, name))
	}
	for _, changes := range [][]snapdiff.Change{first, second} {
		meanwhile(s)
		check(t, s.execEntry(EntryReceive, (&snapdiff.Batch{Path: "/a", Transfer: "t", Changes: changes}).Encode()))
	}
	s.refuses(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: oldServer, Switch: true}}, cause.Busy, "not complete")
	s.run(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/a", ID: "t"}})
	s.settle()
	return s
}

func (s *site) switchOver() *site {
	s.run(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: oldServer, Switch: true}})
	s.run(dataset.Command{SetStage: predecessor.Switched})
	return s
}

// honors reports whether an old handle opens the file at a path, and checks that it is given out
// for that file exactly if it does.
func (s *site) honors(old, p string) bool {
	s.t.Helper()
	own, err := s.v.Translate([]byte(old))
	check(s.t, err)
	n, errno := s.openHandle(own)
	want, given := s.inodeAt(p), ""
	s.v.View(func(tx *Tx) {
		given = string(tx.AppendHandle(nil, tx.HandleIn(exportfs.ID("/a"), schema.Handle{Via: 1}, want)))
	})
	if (errno == nfsstatus.OK && n.Ino != want.Ino) || (errno == nfsstatus.OK) != (given == old) {
		s.t.Errorf("the handle %q opens %+v (%v), and that of %s is %q", old, n, errno, p, given)
	}
	return errno == nfsstatus.OK
}

func TestLifeOfOldHandles(t *testing.T) {
	retire := func(s *site) { s.run(dataset.Command{SetStage: predecessor.Retired}) }
	newEpoch := func(e Epoch) func(s *site) *site {
		return func(s *site) *site { check(s.t, s.v.StartEpoch(s.v.Applied(), e)); return s }
	}
	for name, c := range map[string]struct {
		event           func(s *site) *site
		root, dir, file bool
		left            uint64
	}{
		"crash":               {func(s *site) *site { s.checkpoint(); s.crash(rand.New(rand.NewPCG(1, 1))); return s }, true, true, true, 40},
		"another export":      {func(s *site) *site { s.export("/a", "/a/new", "/b"); return s }, true, true, true, 40},
		"a snapshot":          {func(s *site) *site { s.snapshot("/a", "s"); s.unlink("/a/9"); return s }, true, true, true, 39},
		"a nested export":     {func(s *site) *site { s.export("/a", "/a/d"); return s }, true, false, false, 40},
		"exported again":      {func(s *site) *site { s.export(); s.export("/a"); return s }, true, false, false, 40},
		"unexported":          {func(s *site) *site { s.export(); return s }, false, false, false, 40},
		"lost entries":        {func(s *site) *site { s.propose(Entry{Kind: EntryLoss}, nil); return s }, true, true, false, 40},
		"restored":            {(*site).successor, true, true, false, 2},
		"recovered":           {newEpoch(takeOver), true, true, false, 2},
		"another secret":      {newEpoch(Epoch{Now: 1, Version: takeOver.Version, Secret: schema.Secret{9}}), false, false, false, 40},
		"retired":             {func(s *site) *site { retire(s); s.settle(); return s }, false, false, false, 0},
		"retired, restored":   {func(s *site) *site { retire(s); return s.successor() }, false, false, false, 2},
		"retired with a past": {func(s *site) *site { s.snapshot("/a", "s"); s.unlink("/a/9"); retire(s); s.settle(); return s }, false, false, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := c.event(newCopy(t, func(*site) {}).switchOver())
			if root, dir, file := s.honors("a", "/a"), s.honors("d", "/a/d"), s.honors("3", "/a/3"); root != c.root || dir != c.dir || file != c.file {
				t.Errorf("valid: the root's %t, a directory's %t, a file's %t", root, dir, file)
			}
			if s.honors("3was", "/a/3") || s.v.Inherited() != c.left || s.inodeAt("/a/3").Number() != 4997 {
				t.Errorf("a replaced handle is valid, %d files have one, or the number is %d", s.v.Inherited(), s.inodeAt("/a/3").Number())
			}
			check(t, s.v.Audit())
		})
	}
}

// TestOldHandlesInImages checks that a replica derives the index from whatever images it gets.
func TestOldHandlesInImages(t *testing.T) {
	r := newSite(t)
	update := func(s *site) {
		t.Helper()
		pairs := imageFor(t, s.v, r.v)
		_ = r.v.Install(streamOf(pairs[:len(pairs)/2], false)) // it breaks off
		installFrom(t, s.v, r.v)
		if r.digest() != s.digest() {
			t.Fatalf("the digests differ at %d", s.v.Applied())
		}
	}
	s := newCopy(t, update).switchOver()
	s.unlink("/a/9")
	update(s)
	if !r.honors("3", "/a/3") || r.v.Inherited() != 39 {
		t.Errorf("the replica lacks a handle, or has %d", r.v.Inherited())
	}
	s.run(dataset.Command{SetStage: predecessor.Retired})
	for s.v.HasWork() {
		s.step()
		update(s)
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
	if used.execEntry(EntryReceive, (&snapdiff.Batch{Path: "/b", Transfer: "t", Changes: []snapdiff.Change{formerOf(schema.RootID, "a")}}).Encode()) == nil {
		t.Error("an ordinary transfer has planted a handle")
	}

	s := newCopy(t, func(*site) {})
	write := func() nfsstatus.Status { return s.write(s.inodeAt("/a/3").Ino, 0, []byte("x"), false) }
	if s.honors("3", "/a/3") || write() != nfsstatus.ErrROFS {
		t.Error("an unfinished copy can be changed, or has valid handles")
	}
	kept := newCopy(t, func(*site) {})
	kept.run(stage(predecessor.Retired))
	kept.ok(kept.put("/a/new", 0, nil))
	ino := s.inodeAt("/a/3").Ino
	s.switchOver().refuses(copying, cause.Conflict, "already taken over")
	s.run(stage(predecessor.Withdrawn))
	if s.write(ino, 0, []byte("x"), false) != nfsstatus.ErrDelay {
		t.Error("a write that was on its way is executed after the clients were given back")
	}
	s.run(copying)
	s.switchOver().ok(write())
	s.refuses(stage(predecessor.Withdrawn), cause.Conflict, "lacks those changes")
	s.ok(s.put("/a/new", 0, nil))
	if s.inodeAt("/a/new").Number() < 5000 {
		t.Errorf("a new file has the number %d, which an old one may have", s.inodeAt("/a/new").Number())
	}
}

func FuzzFormer(f *testing.F) {
	f.Add(string(formerOf(1, "handle").Attr.Former))
	f.Fuzz(func(t *testing.T, in string) {
		if former := schema.Former(in); in != "" && former.Valid() {
			if file := former.Decode(); file.Encode() != former || !former.Bare().Valid() {
				t.Errorf("%q is decoded as %+v", in, file)
			}
		}
	})
}
