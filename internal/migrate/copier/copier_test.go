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
	var dirs, changeable []string
	nodes := map[string]*node{}
	each(w.mkdir("/srv"), "/srv", func(filePath string, file *node) {
		nodes[filePath] = file
		if file.entries != nil {
			dirs = append(dirs, filePath)
		}
		innerExport := "/srv/x/inner/"
		leadsToExport := strings.HasPrefix(innerExport, filePath+"/")
		if !leadsToExport && path.Base(filePath) != "keep" {
			changeable = append(changeable, filePath)
		}
	})

	dirPath := dirs[w.rand.IntN(len(dirs))]
	dir := nodes[dirPath]
	name := fmt.Sprint("n", w.rand.IntN(5))
	newPath := path.Join(dirPath, name)
	kind := w.rand.IntN(16)
	sizes := []int{0, 100, 5000, 70_000, 2<<20 + 1}
	size := sizes[min(w.rand.IntN(5), w.rand.IntN(8))] // two draws favor the small sizes

	// The kinds below 7 create a file, and the others change an existing one.
	var oldPath string
	if kind >= 7 {
		if len(changeable) == 0 {
			return
		}
		oldPath = changeable[w.rand.IntN(len(changeable))]
	}
	file := nodes[oldPath]
	intoItself := strings.HasPrefix(dirPath+"/", oldPath+"/")

	switch {
	case kind < 3:
		w.put(newPath, w.random(size))
	case kind < 5:
		w.link(dir, name, w.newNode(nfsclient.TypeDir))
	case kind == 5:
		symlink := w.link(dir, name, w.newNode(nfsclient.TypeLink))
		symlink.data = fmt.Append(nil, size)
		w.touch(symlink)
	case kind == 6:
		device := w.link(dir, name, w.newNode(nfsclient.FileType(schema.TypeChar)))
		device.Rdev = w.rand.Uint64()
	case kind == 7:
		w.unlink(nodes[path.Dir(oldPath)], path.Base(oldPath))
	case kind < 11 && !intoItself && !exportfs.IsBelow(oldPath, newPath):
		w.rename(nodes[path.Dir(oldPath)], path.Base(oldPath), dir, name)
	case kind == 11 && file.entries == nil && dir.entries[name] == nil:
		w.link(dir, name, file)
	case kind == 12 && file.Type <= nfsclient.TypeDir:
		file.Mode = w.rand.Uint32N(0o10000)
		file.UID = w.rand.Uint32()
		file.extras.Xattrs = map[string][]byte{"x": w.random(9)}
		w.touch(file)
	case file.Type == nfsclient.TypeFile:
		if kind%2 == 0 {
			file.data = append(file.data, make([]byte, size)...)
			file.data = file.data[:size]
		}

		tail := file.data[w.rand.IntN(len(file.data)+1):]
		if kind == 13 {
			clear(tail)
		} else {
			copy(tail, w.random(3000))
		}
		w.touch(file)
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
				env := newWorld(t, "/srv", "/srv/x/inner")
				env.noV3 = versions == "4"
				env.noV4 = versions == "3"
				env.put("/srv/keep", nil)
				env.put("/srv/x/inner/keep", nil)

				for round := range 40 {
					env.tick = time.Millisecond
					if round >= 20 {
						env.tick = time.Second
					}

					for range env.rand.IntN(3) {
						for range env.rand.IntN(25) {
							env.change()
						}
						time.Sleep(time.Duration(env.rand.IntN(3)) * 1500 * time.Millisecond)

						env.cutAfter(env.rand.IntN(60))
						env.onCall = func() {
							if env.rand.IntN(10) == 0 {
								env.change()
							}
						}
						if _, err := env.try(api.CopyRequest{}); !errors.Is(err, errCut) {
							must(t, err)
						}
						must(t, env.v.CheckRecords())
					}

					env.onCall = nil
					env.onBatch = nil
					env.pass()
					env.same("/srv")
					if result := env.pass(); result.Changed+result.Changing > 0 {
						t.Fatalf("a further pass: got %+v, want no changes", result)
					}
				}

				env.checkHandles()
			})
		})
	}
}

// TestInterruptedPassIsCounted checks that a pass reports the work of the one that it continues,
// also in an export that was complete by then.
func TestInterruptedPassIsCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const files = 20 // in each export
		env := newWorld(t, "/empty", "/srv")
		for i := range files {
			env.put(fmt.Sprint("/empty/", i), nil)
			env.put(fmt.Sprint("/srv/", i), env.random(chunkBytes))
		}

		// The empty files take no time, and the others a second each.
		cutAt := time.Now().Add(files / 2 * time.Second)
		env.onBatch = func() error {
			if time.Now().After(cutAt) {
				return errCut
			}
			return nil
		}
		if _, err := env.try(api.CopyRequest{Rate: chunkBytes}); !errors.Is(err, errCut) {
			t.Fatalf("got %v, want an interruption", err)
		}

		env.onBatch = nil
		if result := env.pass(); result.Changed < 2*files || result.WrittenBytes != files*chunkBytes {
			t.Errorf("got %+v, want %d files and %d bytes", result, 2*files, files*chunkBytes)
		}
	})
}

// checkHandles switches, and checks that each old handle leads to its file, under the rules of the
// innermost export.
func (w *world) checkHandles() {
	command := dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: *w.v.Predecessor().Server, Switch: true}}
	must(w.t, volume.Outcome(w.apply(volume.EntryDataset, command.Encode())))

	each(w.root, "/", w.checkHandlesOf)

	if _, err := w.try(api.CopyRequest{}); err == nil {
		w.t.Fatal("a pass after the switch succeeded, want an error")
	}
}

// checkHandlesOf checks each handle that the predecessor has issued for a file.
func (w *world) checkHandlesOf(filePath string, file *node) {
	var ways []string
	innermost := ""
	for _, export := range w.spec.ExportPaths() {
		if filePath == export || exportfs.IsBelow(filePath, export) {
			innermost = export
			ways = append(ways, export)
		}
	}
	if w.noV3 {
		ways = nil
	}
	if !w.noV4 {
		ways = append(ways, "4")
	}

	hasOneName := file.Nlink == 1 || file.entries != nil
	for _, way := range ways {
		own, err := w.v.Translate([]byte(handleOf(way, file)))
		must(w.t, err)
		if own == nil {
			w.t.Fatalf("the handle of %s by way of %s is unknown, want a translation", filePath, way)
		}

		got := volume.TargetOf(own)
		if innermost == "" || !hasOneName {
			continue
		}
		if want := w.find(filePath).Ino; got.Ino != want || got.Export != exportfs.ID(innermost) {
			w.t.Fatalf("the handle of %s by way of %s leads to %+v, want inode %d in %s",
				filePath, way, got, want, innermost)
		}
	}
}

func TestOnlyChangesAreCopied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv")
		time.Sleep(time.Millisecond) // whole seconds would look like coarse timestamps
		big := env.put("/srv/a/b/big", env.random(5<<20))
		env.put("/srv/c/sparse", append(make([]byte, 40<<20), 1))
		env.link(env.mkdir("/srv/c"), "link", env.put("/srv/a/small", env.random(10)))

		expect := func(what string, read, written uint64) {
			t.Helper()
			time.Sleep(time.Minute)
			result := env.pass()
			if result.ReadBytes != read || result.WrittenBytes != written || len(result.Problems) > 0 {
				t.Fatalf("after %s: %+v, want %d bytes read and %d written", what, result, read, written)
			}
			env.same("/srv")
		}

		expect("the start", 6<<20+11, 5<<20+11)
		if env.find("/srv/c/link").Ino != env.find("/srv/a/small").Ino {
			t.Fatal("the two names of a hard link have different inodes, want the same")
		}
		if used := env.find("/srv/c/sparse").Used; used > 4096 {
			t.Fatalf("the sparse file uses %d bytes, want at most 4096", used)
		}

		top := env.mkdir("/srv")
		time.Sleep(time.Second)
		env.rename(top, "a", top, "t")
		env.rename(top, "c", top, "a")
		env.rename(top.entries["t"], "b", top, "c")
		env.rename(top, "t", top.entries["c"], "upside down")
		expect("renames", 0, 0)

		big.data[3<<20]++
		env.touch(big)
		result, err := env.try(api.CopyRequest{DryRun: true})
		if err != nil || result.Changed != 1 || result.ReadBytes != 5<<20 {
			t.Fatalf("dry run: got %+v, %v; want one changed file of 5 MiB", result, err)
		}
		expect("a write", 5<<20, 4096)
	})
}

func TestHugeFileIsResumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv")
		env.noV4 = true
		data := make([]byte, (stampChunks+20)*chunkBytes)
		for offset := 0; offset < len(data); offset += chunkBytes {
			data[offset] = 1
		}
		env.put("/srv/huge", data)

		env.onBatch = func() error {
			inode, _, _ := env.v.Target("/srv").Lookup(schema.RootID, "huge")
			if inode != nil && stampOf(inode).uncopiedBytes < 20*chunkBytes {
				return errCut
			}
			return nil
		}
		began := time.Now()
		_, err := env.try(api.CopyRequest{Rate: chunkBytes})
		if !errors.Is(err, errCut) || time.Since(began) < stampChunks*time.Second {
			t.Fatalf("got %v after %v, want %v after at least %d s", err, time.Since(began), errCut, stampChunks)
		}

		env.onBatch = nil
		earlier, err := Config{Volume: env.v}.interruptedWork()
		must(t, err)
		if result := env.pass(); result.ReadBytes != earlier.ReadBytes+19*chunkBytes {
			t.Fatalf("the resumed pass: got %+v, want %d more bytes read", result, 19*chunkBytes)
		}
		env.same("/srv")
	})
}

// TestChangeWithinOneTick changes a file after it was read, and leaves its attributes the same.
func TestChangeWithinOneTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv")
		env.tick = time.Second
		file := env.put("/srv/f", []byte("old"))
		env.pass()

		was := file.Ctime
		file.data = []byte("new")
		env.touch(file)
		if file.Ctime != was {
			t.Fatalf("the ctime is %d, want %d: the test needs a change within one tick", file.Ctime, was)
		}

		time.Sleep(time.Hour)
		if result := env.pass(); result.Changed != 1 {
			t.Fatalf("the second pass: got %+v, want one changed file", result)
		}
		env.same("/srv")

		if result := env.pass(); result.ReadBytes != 0 {
			t.Fatalf("the third pass: got %+v, want no bytes read", result)
		}
	})
}

// problems returns the first word of the reason for each path.
func problems(result api.CopyResult) map[string]string {
	all := map[string]string{}
	for _, p := range result.Problems {
		for _, filePath := range p.Paths {
			all[filePath] = strings.Fields(p.Reason)[0]
		}
	}
	return all
}

func TestProblemsAreListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv", "/srv/inner")
		env.repeat = true
		top := env.mkdir("/srv")
		kept := env.put("/srv/private/kept", []byte("x"))
		env.pass()

		env.mkdir("/srv/private").denied = true
		env.put("/srv/secret", []byte("x")).denied = true
		env.link(env.mkdir("/srv/loop"), "up", top)
		env.link(env.mkdir("/srv/loop"), "self", env.mkdir("/srv/loop"))
		env.link(top, "a/b", kept)
		env.link(top, "..", env.root)
		env.link(top, "empty", env.newNode(nfsclient.TypeLink))
		env.link(top, "odd", env.newNode(9))
		env.put("/srv/.snapshot/old", nil)
		env.put("/srv/loop/.zfs/mine", nil)
		env.put("/srv/latin1/f", []byte("x"))
		env.mkdir("/srv/latin1").noV3 = true
		env.put("/srv/short", []byte("x")).Size++
		env.mkdir("/srv/inner").noACL = true
		env.mkdir("/srv/inner").Mode++
		env.put("/srv/mounted/f", nil)
		env.mkdir("/srv/mounted").FSID[0]++
		env.put("/srv/xattr", nil).extras.Xattrs = map[string][]byte{"x": make([]byte, 1<<17)}

		want := map[string]string{
			"/srv/private":   "missing",
			"/srv/secret":    "missing",
			"/srv/loop/up":   "left",
			"/srv/loop/self": "left",
			"/srv/a/b":       "left",
			"/srv/..":        "left",
			"/srv/empty":     "left",
			"/srv/odd":       "left",
			"/srv/mounted":   "left",
			"/srv/xattr":     "without",
			"/srv/loop/.zfs": "left",
			"/srv/latin1":    "stale",
			"/srv/latin1/f":  "stale",
			"/srv/short":     "missing",
			"/srv/inner":     "without",
		}
		for pass := range 2 {
			result := env.pass()
			if got := problems(result); !maps.Equal(got, want) || result.Unread() < 3 {
				t.Fatalf("pass %d: got %+v, want at least 3 unread files and the problems %v", pass, result, want)
			}
			if pass > 0 && result.Changed+result.Changing > 0 {
				t.Fatalf("pass %d: got %+v, want no changes", pass, result)
			}
		}

		expectExists := func(filePath string, want bool) {
			t.Helper()
			if got := env.find(filePath) != nil; got != want {
				t.Fatalf("%s exists: got %t, want %t", filePath, got, want)
			}
		}
		expectExists("/srv/secret", false)
		expectExists("/srv/private/kept", true)
		expectExists("/srv/latin1/f", true)
		expectExists("/srv/.snapshot/old", false)
		if entries := env.find("/srv/mounted").Entries; entries > 0 {
			t.Fatalf("/srv/mounted has %d entries, want 0", entries)
		}
		must(t, env.v.CheckRecords())

		env.repeat = false
		env.link(env.mkdir("/srv/inner"), "both", env.put("/srv/both", nil))
		if got := problems(env.pass()); got["/srv/both"]+got["/srv/inner/both"] != "a" {
			t.Fatalf("a link between two exports: got the problems %v, want \"a\" for exactly one of its names", got)
		}
	})
}

func TestOtherServerIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv")
		env.put("/srv/f", nil)
		env.pass()

		env.noV3 = true
		if _, err := env.try(api.CopyRequest{Strict: true}); err == nil {
			t.Fatal("a strict pass without NFSv3 succeeded, want an error because its handles are dropped")
		}
		if got := env.pass().Problems; len(got) != 1 {
			t.Fatalf("the first pass without NFSv3: got the problems %+v, want one", got)
		}
		if got := env.pass().Problems; len(got) != 0 {
			t.Fatalf("the second pass without NFSv3: got the problems %+v, want none", got)
		}

		env.link(env.root, "srv", env.newNode(nfsclient.TypeDir))
		if _, err := env.try(api.CopyRequest{}); err == nil || env.find("/srv/f") == nil {
			t.Fatalf("from an empty directory: got %v, /srv/f kept: %t; want an error and true",
				err, env.find("/srv/f") != nil)
		}
	})
}

func TestQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv")
		env.setQuota(1 << 20)
		fill := func(dir string) {
			for i := range 8 {
				env.put(fmt.Sprint(dir, "/", i), env.random(100<<10))
			}
		}

		fill("/srv/a")
		env.pass()

		env.unlink(env.mkdir("/srv"), "a")
		fill("/srv/b")
		env.pass() // there is room only once the former files are gone
		env.same("/srv")

		fill("/srv/c")
		if _, err := env.try(api.CopyRequest{}); !errors.Is(err, cause.NoSpace) {
			t.Fatalf("a pass beyond the quota: got %v, want %v", err, cause.NoSpace)
		}

		env.setQuota(0)
		env.pass()
		env.same("/srv")
	})
}

func TestOwnersAndACLs(t *testing.T) {
	const read, rw, rwx = 0x1, 0x7, 0x27 // access masks
	const deny = 1                       // a type of ACE
	const inherit = 3                    // the flags for inheritance by files and by directories
	allow := func(principal string, access uint32) nfsclient.ACE {
		return nfsclient.ACE{Principal: principal, Access: access}
	}
	trivial := []nfsclient.ACE{allow("OWNER@", rwx), allow("GROUP@", 0x21), allow("EVERYONE@", 0x21)}
	posix := []nfsclient.POSIXEntry{
		{Tag: 1, Perm: 7},
		{Tag: 2, ID: 5, Perm: 7},
		{Tag: 4, Perm: 4},
		{Tag: 16, Perm: 5},
		{Tag: 32, Perm: 5},
	}

	for name, tt := range map[string]struct {
		noV3, dir     bool
		owner         string
		extras        nfsclient.Extras
		want, problem string
	}{
		"the mode, as ZFS states it": {dir: true, extras: nfsclient.Extras{ACEs: trivial}, want: "5 4755  "},
		"POSIX": {
			extras: nfsclient.Extras{ACEs: append(trivial, allow("5", read)), POSIX: posix},
			want:   "5 4755 u::rwx,u:5:rwx,g::r--,m::r-x,o::r-x ",
		},
		"a denial that NFSACL hides": {
			extras: nfsclient.Extras{
				ACEs: slices.Insert(trivial, 1, nfsclient.ACE{Type: deny, Principal: "ann@example.com", Access: rwx}),
			},
			want: "5 4755 u::rwx,u:1000:---,g::r-x,m::r-x,o::r-x ", problem: "its",
		},
		"inherited": {
			dir:     true,
			extras:  nfsclient.Extras{ACEs: []nfsclient.ACE{{Principal: "OWNER@", Flags: inherit | 0x80, Access: rw}}},
			want:    "5 4600  u::rw-,g::---,o::---",
			problem: "its",
		},
		"an unknown name in the ACL": {
			extras: nfsclient.Extras{
				ACEs: slices.Insert(trivial, 0, nfsclient.ACE{Type: deny, Principal: "bob@x", Access: read}),
			},
			want:    "5 4700  ",
			problem: "accessible",
		},
		"the number from NFSv3": {owner: "bob@x", want: "5 4755  "},
		"a known name":          {noV3: true, owner: "ann@example.com", want: "1000 4755  "},
		"an unknown name":       {noV3: true, owner: "bob@x", want: "65534 700  ", problem: "owned"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newWorld(t, "/srv")
				file := env.mkdir("/srv/f")
				if !tt.dir {
					file = env.put("/srv/f", nil)
				}
				env.put("/srv/other", nil)
				env.noV3 = tt.noV3
				file.UID = 5
				file.Mode = 0o4755
				file.Owner = tt.owner
				file.extras = tt.extras

				for range 3 { // the last one reads only the stamp
					result := env.pass()
					inode := env.find("/srv/f")
					got := fmt.Sprintf("%d %o %v %v", inode.UID, inode.Mode, inode.ACL, inode.DefaultACL)
					if got != tt.want || problems(result)["/srv/f"] != tt.problem {
						t.Fatalf("got %q and %+v, want %q and the problem %q",
							got, result.Problems, tt.want, tt.problem)
					}
					time.Sleep(time.Minute)
				}
			})
		})
	}
}

func TestIncompleteFileHasNoName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv")
		file := env.put("/srv/f", env.random(3<<20))
		env.onBatch = func() error {
			env.mu.Lock()
			defer env.mu.Unlock()
			d, _ := env.v.Dataset("/srv")
			file.denied = d.Transfer != nil && d.Transfer.Files > 0 // from the batch with its first chunk on
			return nil
		}

		result := env.pass()
		if result.Unread() != 1 || result.WrittenBytes != chunkBytes || env.find("/srv/f") != nil {
			t.Fatalf("got %+v and the file %+v, want one unread file, one chunk written and nil",
				result, env.find("/srv/f"))
		}
	})
}

// TestWrongDirectory has the old server show something else in place of the export.
func TestWrongDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv")
		refuses := func(what string) {
			t.Helper()
			if result, err := env.try(api.CopyRequest{}); err == nil {
				t.Fatalf("%s: got %+v, want an error", what, result)
			}
		}

		top := env.mkdir("/srv")
		env.put("/srv/home/f", nil)
		env.mkdir("/srv/home").FSID[0]++
		top.noV3 = true
		refuses("a pseudo directory that MOUNT denies")

		top.noV3 = false
		env.mountInstead = "/other"
		refuses("two directories")

		env.noV3 = true
		if result := env.pass(); result.Unread() != 1 {
			t.Fatalf("a pseudo directory: got %+v, want one unread file", result)
		}

		env.put("/srv/f", nil)
		if result := env.pass(); result.Unread() != 0 {
			t.Fatalf("the export: got %+v, want no unread file", result)
		}

		env.unlink(top, "f")
		refuses("a pseudo directory again")
	})
}

func TestExportAddedToInterruptedPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv")
		env.put("/srv/a/b/c/d/f", env.random(9000))
		env.cutAfter(6)
		if _, err := env.try(api.CopyRequest{}); !errors.Is(err, errCut) {
			t.Fatalf("the interrupted pass: got %v, want %v", err, errCut)
		}

		env.onBatch = nil
		env.spec.Exports = append(env.spec.Exports, config.NewExport("/srv/a/b"))
		env.setQuota(0)
		env.pass()
		env.same("/srv")
	})
}

func TestDirectoryMovedDuringPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newWorld(t, "/srv")
		env.put("/srv/a/f", nil)
		last := env.mkdir("/srv/z")
		env.onList = func(n *node) {
			if n == last && len(n.entries) == 0 {
				env.onList = nil
				env.rename(env.mkdir("/srv"), "a", last, "a")
				last.entries["a"].Ctime++
			}
		}

		if result := env.pass(); len(result.Problems) > 0 || result.Changing == 0 {
			t.Fatalf("got %+v, want changing files and no problems", result)
		}

		env.pass()
		env.same("/srv")
	})
}
