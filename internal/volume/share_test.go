package volume

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"testing"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// newSharingSite returns a volume with the export /home and some files.
func newSharingSite(t *testing.T) *site {
	node := newSite(t)
	node.upgrade()
	node.export("/home")
	for _, file := range []string{"/home/ann/notes", "/home/ann/web/index", "/home/ann/web/sub/page"} {
		node.ok(node.put(file, 0, []byte(file)))
	}
	return node
}

// share exports /home, and the given paths as mere access rules.
func (s *site) share(paths ...string) {
	specs := []schema.ExportSpec{{Path: "/home"}}
	for _, pathname := range paths {
		specs = append(specs, schema.ExportSpec{Path: pathname, MayShare: true})
	}
	s.exportSpecs(specs...)
}

// handleOf returns the handle that a client of an export gets for the file at a path.
func (s *site) handleOf(export, pathname string) (handle []byte) {
	s.t.Helper()
	s.v.View(func(tx *Tx) {
		inode := must(s.t)(lookupPath(tx, pathname))
		handle = tx.AppendHandle(nil, tx.HandleIn(exportfs.ID(export), schema.Handle{}, inode))
	})
	return handle
}

func (s *site) wantResolved(what string, handle []byte, want nfsstatus.Status) {
	s.t.Helper()
	s.v.View(func(tx *Tx) {
		decoded, got := tx.Handles().Decode(handle)
		if got == nfsstatus.OK {
			_, got = tx.Resolve(decoded, exportfs.Rule{})
		}
		if got != want {
			s.t.Errorf("%s: got %v, want %v", what, got, want)
		}
	})
}

// receiveHome sends a snapshot of /home to the same path in another volume.
func (s *site) receiveHome(from *site, base, target string, mirror bool) {
	s.t.Helper()
	options := snapdiff.SendOptions{Path: "/home", Target: named(target).ID}
	begin := dataset.BeginTransfer{Path: "/home", ID: target, Mirror: mirror}
	if base != "" {
		options.Base = named(base).ID
		begin.Base = named(base).ID
	}

	s.run(dataset.Command{BeginTransfer: &begin})
	check(s.t, send(from, options, s, "/home", target, nil /* interrupt */))
	cursor := s.cursor("/home")
	finish := &dataset.FinishTransfer{Path: "/home", ID: target, Cursor: cursor, Snapshot: new(named(target))}
	s.run(dataset.Command{FinishTransfer: finish})
	s.settle()
	s.wantListed("the received files", plain(s.list("/home"), true /* times */),
		plain(from.list(path.Join("/home/.snapshot", target)), true /* times */))
	check(s.t, s.v.CheckRecords())
}

func TestSharedExportStaysInOuterDataset(t *testing.T) {
	node := newSharingSite(t)
	node.snapshot("/home", "before")
	used := node.dataset("/home").Usage

	quota := exportfs.Quota{Total: exportfs.Usage{Bytes: used.Bytes + 1<<20}}
	node.exportSpecs(schema.ExportSpec{Path: "/home", Quota: quota},
		schema.ExportSpec{Path: "/home/ann/web", MayShare: true})
	node.settle()
	if info := node.dataset("/home"); info.Usage != used || info.Problem != "" {
		t.Errorf("the outer dataset is %+v, want it unchanged with the usage %v", info, used)
	}
	if status := node.put("/home/ann/web/large", 0, noise(1, 2<<20)); status != nfsstatus.ErrNoSpace {
		t.Errorf("a write beyond the outer quota: got %v, want ErrNoSpace", status)
	}
	node.v.View(func(tx *Tx) {
		if got := tx.ExportStat(exportfs.ID("/home/ann/web")).TotalBytes; got != quota.Total.Bytes {
			t.Errorf("the inner export has a size of %d, want the outer quota of %d", got, quota.Total.Bytes)
		}
	})

	node.unlink("/home/ann/web/large")
	node.ok(node.put("/home/ann/web/new", 0, []byte("x")))
	node.snapshot("/home", "after")
	node.wantPaths("/home/.snapshot/after/ann/web", "/index", "/new", "/sub", "/sub/page")
	node.wantPaths("/home/ann/web/.snapshot/before", "/index", "/sub", "/sub/page")

	mount := node.handleOf("/home/ann/web", "/home/ann/web")
	node.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/home", Name: "before", Undo: named("undo")}})
	node.settle()
	node.wantPaths("/home/ann/web", "/index", "/sub", "/sub/page")
	node.wantResolved("the inner mount after a rollback", mount, nfsstatus.OK)

	if status := node.move("/home/ann/web", "/home/ann/other"); status != nfsstatus.ErrAccess {
		t.Errorf("renaming the exported directory: got %v, want ErrAccess", status)
	}
	err := node.exec(dataset.Command{
		CreateSnapshot: &dataset.CreateSnapshot{Paths: []string{"/home/ann/web"}, SnapshotSpec: named("own")},
	})
	if !errors.Is(err, cause.NotFound) {
		t.Errorf("a separate snapshot: got %v, want NotFound", err)
	}
	check(t, node.v.CheckRecords())
}

func TestSharedExportSeparatesOnRequest(t *testing.T) {
	node := newSharingSite(t)
	old := node.handleOf("/home", "/home/ann/web/index")
	node.share("/home/ann/web")
	node.snapshot("/home/ann/web", "own")

	node.share("/home/ann/web")
	if got := node.dataset("/home/ann/web").Usage.Files; got != 4 {
		t.Errorf("the inner dataset has %d files, want 4", got)
	}
	node.wantResolved("an old handle of the outer export", old, nfsstatus.ErrStale)
}

func TestRollbackKeepsSharedDirectory(t *testing.T) {
	node := newSharingSite(t)
	node.snapshot("/home", "before")
	node.ok(node.put("/home/private/f", 0, []byte("x")))
	node.share("/home/private")
	node.refuses(dataset.Command{Rollback: &dataset.Rollback{Path: "/home", Name: "before", Undo: named("undo")}},
		cause.Conflict, "remove that export first")
}

func TestSubtreeCheck(t *testing.T) {
	const outer, inner = "/home", "/home/ann/web"
	for _, mayShare := range []bool{true, false} {
		node := newSharingSite(t)
		node.hardLink("/home/ann/notes", inner+"/notes") // Parent leads inside
		node.hardLink(inner+"/index", "/home/index")     // Parent leads outside
		node.ok(node.put("/home/once", 0, nil))
		node.hardLink("/home/once", inner+"/once")
		node.unlink(inner + "/once") // Parent leads to where the file has no name
		node.ok(node.put("/home/plain", 0, nil))

		wants := map[string]nfsstatus.Status{
			"/home/ann":         nfsstatus.OK,
			"/home/plain":       nfsstatus.OK,
			inner:               nfsstatus.ErrStale,
			inner + "/sub":      nfsstatus.ErrStale,
			inner + "/sub/page": nfsstatus.ErrStale,
			inner + "/index":    nfsstatus.ErrStale,
		}
		if mayShare {
			node.snapshot(outer, "s")
			wants["/home/.snapshot"] = nfsstatus.OK
			wants["/home/.snapshot/s/ann/web/index"] = nfsstatus.ErrStale
			wants["/home/.snapshot/s/ann/web/sub"] = nfsstatus.ErrStale
			wants["/home/.snapshot/s/ann/web/sub/page"] = nfsstatus.ErrStale
			wants[inner+"/sub/.snapshot"] = nfsstatus.ErrStale
		}
		old := map[string][]byte{}
		for pathname := range wants {
			old[pathname] = node.handleOf(outer, pathname)
		}

		node.exportSpecs(schema.ExportSpec{Path: outer}, schema.ExportSpec{Path: inner, MayShare: mayShare})
		node.settle()
		node.open()
		for pathname, want := range wants {
			node.wantResolved("the old handle of "+pathname, old[pathname], want)
		}

		// Whatever a lookup finds can be used.
		for _, pathname := range []string{"/home/ann/notes", "/home/index", "/home/once"} {
			node.wantResolved(pathname, node.handleOf(outer, pathname), nfsstatus.OK)
		}
		for relative := range node.list(inner) {
			node.wantResolved(inner+relative, node.handleOf(inner, inner+relative), nfsstatus.OK)
		}
	}
}

func TestSharedExportHidesHistoryOfOtherPlaces(t *testing.T) {
	node := newSharingSite(t)
	node.ok(node.put("/home/drafts/secret", 0, []byte("x")))
	node.snapshot("/home", "s")
	node.unlink("/home/drafts/secret")
	node.ok(node.move("/home/drafts", "/home/ann/web/public"))
	node.share("/home/ann/web")

	cred := &schema.Cred{Export: exportfs.ID("/home/ann/web")}
	for dir, want := range map[string]nfsstatus.Status{"public": nfsstatus.ErrAccess, "sub": nfsstatus.OK} {
		got := node.at("/home/ann/web/"+dir+"/.snapshot", func(tx *Tx, listing *schema.Inode) nfsstatus.Status {
			_, status := tx.Tree.Lookup(cred, listing, "s")
			return status
		})
		if got != want {
			t.Errorf("the snapshot of %s: got %v, want %v", dir, got, want)
		}
	}
}

func TestMirrorMovesFilesOutOfSharedExport(t *testing.T) {
	const inner = "/home/ann/web"
	source := newSharingSite(t)
	source.snapshot("/home", "first")

	// The other side has all exports before it has any files.
	mirror := newSite(t)
	mirror.upgrade()
	mirror.share(inner)
	mirror.receiveHome(source, "", "first", true /* mirror */)

	kept := mirror.handleOf(inner, inner+"/index")
	dir := mirror.handleOf(inner, inner+"/sub")
	file := mirror.handleOf(inner, inner+"/sub/page")
	listing := mirror.handleOf(inner, inner+"/sub/.snapshot")
	version := mirror.inodeAt(inner + "/sub/.snapshot/first")

	source.ok(source.move(inner+"/sub", "/home/moved"))
	source.snapshot("/home", "second")
	mirror.receiveHome(source, "first", "second", true /* mirror */)

	mirror.wantResolved("a file that has stayed", kept, nfsstatus.OK)
	mirror.wantResolved("a directory that has left", dir, nfsstatus.ErrStale)
	mirror.wantResolved("a file in that directory", file, nfsstatus.ErrStale)
	mirror.wantResolved("its snapshots", listing, nfsstatus.ErrStale)
	mirror.v.View(func(tx *Tx) {
		if _, got := tx.Tree.Parent(&schema.Cred{Export: exportfs.ID(inner)}, version); got != nfsstatus.ErrAccess {
			t.Errorf("the way from an old snapshot to the directory: got %v, want ErrAccess", got)
		}
	})

	source.ok(source.move("/home/ann", "/home/anne"))
	source.snapshot("/home", "third")
	begin := &dataset.BeginTransfer{Path: "/home", ID: "third", Base: named("second").ID}
	mirror.run(dataset.Command{BeginTransfer: begin})
	options := snapdiff.SendOptions{Path: "/home", Base: named("second").ID, Target: named("third").ID}
	if err := send(source, options, mirror, "/home", "third", nil /* interrupt */); !errors.Is(err, cause.Conflict) {
		t.Errorf("a transfer that moves the exported directory: got %v, want Conflict", err)
	}

	mirror.share()
	options.Cursor = mirror.cursor("/home")
	check(t, send(source, options, mirror, "/home", "third", nil /* interrupt */))
}

func TestRestoreReplacesEmptyNestedExports(t *testing.T) {
	source := newSharingSite(t)
	source.snapshot("/home", "s")

	for _, inner := range []string{"/home/ann", "/home/ann/web/sub"} {
		restored := newSite(t)
		restored.upgrade()
		restored.share(inner)
		restored.receiveHome(source, "", "s", false /* mirror */)

		if got := restored.v.Exports(); len(got) != 2 || got[1].Root != restored.inodeAt(inner).Ino {
			t.Errorf("got the exports %+v, want %s on its restored directory", got, inner)
		}
	}

	// An export with files never gives way.
	occupied := newSite(t)
	occupied.upgrade()
	occupied.share("/home/ann/web")
	occupied.ok(occupied.put("/home/ann/web/own", 0, nil))
	occupied.refuses(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/home", ID: "s"}},
		cause.Conflict, "not empty")
}

func TestSuccessorKeepsSubtreeCheck(t *testing.T) {
	const inner = "/home/ann/web"
	node := newSharingSite(t)
	old := node.handleOf("/home", inner+"/sub") // A successor keeps only the handles of directories.
	node.share(inner)
	current := node.handleOf(inner, inner+"/sub")

	older := node.successorAt(clusterversion.SharedDatasets - 1)
	older.wantResolved("an old handle in a cluster without the check", old, nfsstatus.ErrStale)

	next := node.successorAt(clusterversion.SharedDatasets)
	next.wantResolved("an old handle of the outer export", old, nfsstatus.ErrStale)
	next.wantResolved("a handle of the inner export", current, nfsstatus.OK)
	if got, err := next.v.Sharing([]string{inner}); err != nil || len(got) != 1 {
		t.Errorf("got the sharing exports %v, %v; want %s", got, err, inner)
	}
}

// TestSubtreeCheckWithHardLinks changes names at random before a directory is exported, while its
// files are being marked, and afterward.
func TestSubtreeCheckWithHardLinks(t *testing.T) {
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			const outer, inner = "/home", "/home/ann/web"
			node := newSharingSite(t)
			node.v.base.StepRecords = 4
			model := &linkModel{site: node, rnd: rand.New(rand.NewPCG(seed, 0)), names: map[string]schema.Ino{}}

			for range 80 {
				model.change(model.pick(outer, inner), model.pick(outer, inner))
			}
			old := map[schema.Ino][]byte{}
			for name, ino := range model.names {
				old[ino] = node.handleOf(outer, name)
			}

			node.propose(Entry{Kind: EntryExports, Payload: schema.EncodeExports(
				[]schema.ExportSpec{{Path: outer}, {Path: inner, MayShare: seed%2 == 0}})}, nil)
			for node.v.HasWork() {
				model.change(inner, inner)
				node.step()
			}
			node.open()

			exportOf := func(name string) string {
				if exportfs.IsBelow(name, inner) {
					return inner
				}
				return outer
			}
			type use struct {
				export string
				ino    schema.Ino
			}
			current := map[use][]byte{}
			for name, ino := range model.names {
				current[use{exportOf(name), ino}] = node.handleOf(exportOf(name), name)
			}

			for range 60 {
				export := model.pick(outer, inner)
				model.change(export, export)
				for name, ino := range model.names {
					if handle := current[use{exportOf(name), ino}]; handle != nil {
						node.wantResolved("the open file "+name, handle, nfsstatus.OK)
					}
					if old[ino] != nil && current[use{inner, ino}] != nil {
						node.wantResolved("the outer export's old handle of "+name, old[ino], nfsstatus.ErrStale)
					}
				}
			}
			check(t, node.v.CheckRecords())
		})
	}
}

// linkModel makes random changes to the names of files, in directories that come and go.
type linkModel struct {
	site  *site
	rnd   *rand.Rand
	names map[string]schema.Ino
	dirs  []string
	count int
}

func (m *linkModel) pick(choices ...string) string { return choices[m.rnd.IntN(len(choices))] }

// change does something to a directory at the top of from. Any new name is below to.
func (m *linkModel) change(from, to string) {
	m.count++
	source := m.dirIn(from)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(m.names)), func(name string) bool {
		return path.Dir(name) != source
	})
	target := fmt.Sprintf("%s/f%d", m.dirIn(to), m.count)

	switch choice := m.rnd.IntN(10); {
	case choice < 2 || len(names) == 0:
		m.site.ok(m.site.put(target, 0, nil))
		m.names[target] = m.site.inodeAt(target).Ino
	case choice < 6:
		name := m.pick(names...)
		m.site.hardLink(name, target)
		m.names[target] = m.names[name]
	case choice < 7:
		name := m.pick(names...)
		m.site.ok(m.site.move(name, target))
		m.names[target] = m.names[name]
		delete(m.names, name)
	case choice < 8:
		name := m.pick(names...)
		m.site.unlink(name)
		delete(m.names, name)
	default:
		for _, name := range names {
			m.site.unlink(name)
			delete(m.names, name)
		}
		m.site.unlink(source)
		m.dirs = slices.DeleteFunc(m.dirs, func(dir string) bool { return dir == source })
	}
}

// dirIn returns one of three directories in top, and creates it if necessary.
func (m *linkModel) dirIn(top string) string {
	dir := fmt.Sprintf("%s/d%d", top, m.rnd.IntN(3))
	if !slices.Contains(m.dirs, dir) {
		m.site.ok(m.site.put(dir+"/temporary", 0, nil))
		m.site.unlink(dir + "/temporary")
		m.dirs = append(m.dirs, dir)
	}
	return dir
}

func TestLaterExportRevokesLinkedHandles(t *testing.T) {
	node := newSharingSite(t)
	node.hardLink("/home/ann/web/index", "/home/ann/index")
	node.share("/home/ann/web")
	node.settle()
	linked := node.handleOf("/home", "/home/ann/index")
	node.wantResolved("a file with a name in both exports", linked, nfsstatus.OK)

	node.share("/home/ann/web", "/home/ann")
	node.wantResolved("that file when both names are in other exports", linked, nfsstatus.ErrStale)
}

// TestMovedDirectoryIsMarked moves a directory after each step of the job, so that it sometimes
// goes from where the job has not been to where it has.
func TestMovedDirectoryIsMarked(t *testing.T) {
	const inner, maxSteps = "/home/ann/web", 1000
	for _, parents := range [][]string{{inner}, {inner, inner + "/other"}} {
		for seed := range 8 {
			node := newSharingSite(t)
			for i := range 8 {
				node.ok(node.put(fmt.Sprint(inner, "/other/file", i), 0, nil))
				node.ok(node.put(fmt.Sprint(inner, "/sub/file", i), 0, nil))
				node.ok(node.put(fmt.Sprint(inner, "/file", i), 0, nil))
			}
			node.hardLink(inner+"/sub/page", "/home/page")
			node.unlink("/home/page")
			old := node.handleOf("/home", inner+"/sub/page")

			node.v.base.StepRecords = 4
			node.propose(Entry{Kind: EntryExports, Payload: schema.EncodeExports(
				[]schema.ExportSpec{{Path: "/home"}, {Path: inner, MayShare: true}})}, nil)
			dir := inner + "/sub"
			for step := 0; node.v.HasWork() && step < maxSteps; step++ {
				node.step()
				next := fmt.Sprint(parents[step%len(parents)], "/sub", seed, "-", step)
				node.ok(node.move(dir, next))
				dir = next
			}
			node.wantResolved("an old handle of the outer export", old, nfsstatus.ErrStale)
		}
	}
}

func TestOpenFilesWithHardLinksStayValid(t *testing.T) {
	const inner = "/home/ann/web"
	node := newSharingSite(t)
	node.ok(node.put("/home/other/file", 0, nil))
	node.ok(node.put("/home/shared/plain", 0, nil))
	node.hardLink(inner+"/index", "/home/shared/index")
	node.hardLink(inner+"/sub/page", inner+"/sub/second")
	node.share(inner)
	node.settle()
	index := node.handleOf(inner, inner+"/index")

	node.propose(Entry{Kind: EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{
		{Path: "/home"}, {Path: inner, MayShare: true}, {Path: "/home/other", MayShare: true}})}, nil)
	node.ok(node.move("/home/shared", "/home/ann/shared"))
	node.settle()
	node.wantResolved("a file whose other directory has moved during a job", index, nfsstatus.OK)

	node.unlink(inner + "/index")
	node.ok(node.move("/home/ann/shared/index", "/home/index"))
	node.wantResolved("a file whose last name has moved in another export", index, nfsstatus.OK)

	node.share("/home/other")
	node.settle()
	page := node.handleOf("/home", inner+"/sub/page")
	node.ok(node.move(inner+"/sub", "/home/sub"))
	node.unlink(inner)
	node.wantResolved("a file of an export whose directory is gone", page, nfsstatus.OK)
}

func TestMirrorMovesHardLinksOutOfSharedExport(t *testing.T) {
	const inner = "/home/ann/web"
	source := newSharingSite(t)
	source.hardLink(inner+"/sub/page", inner+"/sub/other")
	source.hardLink(inner+"/index", "/home/ann/index")
	source.snapshot("/home", "first")

	mirror := newSite(t)
	mirror.upgrade()
	mirror.share(inner)
	mirror.receiveHome(source, "", "first", true /* mirror */)
	file := mirror.handleOf(inner, inner+"/sub/page")
	index := mirror.handleOf(inner, inner+"/index")

	source.ok(source.move(inner+"/index", "/home/index"))
	source.ok(source.move(inner+"/sub", "/home/moved"))
	source.snapshot("/home", "second")
	mirror.receiveHome(source, "first", "second", true /* mirror */)
	mirror.wantResolved("a file whose directory has left", file, nfsstatus.ErrStale)
	mirror.wantResolved("a file that has left", index, nfsstatus.ErrStale)
}
