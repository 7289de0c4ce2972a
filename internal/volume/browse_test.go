package volume

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/seed"
)

// TestBrowseModel compares listings, histories and clones of parts with what clients see.
func TestBrowseModel(t *testing.T) {
	export := &modelDataset{path: "/x", tree: modelTree{"": {typ: schema.TypeDir, mode: 0o755}}}
	model := &snapshotModel{site: newSite(t), mirror: newSite(t), rnd: seed.Rand(t), datasets: []*modelDataset{export}}
	model.mirror.random = 1 << 40
	model.tune(model.site, 6)
	model.upgrade()
	model.exportAll()

	for range 8 {
		for range 80 {
			model.change()
		}
		model.compareBrowsing(export)
		for _, snapshot := range export.snapshots {
			model.clonePart(export.path, snapshot)
		}
	}
	model.settle()
	model.compare(model.site)
}

func (m *snapshotModel) compareBrowsing(export *modelDataset) {
	// The present comes first, and has no name.
	holders := map[string][]string{}
	for relative := range m.list(export.path) {
		holders[export.path+relative] = []string{""}
	}
	snapshots, err := m.v.Snapshots(export.path)
	check(m.t, err)
	for _, snapshot := range slices.Backward(snapshots) {
		for relative := range m.list(path.Join(export.path, schema.SnapshotDir, snapshot.Name)) {
			holders[export.path+relative] = append(holders[export.path+relative], snapshot.Name)
		}
	}

	check(m.t, Browse(m.t.Context(), m.v, export.path, func(view *browse.View) error {
		entries := 0
		for pathname, want := range holders {
			var got []string
			if view.Stat(pathname, view.Present) != nil {
				got = append(got, "")
			}
			for _, file := range view.History(pathname) {
				got = append(got, file.In.Name)
			}
			if !slices.Equal(got, want) {
				m.t.Errorf("the history of %s: got %q, want %q", pathname, got, want)
			}

			for _, file := range listInPages(view, pathname, 1) {
				entries++
				if want := holders[path.Join(pathname, file.Name)]; len(want) == 0 || want[0] != file.In.Name {
					m.t.Errorf("%s/%s is listed from %q, want the first of %q", pathname, file.Name, file.In.Name, want)
				}
			}
		}
		if entries != len(holders)-1 {
			m.t.Errorf("the listings have %d entries, want %d", entries, len(holders)-1)
		}
		return nil
	}))
}

func listInPages(view *browse.View, dir string, limit int) (files []*browse.File) {
	query := browse.Query{Path: dir, In: view.Timeline(), Limit: limit, Match: func(string) bool { return true }}
	for {
		page, _ := view.List(query)
		files = append(files, page.Files...)
		if page.Next == 0 {
			return files
		}
		query.From = page.Next
	}
}

// clonePart clones a random path of a snapshot, and compares the result.
func (m *snapshotModel) clonePart(export string, snapshot *modelSnapshot) {
	relative := pick(m.rnd, slices.Sorted(maps.Keys(snapshot.listed)))
	if relative == "" {
		return
	}
	source := path.Join(export, schema.SnapshotDir, snapshot.name, relative)
	clone := &dataset.Clone{Path: export, Name: snapshot.name, To: "/part", ID: "c", Part: m.inodeAt(source).Ino.Real()}
	m.run(dataset.Command{Clone: clone})
	m.settle()

	// Links from outside the part are not cloned.
	withoutLinks := func(top string) map[string]listed {
		all := plain(m.list(top), true /* times */)
		for name, file := range all {
			file.Links = 0
			all[name] = file
		}
		return all
	}
	m.wantListed("a clone of "+source, withoutLinks("/part/"+dataset.PartName), withoutLinks(source))
	m.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/part"}})
}

// TestBrowseManySnapshots has more names in some eras than one step of a listing reads.
func TestBrowseManySnapshots(t *testing.T) {
	const files, snapshots = 1000, 300
	node := newSite(t)
	node.export("/x")
	for i := range files {
		node.ok(node.put(fmt.Sprint("/x/", i), 0, nil))
	}

	want := map[string]string{}
	for i := range files {
		name := fmt.Sprint(i)
		want[name] = ""
		if i < snapshots {
			node.snapshot("/x", name)
		}
		if i < 2*snapshots {
			node.unlink("/x/" + name)
			want[name] = fmt.Sprint(min(i, snapshots-1))
		}
	}

	check(t, Browse(t.Context(), node.v, "/x", func(view *browse.View) error {
		node.unlink("/x/999") // an open view holds up no entry, and does not see it

		all := listInPages(view, "/x", 333)
		got := map[string]string{}
		for _, file := range all {
			got[file.Name] = file.In.Name
		}
		if len(all) != files || !maps.Equal(got, want) {
			t.Errorf("got %d entries, want %d (-want +got):\n%s", len(all), files, cmp.Diff(want, got))
		}
		return nil
	}))
}

// delegated is a Guard for one file whose delegation is not returned.
type delegated schema.Ino

func (delegated) Retains(*Tx, schema.Ino) bool { return false }

func (d delegated) BreakDelegations(_ *Tx, ino schema.Ino) nfsstatus.Status {
	if ino == schema.Ino(d) {
		return nfsstatus.ErrDelay
	}
	return nfsstatus.OK
}

func TestGraftMovesAside(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	node.ok(node.put("/x/f", 0, []byte("old")))
	node.ok(node.put("/x/taken", 0, nil))
	node.snapshot("/x", "s")
	file := node.inodeAt("/x/f").Ino
	dir := node.inodeAt("/x").Ino
	node.run(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "s", To: "/part", ID: "c", Part: file}})
	node.settle()

	graft := func(dir schema.Ino, aside string) dataset.Command {
		place := &dataset.Place{Path: []byte("/x/f"), Dir: dir, Aside: []byte(aside)}
		return dataset.Command{Graft: &dataset.Graft{Path: "/part", Name: dataset.PartName, Place: place}}
	}
	node.refuses(graft(dir, ""), cause.Conflict, "/x/f exists")
	node.refuses(graft(dir, "taken"), cause.Conflict, "/x/taken exists")
	node.refuses(graft(dir+1, "kept"), cause.Conflict, "replaced")

	// If either rename must wait, neither takes effect.
	for _, held := range []schema.Ino{file, node.inodeAt("/part/" + dataset.PartName).Ino} {
		node.v.guard = delegated(held)
		node.refuses(graft(dir, "kept"), cause.Busy, "delegated")
		if got := node.inodeAt("/x/f").Ino; got != file {
			t.Errorf("after a refusal, /x/f is inode %d, want %d", got, file)
		}
	}

	node.v.guard = nil
	node.run(graft(dir, "kept"))
	if kept, now := node.inodeAt("/x/kept").Ino, node.inodeAt("/x/f").Ino; kept != file || now == file {
		t.Errorf("got inode %d aside and %d in place, want %d and another", kept, now, file)
	}
	check(t, node.v.CheckRecords())
}

// TestGraftInFullVolume raises the size limit in small steps. Whichever rename it refuses, the
// present file must keep its name.
func TestGraftInFullVolume(t *testing.T) {
	for _, export := range []string{"/", "/x"} {
		node := newSite(t)
		node.export(export)
		target := path.Join(export, "f")
		node.ok(node.put(target, 0, []byte("old")))
		node.snapshot(export, "s")
		file := node.inodeAt(target).Ino
		node.run(dataset.Command{Clone: &dataset.Clone{Path: export, Name: "s", To: "/part", ID: "c", Part: file}})
		node.settle()

		place := &dataset.Place{Path: []byte(target), Dir: node.inodeAt(export).Ino, Aside: []byte("kept")}
		graft := dataset.Command{Graft: &dataset.Graft{Path: "/part", Name: dataset.PartName, Place: place}}
		apply := func(kind EntryKind, payload []byte) []byte {
			reply, err := node.v.Apply(node.v.Applied()+1, (&Entry{Kind: kind, Payload: payload}).Encode())
			check(t, err)
			return reply
		}

		for limit, _ := node.v.Usage(); ; limit += 16 {
			apply(EntryLimit, LimitPayload(limit))
			err := Outcome(apply(EntryDataset, graft.Encode()))
			if err == nil {
				break
			}
			if got := node.v.InodeAt(target); got != file || !errors.Is(err, cause.NoSpace) {
				t.Fatalf("got %v and inode %d at %s, want NoSpace and %d", err, got, target, file)
			}
		}
		check(t, node.v.CheckRecords())
	}
}
