package copier

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsclient"
)

// change makes a random change below /srv. It leaves the way to the nested export alone.
func (w *world) change() {
	var dirs, all []string
	nodes := map[string]*node{}
	each(w.mkdir("/srv"), "/srv", func(at string, n *node) {
		nodes[at] = n
		if n.entries != nil {
			dirs = append(dirs, at)
		}
		if !strings.HasPrefix("/srv/x/inner/", at+"/") && path.Base(at) != "keep" {
			all = append(all, at)
		}
	})
	into, name := dirs[w.rand.IntN(len(dirs))], fmt.Sprint("n", w.rand.IntN(5))
	dir, kind := nodes[into], w.rand.IntN(16)
	size := []int{0, 100, 5000, 70_000, 2<<20 + 1}[min(w.rand.IntN(5), w.rand.IntN(8))]
	if kind >= 7 && len(all) == 0 {
		return
	}
	var at string
	if kind >= 7 {
		at = all[w.rand.IntN(len(all))]
	}
	switch n := nodes[at]; {
	case kind < 3:
		w.put(path.Join(into, name), w.random(size))
	case kind < 5:
		w.link(dir, name, w.newNode(nfsclient.TypeDir))
	case kind == 5:
		n = w.link(dir, name, w.newNode(nfsclient.TypeLink))
		n.data = fmt.Append(nil, size)
		w.touch(n)
	case kind == 6:
		w.link(dir, name, w.newNode(nfsclient.FileType(schema.TypeChar))).Rdev = w.rand.Uint64()
	case kind == 7:
		w.unlink(nodes[path.Dir(at)], path.Base(at))
	case kind < 11 && !strings.HasPrefix(into+"/", at+"/") && !exportfs.IsBelow(at, path.Join(into, name)):
		w.rename(nodes[path.Dir(at)], path.Base(at), dir, name)
	case kind == 11 && n.entries == nil && dir.entries[name] == nil:
		w.link(dir, name, n)
	case kind == 12 && n.Type <= nfsclient.TypeDir:
		n.Mode, n.UID, n.extras.Xattrs = w.rand.Uint32N(0o10000), w.rand.Uint32(), map[string][]byte{"x": w.random(9)}
		w.touch(n)
	case n.Type == nfsclient.TypeFile:
		n.data = append(n.data, make([]byte, size)...)[:[]int{size, len(n.data)}[kind&1]]
		if part := n.data[w.rand.IntN(len(n.data)+1):]; kind == 13 {
			clear(part)
		} else {
			copy(part, w.random(3000))
		}
		w.touch(n)
	}
}

var errCut = errors.New("the leadership has ended")

// cutAfter makes all entries fail after some more.
func (w *world) cutAfter(entries int) {
	w.onBatch = func() error {
		entries--
		if entries < 0 {
			return errCut
		}
		return nil
	}
}

// TestRandomChanges changes the files between and during passes, some of which are interrupted.
func TestRandomChanges(t *testing.T) {
	for _, versions := range []string{"3 and 4", "3", "4"} {
		t.Run(versions, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, "/srv", "/srv/x/inner")
				w.noV3 = versions == "4"
				w.noV4 = versions == "3"
				w.put("/srv/keep", nil)
				w.put("/srv/x/inner/keep", nil)
				for round := range 40 {
					w.tick = []time.Duration{time.Millisecond, time.Second}[round/20]
					for range w.rand.IntN(3) {
						for range w.rand.IntN(25) {
							w.change()
						}
						time.Sleep(time.Duration(w.rand.IntN(3)) * 1500 * time.Millisecond)
						w.cutAfter(w.rand.IntN(60))
						w.onCall = func() {
							if w.rand.IntN(10) == 0 {
								w.change()
							}
						}
						if _, err := w.try(api.CopyRequest{}); !errors.Is(err, errCut) {
							must(t, err)
						}
						must(t, w.v.Audit())
					}
					w.onCall = nil
					w.onBatch = nil
					w.pass()
					w.same("/srv")
					if res := w.pass(); res.Changed+res.Changing > 0 {
						t.Fatalf("a further pass found changes: %+v", res)
					}
				}
				w.checkHandles()
			})
		})
	}
}

// checkHandles switches, and checks that each old handle leads to its file, under the rules of the
// innermost export.
func (w *world) checkHandles() {
	c := dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: *w.v.Predecessor().Server, Switch: true}}
	must(w.t, volume.Outcome(w.apply(volume.EntryDataset, c.Encode())))
	each(w.root, "/", func(at string, n *node) {
		var ways []string
		export := ""
		for _, e := range w.spec.ExportPaths() {
			if at == e || exportfs.IsBelow(at, e) {
				export, ways = e, append(ways, e)
			}
		}
		if w.noV3 {
			ways = nil
		}
		if !w.noV4 {
			ways = append(ways, "4")
		}
		for _, way := range ways {
			own, err := w.v.Translate([]byte(handleOf(way, n)))
			must(w.t, err)
			if own == nil {
				w.t.Fatalf("the handle of %s by way of %s is unknown", at, way)
			}
			if got := volume.TargetOf(own); export != "" && (n.Nlink == 1 || n.entries != nil) && (got.Ino != w.find(at).Ino || got.Export != exportfs.ID(export)) {
				w.t.Fatalf("the handle of %s by way of %s leads to %+v", at, way, got)
			}
		}
	})
	if _, err := w.try(api.CopyRequest{}); err == nil {
		w.t.Fatal("a pass ran after the switch")
	}
}

func TestOnlyChangesAreCopied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv")
		time.Sleep(time.Millisecond) // whole seconds would look like coarse timestamps
		big := w.put("/srv/a/b/big", w.random(5<<20))
		w.put("/srv/c/sparse", append(make([]byte, 40<<20), 1))
		w.link(w.mkdir("/srv/c"), "link", w.put("/srv/a/small", w.random(10)))
		expect := func(what string, read, written uint64) {
			t.Helper()
			time.Sleep(time.Minute)
			if res := w.pass(); res.ReadBytes != read || res.WrittenBytes != written || len(res.Problems) > 0 {
				t.Fatalf("after %s: %+v, want %d bytes read and %d written", what, res, read, written)
			}
			w.same("/srv")
		}
		expect("the start", 6<<20+11, 5<<20+11)
		if w.find("/srv/c/link").Ino != w.find("/srv/a/small").Ino || w.find("/srv/c/sparse").Used > 4096 {
			t.Fatal("a hard link or a hole was lost")
		}
		top := w.mkdir("/srv")
		time.Sleep(time.Second)
		w.rename(top, "a", top, "t")
		w.rename(top, "c", top, "a")
		w.rename(top.entries["t"], "b", top, "c")
		w.rename(top, "t", top.entries["c"], "upside down")
		expect("renames", 0, 0)
		big.data[3<<20]++
		w.touch(big)
		if res, err := w.try(api.CopyRequest{DryRun: true}); err != nil || res.Changed != 1 || res.ReadBytes != 5<<20 {
			t.Fatalf("dry run: %+v, %v", res, err)
		}
		expect("a write", 5<<20, 4096)
	})
}

func TestHugeFileIsResumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv")
		w.noV4 = true
		data := make([]byte, (stampChunks+20)*chunkBytes)
		for at := 0; at < len(data); at += chunkBytes {
			data[at] = 1
		}
		w.put("/srv/huge", data)
		w.onBatch = func() error {
			if n, _, _ := w.v.Target("/srv").Lookup(schema.RootID, "huge"); n != nil && stampOf(n).left < 20*chunkBytes {
				return errCut
			}
			return nil
		}
		began := time.Now()
		if _, err := w.try(api.CopyRequest{Rate: chunkBytes}); !errors.Is(err, errCut) || time.Since(began) < stampChunks*time.Second {
			t.Fatalf("%v after %v", err, time.Since(began))
		}
		w.onBatch = nil
		if res := w.pass(); res.ReadBytes != 19*chunkBytes {
			t.Fatalf("%+v", res)
		}
		w.same("/srv")
	})
}

// TestChangeWithinOneTick changes a file after it was read, and leaves its attributes the same.
func TestChangeWithinOneTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv")
		w.tick = time.Second
		n := w.put("/srv/f", []byte("old"))
		w.pass()
		was := n.Ctime
		n.data = []byte("new")
		w.touch(n)
		if n.Ctime != was {
			t.Fatal("the tick has passed")
		}
		time.Sleep(time.Hour)
		if res := w.pass(); res.Changed != 1 {
			t.Fatalf("%+v", res)
		}
		w.same("/srv")
		if res := w.pass(); res.ReadBytes != 0 {
			t.Fatalf("it is read again and again: %+v", res)
		}
	})
}

// problems returns the first word of the reason for each path.
func problems(res api.CopyResult) map[string]string {
	all := map[string]string{}
	for _, p := range res.Problems {
		for _, at := range p.Paths {
			all[at] = strings.Fields(p.Reason)[0]
		}
	}
	return all
}

func TestProblemsAreListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv", "/srv/inner")
		w.repeat = true
		top := w.mkdir("/srv")
		kept := w.put("/srv/private/kept", []byte("x"))
		w.pass()
		w.mkdir("/srv/private").denied = true
		w.put("/srv/secret", []byte("x")).denied = true
		w.link(w.mkdir("/srv/loop"), "up", top)
		w.link(w.mkdir("/srv/loop"), "self", w.mkdir("/srv/loop"))
		w.link(top, "a/b", kept)
		w.link(top, "..", w.root)
		w.link(top, "empty", w.newNode(nfsclient.TypeLink))
		w.link(top, "odd", w.newNode(9))
		w.put("/srv/.snapshot/old", nil)
		w.put("/srv/loop/.zfs/mine", nil)
		w.put("/srv/latin1/f", []byte("x"))
		w.mkdir("/srv/latin1").noV3 = true
		w.put("/srv/short", []byte("x")).Size++
		w.mkdir("/srv/inner").noACL = true
		w.mkdir("/srv/inner").Mode++
		w.put("/srv/mounted/f", nil)
		w.mkdir("/srv/mounted").FSID[0]++
		w.put("/srv/xattr", nil).extras.Xattrs = map[string][]byte{"x": make([]byte, 1<<17)}
		want := map[string]string{
			"/srv/private": "missing", "/srv/secret": "missing", "/srv/loop/up": "left", "/srv/loop/self": "left", "/srv/a/b": "left", "/srv/..": "left",
			"/srv/empty": "left", "/srv/odd": "left", "/srv/mounted": "left", "/srv/xattr": "without",
			"/srv/loop/.zfs": "left", "/srv/latin1": "stale", "/srv/latin1/f": "stale", "/srv/short": "missing", "/srv/inner": "without",
		}
		for pass := range 2 {
			res := w.pass()
			if got := problems(res); !maps.Equal(got, want) || res.Unread() < 3 || (pass > 0 && res.Changed+res.Changing > 0) {
				t.Fatalf("pass %d: %+v", pass, res)
			}
		}
		if w.find("/srv/secret") != nil || w.find("/srv/private/kept") == nil || w.find("/srv/latin1/f") == nil || w.find("/srv/.snapshot/old") != nil || w.find("/srv/mounted").Entries > 0 {
			t.Fatal("the wrong files exist")
		}
		must(t, w.v.Audit())

		w.repeat = false
		w.link(w.mkdir("/srv/inner"), "both", w.put("/srv/both", nil))
		if got := problems(w.pass()); got["/srv/both"]+got["/srv/inner/both"] != "a" {
			t.Fatalf("a link between two exports: %v", got)
		}
	})
}

func TestOtherServerIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv")
		w.put("/srv/f", nil)
		w.pass()
		w.noV3 = true
		if _, err := w.try(api.CopyRequest{Strict: true}); err == nil {
			t.Fatal("the handles of NFSv3 were dropped")
		}
		if len(w.pass().Problems) != 1 || len(w.pass().Problems) != 0 {
			t.Fatal("the loss of NFSv3 must be listed once")
		}
		w.link(w.root, "srv", w.newNode(nfsclient.TypeDir))
		if _, err := w.try(api.CopyRequest{}); err == nil || w.find("/srv/f") == nil {
			t.Fatalf("an empty directory replaced the copy: %v", err)
		}
	})
}

func TestQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv")
		w.setQuota(1 << 20)
		fill := func(dir string) {
			for i := range 8 {
				w.put(fmt.Sprint(dir, "/", i), w.random(100<<10))
			}
		}
		fill("/srv/a")
		w.pass()
		w.unlink(w.mkdir("/srv"), "a")
		fill("/srv/b")
		w.pass() // there is room only once the former files are gone
		w.same("/srv")
		fill("/srv/c")
		if _, err := w.try(api.CopyRequest{}); !errors.Is(err, cause.NoSpace) {
			t.Fatal(err)
		}
		w.setQuota(0)
		w.pass()
		w.same("/srv")
	})
}

func TestOwnersAndACLs(t *testing.T) {
	const r, rw, rwx, deny, inherit = 0x1, 0x7, 0x27, 1, 3
	allow := func(principal string, access uint32) nfsclient.ACE {
		return nfsclient.ACE{Principal: principal, Access: access}
	}
	trivial := []nfsclient.ACE{allow("OWNER@", rwx), allow("GROUP@", 0x21), allow("EVERYONE@", 0x21)}
	posix := []nfsclient.POSIXEntry{{Tag: 1, Perm: 7}, {Tag: 2, ID: 5, Perm: 7}, {Tag: 4, Perm: 4}, {Tag: 16, Perm: 5}, {Tag: 32, Perm: 5}}
	for name, tt := range map[string]struct {
		noV3, dir     bool
		owner         string
		extras        nfsclient.Extras
		want, problem string
	}{
		"the mode, as ZFS states it": {dir: true, extras: nfsclient.Extras{ACEs: trivial}, want: "5 4755  "},
		"POSIX":                      {extras: nfsclient.Extras{ACEs: append(trivial, allow("5", r)), POSIX: posix}, want: "5 4755 u::rwx,u:5:rwx,g::r--,m::r-x,o::r-x "},
		"a denial that NFSACL hides": {
			extras: nfsclient.Extras{ACEs: slices.Insert(trivial, 1, nfsclient.ACE{Type: deny, Principal: "ann@example.com", Access: rwx})},
			want:   "5 4755 u::rwx,u:1000:---,g::r-x,m::r-x,o::r-x ", problem: "its",
		},
		"inherited": {
			dir: true, extras: nfsclient.Extras{ACEs: []nfsclient.ACE{{Principal: "OWNER@", Flags: inherit | 0x80, Access: rw}}},
			want: "5 4600  u::rw-,g::---,o::---", problem: "its",
		},
		"an unknown name in the ACL": {extras: nfsclient.Extras{ACEs: slices.Insert(trivial, 0, nfsclient.ACE{Type: deny, Principal: "bob@x", Access: r})}, want: "5 4700  ", problem: "accessible"},
		"the number from NFSv3":      {owner: "bob@x", want: "5 4755  "},
		"a known name":               {noV3: true, owner: "ann@example.com", want: "1000 4755  "},
		"an unknown name":            {noV3: true, owner: "bob@x", want: "65534 700  ", problem: "owned"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, "/srv")
				n := w.mkdir("/srv/f")
				if !tt.dir {
					n = w.put("/srv/f", nil)
				}
				w.put("/srv/other", nil)
				w.noV3 = tt.noV3
				n.UID = 5
				n.Mode = 0o4755
				n.Owner = tt.owner
				n.extras = tt.extras
				for range 3 { // the last one reads only the stamp
					res := w.pass()
					f := w.find("/srv/f")
					if got := fmt.Sprintf("%d %o %v %v", f.UID, f.Mode, f.ACL, f.DefaultACL); got != tt.want || problems(res)["/srv/f"] != tt.problem {
						t.Fatalf("got %q and %+v, want %q", got, res.Problems, tt.want)
					}
					time.Sleep(time.Minute)
				}
			})
		})
	}
}

func TestIncompleteFileHasNoName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv")
		n := w.put("/srv/f", w.random(3<<20))
		w.onBatch = func() error {
			w.mu.Lock()
			defer w.mu.Unlock()
			d, _ := w.v.Dataset("/srv")
			n.denied = d.Transfer != nil && d.Transfer.Files > 0 // from the batch with its first chunk on
			return nil
		}
		if res := w.pass(); res.Unread() != 1 || res.WrittenBytes != chunkBytes || w.find("/srv/f") != nil {
			t.Fatalf("%+v", res)
		}
	})
}

// TestWrongDirectory has the old server show something else in place of the export.
func TestWrongDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv")
		refuses := func(what string) {
			t.Helper()
			if res, err := w.try(api.CopyRequest{}); err == nil {
				t.Fatalf("%s: %+v", what, res)
			}
		}
		top := w.mkdir("/srv")
		w.put("/srv/home/f", nil)
		w.mkdir("/srv/home").FSID[0]++
		top.noV3 = true
		refuses("a pseudo directory that MOUNT denies")
		top.noV3 = false
		w.mountInstead = "/other"
		refuses("two directories")
		w.noV3 = true
		if res := w.pass(); res.Unread() != 1 {
			t.Fatalf("a pseudo directory: %+v", res)
		}
		w.put("/srv/f", nil)
		if res := w.pass(); res.Unread() != 0 {
			t.Fatalf("the export: %+v", res)
		}
		w.unlink(top, "f")
		refuses("a pseudo directory again")
	})
}

func TestExportAddedToInterruptedPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv")
		w.put("/srv/a/b/c/d/f", w.random(9000))
		w.cutAfter(6)
		if _, err := w.try(api.CopyRequest{}); !errors.Is(err, errCut) {
			t.Fatal(err)
		}
		w.onBatch, w.spec.Exports = nil, append(w.spec.Exports, config.NewExport("/srv/a/b"))
		w.setQuota(0)
		w.pass()
		w.same("/srv")
	})
}

func TestDirectoryMovedDuringPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "/srv")
		w.put("/srv/a/f", nil)
		last := w.mkdir("/srv/z")
		w.onList = func(n *node) {
			if n == last && len(n.entries) == 0 {
				w.onList = nil
				w.rename(w.mkdir("/srv"), "a", last, "a")
				last.entries["a"].Ctime++
			}
		}
		if res := w.pass(); len(res.Problems) > 0 || res.Changing == 0 {
			t.Fatalf("%+v", res)
		}
		w.pass()
		w.same("/srv")
	})
}
