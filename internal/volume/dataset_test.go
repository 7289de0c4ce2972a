package volume

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// put creates a file and its directories, and writes data to it.
func (s *site) put(pathname string, uid uint32, data []byte) (status nfsstatus.Status) {
	s.t.Helper()
	return s.at("/", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		names := strings.Split(pathname[1:], "/")
		for i, name := range names {
			next, status := tx.Tree.Lookup(nil, inode, name)
			if status == nfsstatus.ErrNoEnt {
				if i < len(names)-1 {
					next, status = tx.Tree.Mkdir(nil, inode, name, namespace.SetAttr{})
				} else {
					attr := namespace.CreateAttr{SetAttr: namespace.SetAttr{UID: &uid, GID: &uid}}
					next, status = tx.Tree.Create(nil, inode, name, schema.TypeFile, attr)
				}
			}
			if status != nfsstatus.OK {
				return status
			}
			inode = next
		}

		return second(tx.Files.Write(nil, inode, 0, data))
	})
}

func (s *site) unlink(pathname string) {
	s.t.Helper()
	s.ok(s.at(path.Dir(pathname), func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
		return tx.Tree.Remove(nil, dir, path.Base(pathname), namespace.RemoveAny)
	}))
}

func (s *site) move(from, to string) nfsstatus.Status {
	s.t.Helper()
	return s.at(path.Dir(from), func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
		toDir := must(s.t)(lookupPath(tx, path.Dir(to)))
		return tx.Tree.Rename(nil, dir, path.Base(from), toDir, path.Base(to))
	})
}

func (s *site) hardLink(from, to string) {
	s.t.Helper()
	s.ok(s.at(from, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		toDir := must(s.t)(lookupPath(tx, path.Dir(to)))
		return tx.Tree.Link(nil, inode, toDir, path.Base(to))
	}))
}

func (s *site) dataset(pathname string) dataset.Info {
	s.t.Helper()
	info, err := s.v.Dataset(pathname)
	check(s.t, err)
	return info
}

// wantPaths fails unless want is the sorted list of all paths below top.
func (s *site) wantPaths(top string, want ...string) {
	s.t.Helper()
	var got []string
	for pathname := range s.list(top) {
		if pathname != "" {
			got = append(got, pathname)
		}
	}

	slices.Sort(got)
	if !slices.Equal(got, want) {
		s.t.Fatalf("%s has %q, want %q", top, got, want)
	}
}

// refuses fails unless the command is refused with an error of the given kind that contains text.
func (s *site) refuses(command dataset.Command, kind error, text string) {
	s.t.Helper()
	err := s.patiently(EntryDataset, command.Encode())
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		s.t.Fatalf("%s: %v, want %v with %q", command.Encode(), err, kind, text)
	}
}

func TestQuotas(t *testing.T) {
	const file = schema.InodeCost + 2*content.BlockBytes
	data := make([]byte, 2*content.BlockBytes)
	for _, tc := range []struct {
		name  string
		quota exportfs.Quota
		uid   uint32
		want  nfsstatus.Status // for the third file
	}{
		{
			"the export's bytes",
			exportfs.Quota{Total: exportfs.Usage{Bytes: schema.InodeCost + 3*(file+schema.NameCost) - 1}},
			7,
			nfsstatus.ErrNoSpace,
		},
		{
			"exactly enough",
			exportfs.Quota{Total: exportfs.Usage{Bytes: schema.InodeCost + 3*(file+schema.NameCost), Files: 4}},
			7,
			nfsstatus.OK,
		},
		{"the export's files", exportfs.Quota{Total: exportfs.Usage{Files: 3}}, 0, nfsstatus.ErrNoSpace},
		{
			"a user's bytes",
			exportfs.Quota{Users: map[uint32]exportfs.Usage{7: {Bytes: 3*file - 1}}},
			7,
			nfsstatus.ErrDQuot,
		},
		{"another user's", exportfs.Quota{Users: map[uint32]exportfs.Usage{8: {Bytes: 1}}}, 7, nfsstatus.OK},
		{"a group's files", exportfs.Quota{Groups: map[uint32]exportfs.Usage{7: {Files: 2}}}, 7, nfsstatus.ErrDQuot},
		{"each user", exportfs.Quota{EachUser: exportfs.Usage{Files: 2}}, 7, nfsstatus.ErrDQuot},
		{
			"except root",
			exportfs.Quota{EachUser: exportfs.Usage{Files: 2}, EachGroup: exportfs.Usage{Files: 2}},
			0,
			nfsstatus.OK,
		},
		{
			"an exception",
			exportfs.Quota{EachUser: exportfs.Usage{Files: 2}, Users: map[uint32]exportfs.Usage{7: {}}},
			7,
			nfsstatus.OK,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			node := newSite(t)
			node.exportSpecs(schema.ExportSpec{Path: "/x", Quota: tc.quota}, schema.ExportSpec{Path: "/y"})
			node.ok(node.put("/y/other", tc.uid, data))
			node.ok(node.put("/x/a", tc.uid, data))
			node.snapshot("/x", "s") // what it holds does not count
			node.ok(node.put("/x/a", tc.uid, data))
			node.open()
			node.ok(node.put("/x/b", tc.uid, data))
			if got := node.put("/x/c", tc.uid, data); got != tc.want {
				t.Fatalf("the third file gets %v, want %v", got, tc.want)
			}

			node.ok(node.put("/x/a", tc.uid, data))
			node.unlink("/x/a")
			node.ok(node.put("/x/c", tc.uid, data))

			var owners []exportfs.Usage
			check(t, node.v.Owners("/x", func(u schema.OwnerUsage) bool {
				if u.ID == 7 {
					owners = append(owners, u.Usage)
				}
				return true
			}))
			want := exportfs.Usage{Bytes: 2 * file, Files: 2}
			if tc.uid == 7 && !slices.Equal(owners, []exportfs.Usage{want, want}) {
				t.Errorf("the user and the group have %v, want %v", owners, want)
			}
			check(t, node.v.CheckRecords())
		})
	}
}

// TestQuotaCoversEveryGrowth tries each way to take space in a full export.
func TestQuotaCoversEveryGrowth(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	node.ok(node.put("/x/small", 7, []byte("x")))
	node.ok(node.put("/x/large", 7, make([]byte, 3*content.BlockBytes)))
	used := node.dataset("/x").Usage
	quota := exportfs.Quota{Total: exportfs.Usage{Bytes: used.Bytes}, Groups: map[uint32]exportfs.Usage{9: {Bytes: 1}}}
	node.exportSpecs(schema.ExportSpec{Path: "/x", Quota: quota})

	for name, op := range map[string]func(tx *Tx, dir, small, large *schema.Inode) nfsstatus.Status{
		"write": func(tx *Tx, _, _, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Write(nil, inode, inode.Size, []byte("x")))
		},
		"allocate": func(tx *Tx, _, _, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Allocate(nil, inode, inode.Size, 1))
		},
		"extend": func(tx *Tx, _, inode, _ *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: new(uint64(1000))}, false /* canWrite */))
		},
		"xattr": func(tx *Tx, _, inode, _ *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetXattr(nil, inode, "a", nil, namespace.XattrEither))
		},
		"link": func(tx *Tx, dir, inode, _ *schema.Inode) nfsstatus.Status {
			return tx.Tree.Link(nil, inode, dir, "link")
		},
		"mkdir": func(tx *Tx, dir, _, _ *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.Mkdir(nil, dir, "d", namespace.SetAttr{}))
		},
		"clone": func(tx *Tx, _, dst, src *schema.Inode) nfsstatus.Status {
			_, _, status := tx.Files.CloneRange(nil, dst, 0, src, 0, 0, false /* partial */)
			return status
		},
		"chgrp": func(tx *Tx, _, inode, _ *schema.Inode) nfsstatus.Status {
			owner := &schema.Cred{UID: 7, GID: 9}
			return second(tx.Tree.SetAttr(owner, inode, namespace.SetAttr{GID: new(uint32(9))}, false /* canWrite */))
		},
	} {
		status := node.at("/x", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
			return op(tx, dir, must(t)(tx.Tree.Lookup(nil, dir, "small")), must(t)(tx.Tree.Lookup(nil, dir, "large")))
		})
		refused := status == nfsstatus.ErrNoSpace || status == nfsstatus.ErrDQuot
		if got := node.dataset("/x").Usage; !refused || got != used {
			t.Errorf("%s: got %v and usage %v, want ErrNoSpace or ErrDQuot and usage %v", name, status, got, used)
		}
	}

	node.v.View(func(tx *Tx) {
		if got := tx.ExportStat(exportfs.ID("/x")); got.TotalBytes != used.Bytes || got.AvailBytes != 0 {
			t.Errorf("the statistics are %+v, want %d bytes in total and none available", got, used.Bytes)
		}
	})
}

// TestCountingUnderRenames exports existing files, and moves them about while they are counted.
func TestCountingUnderRenames(t *testing.T) {
	for seed := range *seeds {
		node := newSite(t)
		rnd := rand.New(rand.NewPCG(seed, 1))
		node.v.base.StepRecords = 4
		node.export("/")
		var dirs []string
		for i := range 6 {
			dirs = append(dirs, fmt.Sprint("/in/d", i))
			node.ok(node.put(dirs[i]+"/sub/f", 1, []byte("x")))
			node.ok(node.put(dirs[i]+"/sub/deeper/f", 1, []byte("x")))
		}

		for _, step := range []struct {
			exports []string
			files   uint64
		}{{[]string{"/", "/in"}, 1}, {[]string{"/"}, 32}} {
			node.export(step.exports...)
			err := node.exec(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named("s")}})
			if !errors.Is(err, cause.Busy) || !node.dataset("/").Counting {
				t.Fatalf("a snapshot while files are counted: got %v, counting %t; want Busy, true",
					err, node.dataset("/").Counting)
			}

			for i := 0; node.v.HasWork(); i++ {
				node.step()
				if i < 20 {
					from, to := pick(rnd, dirs), pick(rnd, dirs)
					node.ok(node.move(from+"/sub", "/in/tmp"))
					_ = node.move(to+"/sub", from+"/sub") // This fails if both are the same directory.
					node.ok(node.move("/in/tmp", to+"/sub"))
				}
			}

			if got := node.dataset("/").Usage.Files; got != step.files {
				t.Fatalf("seed %d, exports %v: / has %d files, want %d", seed, step.exports, got, step.files)
			}
			check(t, node.v.CheckRecords())
		}
	}
}

func TestNestedExports(t *testing.T) {
	node := newSite(t)
	node.export("/out")
	node.ok(node.put("/out/old/f", 0, []byte("x")))
	node.snapshot("/out", "first")
	node.export("/out", "/out/in", "/out/new/in")
	node.ok(node.put("/out/in/private", 0, []byte("x")))
	node.snapshot("/out", "second")
	node.snapshot("/out/in", "inner")
	node.wantPaths("/out/.snapshot/second", "/new", "/old", "/old/f")

	node.refuses(dataset.Command{Rollback: &dataset.Rollback{Path: "/out", Name: "first", Undo: named("undo")}},
		cause.Conflict, "/out/new/in")
	node.unlink("/out/old/f")
	node.run(dataset.Command{
		Rollback: &dataset.Rollback{Path: "/out", Name: "second", Undo: schema.SnapshotSpec{ID: "undo"}},
	})
	node.settle()
	node.wantPaths("/out", "/in", "/in/private", "/new", "/new/in", "/old", "/old/f")

	// Snapshots keep the extent of their datasets, until they are gone.
	for _, exports := range [][]string{{"/out", "/out/in", "/out/old"}, {"/out"}} {
		if err := node.v.CheckDatasets(exports, nil /* mayShare */); !errors.Is(err, cause.Conflict) {
			t.Errorf("exports %v: got %v, want Conflict", exports, err)
		}
	}

	node.export("/out", "/out/old")
	node.settle()
	if node.dataset("/out").Problem == "" || node.dataset("/out/in").Problem == "" {
		t.Fatalf("/out and /out/in report the problems %q and %q, want one each",
			node.dataset("/out").Problem, node.dataset("/out/in").Problem)
	}
	if status := node.at("/out/.snapshot/second/old", nil); status != nfsstatus.ErrAccess {
		t.Errorf("the snapshot of a directory with its own rules: got %v, want ErrAccess", status)
	}
	if status := node.move("/out/in/private", "/out/public"); status != nfsstatus.ErrXDev {
		t.Errorf("moving a file away from its snapshots: got %v, want ErrXDev", status)
	}

	node.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/out/in", Name: "inner"}})
	node.settle()
	node.snapshot("/out", "third")
	node.refuses(dataset.Command{Rollback: &dataset.Rollback{Path: "/out", Name: "second", Undo: named("undo2")}},
		cause.Conflict, "would remove them")
	node.wantDiff("/out", "second", "third", "added /in", "added /in/private", "added /new/in")

	for _, name := range []string{"first", "second", "third"} {
		node.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/out", Name: name}})
	}
	node.settle()
	if node.dataset("/out").Problem != "" || node.dataset("/out/old").Usage.Files != 2 {
		t.Errorf("without snapshots, /out is %+v and /out/old is %+v; want no problem, and 2 files in /out/old",
			node.dataset("/out"), node.dataset("/out/old"))
	}

	node.export()
	node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/out"}})
	node.wantNoLeak()
}

func TestHardLinksBetweenExports(t *testing.T) {
	node := newSite(t)
	node.v.base.StepRecords = 2
	for _, pathname := range []string{"/a/f", "/a/g", "/b/d/x"} {
		node.ok(node.put(pathname, 0, []byte("x")))
	}
	node.hardLink("/a/f", "/b/d/link")
	node.hardLink("/a/g", "/a/inside")
	node.export("/a", "/b")

	all := dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named("s")}}
	node.refuses(all, cause.Conflict, "is a hard link to a file of another export")

	node.unlink("/b/d/link")
	node.unlink("/a/f")
	node.run(all)
	node.wantPaths("/a/.snapshot/s", "/g", "/inside")
	check(t, node.v.CheckRecords())
}

func TestSnapshotDirectory(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	node.ok(node.put("/x/d/e/f", 7, []byte("old")))
	if status := node.at("/x/.snapshot", nil); status != nfsstatus.ErrNoEnt {
		t.Errorf(".snapshot without snapshots: got %v, want ErrNoEnt", status)
	}

	node.ok(node.put("/x/own/.snapshot/mine", 7, nil))
	node.ok(node.at("/x/d", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Mode: new(uint32(0o700))}, false /* canWrite */))
	}))
	node.snapshot("/x", "one")
	node.ok(node.put("/x/later/f", 7, nil))
	node.ok(node.at("/x/d", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Mode: new(uint32(0o777))}, false /* canWrite */))
	}))
	node.snapshot("/x", "two")

	node.wantPaths("/x/later/.snapshot", "/two", "/two/f")
	node.wantPaths("/x/own/.snapshot", "/mine")

	var file *schema.Inode
	node.call(func(tx *Tx) {
		get := func(pathname string) *schema.Inode { return must(t)(lookupPath(tx, pathname)) }
		_, status := tx.Tree.Lookup(&schema.Cred{UID: 7}, get("/x/d/.snapshot/one"), "e")
		if status != nfsstatus.ErrAccess {
			t.Errorf("Lookup in a directory that was private in the snapshot: got %v, want ErrAccess", status)
		}

		file = get("/x/d/.snapshot/one/e/f")
		ids := []schema.Ino{file.Ino, get("/x/d/e/f").Ino, get("/x/d/.snapshot/two/e/f").Ino}
		if ids[0] == ids[1] || ids[0] == ids[2] || ids[1] == ids[2] {
			t.Errorf("the file IDs are %x, want three different ones", ids)
		}
		if get("/x/.snapshot/one/d/e").Gen == get("/x/d/.snapshot/one/e").Gen {
			t.Error("two paths to a directory give the same handle, want different ones")
		}

		for pathname, want := range map[string]string{
			"/x/.snapshot/one/d/e/../..": "/x/.snapshot/one",
			"/x/d/.snapshot/one/e/../..": "/x/d/.snapshot",
			"/x/.snapshot/one/../..":     "/x",
		} {
			if a, b := get(pathname), get(want); a.Ino != b.Ino || a.Gen != b.Gen {
				t.Errorf("%s is inode %x of generation %d, want %s (%x, %d)",
					pathname, a.Ino, a.Gen, want, b.Ino, b.Gen)
			}
		}

		dir := get("/x/.snapshot/one/d/e")
		for i, status := range []nfsstatus.Status{
			second(tx.Files.Write(nil, file, 0, []byte("x"))),
			second(tx.Tree.SetAttr(nil, file, namespace.SetAttr{Mode: new(uint32(0))}, true /* canWrite */)),
			second(tx.Tree.SetXattr(nil, file, "a", nil, namespace.XattrEither)),
			second(tx.Tree.Mkdir(nil, dir, "n", namespace.SetAttr{})),
			tx.Tree.Remove(nil, dir, "f", namespace.RemoveAny),
			tx.Tree.Rename(nil, dir, "f", get("/x"), "f"),
			tx.Tree.Remove(nil, get("/x/.snapshot"), "one", namespace.RemoveAny),
			tx.Tree.MayOpen(nil, file, false, true /* write */),
		} {
			if status != nfsstatus.ErrROFS {
				t.Errorf("change %d of a snapshot: got %v, want ErrROFS", i, status)
			}
		}
		if status := tx.Tree.Link(nil, file, get("/x"), "link"); status != nfsstatus.ErrXDev {
			t.Errorf("a link to a file of a snapshot: got %v, want ErrXDev", status)
		}
	})

	node.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: "one"}})
	if _, status := node.stat(file.Ino); status != nfsstatus.ErrStale {
		t.Errorf("a file of a deleted snapshot: got %v, want ErrStale", status)
	}
}

// TestSnapshotInodeNumbers checks that two files have one number exactly if they are the same
// version, whichever snapshots come and go.
func TestSnapshotInodeNumbers(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	node.ok(node.put("/x/d/same", 7, []byte("same")))
	node.ok(node.put("/x/d/changed", 7, []byte("-")))

	numbers := map[string]uint64{}
	versions := map[uint64]string{}
	note := func(pathname, version string) {
		node.ok(node.at(pathname, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			number := inode.Number()
			was, seen := numbers[version]
			changed := seen && was != number
			taken := !seen && versions[number] != ""
			if changed || taken || number >= 1<<53 {
				t.Errorf("%s has the number %x, that of %q, and had %x; want a stable, unique number below 1<<53",
					pathname, number, versions[number], was)
			}
			if got := tx.Tree.EntryNumber(schema.DirEntry{Ino: inode.Ino, Type: inode.Type}); got != number {
				t.Errorf("%s has the number %x, but is listed with %x", pathname, number, got)
			}

			numbers[version] = number
			versions[number] = version
			return nfsstatus.OK
		}))
	}

	for i := range 6 {
		if i%2 == 0 {
			node.ok(node.at("/x/d/changed", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
				return second(tx.Files.Write(nil, inode, 0, []byte{byte(i)}))
			}))
		}
		node.snapshot("/x", fmt.Sprint(i))
		if i > 1 {
			node.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: fmt.Sprint(i - 2)}})
		}
		node.open()

		for j := max(i-1, 0); j <= i; j++ {
			top := fmt.Sprint("/x/.snapshot/", j)
			note(top+"/d/same", "same")
			note(top+"/d/changed", fmt.Sprint("changed ", j/2))
			for _, pathname := range []string{
				top, top + "/d", "/x", "/x/d", "/x/d/same", "/x/d/changed", "/x/.snapshot", "/x/d/.snapshot",
			} {
				note(pathname, pathname)
			}
		}
	}
}

func TestJobSnapshotsAreInvisible(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	node.ok(node.put("/x/f", 7, []byte("secret")))
	attributes := func(pathname string) (got schema.Inode) {
		node.ok(node.at(pathname, func(_ *Tx, inode *schema.Inode) nfsstatus.Status {
			got = *inode
			return nfsstatus.OK
		}))
		got.View = nil
		return got
	}
	take := func(name, owner string) {
		spec := schema.SnapshotSpec{Name: name, ID: name, Owner: owner}
		node.run(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: spec}})
	}

	root := attributes("/x")
	take("backup", "backup:job")
	if status := node.at("/x/.snapshot", nil); status != nfsstatus.ErrNoEnt || attributes("/x") != root {
		t.Errorf("after a backup, .snapshot gives %v and /x is %+v; want ErrNoEnt and %+v",
			status, attributes("/x"), root)
	}

	take("hourly", schema.ScheduleOwner+"hourly")
	if attributes("/x").Change == root.Change {
		t.Errorf("the first visible snapshot left the change attribute of /x at %d, want a new one", root.Change)
	}

	listing := attributes("/x/.snapshot")
	take("mirror", schema.MirrorOwner)
	node.wantPaths("/x/.snapshot", "/hourly", "/hourly/f")
	if status := node.at("/x/.snapshot/backup", nil); status != nfsstatus.ErrNoEnt ||
		attributes("/x/.snapshot") != listing {
		t.Errorf("a job's snapshot gives %v and .snapshot is %+v; want ErrNoEnt and %+v",
			status, attributes("/x/.snapshot"), listing)
	}

	for number, want := range []nfsstatus.Status{nfsstatus.ErrStale, nfsstatus.OK, nfsstatus.ErrStale} {
		if _, status := node.stat(schema.VirtualIno(uint32(number+1), attributes("/x/f").Ino)); status != want {
			t.Errorf("a handle for snapshot %d: %v, want %v", number+1, status, want)
		}
	}
}

func TestSnapshotLinkCounts(t *testing.T) {
	node := newSite(t)
	node.export("/x", "/x/d/nested")
	node.snapshot("/x", "without")
	node.ok(node.put("/x/d/back/f", 7, nil))
	node.snapshot("/x", "with")

	node.run(dataset.Command{
		Rollback: &dataset.Rollback{Path: "/x", Name: "without", Undo: schema.SnapshotSpec{ID: "undo"}},
	})
	node.settle()
	node.snapshot("/x", "between")
	node.run(dataset.Command{
		Rollback: &dataset.Rollback{Path: "/x", Name: "with", Undo: schema.SnapshotSpec{ID: "redo"}},
	})
	node.settle()

	node.ok(node.put("/x/late/f", 7, nil))
	node.snapshot("/x", "last")
	node.ok(node.put("/x/new/f", 7, nil))
	node.open()

	for pathname, want := range map[string]uint32{
		"/x/.snapshot":           4,
		"/x/d/back/.snapshot":    2,
		"/x/late/.snapshot":      1,
		"/x/new/.snapshot":       0,
		"/x/.snapshot/without/d": 0,
		"/x/d/.snapshot/with":    1,
	} {
		node.ok(node.at(pathname, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			var entries uint32
			_, status := tx.Tree.ReadDir(inode, 0, func(schema.DirEntry) bool {
				entries++
				return true
			})
			if entries != want || inode.Nlink != 2+want {
				t.Errorf("%s has %d subdirectories and %d links, want %d and 2 more",
					pathname, entries, inode.Nlink, want)
			}
			return status
		}))
	}
}

func TestSnapshotLock(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	node.snapshot("/x", "s")
	node.snapshot("/x", "s") // a repetition
	sameName := schema.SnapshotSpec{Name: "s", ID: "other"}
	node.refuses(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: sameName}}, cause.Conflict,
		"already has")
	node.refuses(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named("a/b")}}, cause.Invalid,
		"not a valid snapshot name")

	node.run(dataset.Command{LockSnapshot: &dataset.LockSnapshot{Path: "/x", Name: "s", Until: 50}})
	node.open()
	node.export()
	node.refuses(dataset.Command{LockSnapshot: &dataset.LockSnapshot{Path: "/x", Name: "s", Until: 49}}, cause.Conflict,
		"cannot be shortened")
	node.refuses(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: "s"}}, cause.Conflict,
		"locked until")
	node.refuses(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}}, cause.Conflict, "locked until")

	node.run(dataset.Command{Unlock: &dataset.Unlock{Paths: []string{"/x"}, Now: 49}})
	node.refuses(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}}, cause.Conflict, "locked until")
	node.run(dataset.Command{Unlock: &dataset.Unlock{Paths: []string{"/x"}, Now: 50}})
	node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}})
	node.wantNoLeak()
}

// TestSnapshotSpace checks that the listed space is what a deletion frees, also on a full disk.
func TestSnapshotSpace(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	for i, name := range []string{"a", "b", "c"} {
		node.ok(node.put("/x/long", 0, noise(1, 100*content.BlockBytes)[:(3-i)*30*content.BlockBytes]))
		node.ok(node.put("/x/"+name, 0, noise(2, (i+1)*10*content.BlockBytes)))
		node.snapshot("/x", name)
		node.unlink("/x/" + name)
	}

	node.room.Full = true
	status := node.put("/x/long", 0, []byte("x"))
	if status != nfsstatus.ErrNoSpace {
		t.Errorf("overwriting a snapshot's block on a full disk: got %v, want ErrNoSpace", status)
	}
	status = node.at("/x/long", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Files.Deallocate(nil, inode, 1, 1))
	})
	if status != nfsstatus.ErrNoSpace {
		t.Errorf("zeroing a part of a snapshot's block on a full disk: got %v, want ErrNoSpace", status)
	}

	node.unlink("/x/long")
	for _, i := range []int{1, 0, 0} {
		all, err := node.v.Snapshots("/x")
		check(t, err)
		if total := node.dataset("/x").SnapshotBytes; all[len(all)-1].CumulativeBytes != total {
			t.Errorf("the snapshots are %+v, want %d cumulative bytes for the last", all, total)
		}

		before, _ := node.v.Usage()
		node.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: all[i].Name}})
		node.settle()
		// The remnants of files go too, which no snapshot is charged for.
		if after, _ := node.v.Usage(); before-after-all[i].UniqueBytes > 2*schema.InodeCost {
			t.Errorf("deleting %+v has freed %d bytes, want its unique bytes and at most two inodes more",
				all[i], before-after)
		}
	}

	node.sweep()
	if node.hostBytes() != 0 {
		t.Errorf("the host keeps %d bytes, want 0", node.hostBytes())
	}
}

// wantDiff checks the changes between two snapshots, each as its kind, its path and any former
// path.
func (s *site) wantDiff(pathname, from, to string, want ...string) {
	s.t.Helper()
	found, more, err := s.v.Diff(s.t.Context(), pathname, from, to, 100)
	var got []string
	for _, change := range found {
		got = append(got, strings.TrimSpace(fmt.Sprint(change.Kind, " ", change.Path, " ", change.OldPath)))
	}

	if diff := cmp.Diff(want, got); diff != "" || more || err != nil {
		s.t.Errorf("from %q to %q: more %t, %v (-want +got):\n%s", from, to, more, err, diff)
	}
}

func TestDiff(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	for _, pathname := range []string{"/x/same", "/x/d/e/changed", "/x/d/moved", "/x/gone/f", "/x/linked"} {
		node.ok(node.put(pathname, 0, noise(1, 2*content.BlockBytes)))
	}
	node.hardLink("/x/linked", "/x/d/link")
	node.snapshot("/x", "a")

	node.ok(node.put("/x/d/e/changed", 0, []byte("x")))
	node.ok(node.put("/x/linked", 0, []byte("x")))
	node.ok(node.put("/x/d/new", 0, nil))
	node.ok(node.move("/x/d/moved", "/x/here"))
	node.unlink("/x/gone/f")
	node.unlink("/x/gone")

	want := []string{
		"modified /d/e/changed", "modified /d/link", "added /d/new", "removed /gone", "removed /gone/f",
		"renamed /here /d/moved", "modified /linked",
	}
	node.wantDiff("/x", "a", "", want...)
	node.snapshot("/x", "b")
	node.fold()
	node.wantDiff("/x", "a", "b", want...)
	node.wantDiff("/x", "b", "")

	if found, more, err := node.v.Diff(t.Context(), "/x", "a", "b", 2); len(found) != 2 || !more || err != nil {
		t.Errorf("with a limit of 2: got %v, more %t, %v; want 2 changes and more", found, more, err)
	}

	node.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "a", Undo: schema.SnapshotSpec{ID: "undo"}}})
	node.settle()
	node.wantDiff("/x", "a", "")
}

// mirrorTo transfers the changes from base to target, and returns before the end if stop says so.
func (s *site) mirrorTo(to *site, base, target string, stop func() bool) {
	s.t.Helper()
	options := snapdiff.SendOptions{Path: "/x", Target: named(target).ID}
	id := "to-" + target
	if base != "" {
		options.Base = named(base).ID
	}

	to.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: id, Base: options.Base, Mirror: true}})
	err := send(s, options, to, "/x", id, stop)
	if errors.Is(err, errInterrupted) {
		return
	}
	check(s.t, err)

	finish := &dataset.FinishTransfer{Path: "/x", ID: id, Cursor: to.cursor("/x"), Snapshot: new(named(target))}
	to.run(dataset.Command{FinishTransfer: finish})
	to.settle()
}

// TestMirrorIsReversed promotes a mirror in the middle of a transfer, and then makes its source
// follow it.
func TestMirrorIsReversed(t *testing.T) {
	source, mirror := newSite(t), newSite(t)
	mirror.random = 1 << 40
	source.export("/x")
	source.ok(source.put("/x/d/large", 0, noise(1, 200*content.BlockBytes)))
	source.ok(source.put("/x/removed", 0, noise(2, 200*content.BlockBytes)))
	source.snapshot("/x", "common")

	source.mirrorTo(mirror, "", "common", nil)
	mirror.export("/x")
	if status := mirror.put("/x/new", 0, nil); status != nfsstatus.ErrROFS {
		t.Errorf("creating a file in a mirror: got %v, want ErrROFS", status)
	}

	source.unlink("/x/removed")
	source.ok(source.put("/x/lost", 0, noise(3, 300*content.BlockBytes)))
	source.snapshot("/x", "late")
	source.mirrorTo(mirror, "common", "late", func() bool { return true })
	mirror.run(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/x", Mirror: false}})
	mirror.settle()
	mirror.wantPaths("/x", "/d", "/d/large", "/removed")

	mirror.ok(mirror.put("/x/d/large", 0, []byte("changed")))
	mirror.ok(mirror.put("/x/d/new", 0, []byte("new")))
	mirror.snapshot("/x", "back")

	source.run(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/x", Mirror: true}})
	source.refuses(dataset.Command{
		BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: "t", Base: named("common").ID},
	}, cause.Conflict, "is not at the snapshot")
	source.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "common", Undo: named("diverged")}})
	source.settle()

	before := len(source.log)
	mirror.mirrorTo(source, "common", "back", nil)
	sent := 0
	for _, e := range source.log[before:] {
		sent += len(e.entry)
	}
	source.wantListed("the former source", plain(source.list("/x"), true /* times */),
		plain(mirror.list("/x"), true /* times */))
	if sent > 3*content.BlockBytes {
		t.Errorf("the reversal took %d bytes, want at most %d", sent, 3*content.BlockBytes)
	}

	source.wantPaths("/x/.snapshot/diverged", "/d", "/d/large", "/lost")
	check(t, errors.Join(source.v.CheckRecords(), mirror.v.CheckRecords()))
}

// TestSharedBlocksAreRepaired damages blocks that only a snapshot and a clone of a removed file
// have.
func TestSharedBlocksAreRepaired(t *testing.T) {
	node, other := newSite(t), newSite(t)
	node.export("/x")
	node.ok(node.put("/x/f", 0, noise(1, 8*content.BlockBytes)))
	node.snapshot("/x", "s")
	node.run(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "s", To: "/clone", ID: "c"}})
	node.settle()

	var storage uint64
	node.ok(node.at("/x/f", func(_ *Tx, inode *schema.Inode) nfsstatus.Status {
		storage = uint64(inode.Ino)
		return nfsstatus.OK
	}))
	node.unlink("/x/f")
	want := node.list("/clone")
	rebuild(t, other, node)

	node.mem.FlipObject(storage, 3*content.BlockBytes, 0)
	if damaged := scrubAll(t, node.v); !slices.Equal(damaged, []content.Range{{File: storage, First: 3, End: 4}}) {
		t.Fatalf("the scrub finds %v, want block 3 of file %d", damaged, storage)
	}
	got, err := node.v.Holders(t.Context(), scrubAll(t, node.v))
	if err != nil || got[schema.Ino(storage)] != "/clone/f, snapshots of /x" {
		t.Errorf("the block is held by %v (error %v), want /clone/f and snapshots of /x", got, err)
	}

	options := snapdiff.SendOptions{Path: "/x", Target: named("s").ID}
	ignore := func([]snapdiff.Change, []byte) error { return nil }
	if _, ok := errors.AsType[*filedata.BlockError](node.v.Send(t.Context(), options, ignore)); !ok {
		t.Error("a damaged block was sent")
	}

	options.Repair = func(_ context.Context, e *filedata.BlockError) error {
		take := func(blocks *content.Blocks) error {
			_, err := node.v.Blocks.Take(blocks)
			return err
		}
		_, err := other.v.Blocks.Supply(e.Ranges(), take)
		return err
	}
	check(t, node.v.Send(t.Context(), options, ignore))
	node.wantListed("the clone", node.list("/clone"), want)
}

func TestCloneWaitsForSpace(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	node.ok(node.put("/x/f", 0, noise(1, 2*content.BlockBytes)))
	node.snapshot("/x", "s")

	node.run(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "s", To: "/clone", ID: "c"}})
	node.refuses(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "s", To: "/x", ID: "d"}}, cause.Conflict,
		"not empty")
	err := node.exec(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: "s"}})
	if !errors.Is(err, cause.Busy) {
		t.Errorf("deleting the source of a clone in progress: got %v, want Busy", err)
	}

	node.room.Full = true
	err = node.execEntry(EntryWork, nil)
	if transfer := node.dataset("/clone").Transfer; !errors.Is(err, cause.NoSpace) || transfer.Stalled == "" {
		t.Errorf("on a full disk: got %v and the transfer %+v, want NoSpace and a stalled one", err, transfer)
	} else if status := node.at("/clone/f", nil); status != nfsstatus.ErrDelay {
		t.Errorf("a file of the stalled clone: got %v, want ErrDelay", status)
	}

	node.room.Full = false
	node.settle()
	node.run(dataset.Command{Graft: &dataset.Graft{Path: "/clone", Name: "f", To: "/x/restored"}})
	node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/clone"}})
	node.settle()
	node.wantDiff("/x", "s", "", "added /restored")
	check(t, node.v.CheckRecords())
}

// TestFragmentedClone checks the limit on the work of one entry.
func TestFragmentedClone(t *testing.T) {
	const extents = filedata.RequestExtents + 100
	node := newSite(t)
	node.export("/x")
	node.ok(node.put("/x/src", 0, noise(1, 2*content.BlockBytes)))
	node.ok(node.put("/x/dst", 0, nil))

	clone := func(dst string, to, from, length uint64, partial bool) (count uint64, status nfsstatus.Status) {
		status = node.at(dst, func(tx *Tx, inode *schema.Inode) (status nfsstatus.Status) {
			_, count, status = tx.Files.CloneRange(nil, inode, to, must(t)(lookupPath(tx, "/x/src")), from, length,
				partial)
			return status
		})
		return count, status
	}

	for i := range uint64(extents) {
		_, status := clone("/x/src", (i+2)*content.BlockBytes, 0, content.BlockBytes, false /* partial */)
		node.ok(status)
	}

	if _, status := clone("/x/dst", 0, 0, 0, false /* partial */); status != nfsstatus.ErrNotSupp {
		t.Fatalf("an atomic clone of too many extents: got %v, want ErrNotSupp", status)
	}

	for off := uint64(0); off < (extents+2)*content.BlockBytes; {
		count, status := clone("/x/dst", off, off, 0, true /* partial */)
		node.ok(status)
		off += count
	}

	node.ok(node.at("/x/dst", func(tx *Tx, dst *schema.Inode) nfsstatus.Status {
		for range 3 {
			src := must(t)(lookupPath(tx, "/x/src"))
			_, _, status := tx.Files.CloneRange(nil, dst, 0, src, 0, 0, true /* partial */)
			if status == nfsstatus.ErrDelay {
				return nfsstatus.OK
			}
		}
		return nfsstatus.ErrServerFault // one entry can do unlimited work
	}))

	if all := node.list("/x"); all["/src"].Sum != all["/dst"].Sum {
		t.Errorf("the copy has the checksum %v, want %v", all["/dst"].Sum, all["/src"].Sum)
	}

	node.export()
	node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}})
	node.wantNoLeak()
}

// FuzzBatch checks that no changes can damage the dataset that receives them.
func FuzzBatch(f *testing.F) {
	dir := snapdiff.FileAttr{Type: schema.TypeDir}
	file := snapdiff.FileAttr{
		Type:   schema.TypeFile,
		Size:   9000,
		Xattrs: []schema.Xattr{{Name: "a", Value: []byte("b")}},
	}
	link := func(dir schema.FileID, name string, child schema.FileID) snapdiff.Change {
		return snapdiff.Change{Kind: snapdiff.ChangeLink, ID: dir, Name: name, Child: child}
	}
	tree := []snapdiff.Change{
		{Kind: snapdiff.ChangeInode, ID: 2, Attr: dir}, {Kind: snapdiff.ChangeInode, ID: 3, Attr: dir},
		{Kind: snapdiff.ChangeInode, ID: 4, Attr: file},
		{Kind: snapdiff.ChangeData, ID: 4, Off: 4000, Data: []byte("data")}, link(2, "b", 3), link(3, "f", 4),
	}

	for _, change := range []snapdiff.Change{
		link(schema.RootID, "a", 2),
		link(3, "cycle", 2),
		link(schema.RootID, "twice", 3),
		link(3, "root", schema.RootID),
		link(3, "f", 2),
		link(4, "x", 2),
		link(2, "x", 9),
		{Kind: snapdiff.ChangeInode, ID: 2, Attr: file},
		{Kind: snapdiff.ChangeZero, ID: 4, Off: 1, Len: 9000},
		{Kind: snapdiff.ChangeUnlink, ID: 2, Name: "b"},
		{Kind: snapdiff.ChangeGone, ID: 4},
	} {
		f.Add((&snapdiff.Batch{Path: "/x", Transfer: "t", Changes: append(slices.Clip(tree), change)}).Encode())
	}

	f.Fuzz(func(t *testing.T, payload []byte) {
		node := newSite(t)
		node.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: "t", Mirror: true}})
		for range 2 {
			_ = node.execEntry(EntryReceive, payload) // it may be refused
			check(t, node.v.CheckRecords())
		}

		finish := &dataset.FinishTransfer{Path: "/x", ID: "t", Cursor: node.cursor("/x"), Snapshot: new(named("s"))}
		node.run(dataset.Command{FinishTransfer: finish})
		node.settle()
		check(t, node.v.CheckRecords())

		node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}})
		node.wantNoLeak()
	})
}

// TestEmptiedStorageIsRemoved gives a replica an empty storage by an image, and then removes the
// file.
func TestEmptiedStorageIsRemoved(t *testing.T) {
	node, follower := newSite(t), newSite(t)
	node.export("/x")
	node.ok(node.put("/x/f", 0, noise(1, 2*content.BlockBytes)))
	node.snapshot("/x", "s")
	rebuild(t, follower, node)

	node.ok(node.at("/x/f", func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: new(uint64(0))}, false /* canWrite */))
	}))
	node.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: "s"}})
	node.settle()
	rebuild(t, follower, node)

	node.export()
	node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}})
	node.settle()
	follower.follow(node.log, node.v.Applied())
	follower.wantNoLeak()
}

// TestLargestFileInMirror checks that a storage cannot outgrow the addresses of blocks.
func TestLargestFileInMirror(t *testing.T) {
	node := newSite(t)
	inode := snapdiff.Change{
		Kind: snapdiff.ChangeInode,
		ID:   2,
		Attr: snapdiff.FileAttr{Type: schema.TypeFile, Size: schema.MaxFileBytes},
	}
	data := snapdiff.Change{Kind: snapdiff.ChangeData, ID: 2, Data: noise(1, content.BlockBytes)}
	receive := func(id string, changes ...snapdiff.Change) error {
		return node.patiently(EntryReceive, (&snapdiff.Batch{Path: "/x", Transfer: id, Changes: changes}).Encode())
	}

	node.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: "a", Mirror: true}})
	link := snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: "f", Child: 2}
	check(t, receive("a", inode, data, link))
	node.run(dataset.Command{
		FinishTransfer: &dataset.FinishTransfer{Path: "/x", ID: "a", Cursor: nil, Snapshot: new(named("s"))},
	})

	node.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: "b", Base: named("s").ID}})
	if err := receive("b", data); !errors.Is(err, cause.Conflict) {
		t.Errorf("a write to the largest file after a snapshot: got %v, want Conflict", err)
	}

	inode.Attr.Size = 100
	check(t, receive("b", inode))
	node.fold()
	node.run(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/x", Mirror: false}})
	node.settle()

	check(t, node.v.CheckRecords())
	node.v.View(func(tx *Tx) {
		if inode := must(t)(lookupPath(tx, "/x/f")); inode.Size != schema.MaxFileBytes {
			t.Errorf("the size is %d, want %d", inode.Size, uint64(schema.MaxFileBytes))
		}
	})
}

func TestRollbackOfDeepTree(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	deep := "/x" + strings.Repeat("/d", schema.MaxRenameDepth+2)
	node.ok(node.put(deep+"/moved/f", 0, nil))
	node.snapshot("/x", "s")
	node.ok(node.move(deep+"/moved", "/x/moved"))

	node.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "s", Undo: named("undo")}})
	node.settle()
	node.wantPaths(deep, "/moved", "/moved/f")
}

// TestDestroyUnderCreates adds files to a directory through its handle while it is being deleted.
func TestDestroyUnderCreates(t *testing.T) {
	node := newSite(t)
	node.v.base.StepRecords = 2
	var dir schema.Ino
	for i := range 20 {
		node.ok(node.put(fmt.Sprint("/d/", i), 0, nil))
	}
	node.ok(node.at("/d", func(_ *Tx, inode *schema.Inode) nfsstatus.Status {
		dir = inode.Ino
		return nfsstatus.OK
	}))

	node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/d"}})
	for i := range 10 {
		node.step()
		node.ok(node.on(dir, func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Tree.Mkdir(nil, inode, fmt.Sprint("new", i), namespace.SetAttr{})
		}))
	}
	node.wantNoLeak()
}

// TestDetachedDatasets checks that a nested dataset before its export is added, or after it is
// removed for deletion, affects neither the clients nor the snapshots of the outer export.
func TestDetachedDatasets(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	node.ok(node.put("/x/f", 0, nil))
	node.snapshot("/x", "s")

	closed := func() {
		t.Helper()
		node.export("/x")
		node.settle()
		if status := node.at("/x/clone/f", nil); status != nfsstatus.ErrAccess {
			t.Errorf("a file of the detached dataset, through the outer export: got %v, want ErrAccess", status)
		}
	}

	node.run(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "s", To: "/x/clone", ID: "c"}})
	node.settle()
	closed()

	node.export("/x", "/x/clone")
	node.wantPaths("/x/clone", "/f")
	node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x/clone", Prepare: true}})
	node.wantPaths("/x/clone", "/f")
	closed()

	node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x/clone"}})
	node.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "s", Undo: named("undo")}})
	node.settle()
	node.wantPaths("/x", "/f")
}
