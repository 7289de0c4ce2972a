package offsite

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
)

// tree describes files by their relative paths, as "MODE OWNER CONTENT". A directory has the
// content "/", and a symbolic link "@TARGET". "=PATH" alone is a hard link to an earlier path.
type tree map[string]string

// padding puts the data of the files into blocks, which a clone shares.
var padding = strings.Repeat(".", 5000)

// grow puts a tree at a path, in place of any directory there. Its top has the path ".".
func (v *testVolume) grow(top string, files tree) {
	ids := map[string]schema.FileID{}
	var changes []snapdiff.Change
	for i, name := range slices.Sorted(maps.Keys(files)) {
		id := schema.FileID(2 + i)
		if other, isLink := strings.CutPrefix(files[name], "="); isLink {
			changes = append(changes, linkChange(ids[path.Dir(name)], path.Base(name), ids[other]))
			continue
		}

		var content string
		attr := snapdiff.FileAttr{Type: schema.TypeDir}
		_, err := fmt.Sscanf(files[name], "%o %d %s", &attr.Mode, &attr.UID, &content)
		check(v.t, err)
		if target, isSymlink := strings.CutPrefix(content, "@"); isSymlink {
			attr.Type, attr.Target, attr.Size = schema.TypeSymlink, target, uint64(len(target))
		} else if content != "/" {
			attr.Type, attr.Size = schema.TypeFile, uint64(len(padding+content))
		}

		link := linkChange(ids[path.Dir(name)], path.Base(name), id)
		if name == "." {
			link = linkChange(schema.RootID, "top", id)
		}
		ids[name] = id
		changes = append(changes, inodeChange(id, attr), link)
		if attr.Type == schema.TypeFile {
			data := []byte(padding + content)
			changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeData, ID: id, Data: data})
		}
	}

	v.receive("/grown", changes...)
	if v.InodeAt(top) != 0 {
		v.destroy(top)
	}
	v.do(dataset.Command{Graft: &dataset.Graft{Path: "/grown", Name: "top", To: top}})
	v.destroy("/grown")
}

// treeAt is the inverse of grow, but shows hard links like other files.
func (v *testVolume) treeAt(top string) tree {
	files := tree{}
	var walk func(view *browse.View, name string, inode *schema.Inode)
	walk = func(view *browse.View, name string, inode *schema.Inode) {
		content := "@" + inode.Target
		switch inode.Type {
		case schema.TypeDir:
			content = "/"
			for childName, child := range view.Children(inode) {
				walk(view, path.Join(name, childName), child)
			}
		case schema.TypeFile:
			data := make([]byte, inode.Size)
			v.View(func(tx *volume.Tx) { _, _, _ = tx.Files.Read(inode, 0, data) })
			content = strings.TrimLeft(string(data), ".")
		}
		files[name] = fmt.Sprintf("%o %d %s", inode.Mode, inode.UID, content)
	}

	check(v.t, v.Browse(v.t.Context(), top, func(view *browse.View) error {
		walk(view, ".", view.Inode(top))
		return nil
	}))
	return files
}

var asideDirPattern = regexp.MustCompile(`^\.replaced-2000-01-01-[0-9a-f]{16}`)

// setAside returns the files other than directories that have been set aside in /a. It checks that
// only their owners can reach them.
func (v *testVolume) setAside() tree {
	v.t.Helper()
	all := v.treeAt("/a")
	files := tree{}
	for name, file := range all {
		top := asideDirPattern.FindString(name)
		if top == "" || strings.HasSuffix(file, " /") {
			continue
		}

		if want := "700 " + strings.Fields(file)[1] + " /"; all[top] != want {
			v.t.Errorf("%s is in a directory %q, want %q", name, all[top], want)
		}
		files[strings.TrimPrefix(name, top+"/")] = file
	}
	return files
}

func wantTree(t *testing.T, what string, got, want tree) {
	t.Helper()
	if !maps.Equal(got, want) {
		t.Errorf("%s:\n got %q\nwant %q", what, got, want)
	}
}

// newSite returns a volume whose directory /a/d was former at a snapshot and a backup.
func newSite(t *testing.T, former, present tree) (*testVolume, *Jobs) {
	vol := newTestVolume(t, "/a")
	vol.grow("/a/d", former)
	vol.takeSnapshot("s", "/a")
	vol.addJob()
	jobs, _ := vol.lead()
	vol.grow("/a/d", present)
	return vol, jobs
}

func mustRestore(t *testing.T, jobs *Jobs, request api.FileRestoreRequest) api.RestoredFile {
	t.Helper()
	result, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
	check(t, errors.Join(err, result.Err()))
	return result
}

// wantSkipped expects an incomplete restore, with a warning that contains a text.
func wantSkipped(t *testing.T, jobs *Jobs, request api.FileRestoreRequest, text string) {
	t.Helper()
	result, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
	if err != nil || result.Err() == nil || !strings.Contains(fmt.Sprint(result.Warnings), text) {
		t.Errorf("%+v: got %+v, %v; want a path skipped with %q", request, result, err, text)
	}
}

var (
	goodSite = tree{
		".": "755 7 /", "same": "644 7 same", "index.php": "644 7 good", "gone": "644 7 gone",
		"sub": "750 7 /", "sub/tool": "4755 0 good", "lost": "700 8 /", "lost/f": "644 8 lost",
	}
	// The changed files have their old sizes and times.
	hackedSite = tree{
		".": "755 7 /", "same": "644 7 same", "index.php": "644 7 evil", "shell.php": "755 9 evil",
		"sub": "777 7 /", "sub/tool": "4755 0 evil", "new": "755 9 /", "new/a": "6755 8 evil", "new/b": "=new/a",
	}
)

func TestRestoreInPlace(t *testing.T) {
	withMissing := maps.Clone(goodSite)
	maps.Copy(withMissing, hackedSite)
	withMissing["new/b"] = withMissing["new/a"]
	withChanged := maps.Clone(withMissing)
	maps.Copy(withChanged, goodSite)
	changedAside := tree{"d/index.php~": "644 7 evil", "d/sub/tool~": "644 0 evil"}
	allAside := tree{"d/shell.php~": "644 9 evil", "d/new/a~": "644 8 evil", "d/new/b~": "644 8 evil"}
	maps.Copy(allAside, changedAside)

	for _, tc := range []struct {
		request     api.FileRestoreRequest
		want, aside tree
	}{
		{api.FileRestoreRequest{Path: "/a/d", Only: api.OnlyChanged}, withChanged, changedAside},
		{api.FileRestoreRequest{Path: "/a/d", Replace: true}, goodSite, allAside},
		{api.FileRestoreRequest{Path: "/a", Replace: true}, goodSite, allAside},
		{api.FileRestoreRequest{Path: "/a", Only: api.OnlyMissing}, withMissing, tree{}},
	} {
		forEachSource(t, func(t *testing.T, source api.FileSource) {
			present := maps.Clone(hackedSite)
			if tc.request.Only == api.OnlyMissing {
				present["sub"] = "750 7 /" // an open one would be refused
				tc.want["sub"] = present["sub"]
			}
			vol, jobs := newSite(t, goodSite, present)
			kept := map[string]schema.Ino{}
			for _, file := range []string{"/a/d", "/a/d/sub", "/a/d/same"} {
				kept[file] = vol.InodeAt(file)
			}

			tc.request.FileSource = source
			mustRestore(t, jobs, tc.request)
			wantTree(t, fmt.Sprintf("%+v", tc.request), vol.treeAt("/a/d"), tc.want)
			wantTree(t, "set aside", vol.setAside(), tc.aside)
			for file, ino := range kept {
				if got := vol.InodeAt(file); got != ino {
					t.Errorf("%s has inode %d, want still %d", file, got, ino)
				}
			}

			if again := mustRestore(t, jobs, tc.request); again.Files+again.SetAside != 0 || again.Kept != "" {
				t.Errorf("the same restore again: got %+v, want no change", again)
			}
			wantTree(t, "set aside after that", vol.setAside(), tc.aside)
			vol.wantNoScratch()
		})
	}
}

func TestRestoreInPlaceWithHardLinks(t *testing.T) {
	former := tree{".": "755 7 /", "a": "644 7 twin", "b": "=a", "c": "=a", "x": "4755 7 prog", "y": "644 7 good"}
	present := tree{".": "755 7 /", "b": "644 7 twin", "x": "4755 7 prog", "y": "=x"}
	forEachSource(t, func(t *testing.T, source api.FileSource) {
		vol, jobs := newSite(t, former, present)
		twin := vol.InodeAt("/a/d/b")
		mustRestore(t, jobs, api.FileRestoreRequest{Path: "/a/d", FileSource: source, Replace: true})

		if a, c := vol.InodeAt("/a/d/a"), vol.InodeAt("/a/d/c"); a != twin || c != twin {
			t.Errorf("the missing links have the inodes %d and %d, want that of the remaining one, %d", a, c, twin)
		}
		if got := vol.treeAt("/a/d")["x"]; got != former["x"] {
			t.Errorf("a program whose other name was set aside: got %q, want %q", got, former["x"])
		}
		wantTree(t, "set aside", vol.setAside(), tree{"d/y~": "4755 7 prog"})
		vol.wantNoScratch()
	})
}

// TestRestoreInPlaceAgainstTraps has user 666 put other things where two directories were.
func TestRestoreInPlaceAgainstTraps(t *testing.T) {
	former := tree{
		".": "777 0 /", "ann": "700 7 /", "ann/secret": "644 7 secret", "own": "755 666 /",
		"link": "700 7 /", "link/secret": "644 7 secret",
	}
	present := tree{
		".": "777 0 /", "ann": "777 666 /", "ann/bait": "644 666 bait", "link": "777 666 @ann",
		"own": "700 8 /", "own/secret": "644 8 secret", // the directory of user 8, renamed
	}

	forEachSource(t, func(t *testing.T, source api.FileSource) {
		vol, jobs := newSite(t, former, present)
		request := api.FileRestoreRequest{Path: "/a/d", FileSource: source, Only: api.OnlyMissing}
		result, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
		if err != nil || result.Skipped < 2 || result.Err() == nil {
			t.Errorf("only missing files: got %+v, %v; want the two traps skipped", result, err)
		}
		wantTree(t, "only missing files", vol.treeAt("/a/d"), present)

		request.Only = api.OnlyChanged
		wantSkipped(t, jobs, request, "--replace")
		want := maps.Clone(present)
		want["link"], want["link/secret"] = former["link"], former["link/secret"]
		wantTree(t, "changed files", vol.treeAt("/a/d"), want)

		request.Only = ""
		request.Replace = true
		mounted := vol.InodeAt("/a/d/ann")
		mustRestore(t, jobs, request)
		wantTree(t, "all files", vol.treeAt("/a/d"), former)
		if got := vol.InodeAt("/a/d/ann"); got != mounted {
			t.Errorf("a directory of another owner has inode %d, want still %d", got, mounted)
		}
		wantTree(t, "set aside", vol.setAside(), tree{
			"d/ann/bait~": "644 666 bait", "d/link~": "777 666 @ann", "d/own/secret~": "644 8 secret",
		})
	})
}

// TestRestoreInPlaceWhileSwapped replaces a directory after the restore has looked at it.
func TestRestoreInPlaceWhileSwapped(t *testing.T) {
	former := tree{".": "777 0 /", "ann": "700 7 /", "ann/secret": "644 7 secret", "other": "644 7 other"}
	for _, trap := range []tree{{".": "777 666 /"}, {".": "777 666 @/a"}} {
		forEachSource(t, func(t *testing.T, source api.FileSource) {
			vol, jobs := newSite(t, former, tree{".": "777 0 /", "ann": "700 7 /"})
			swap := func(progress string) {
				if strings.HasPrefix(progress, "putting") {
					vol.grow("/a/d/ann", trap)
				}
			}

			request := api.FileRestoreRequest{Path: "/a/d", FileSource: source, Replace: true}
			result, err := filesOf(jobs).RestoreFile(t.Context(), request, swap)
			if err != nil || result.Skipped != 1 {
				t.Errorf("got %+v, %v; want one path skipped", result, err)
			}
			wantTree(t, "the export", vol.treeAt("/a"), tree{
				".": "755 0 /", "d": "777 0 /", "d/ann": trap["."], "d/other": former["other"],
			})
		})
	}
}

// whenFrozen returns a reporter of progress that calls change once a merge has taken its view.
func whenFrozen(change func()) func(string) {
	once := sync.OnceFunc(change)
	return func(progress string) {
		if strings.HasPrefix(progress, "putting") {
			once()
		}
	}
}

// TestRestoreInPlaceWhileFilled has user 666 add a file after the restore has looked.
func TestRestoreInPlaceWhileFilled(t *testing.T) {
	former := tree{".": "777 0 /", "ann": "755 7 /", "ann/f": "644 7 good"}
	for _, tc := range []struct{ dir, late string }{
		{"755 7 /", "f"},      // takes a missing name
		{"777 666 /", "evil"}, // would get into the victim's directory
		{"700 7 /", "secret"}, // would be opened
	} {
		forEachSource(t, func(t *testing.T, source api.FileSource) {
			vol, jobs := newSite(t, former, tree{".": "777 0 /", "ann": tc.dir})
			fill := whenFrozen(func() { vol.grow("/a/d/ann/"+tc.late, tree{".": "644 666 late"}) })

			request := api.FileRestoreRequest{Path: "/a/d", FileSource: source, Replace: true}
			result, err := filesOf(jobs).RestoreFile(t.Context(), request, fill)
			if got := vol.treeAt("/a/d")["ann"]; err != nil || result.Skipped != 1 || got != tc.dir {
				t.Errorf("%+v: got %+v, %v and the directory %q; want it skipped and as it was", tc, result, err, got)
			}
			if tc.late != "secret" && !strings.Contains(fmt.Sprint(result.Warnings), sourceFlags(result.FileSource)) {
				t.Errorf("%+v: got the warnings %q, want the source for a repetition", tc, result.Warnings)
			}

			mustRestore(t, jobs, request)
			wantTree(t, "after a repetition", vol.treeAt("/a/d"), former)
		})
	}
}

// TestRestoreInPlaceKeepsNewerFilesClosed has a directory that was closed before it got a secret.
func TestRestoreInPlaceKeepsNewerFilesClosed(t *testing.T) {
	former := tree{".": "755 7 /", "f": "644 7 good", "sub": "755 7 /"}
	forEachSource(t, func(t *testing.T, source api.FileSource) {
		present := tree{".": "700 7 /", "f": "644 7 bad", "sub": "755 7 /", "sub/secret": "644 7 secret"}
		vol, jobs := newSite(t, former, present)
		wantSkipped(t, jobs, api.FileRestoreRequest{Path: "/a", FileSource: source, Only: api.OnlyChanged}, "0755")
		present["f"] = former["f"]
		wantTree(t, "changed files", vol.treeAt("/a/d"), present)

		mustRestore(t, jobs, api.FileRestoreRequest{Path: "/a", FileSource: source, Replace: true})
		wantTree(t, "all files", vol.treeAt("/a/d"), former)
	})
}

// TestRestoreInPlaceNeverExposes cancels a restore during each entry in turn. The directory has
// been given to user 8, and neither owner may get the other's file.
func TestRestoreInPlaceNeverExposes(t *testing.T) {
	former := tree{".": "700 7 /", "old": "755 7 /"}
	synctest.Test(t, func(t *testing.T) {
		for entries, finished := 0, false; !finished; entries++ {
			vol := newTestVolume(t, "/a")
			vol.grow("/a/d", former)
			vol.takeSnapshot("s", "/a")
			vol.destroy("/a/d/old")
			vol.grow("/a/d/new", tree{".": "644 8 new"})
			vol.chown("/a/d", 8)
			jobs, stop := vol.lead()

			request := api.FileRestoreRequest{Path: "/a/d", Only: api.OnlyChanged}
			wantSkipped(t, jobs, request, "newer files")
			request = api.FileRestoreRequest{Path: "/a/d", Replace: true}

			vol.commit = time.Second
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(entries)*vol.commit+vol.commit/2)
			_, err := filesOf(jobs).RestoreFile(ctx, request, quiet)
			cancel()
			finished = err == nil
			time.Sleep(2 * vol.commit)

			got := vol.treeAt("/a/d")
			if (got["."] == "700 7 /" && got["new"] != "") || (got["."] == "700 8 /" && got["old"] != "") {
				t.Errorf("during entry %d: got %q", entries, got)
			}
			mustRestore(t, jobs, request)
			wantTree(t, fmt.Sprint("after entry ", entries), vol.treeAt("/a/d"), former)
			stop()
		}
	})
}

// chown gives a directory with mode 0700 to another user.
func (v *testVolume) chown(dir string, owner uint32) {
	v.receive("/model", inodeChange(2, snapdiff.FileAttr{Type: schema.TypeDir, Mode: 0o700, UID: owner}),
		linkChange(schema.RootID, "d", 2))
	v.do(dataset.Command{Merge: &dataset.Merge{
		Path: []byte(dir), Dir: v.InodeAt(dir), Scratch: "/model", From: v.InodeAt("/model/d"),
		Attributes: true, Aside: dataset.Aside{Top: dir},
	}})
	v.destroy("/model")
}

// TestRestoreInPlaceGivesNoOneNewAccess has files of user 9 in directories that are closed to it.
func TestRestoreInPlaceGivesNoOneNewAccess(t *testing.T) {
	site := func(content string) tree {
		file := "664 9 " + content
		return tree{
			".": "711 0 /", "open": file, "team": "2770 7 /", "team/sub": "755 9 /", "team/sub/pay": file,
			"team/own": "700 9 /", "team/own/f": file,
		}
	}
	keepers := map[string]string{"d/open~": "700 9 /", "d/team/sub/pay~": "700 7 /", "d/team/own/f~": "700 0 /"}

	for top, count := range map[string]int{"/a": 3, "/a/d/team/sub/pay": 1} {
		forEachSource(t, func(t *testing.T, source api.FileSource) {
			vol, jobs := newSite(t, site("then"), site("now"))
			result := mustRestore(t, jobs, api.FileRestoreRequest{Path: top, FileSource: source, Replace: true})

			found := 0
			all := vol.treeAt("/a")
			for name := range all {
				dir := asideDirPattern.FindString(name)
				if want, isFile := keepers[strings.TrimPrefix(name, dir+"/")]; isFile {
					found++
					if all[dir] != want {
						t.Errorf("%s is in a directory %q, want %q", name, all[dir], want)
					}
				}
			}
			if found != count || vol.InodeAt(result.Kept) == 0 {
				t.Errorf("got %d files set aside, and the path %s; want %d, and one that exists",
					found, result.Kept, count)
			}
		})
	}
}

// TestRestoreInPlaceSparesNoHidingPlace has an intruder imitate what a restore sets aside.
func TestRestoreInPlaceSparesNoHidingPlace(t *testing.T) {
	const imitation = ".replaced-2000-01-01-0123456789abcdef"
	forEachSource(t, func(t *testing.T, source api.FileSource) {
		vol, jobs := newSite(t, goodSite, goodSite)
		hideout := tree{".": "700 9 /", "sub": "700 9 /", "sub/x.php": "644 9 x", "y~": "755 9 y", "z~": "644 9 z"}
		vol.grow("/a/.replaced-x", hideout)
		vol.grow("/a/"+imitation, hideout)

		mustRestore(t, jobs, api.FileRestoreRequest{Path: "/a", FileSource: source, Replace: true})
		wantTree(t, "set aside", vol.setAside(), tree{
			".replaced-x/sub/x.php~": "644 9 x", ".replaced-x/y~~": "644 9 y", ".replaced-x/z~~": "644 9 z",
			imitation + "/sub/x.php~": "644 9 x", imitation + "/y~~": "644 9 y", "z~": "644 9 z",
		})
	})
}

// TestRestoreInPlaceGuessesNoSource has a snapshot that has followed a deletion.
func TestRestoreInPlaceGuessesNoSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol, jobs := newSite(t, goodSite, goodSite)
		vol.destroy("/a/d/lost")
		vol.takeSnapshot("later", "/a")

		for _, request := range []api.FileRestoreRequest{{Only: api.OnlyMissing}, {Replace: true, DryRun: true}} {
			request.Path = "/a/d"
			wantNoRestore(t, jobs, request, cause.Conflict, "\n  2000-01-01 00:00 UTC   --snapshot later\n")
		}
		mustRestore(t, jobs, api.FileRestoreRequest{Path: "/a/d/lost", Only: api.OnlyMissing})
		wantTree(t, "the directory", vol.treeAt("/a/d"), goodSite)
	})
}

// TestRestoreInPlaceFitsOrChangesNothing raises the quota until the restore succeeds.
func TestRestoreInPlaceFitsOrChangesNothing(t *testing.T) {
	for _, step := range []exportfs.Usage{{Files: 1}, {Bytes: 512}} {
		forEachSource(t, func(t *testing.T, source api.FileSource) {
			vol, jobs := newSite(t, goodSite, hackedSite)
			before := vol.treeAt("/a")
			info, err := vol.Dataset("/a")
			check(t, err)
			limit := exportfs.Usage{
				Files: info.Usage.Files * min(step.Files, 1), Bytes: info.Usage.Bytes * min(step.Bytes, 1),
			}

			request := api.FileRestoreRequest{Path: "/a/d", FileSource: source, Replace: true}
			for ; !t.Failed(); limit = limit.Plus(step) {
				vol.setExports(schema.ExportSpec{Path: "/a", Quota: exportfs.Quota{Total: limit}})
				if _, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet); !errors.Is(err, cause.NoSpace) {
					check(t, err)
					break
				}
				wantTree(t, fmt.Sprintf("with the quota %+v", limit), vol.treeAt("/a"), before)
			}
			wantTree(t, "the directory", vol.treeAt("/a/d"), goodSite)
		})
	}
}

// TestRestoreInPlaceAcrossLeaders ends the leadership during each entry in turn.
func TestRestoreInPlaceAcrossLeaders(t *testing.T) {
	for _, top := range []string{"/a", "/a/d"} {
		forEachSource(t, func(t *testing.T, source api.FileSource) {
			for entries, finished := 0, false; !finished; entries++ {
				vol := newTestVolume(t, "/a")
				vol.grow("/a/d", goodSite)
				vol.takeSnapshot("s", "/a")
				vol.addJob()
				jobs, stop := vol.lead()
				if source.Backup != "" {
					source.Backup = names(t, jobs)[0]
				}
				vol.grow("/a/d", hackedSite)

				vol.commit = time.Second
				request := api.FileRestoreRequest{Path: top, FileSource: source, Replace: true}
				outcome := wait.Fork(func() error {
					_, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
					return err
				})
				time.Sleep(time.Duration(entries)*vol.commit + vol.commit/2)
				stop()
				finished = outcome() == nil
				time.Sleep(2 * vol.commit)

				jobs, stop = vol.lead()
				mustRestore(t, jobs, request)
				stop()
				wantTree(t, fmt.Sprint("during entry ", entries), vol.treeAt("/a/d"), goodSite)
				if aside := vol.setAside(); len(aside) != 5 {
					t.Errorf("during entry %d: %q were set aside, want the 5 bad files", entries, aside)
				}
				vol.wantNoScratch()
			}
		})
	}
}

func TestRestoreInPlaceNeedsRoomOnlyForTheDifference(t *testing.T) {
	forEachSource(t, func(t *testing.T, source api.FileSource) {
		present := maps.Clone(goodSite)
		delete(present, "gone")
		vol, jobs := newSite(t, goodSite, present)
		info, err := vol.Dataset("/a")
		check(t, err)
		allow := func(files uint64) {
			limit := exportfs.Usage{Files: info.Usage.Files + files}
			vol.setExports(schema.ExportSpec{Path: "/a", Quota: exportfs.Quota{Total: limit}})
		}

		request := api.FileRestoreRequest{Path: "/a/d", FileSource: source, Replace: true}
		allow(0)
		wantNoRestore(t, jobs, request, cause.NoSpace, "quota")
		allow(1)
		mustRestore(t, jobs, request)
		wantTree(t, "the directory", vol.treeAt("/a/d"), goodSite)
	})
}

// TestRestoreInPlaceOnNearlyFullVolume has no room for a second copy of the export's data.
func TestRestoreInPlaceOnNearlyFullVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.fill("/a", 4, 512<<10)
		vol.grow("/a/d", goodSite)
		vol.takeSnapshot("s", "/a")
		vol.destroy("/a/d")
		jobs, _ := vol.lead()

		used, _ := vol.Usage()
		vol.apply(volume.EntryLimit, volume.LimitPayload(used+256<<10))
		mustRestore(t, jobs, api.FileRestoreRequest{Path: "/a", Only: api.OnlyMissing})
		wantTree(t, "the directory", vol.treeAt("/a/d"), goodSite)
	})
}

func TestRestoreInPlaceLeavesNestedExports(t *testing.T) {
	forEachSource(t, func(t *testing.T, source api.FileSource) {
		vol := newTestVolume(t, "/", "/inner")
		vol.grow("/d", goodSite)
		vol.takeSnapshot("s", "/")
		vol.addJob()
		jobs, _ := vol.lead()
		vol.destroy("/d")
		vol.grow("/inner/new", goodSite)

		mustRestore(t, jobs, api.FileRestoreRequest{Path: "/", FileSource: source, Replace: true})
		wantTree(t, "the restored directory", vol.treeAt("/d"), goodSite)
		wantTree(t, "the nested export", vol.treeAt("/inner/new"), goodSite)
		vol.wantNoScratch()
	})
}

// TestRestoreInPlaceWithSharingExport has an export that is only an access rule. What is set aside
// there must stay with its own clients.
func TestRestoreInPlaceWithSharingExport(t *testing.T) {
	for _, top := range []string{"/a", "/a/d"} {
		forEachSource(t, func(t *testing.T, source api.FileSource) {
			vol, jobs := newSite(t, goodSite, hackedSite)
			vol.setExports(schema.ExportSpec{Path: "/a"}, schema.ExportSpec{Path: "/a/d", MayShare: true})
			jobs.Spec().Exports = append(jobs.Spec().Exports, config.NewExport("/a/d"))

			result := mustRestore(t, jobs, api.FileRestoreRequest{Path: top, FileSource: source, Replace: true})
			got := vol.treeAt("/a/d")
			maps.DeleteFunc(got, func(name, _ string) bool { return asideDirPattern.MatchString(name) })
			wantTree(t, "the inner export", got, goodSite)
			if outer := vol.setAside(); path.Dir(result.Kept) != "/a/d" || len(outer) > 0 {
				t.Errorf("got files in %s, and %q in the outer export; want all in /a/d", result.Kept, outer)
			}
		})
	}
}

// TestReplaceBeforeUpgradeIsFinal may use no command that release 1.1 lacks.
func TestReplaceBeforeUpgradeIsFinal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newOldVolume(t, "/a")
		vol.apply(volume.EntryVersion, volume.VersionPayload(clusterversion.FileRestores, schema.Secret{1}))
		vol.grow("/a/d", goodSite)
		vol.takeSnapshot("s", "/a")
		jobs, _ := vol.lead()

		request := api.FileRestoreRequest{Path: "/a/d/index.php", FileSource: api.FileSource{Snapshot: "s"}}
		request.Only = api.OnlyChanged
		wantNoRestore(t, jobs, request, cause.Conflict, "finalize")

		request.Only = ""
		request.Replace = true
		kept := mustRestore(t, jobs, request).Kept
		if !regexp.MustCompile(`^/a/d/\.index\.php\.replaced-2000-01-01-\w{12}~$`).MatchString(kept) {
			t.Errorf("the file was kept as %s, want a hidden and random name", kept)
		}

		jobs.storeRestores([]byte("[]"))
		if records, err := vol.RestoreRecords(); records != nil || err != nil {
			t.Errorf("got the records %q, %v; want none", records, err)
		}
	})
}

func TestTrackerKeepsRestoresApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		jobs, _ := newTestVolume(t, "/a").lead()
		restores, err := jobs.restoreTracker()
		check(t, err)
		start := func(request api.FileRestoreRequest) error {
			hang := func(ctx context.Context, self *trackedRestore, _ func(string)) (api.RestoredFile, error) {
				restores.noteMerge(self, api.FileSource{Snapshot: "first"})
				<-ctx.Done()
				return api.RestoredFile{}, ctx.Err()
			}
			ctx, leave := context.WithTimeout(t.Context(), time.Minute)
			defer leave()
			_, err := track(ctx, restores, api.Restore{Volume: "v", Kind: api.RestoreOfFile}, request, hang)
			return err
		}

		_ = start(api.FileRestoreRequest{Path: "/a/d"})
		id := restores.list("v")[0].ID
		for file, overlaps := range map[string]bool{"/a": true, "/a/d": true, "/a/d/f": true, "/a/dd": false} {
			err := start(api.FileRestoreRequest{Path: file, Replace: true})
			if refused := errors.Is(err, cause.Conflict) && strings.Contains(err.Error(), id); refused != overlaps {
				t.Errorf("%s: got %v, want a refusal: %v", file, err, overlaps)
			}
		}

		if ended, err := restores.cancel(t.Context(), id); !strings.Contains(ended.Error, "--snapshot first") {
			t.Errorf("got %+v, %v; want the source for a repetition", ended, err)
		}
		if err := start(api.FileRestoreRequest{Path: "/a/d/f"}); errors.Is(err, cause.Conflict) {
			t.Errorf("after the first has ended: got %v", err)
		}
	})
}

// TestTrackerAcrossLeaders has a restore that has begun to merge when the leadership ends.
func TestTrackerAcrossLeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		source := api.FileSource{Snapshot: "first"}
		record := api.Restore{Volume: "v", Kind: api.RestoreOfFile}
		lead := func() (*tracker, func()) {
			jobs, stop := vol.lead()
			restores, err := jobs.restoreTracker()
			check(t, err)
			return restores, stop
		}

		restores, stop := lead()
		starts := 0
		hang := func(ctx context.Context, self *trackedRestore, _ func(string)) (api.RestoredFile, error) {
			starts++
			restores.noteMerge(self, source)
			<-ctx.Done()
			return api.RestoredFile{}, ctx.Err()
		}
		for range 2 {
			ctx, leave := context.WithTimeout(t.Context(), time.Minute)
			_, _ = track(ctx, restores, record, "request", hang)
			leave()
		}
		stop()
		if starts != 1 {
			t.Errorf("two equal requests have started %d restores, want 1", starts)
		}

		restores, _ = lead()
		if all := restores.list("v"); len(all) != 1 || all[0].State != api.RestoreFailed {
			t.Errorf("the next leader has %+v, want one failed restore", all)
		}
		for i, want := range []api.FileSource{source, source, {}} {
			finish := func(_ context.Context, self *trackedRestore, _ func(string)) (api.RestoredFile, error) {
				result := api.RestoredFile{FileSource: self.Merged, BackupLosses: api.BackupLosses{Complete: true}}
				if i == 0 {
					result.Skipped = 1
				}
				return result, nil
			}
			if got, err := track(t.Context(), restores, record, "request", finish); got.FileSource != want {
				t.Errorf("a repetition: got the source %+v, %v; want %+v", got.FileSource, err, want)
			}
		}
	})
}
