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
func (s *site) put(p string, uid uint32, data []byte) (errno nfsstatus.Status) {
	s.t.Helper()
	return s.at("/", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		names := strings.Split(p[1:], "/")
		for i, name := range names {
			next, errno := tx.Tree.Lookup(nil, n, name)
			if errno == nfsstatus.ErrNoEnt && i < len(names)-1 {
				next, errno = tx.Tree.Mkdir(nil, n, name, namespace.SetAttr{})
			} else if errno == nfsstatus.ErrNoEnt {
				next, errno = tx.Tree.Create(nil, n, name, schema.TypeFile, namespace.CreateAttr{SetAttr: namespace.SetAttr{UID: &uid, GID: &uid}})
			}
			n = next
			if errno != nfsstatus.OK {
				return errno
			}
		}
		return second(tx.Files.Write(nil, n, 0, data))
	})
}

func (s *site) unlink(p string) {
	s.t.Helper()
	s.ok(s.at(path.Dir(p), func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
		return tx.Tree.Remove(nil, dir, path.Base(p), namespace.RemoveAny)
	}))
}

func (s *site) move(from, to string) nfsstatus.Status {
	s.t.Helper()
	return s.at(path.Dir(from), func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
		return tx.Tree.Rename(nil, dir, path.Base(from), must(s.t)(lookupPath(tx, path.Dir(to))), path.Base(to))
	})
}

func (s *site) hardLink(from, to string) {
	s.t.Helper()
	s.ok(s.at(from, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		return tx.Tree.Link(nil, n, must(s.t)(lookupPath(tx, path.Dir(to))), path.Base(to))
	}))
}

func (s *site) dataset(p string) dataset.Info {
	s.t.Helper()
	d, err := s.v.Dataset(p)
	check(s.t, err)
	return d
}

func (s *site) wantPaths(top string, want ...string) {
	s.t.Helper()
	var got []string
	for p := range s.list(top) {
		if p != "" {
			got = append(got, p)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		s.t.Fatalf("%s has %q, want %q", top, got, want)
	}
}

func (s *site) refuses(c dataset.Command, kind error, text string) {
	s.t.Helper()
	if err := s.patiently(EntryDataset, c.Encode()); !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		s.t.Fatalf("%s: %v, want %v with %q", c.Encode(), err, kind, text)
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
		{"the export's bytes", exportfs.Quota{Total: exportfs.Usage{Bytes: schema.InodeCost + 3*(file+schema.NameCost) - 1}}, 7, nfsstatus.ErrNoSpace},
		{"exactly enough", exportfs.Quota{Total: exportfs.Usage{Bytes: schema.InodeCost + 3*(file+schema.NameCost), Files: 4}}, 7, nfsstatus.OK},
		{"the export's files", exportfs.Quota{Total: exportfs.Usage{Files: 3}}, 0, nfsstatus.ErrNoSpace},
		{"a user's bytes", exportfs.Quota{Users: map[uint32]exportfs.Usage{7: {Bytes: 3*file - 1}}}, 7, nfsstatus.ErrDQuot},
		{"another user's", exportfs.Quota{Users: map[uint32]exportfs.Usage{8: {Bytes: 1}}}, 7, nfsstatus.OK},
		{"a group's files", exportfs.Quota{Groups: map[uint32]exportfs.Usage{7: {Files: 2}}}, 7, nfsstatus.ErrDQuot},
		{"each user", exportfs.Quota{EachUser: exportfs.Usage{Files: 2}}, 7, nfsstatus.ErrDQuot},
		{"except root", exportfs.Quota{EachUser: exportfs.Usage{Files: 2}, EachGroup: exportfs.Usage{Files: 2}}, 0, nfsstatus.OK},
		{"an exception", exportfs.Quota{EachUser: exportfs.Usage{Files: 2}, Users: map[uint32]exportfs.Usage{7: {}}}, 7, nfsstatus.OK},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newSite(t)
			s.exportSpecs(schema.ExportSpec{Path: "/x", Quota: tc.quota}, schema.ExportSpec{Path: "/y"})
			s.ok(s.put("/y/other", tc.uid, data))
			s.ok(s.put("/x/a", tc.uid, data))
			s.snapshot("/x", "s") // what it holds does not count
			s.ok(s.put("/x/a", tc.uid, data))
			s.open()
			s.ok(s.put("/x/b", tc.uid, data))
			if got := s.put("/x/c", tc.uid, data); got != tc.want {
				t.Fatalf("the third file gets %v, want %v", got, tc.want)
			}
			s.ok(s.put("/x/a", tc.uid, data))
			s.unlink("/x/a")
			s.ok(s.put("/x/c", tc.uid, data))
			var owners []exportfs.Usage
			check(t, s.v.Owners("/x", func(u schema.OwnerUsage) bool {
				if u.ID == 7 {
					owners = append(owners, u.Usage)
				}
				return true
			}))
			if want := (exportfs.Usage{Bytes: 2 * file, Files: 2}); tc.uid == 7 && !slices.Equal(owners, []exportfs.Usage{want, want}) {
				t.Errorf("the user and the group have %v, want %v", owners, want)
			}
			check(t, s.v.Audit())
		})
	}
}

// TestQuotaCoversEveryGrowth tries each way to take space in a full export.
func TestQuotaCoversEveryGrowth(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	s.ok(s.put("/x/small", 7, []byte("x")))
	s.ok(s.put("/x/large", 7, make([]byte, 3*content.BlockBytes)))
	used := s.dataset("/x").Usage
	s.exportSpecs(schema.ExportSpec{Path: "/x", Quota: exportfs.Quota{Total: exportfs.Usage{Bytes: used.Bytes}, Groups: map[uint32]exportfs.Usage{9: {Bytes: 1}}}})
	for name, op := range map[string]func(tx *Tx, dir, small, large *schema.Inode) nfsstatus.Status{
		"write": func(tx *Tx, _, _, n *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Write(nil, n, n.Size, []byte("x")))
		},
		"allocate": func(tx *Tx, _, _, n *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Allocate(nil, n, n.Size, 1))
		},
		"extend": func(tx *Tx, _, n, _ *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: new(uint64(1000))}, false))
		},
		"xattr": func(tx *Tx, _, n, _ *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetXattr(nil, n, "a", nil, namespace.XattrEither))
		},
		"link": func(tx *Tx, dir, n, _ *schema.Inode) nfsstatus.Status { return tx.Tree.Link(nil, n, dir, "link") },
		"mkdir": func(tx *Tx, dir, _, _ *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.Mkdir(nil, dir, "d", namespace.SetAttr{}))
		},
		"clone": func(tx *Tx, _, dst, src *schema.Inode) nfsstatus.Status {
			_, _, errno := tx.Files.CloneRange(nil, dst, 0, src, 0, 0, false)
			return errno
		},
		"chgrp": func(tx *Tx, _, n, _ *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetAttr(&schema.Cred{UID: 7, GID: 9}, n, namespace.SetAttr{GID: new(uint32(9))}, false))
		},
	} {
		errno := s.at("/x", func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
			return op(tx, dir, must(t)(tx.Tree.Lookup(nil, dir, "small")), must(t)(tx.Tree.Lookup(nil, dir, "large")))
		})
		if got := s.dataset("/x").Usage; (errno != nfsstatus.ErrNoSpace && errno != nfsstatus.ErrDQuot) || got != used {
			t.Errorf("%s: %v, and the usage is %v, was %v", name, errno, got, used)
		}
	}
	s.v.View(func(tx *Tx) {
		if got := tx.ExportStat(exportfs.ID("/x")); got.TotalBytes != used.Bytes || got.AvailBytes != 0 {
			t.Errorf("the statistics are %+v", got)
		}
	})
}

// TestCountingUnderRenames exports existing files, and moves them about while they are counted.
func TestCountingUnderRenames(t *testing.T) {
	for seed := range *seeds {
		s := newSite(t)
		rnd := rand.New(rand.NewPCG(seed, 1))
		s.v.base.StepRecords = 4
		s.export("/")
		var dirs []string
		for i := range 6 {
			dirs = append(dirs, fmt.Sprint("/in/d", i))
			s.ok(s.put(dirs[i]+"/sub/f", 1, []byte("x")))
			s.ok(s.put(dirs[i]+"/sub/deeper/f", 1, []byte("x")))
		}
		for _, step := range []struct {
			exports []string
			files   uint64
		}{{[]string{"/", "/in"}, 1}, {[]string{"/"}, 32}} {
			s.export(step.exports...)
			if err := s.exec(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named("s")}}); !errors.Is(err, cause.Busy) || !s.dataset("/").Counting {
				t.Fatalf("a snapshot while files are counted: %v", err)
			}
			for i := 0; s.v.HasWork(); i++ {
				s.step()
				if i < 20 {
					from, to := pick(rnd, dirs), pick(rnd, dirs)
					s.ok(s.move(from+"/sub", "/in/tmp"))
					s.move(to+"/sub", from+"/sub")
					s.ok(s.move("/in/tmp", to+"/sub"))
				}
			}
			if got := s.dataset("/").Usage.Files; got != step.files {
				t.Fatalf("seed %d, exports %v: / has %d files, want %d", seed, step.exports, got, step.files)
			}
			check(t, s.v.Audit())
		}
	}
}

func TestNestedExports(t *testing.T) {
	s := newSite(t)
	s.export("/out")
	s.ok(s.put("/out/old/f", 0, []byte("x")))
	s.snapshot("/out", "first")
	s.export("/out", "/out/in", "/out/new/in")
	s.ok(s.put("/out/in/private", 0, []byte("x")))
	s.snapshot("/out", "second")
	s.snapshot("/out/in", "inner")
	s.wantPaths("/out/.snapshot/second", "/new", "/old", "/old/f")
	s.refuses(dataset.Command{Rollback: &dataset.Rollback{Path: "/out", Name: "first", Undo: named("undo")}}, cause.Conflict, "/out/new/in")
	s.unlink("/out/old/f")
	s.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/out", Name: "second", Undo: schema.SnapshotSpec{ID: "undo"}}})
	s.settle()
	s.wantPaths("/out", "/in", "/in/private", "/new", "/new/in", "/old", "/old/f")

	// Snapshots keep the extent of their datasets, until they are gone.
	for _, exports := range [][]string{{"/out", "/out/in", "/out/old"}, {"/out"}} {
		if err := s.v.CheckDatasets(exports); !errors.Is(err, cause.Conflict) {
			t.Errorf("exports %v: %v", exports, err)
		}
	}
	s.export("/out", "/out/old")
	s.settle()
	if s.dataset("/out").Problem == "" || s.dataset("/out/in").Problem == "" {
		t.Fatal("no problem is reported")
	}
	if errno := s.at("/out/.snapshot/second/old", nil); errno != nfsstatus.ErrAccess {
		t.Errorf("the snapshot of a directory with its own rules gives %v", errno)
	}
	if errno := s.move("/out/in/private", "/out/public"); errno != nfsstatus.ErrXDev {
		t.Errorf("a file leaves its snapshots: %v", errno)
	}
	s.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/out/in", Name: "inner"}})
	s.settle()
	s.snapshot("/out", "third")
	s.refuses(dataset.Command{Rollback: &dataset.Rollback{Path: "/out", Name: "second", Undo: named("undo2")}}, cause.Conflict, "would remove them")
	s.wantDiff("/out", "second", "third", "added /in", "added /in/private", "added /new/in")
	for _, name := range []string{"first", "second", "third"} {
		s.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/out", Name: name}})
	}
	s.settle()
	if s.dataset("/out").Problem != "" || s.dataset("/out/old").Usage.Files != 2 {
		t.Errorf("in the end: %+v", s.dataset("/out"))
	}
	s.export()
	s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/out"}})
	s.wantNoLeak()
}

func TestHardLinksBetweenExports(t *testing.T) {
	s := newSite(t)
	s.v.base.StepRecords = 2
	for _, p := range []string{"/a/f", "/a/g", "/b/d/x"} {
		s.ok(s.put(p, 0, []byte("x")))
	}
	s.hardLink("/a/f", "/b/d/link")
	s.hardLink("/a/g", "/a/inside")
	s.export("/a", "/b")
	all := dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named("s")}}
	s.refuses(all, cause.Conflict, "is a hard link to a file of another export")
	s.unlink("/b/d/link")
	s.unlink("/a/f")
	s.run(all)
	s.wantPaths("/a/.snapshot/s", "/g", "/inside")
	check(t, s.v.Audit())
}

func TestSnapshotDirectory(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	s.ok(s.put("/x/d/e/f", 7, []byte("old")))
	if errno := s.at("/x/.snapshot", nil); errno != nfsstatus.ErrNoEnt {
		t.Errorf("without snapshots: %v", errno)
	}
	s.ok(s.put("/x/own/.snapshot/mine", 7, nil))
	s.ok(s.at("/x/d", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, n, namespace.SetAttr{Mode: new(uint32(0o700))}, false))
	}))
	s.snapshot("/x", "one")
	s.ok(s.put("/x/later/f", 7, nil))
	s.ok(s.at("/x/d", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, n, namespace.SetAttr{Mode: new(uint32(0o777))}, false))
	}))
	s.snapshot("/x", "two")
	s.wantPaths("/x/later/.snapshot", "/two", "/two/f")
	s.wantPaths("/x/own/.snapshot", "/mine")

	var file *schema.Inode
	s.call(func(tx *Tx) {
		get := func(p string) *schema.Inode { return must(t)(lookupPath(tx, p)) }
		if _, errno := tx.Tree.Lookup(&schema.Cred{UID: 7}, get("/x/d/.snapshot/one"), "e"); errno != nfsstatus.ErrAccess {
			t.Errorf("the permissions of that time give %v", errno)
		}
		file = get("/x/d/.snapshot/one/e/f")
		if ids := []schema.Ino{file.Ino, get("/x/d/e/f").Ino, get("/x/d/.snapshot/two/e/f").Ino}; len(slices.Compact(slices.Sorted(slices.Values(ids)))) != 3 {
			t.Errorf("the file IDs are %x", ids)
		}
		if a, b := get("/x/.snapshot/one/d/e"), get("/x/d/.snapshot/one/e"); a.Gen == b.Gen {
			t.Error("two paths to a directory give the same handle")
		}
		for p, want := range map[string]string{
			"/x/.snapshot/one/d/e/../..": "/x/.snapshot/one", "/x/d/.snapshot/one/e/../..": "/x/d/.snapshot", "/x/.snapshot/one/../..": "/x",
		} {
			if a, b := get(p), get(want); a.Ino != b.Ino || a.Gen != b.Gen {
				t.Errorf("%s is not %s", p, want)
			}
		}
		dir := get("/x/.snapshot/one/d/e")
		for i, errno := range []nfsstatus.Status{
			second(tx.Files.Write(nil, file, 0, []byte("x"))), second(tx.Tree.SetAttr(nil, file, namespace.SetAttr{Mode: new(uint32(0))}, true)),
			second(tx.Tree.SetXattr(nil, file, "a", nil, namespace.XattrEither)), second(tx.Tree.Mkdir(nil, dir, "n", namespace.SetAttr{})), tx.Tree.Remove(nil, dir, "f", namespace.RemoveAny),
			tx.Tree.Rename(nil, dir, "f", get("/x"), "f"), tx.Tree.Remove(nil, get("/x/.snapshot"), "one", namespace.RemoveAny), tx.Tree.MayOpen(nil, file, false, true),
		} {
			if errno != nfsstatus.ErrROFS {
				t.Errorf("change %d of a snapshot gives %v", i, errno)
			}
		}
		if errno := tx.Tree.Link(nil, file, get("/x"), "link"); errno != nfsstatus.ErrXDev {
			t.Errorf("a link to a file of a snapshot gives %v", errno)
		}
	})
	s.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: "one"}})
	if _, errno := s.stat(file.Ino); errno != nfsstatus.ErrStale {
		t.Errorf("after the deletion: %v", errno)
	}
}

// TestSnapshotInodeNumbers checks that two files have one number exactly if they are the same
// version, whichever snapshots come and go.
func TestSnapshotInodeNumbers(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	s.ok(s.put("/x/d/same", 7, []byte("same")))
	s.ok(s.put("/x/d/changed", 7, []byte("-")))
	numbers := map[string]uint64{}
	versions := map[uint64]string{}
	note := func(p, version string) {
		s.ok(s.at(p, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			number := n.Number()
			if was, ok := numbers[version]; (ok && was != number) || (!ok && versions[number] != "") || number >= 1<<53 {
				t.Errorf("%s has the number %x, that of %q; before, it had %x", p, number, versions[number], was)
			}
			if got := tx.Tree.EntryNumber(schema.DirEntry{Ino: n.Ino, Type: n.Type}); got != number {
				t.Errorf("%s has the number %x, but is listed with %x", p, number, got)
			}
			numbers[version], versions[number] = number, version
			return nfsstatus.OK
		}))
	}
	for i := range 6 {
		if i%2 == 0 {
			s.ok(s.at("/x/d/changed", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
				return second(tx.Files.Write(nil, n, 0, []byte{byte(i)}))
			}))
		}
		s.snapshot("/x", fmt.Sprint(i))
		if i > 1 {
			s.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: fmt.Sprint(i - 2)}})
		}
		s.open()
		for j := max(i-1, 0); j <= i; j++ {
			top := fmt.Sprint("/x/.snapshot/", j)
			note(top+"/d/same", "same")
			note(top+"/d/changed", fmt.Sprint("changed ", j/2))
			for _, p := range []string{top, top + "/d", "/x", "/x/d", "/x/d/same", "/x/d/changed", "/x/.snapshot", "/x/d/.snapshot"} {
				note(p, p)
			}
		}
	}
}

func TestJobSnapshotsAreInvisible(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	s.ok(s.put("/x/f", 7, []byte("secret")))
	attributes := func(p string) (got schema.Inode) {
		s.ok(s.at(p, func(_ *Tx, n *schema.Inode) nfsstatus.Status { got = *n; return nfsstatus.OK }))
		got.View = nil
		return got
	}
	take := func(name, owner string) {
		s.run(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: name, ID: name, Owner: owner}}})
	}
	root := attributes("/x")
	take("backup", "backup:job")
	if errno := s.at("/x/.snapshot", nil); errno != nfsstatus.ErrNoEnt || attributes("/x") != root {
		t.Errorf("a backup has changed the export's directory, or made .snapshot: %v", errno)
	}
	take("hourly", schema.ScheduleOwner+"hourly")
	if attributes("/x").Change == root.Change {
		t.Error("clients go on believing that there is no .snapshot")
	}
	listing := attributes("/x/.snapshot")
	take("mirror", schema.MirrorOwner)
	s.wantPaths("/x/.snapshot", "/hourly", "/hourly/f")
	if errno := s.at("/x/.snapshot/backup", nil); errno != nfsstatus.ErrNoEnt || attributes("/x/.snapshot") != listing {
		t.Errorf("a job has changed .snapshot, or is found in it: %v", errno)
	}
	for number, want := range []nfsstatus.Status{nfsstatus.ErrStale, nfsstatus.OK, nfsstatus.ErrStale} {
		if _, errno := s.stat(schema.VirtualIno(uint32(number+1), attributes("/x/f").Ino)); errno != want {
			t.Errorf("a handle for snapshot %d: %v, want %v", number+1, errno, want)
		}
	}
}

func TestSnapshotLinkCounts(t *testing.T) {
	s := newSite(t)
	s.export("/x", "/x/d/nested")
	s.snapshot("/x", "without")
	s.ok(s.put("/x/d/back/f", 7, nil))
	s.snapshot("/x", "with")
	s.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "without", Undo: schema.SnapshotSpec{ID: "undo"}}})
	s.settle()
	s.snapshot("/x", "between")
	s.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "with", Undo: schema.SnapshotSpec{ID: "redo"}}})
	s.settle()
	s.ok(s.put("/x/late/f", 7, nil))
	s.snapshot("/x", "last")
	s.ok(s.put("/x/new/f", 7, nil))
	s.open()
	for p, want := range map[string]uint32{
		"/x/.snapshot": 4, "/x/d/back/.snapshot": 2, "/x/late/.snapshot": 1, "/x/new/.snapshot": 0, "/x/.snapshot/without/d": 0, "/x/d/.snapshot/with": 1,
	} {
		s.ok(s.at(p, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			var entries uint32
			_, errno := tx.Tree.ReadDir(n, 0, func(schema.DirEntry) bool { entries++; return true })
			if entries != want || n.Nlink != 2+want {
				t.Errorf("%s has %d subdirectories and %d links, want %d and 2 more", p, entries, n.Nlink, want)
			}
			return errno
		}))
	}
}

func TestSnapshotLock(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	s.snapshot("/x", "s")
	s.snapshot("/x", "s") // a repetition
	s.refuses(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "other"}}}, cause.Conflict, "already has")
	s.refuses(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named("a/b")}}, cause.Invalid, "not a valid snapshot name")
	s.run(dataset.Command{LockSnapshot: &dataset.LockSnapshot{Path: "/x", Name: "s", Until: 50}})
	s.open()
	s.export()
	s.refuses(dataset.Command{LockSnapshot: &dataset.LockSnapshot{Path: "/x", Name: "s", Until: 49}}, cause.Conflict, "cannot be shortened")
	s.refuses(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: "s"}}, cause.Conflict, "locked until")
	s.refuses(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}}, cause.Conflict, "locked until")
	s.run(dataset.Command{Unlock: &dataset.Unlock{Paths: []string{"/x"}, Now: 49}})
	s.refuses(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}}, cause.Conflict, "locked until")
	s.run(dataset.Command{Unlock: &dataset.Unlock{Paths: []string{"/x"}, Now: 50}})
	s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}})
	s.wantNoLeak()
}

// TestSnapshotSpace checks that the listed space is what a deletion frees, also on a full disk.
func TestSnapshotSpace(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	for i, name := range []string{"a", "b", "c"} {
		s.ok(s.put("/x/long", 0, noise(1, 100*content.BlockBytes)[:(3-i)*30*content.BlockBytes]))
		s.ok(s.put("/x/"+name, 0, noise(2, (i+1)*10*content.BlockBytes)))
		s.snapshot("/x", name)
		s.unlink("/x/" + name)
	}
	s.room.Full = true
	if errno := s.put("/x/long", 0, []byte("x")); errno != nfsstatus.ErrNoSpace {
		t.Errorf("overwriting a snapshot's block on a full disk gives %v", errno)
	}
	if errno := s.at("/x/long", func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Files.Deallocate(nil, n, 1, 1)) }); errno != nfsstatus.ErrNoSpace {
		t.Errorf("zeroing a part of it gives %v", errno)
	}
	s.unlink("/x/long")
	for _, i := range []int{1, 0, 0} {
		all, err := s.v.Snapshots("/x")
		check(t, err)
		if total := s.dataset("/x").SnapshotBytes; all[len(all)-1].CumulativeBytes != total {
			t.Errorf("all snapshots hold %d bytes, but the list is %+v", total, all)
		}
		before, _ := s.v.Usage()
		s.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: all[i].Name}})
		s.settle()
		// The remnants of files go too, which no snapshot is charged for.
		if after, _ := s.v.Usage(); before-after-all[i].UniqueBytes > 2*schema.InodeCost {
			t.Errorf("deleting %+v has freed %d bytes", all[i], before-after)
		}
	}
	s.sweep()
	if s.hostBytes() != 0 {
		t.Errorf("the host keeps %d bytes", s.hostBytes())
	}
}

func (s *site) wantDiff(p, from, to string, want ...string) {
	s.t.Helper()
	found, more, err := s.v.Diff(s.t.Context(), p, from, to, 100)
	var got []string
	for _, d := range found {
		got = append(got, strings.TrimSpace(fmt.Sprint(d.Kind, " ", d.Path, " ", d.OldPath)))
	}
	if diff := cmp.Diff(want, got); diff != "" || more || err != nil {
		s.t.Errorf("from %q to %q: more %t, %v (-want +got):\n%s", from, to, more, err, diff)
	}
}

func TestDiff(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	for _, p := range []string{"/x/same", "/x/d/e/changed", "/x/d/moved", "/x/gone/f", "/x/linked"} {
		s.ok(s.put(p, 0, noise(1, 2*content.BlockBytes)))
	}
	s.hardLink("/x/linked", "/x/d/link")
	s.snapshot("/x", "a")
	s.ok(s.put("/x/d/e/changed", 0, []byte("x")))
	s.ok(s.put("/x/linked", 0, []byte("x")))
	s.ok(s.put("/x/d/new", 0, nil))
	s.ok(s.move("/x/d/moved", "/x/here"))
	s.unlink("/x/gone/f")
	s.unlink("/x/gone")
	want := []string{"modified /d/e/changed", "modified /d/link", "added /d/new", "removed /gone", "removed /gone/f", "renamed /here /d/moved", "modified /linked"}
	s.wantDiff("/x", "a", "", want...)
	s.snapshot("/x", "b")
	s.fold()
	s.wantDiff("/x", "a", "b", want...)
	s.wantDiff("/x", "b", "")
	if found, more, err := s.v.Diff(t.Context(), "/x", "a", "b", 2); len(found) != 2 || !more || err != nil {
		t.Errorf("with a limit: %v, %t, %v", found, more, err)
	}
	s.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "a", Undo: schema.SnapshotSpec{ID: "undo"}}})
	s.settle()
	s.wantDiff("/x", "a", "")
}

// mirrorTo transfers the changes from base to target, and returns before the end if stop says so.
func (s *site) mirrorTo(to *site, base, target string, stop func() bool) {
	s.t.Helper()
	o := snapdiff.SendOptions{Path: "/x", Target: named(target).ID}
	id := "to-" + target
	if base != "" {
		o.Base = named(base).ID
	}
	to.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: id, Base: o.Base, Mirror: true}})
	if err := send(s, o, to, "/x", id, stop); !errors.Is(err, errInterrupted) {
		check(s.t, err)
		to.run(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/x", ID: id, Cursor: to.cursor("/x"), Snapshot: new(named(target))}})
		to.settle()
	}
}

// TestMirrorIsReversed promotes a mirror in the middle of a transfer, and then makes its source
// follow it.
func TestMirrorIsReversed(t *testing.T) {
	a, b := newSite(t), newSite(t)
	b.random = 1 << 40
	a.export("/x")
	a.ok(a.put("/x/d/large", 0, noise(1, 200*content.BlockBytes)))
	a.ok(a.put("/x/removed", 0, noise(2, 200*content.BlockBytes)))
	a.snapshot("/x", "common")
	a.mirrorTo(b, "", "common", nil)
	b.export("/x")
	if errno := b.put("/x/new", 0, nil); errno != nfsstatus.ErrROFS {
		t.Errorf("a mirror gives %v", errno)
	}
	a.unlink("/x/removed")
	a.ok(a.put("/x/lost", 0, noise(3, 300*content.BlockBytes)))
	a.snapshot("/x", "late")
	a.mirrorTo(b, "common", "late", func() bool { return true })
	b.run(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/x", Mirror: false}})
	b.settle()
	b.wantPaths("/x", "/d", "/d/large", "/removed")

	b.ok(b.put("/x/d/large", 0, []byte("changed")))
	b.ok(b.put("/x/d/new", 0, []byte("new")))
	b.snapshot("/x", "back")
	a.run(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/x", Mirror: true}})
	a.refuses(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: "t", Base: named("common").ID}}, cause.Conflict, "is not at the snapshot")
	a.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "common", Undo: named("diverged")}})
	a.settle()
	before := len(a.log)
	b.mirrorTo(a, "common", "back", nil)
	sent := 0
	for _, e := range a.log[before:] {
		sent += len(e.entry)
	}
	a.wantListed("the former source", plain(a.list("/x"), true), plain(b.list("/x"), true))
	if sent > 3*content.BlockBytes {
		t.Errorf("the reversal took %d bytes", sent)
	}
	a.wantPaths("/x/.snapshot/diverged", "/d", "/d/large", "/lost")
	check(t, errors.Join(a.v.Audit(), b.v.Audit()))
}

// TestSharedBlocksAreRepaired damages blocks that only a snapshot and a clone of a removed file
// have.
func TestSharedBlocksAreRepaired(t *testing.T) {
	s, other := newSite(t), newSite(t)
	s.export("/x")
	s.ok(s.put("/x/f", 0, noise(1, 8*content.BlockBytes)))
	s.snapshot("/x", "s")
	s.run(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "s", To: "/clone", ID: "c"}})
	s.settle()
	var storage uint64
	s.ok(s.at("/x/f", func(_ *Tx, n *schema.Inode) nfsstatus.Status { storage = uint64(n.Ino); return nfsstatus.OK }))
	s.unlink("/x/f")
	want := s.list("/clone")
	rebuild(t, other, s)
	s.mem.FlipObject(storage, 3*content.BlockBytes, 0)
	if damaged := scrubAll(t, s.v); !slices.Equal(damaged, []content.Range{{File: storage, First: 3, End: 4}}) {
		t.Fatalf("the scrub finds %v", damaged)
	}
	if got, err := s.v.Holders(t.Context(), scrubAll(t, s.v)); err != nil || got[schema.Ino(storage)] != "/clone/f, snapshots of /x" {
		t.Errorf("the block is held by %v: %v", got, err)
	}
	o := snapdiff.SendOptions{Path: "/x", Target: named("s").ID}
	ignore := func([]snapdiff.Change, []byte) error { return nil }
	if _, ok := errors.AsType[*filedata.BlockError](s.v.Send(t.Context(), o, ignore)); !ok {
		t.Error("a damaged block was sent")
	}
	o.Repair = func(_ context.Context, e *filedata.BlockError) error {
		_, err := other.v.Blocks.Supply(e.Ranges(), func(b *content.Blocks) error { _, err := s.v.Blocks.Take(b); return err })
		return err
	}
	check(t, s.v.Send(t.Context(), o, ignore))
	s.wantListed("the clone", s.list("/clone"), want)
}

func TestCloneWaitsForSpace(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	s.ok(s.put("/x/f", 0, noise(1, 2*content.BlockBytes)))
	s.snapshot("/x", "s")
	s.run(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "s", To: "/clone", ID: "c"}})
	s.refuses(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "s", To: "/x", ID: "d"}}, cause.Conflict, "not empty")
	if err := s.exec(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: "s"}}); !errors.Is(err, cause.Busy) {
		t.Errorf("deleting the source gives %v", err)
	}
	s.room.Full = true
	if err := s.execEntry(EntryWork, nil); !errors.Is(err, cause.NoSpace) || s.dataset("/clone").Transfer.Stalled == "" || s.at("/clone/f", nil) != nfsstatus.ErrDelay {
		t.Errorf("on a full disk: %v", err)
	}
	s.room.Full = false
	s.settle()
	s.run(dataset.Command{Graft: &dataset.Graft{Path: "/clone", Name: "f", To: "/x/restored"}})
	s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/clone"}})
	s.settle()
	s.wantDiff("/x", "s", "", "added /restored")
	check(t, s.v.Audit())
}

// TestFragmentedClone checks the limit on the work of one entry.
func TestFragmentedClone(t *testing.T) {
	const extents = filedata.RequestExtents + 100
	s := newSite(t)
	s.export("/x")
	s.ok(s.put("/x/src", 0, noise(1, 2*content.BlockBytes)))
	s.ok(s.put("/x/dst", 0, nil))
	clone := func(dst string, to, from, length uint64, partial bool) (count uint64, errno nfsstatus.Status) {
		errno = s.at(dst, func(tx *Tx, n *schema.Inode) (errno nfsstatus.Status) {
			_, count, errno = tx.Files.CloneRange(nil, n, to, must(t)(lookupPath(tx, "/x/src")), from, length, partial)
			return errno
		})
		return count, errno
	}
	for i := range uint64(extents) {
		_, errno := clone("/x/src", (i+2)*content.BlockBytes, 0, content.BlockBytes, false)
		s.ok(errno)
	}
	if _, errno := clone("/x/dst", 0, 0, 0, false); errno != nfsstatus.ErrNotSupp {
		t.Fatalf("an atomic clone gives %v", errno)
	}
	for off := uint64(0); off < (extents+2)*content.BlockBytes; {
		count, errno := clone("/x/dst", off, off, 0, true)
		s.ok(errno)
		off += count
	}
	s.ok(s.at("/x/dst", func(tx *Tx, dst *schema.Inode) nfsstatus.Status {
		for range 3 {
			if _, _, errno := tx.Files.CloneRange(nil, dst, 0, must(t)(lookupPath(tx, "/x/src")), 0, 0, true); errno == nfsstatus.ErrDelay {
				return nfsstatus.OK
			}
		}
		return nfsstatus.ErrServerFault // one entry can do unlimited work
	}))
	if all := s.list("/x"); all["/src"].Sum != all["/dst"].Sum {
		t.Error("the copy differs")
	}
	s.export()
	s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}})
	s.wantNoLeak()
}

// FuzzBatch checks that no changes can damage the dataset that receives them.
func FuzzBatch(f *testing.F) {
	dir := snapdiff.FileAttr{Type: schema.TypeDir}
	file := snapdiff.FileAttr{Type: schema.TypeFile, Size: 9000, Xattrs: []schema.Xattr{{Name: "a", Value: []byte("b")}}}
	link := func(dir schema.FileID, name string, child schema.FileID) snapdiff.Change {
		return snapdiff.Change{Kind: snapdiff.ChangeLink, ID: dir, Name: name, Child: child}
	}
	tree := []snapdiff.Change{
		{Kind: snapdiff.ChangeInode, ID: 2, Attr: dir}, {Kind: snapdiff.ChangeInode, ID: 3, Attr: dir}, {Kind: snapdiff.ChangeInode, ID: 4, Attr: file},
		{Kind: snapdiff.ChangeData, ID: 4, Off: 4000, Data: []byte("data")}, link(2, "b", 3), link(3, "f", 4),
	}
	for _, c := range []snapdiff.Change{
		link(schema.RootID, "a", 2), link(3, "cycle", 2), link(schema.RootID, "twice", 3), link(3, "root", schema.RootID), link(3, "f", 2), link(4, "x", 2), link(2, "x", 9),
		{Kind: snapdiff.ChangeInode, ID: 2, Attr: file}, {Kind: snapdiff.ChangeZero, ID: 4, Off: 1, Len: 9000}, {Kind: snapdiff.ChangeUnlink, ID: 2, Name: "b"}, {Kind: snapdiff.ChangeGone, ID: 4},
	} {
		f.Add((&snapdiff.Batch{Path: "/x", Transfer: "t", Changes: append(slices.Clip(tree), c)}).Encode())
	}
	f.Fuzz(func(t *testing.T, payload []byte) {
		s := newSite(t)
		s.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: "t", Mirror: true}})
		for range 2 {
			_ = s.execEntry(EntryReceive, payload) // it may be refused
			check(t, s.v.Audit())
		}
		s.run(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/x", ID: "t", Cursor: s.cursor("/x"), Snapshot: new(named("s"))}})
		s.settle()
		check(t, s.v.Audit())
		s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}})
		s.wantNoLeak()
	})
}

// TestEmptiedStorageIsRemoved gives a replica an empty storage by an image, and then removes the
// file.
func TestEmptiedStorageIsRemoved(t *testing.T) {
	s, follower := newSite(t), newSite(t)
	s.export("/x")
	s.ok(s.put("/x/f", 0, noise(1, 2*content.BlockBytes)))
	s.snapshot("/x", "s")
	rebuild(t, follower, s)
	s.ok(s.at("/x/f", func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: new(uint64(0))}, false))
	}))
	s.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/x", Name: "s"}})
	s.settle()
	rebuild(t, follower, s)
	s.export()
	s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x"}})
	s.settle()
	follower.follow(s.log, s.v.Applied())
	follower.wantNoLeak()
}

// TestLargestFileInMirror checks that a storage cannot outgrow the addresses of blocks.
func TestLargestFileInMirror(t *testing.T) {
	s := newSite(t)
	inode := snapdiff.Change{Kind: snapdiff.ChangeInode, ID: 2, Attr: snapdiff.FileAttr{Type: schema.TypeFile, Size: schema.MaxFileBytes}}
	data := snapdiff.Change{Kind: snapdiff.ChangeData, ID: 2, Data: noise(1, content.BlockBytes)}
	receive := func(id string, changes ...snapdiff.Change) error {
		return s.patiently(EntryReceive, (&snapdiff.Batch{Path: "/x", Transfer: id, Changes: changes}).Encode())
	}
	s.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: "a", Mirror: true}})
	check(t, receive("a", inode, data, snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: "f", Child: 2}))
	s.run(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/x", ID: "a", Cursor: nil, Snapshot: new(named("s"))}})
	s.run(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/x", ID: "b", Base: named("s").ID}})
	if err := receive("b", data); !errors.Is(err, cause.Conflict) {
		t.Errorf("a write gives %v", err)
	}
	inode.Attr.Size = 100
	check(t, receive("b", inode))
	s.fold()
	s.run(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/x", Mirror: false}})
	s.settle()
	check(t, s.v.Audit())
	s.v.View(func(tx *Tx) {
		if n := must(t)(lookupPath(tx, "/x/f")); n.Size != schema.MaxFileBytes {
			t.Errorf("the size is %d", n.Size)
		}
	})
}

func TestRollbackOfDeepTree(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	deep := "/x" + strings.Repeat("/d", schema.MaxRenameDepth+2)
	s.ok(s.put(deep+"/moved/f", 0, nil))
	s.snapshot("/x", "s")
	s.ok(s.move(deep+"/moved", "/x/moved"))
	s.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "s", Undo: named("undo")}})
	s.settle()
	s.wantPaths(deep, "/moved", "/moved/f")
}

// TestDestroyUnderCreates adds files to a directory through its handle while it is being deleted.
func TestDestroyUnderCreates(t *testing.T) {
	s := newSite(t)
	s.v.base.StepRecords = 2
	var dir schema.Ino
	for i := range 20 {
		s.ok(s.put(fmt.Sprint("/d/", i), 0, nil))
	}
	s.ok(s.at("/d", func(_ *Tx, n *schema.Inode) nfsstatus.Status { dir = n.Ino; return nfsstatus.OK }))
	s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/d"}})
	for i := range 10 {
		s.step()
		s.ok(s.on(dir, func(tx *Tx, n *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Tree.Mkdir(nil, n, fmt.Sprint("new", i), namespace.SetAttr{})
		}))
	}
	s.wantNoLeak()
}

// TestDetachedDatasets checks that a nested dataset before its export is added, or after it is
// removed for deletion, affects neither the clients nor the snapshots of the outer export.
func TestDetachedDatasets(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	s.ok(s.put("/x/f", 0, nil))
	s.snapshot("/x", "s")
	closed := func() {
		t.Helper()
		s.export("/x")
		s.settle()
		if s.at("/x/clone/f", nil) != nfsstatus.ErrAccess {
			t.Error("the clients of the outer export can reach its files")
		}
	}
	s.run(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "s", To: "/x/clone", ID: "c"}})
	s.settle()
	closed()
	s.export("/x", "/x/clone")
	s.wantPaths("/x/clone", "/f")
	s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x/clone", Prepare: true}})
	s.wantPaths("/x/clone", "/f")
	closed()
	s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x/clone"}})
	s.run(dataset.Command{Rollback: &dataset.Rollback{Path: "/x", Name: "s", Undo: named("undo")}})
	s.settle()
	s.wantPaths("/x", "/f")
}
