package offsite

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/volume"
	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

func (v *testVolume) Browse(ctx context.Context, path string, read func(*browse.View) error) error {
	return volume.Browse(ctx, v.Volume, path, read)
}

// receive fills an empty dataset.
func (v *testVolume) receive(path string, changes ...snapdiff.Change) {
	v.do(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: path, ID: "fill"}})
	batch := snapdiff.Batch{Path: path, Transfer: "fill", Changes: changes}
	check(v.t, volume.Outcome(v.apply(volume.EntryReceive, batch.Encode())))
	v.do(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: path, ID: "fill"}})
}

func inodeChange(id schema.FileID, attr snapdiff.FileAttr) snapdiff.Change {
	return snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr}
}

func linkChange(dir schema.FileID, name string, child schema.FileID) snapdiff.Change {
	return snapdiff.Change{Kind: snapdiff.ChangeLink, ID: dir, Name: name, Child: child}
}

// plant creates a file without data.
func (v *testVolume) plant(path string, attr snapdiff.FileAttr) {
	v.receive("/planted", inodeChange(2, attr), linkChange(schema.RootID, "f", 2))
	v.do(dataset.Command{Graft: &dataset.Graft{Path: "/planted", Name: "f", To: path}})
	v.destroy("/planted")
}

func (v *testVolume) destroy(dir string) { v.do(dataset.Command{Destroy: &dataset.Destroy{Path: dir}}) }

// describe returns what a restore must preserve of each path.
func (v *testVolume) describe(paths ...string) (all []string) {
	for _, path := range paths {
		ino := v.InodeAt(path)
		v.View(func(tx *volume.Tx) {
			file, status := tx.Inode(ino, 0)
			if status != nfsstatus.OK {
				v.t.Errorf("%q: got %v, want a file", path, status)
				return
			}

			text := fmt.Sprintf("%q %o %d:%d %q %q", path, file.Mode, file.UID, file.GID, file.ACL, file.DefaultACL)
			if file.Type != schema.TypeDir {
				xattr, _ := tx.Tree.Xattr(nil, file, "x")
				text += fmt.Sprintln("", file.Mtime, file.Nlink, file.Size, file.Used, file.Target, xattr)
			}
			all = append(all, text)
		})
	}
	return all
}

// newHome returns a volume with a private directory /a/ann, which a snapshot and a backup have.
func newHome(t *testing.T) (*testVolume, *Jobs) {
	private, err := acl.New([]acl.Entry{
		{Tag: acl.Owner, Perm: 7}, {Tag: acl.User, ID: 9, Perm: 5}, {Tag: acl.OwningGroup},
		{Tag: acl.Mask, Perm: 5}, {Tag: acl.Other},
	})
	check(t, err)
	dir := snapdiff.FileAttr{Type: schema.TypeDir, Mode: 0o750, UID: 7, GID: 8, ACL: private, DefaultACL: private}
	file := snapdiff.FileAttr{Type: schema.TypeFile, Mode: 0o644, UID: 7, Size: 1 << 30, Mtime: 12345}
	file.Xattrs = []schema.Xattr{{Name: "x", Value: []byte("y")}}

	vol := newTestVolume(t, "/a")
	vol.receive("/a",
		inodeChange(2, dir), linkChange(schema.RootID, "ann", 2),
		inodeChange(3, dir), linkChange(2, "\xff", 3),
		inodeChange(4, dir), linkChange(3, "d", 4),
		inodeChange(5, file), linkChange(4, "f.txt", 5), linkChange(4, "hard", 5),
		snapdiff.Change{Kind: snapdiff.ChangeData, ID: 5, Off: 1 << 20, Data: bytes.Repeat([]byte{1}, 8192)},
		inodeChange(6, snapdiff.FileAttr{Type: schema.TypeSymlink, Target: "..", Size: 2}), linkChange(4, "soft", 6))
	vol.takeSnapshot("s", "/a")
	vol.addJob()
	jobs, _ := vol.lead()
	return vol, jobs
}

const (
	homeDir  = "/a/ann/\xff/d"
	homeFile = homeDir + "/f.txt"
)

func forEachSource(t *testing.T, test func(t *testing.T, source api.FileSource)) {
	for name, source := range map[string]api.FileSource{
		"snapshot": {Snapshot: "s"},
		"backup":   {Backup: "2000-01-01T00:00:00Z"},
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, source) }) })
	}
}

func (v *testVolume) wantNoScratch() {
	v.t.Helper()
	check(v.t, v.CheckRecords())
	if all, _ := v.Datasets(); len(all) != len(v.spec.Exports) {
		v.t.Errorf("got the datasets %+v, want only the exports", all)
	}
}

func wantNoRestore(t *testing.T, jobs *Jobs, request api.FileRestoreRequest, code cause.Code, text string) {
	t.Helper()
	_, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
	if !errors.Is(err, code) || !strings.Contains(err.Error(), text) {
		t.Errorf("%+v: got %v, want %v with %q", request, err, code, text)
	}
}

func TestFileRestorePreserves(t *testing.T) {
	forEachSource(t, func(t *testing.T, source api.FileSource) {
		vol, jobs := newHome(t)
		paths := []string{"/a/ann", "/a/ann/\xff", homeDir, homeFile, homeDir + "/hard", homeDir + "/soft"}
		want := vol.describe(paths...)
		vol.destroy("/a/ann")

		request := api.FileRestoreRequest{Path: api.QuotePath(homeDir), FileSource: source, DryRun: true}
		before := vol.Applied()
		plan, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
		if err != nil || plan.Files != 3 || plan.Bytes != 8192 || vol.Applied() != before {
			t.Errorf("a dry run: got %+v, %v; want 3 files, 8192 bytes and no entry", plan, err)
		}

		request.DryRun = false
		result, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
		if err != nil || !reflect.DeepEqual(result, plan) {
			t.Errorf("got %+v, %v; want %+v", result, err, plan)
		}
		if got := vol.describe(paths...); !reflect.DeepEqual(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		wantNoRestore(t, jobs, request, cause.Conflict, "exists")

		request.Path = homeFile
		request.Replace = true
		old := vol.InodeAt(homeFile)
		result, err = filesOf(jobs).RestoreFile(t.Context(), request, quiet)
		if err != nil || result.Kept != "" || vol.InodeAt(homeFile) != old {
			t.Errorf("replacing an unchanged file: got %+v, %v; want it left alone", result, err)
		}
		vol.wantNoScratch()
	})
}

func TestFileRestoreStaysPrivate(t *testing.T) {
	for text, planted := range map[string]snapdiff.FileAttr{
		"symbolic links":    {Type: schema.TypeSymlink, Target: "/a", Size: 2},
		"another directory": {Type: schema.TypeDir, Mode: 0o700, UID: 666},
	} {
		forEachSource(t, func(t *testing.T, source api.FileSource) {
			vol, jobs := newHome(t)
			vol.destroy("/a/ann")
			vol.plant("/a/ann", planted)
			wantNoRestore(t, jobs, api.FileRestoreRequest{Path: homeFile, FileSource: source}, cause.Conflict, text)

			options := api.FileListOptions{Path: homeDir + "/soft", Snapshot: source.Snapshot, Backup: source.Backup}
			if _, _, err := filesOf(jobs).Files(t.Context(), options); !errors.Is(Classify(err), cause.NotFound) {
				t.Errorf("listing a symbolic link: got %v, want NotFound", err)
			}
		})
	}
}

func TestFileRestoreRefusals(t *testing.T) {
	forEachSource(t, func(t *testing.T, source api.FileSource) {
		vol, jobs := newHome(t)
		refuses := func(path string, code cause.Code, text string) {
			t.Helper()
			wantNoRestore(t, jobs, api.FileRestoreRequest{Path: path, FileSource: source, Beside: true}, code, text)
		}
		refuses("/a/../b", cause.Invalid, "not a valid path")
		refuses("/b", cause.NotFound, "no export")
		refuses("/a/none", cause.NotFound, "is not in")
		refuses("/a", cause.Conflict, "whole export")

		info, err := vol.Dataset("/a")
		check(t, err)
		for _, room := range []uint64{1, 8193} { // the second passes the early check
			limit := exportfs.Usage{Bytes: info.Usage.Bytes + room}
			vol.setExports(schema.ExportSpec{Path: "/a", Quota: exportfs.Quota{Total: limit}})
			refuses(homeFile, cause.NoSpace, "quota")
		}
		vol.setExports(schema.ExportSpec{Path: "/a"})

		used, _ := vol.Usage()
		vol.apply(volume.EntryLimit, volume.LimitPayload(used+3*schema.InodeCost))
		refuses("/a/ann", cause.NoSpace, "size limit")
		vol.wantNoScratch()

		vol.setExports(schema.ExportSpec{Path: "/a"}, schema.ExportSpec{Path: "/a/ann/inner"})
		refuses("/a/ann", cause.Conflict, "contains the export")
		vol.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/a", Mirror: true}})
		refuses(homeFile, cause.Conflict, "mirror")

		jobs, _ = newOldVolume(t, "/a").lead()
		refuses(homeFile, cause.Conflict, "finalize")
	})
}

func TestFileRestoreFromDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol, jobs := newHome(t)
		old := vol.InodeAt(homeFile)
		source := api.FileSource{Backup: names(t, jobs)[0]}
		check(t, os.Truncate(packs(t, &vol.spec.Backups[0])[0], 10))

		request := api.FileRestoreRequest{Path: homeFile, FileSource: source, Replace: true}
		result, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
		check(t, err)
		if result.Complete || len(result.Lost) != 1 || len(result.Warnings) != 1 {
			t.Errorf("got %+v, want an incomplete restore with a loss and a warning", result)
		}
		if !strings.Contains(result.Path, "f.damaged-") || vol.InodeAt(homeFile) != old {
			t.Errorf("got %+v, want a new name and the present file left alone", result)
		}
	})
}

// TestFileRestoreAcrossLeaders ends the leadership during each entry in turn.
func TestFileRestoreAcrossLeaders(t *testing.T) {
	forEachSource(t, func(t *testing.T, source api.FileSource) {
		for entries, finished := 0, false; !finished; entries++ {
			vol := newTestVolume(t, "/a")
			vol.fill("/tree", 2, 5000)
			vol.plant("/a/d", snapdiff.FileAttr{Type: schema.TypeDir})
			vol.do(dataset.Command{Graft: &dataset.Graft{Path: "/tree", Name: "f0", To: "/a/d/f"}})
			vol.destroy("/tree")
			vol.takeSnapshot("s", "/a")
			vol.addJob()
			want := vol.contents("/a")

			jobs, stop := vol.lead()
			if source.Backup != "" {
				source.Backup = names(t, jobs)[0]
			}
			vol.destroy("/a/d")
			vol.commit = time.Second
			request := api.FileRestoreRequest{Path: "/a/d/f", FileSource: source}
			outcome := wait.Fork(func() error {
				_, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
				return err
			})
			time.Sleep(time.Duration(entries)*vol.commit + vol.commit/2)
			stop()
			err := outcome()
			time.Sleep(2 * vol.commit)

			// Only a restore that has certainly not been made may be repeated without asking.
			finished = err == nil
			if errors.Is(err, ErrInterrupted) {
				jobs, stop = vol.lead()
				_, err = filesOf(jobs).RestoreFile(t.Context(), request, quiet)
				check(t, err)
				stop()
			} else if !finished && !errors.Is(err, cause.Unavailable) {
				t.Fatalf("during entry %d: got %v, want an interruption", entries, err)
			}
			if got := vol.contents("/a"); !maps.Equal(got, want) {
				t.Errorf("during entry %d: got %v, want %v", entries, got, want)
			}

			_, stop = vol.lead()
			time.Sleep(fileScratchLife + time.Minute)
			stop()
			vol.wantNoScratch()
		}
	})
}

func TestLabeledName(t *testing.T) {
	for name, want := range map[string]string{"a.txt": "a.old.txt", ".profile": ".profile.old", "a": "a.old"} {
		if got := labeledName(name, "old", true /* regular */); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	if got := labeledName(strings.Repeat("ä", 127), "old", true); len(got) > 255 || !utf8.ValidString(got) {
		t.Errorf("a long name: got %q, want at most 255 bytes of UTF-8", got)
	}
}

func TestVisitsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var all visits
		for range 2 {
			events, records := 0, 0
			for i := range 4 * maxVisitRecords {
				begins, number := all.add("ann", "/a", fmt.Sprint(i/2))
				if begins {
					events++
				}
				records += min(number, 1)
			}
			if events != 1 || records != maxVisitRecords {
				t.Errorf("got %d events and %d records, want 1 and %d", events, records, maxVisitRecords)
			}
			time.Sleep(visitLength)
		}
	})
}

// TestFileRestoreInRootExport has the scratch dataset within the export.
func TestFileRestoreInRootExport(t *testing.T) {
	forEachSource(t, func(t *testing.T, source api.FileSource) {
		vol := newTestVolume(t, "/")
		vol.fill("/", 1, 5000)
		vol.takeSnapshot("s", "/")
		vol.addJob()
		jobs, _ := vol.lead()

		request := api.FileRestoreRequest{Path: "/f0", FileSource: source, Beside: true}
		result, err := filesOf(jobs).RestoreFile(t.Context(), request, quiet)
		check(t, err)
		if got := vol.contents("/"); len(got) != 2 || got[result.Path] != got["/f0"] {
			t.Errorf("got %v, want /f0 and an equal %s", got, result.Path)
		}

		vol.fill(scratchPrefix+"left", 1, 1)
		list, _, err := filesOf(jobs).Files(t.Context(), api.FileListOptions{Path: "/", Deleted: true})
		if err != nil || len(list.Entries) != 2 || list.Parent != "" {
			t.Errorf("got %+v, %v; want two entries and no parent", list, err)
		}
	})
}

// TestFileVersionsWithEqualTimes has files that differ in nothing but their data.
func TestFileVersionsWithEqualTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, size := range []int{10, 5000} {
			vol := newTestVolume(t, "/a")
			for _, name := range []string{"good", "encrypted"} {
				vol.fill("/"+name, 1, size)
				vol.plant("/a/d", snapdiff.FileAttr{Type: schema.TypeDir})
				vol.do(dataset.Command{Graft: &dataset.Graft{Path: "/" + name, Name: "f0", To: "/a/d/f"}})
				vol.takeSnapshot(name, "/a")
				vol.destroy("/a/d")
			}

			jobs, _ := vol.lead()
			found, err := filesOf(jobs).FileVersions(t.Context(), api.FileVersionOptions{Path: "/a/d/f"})
			if err != nil || len(found.Versions) != 2 {
				t.Errorf("files of %d bytes: got %+v, %v; want two versions", size, found, err)
			}
		}
	})
}

// TestFileVersionsWithWrongClock has a snapshot whose time is out of order.
func TestFileVersionsWithWrongClock(t *testing.T) {
	const day = 24 * time.Hour
	for _, offsets := range [][]time.Duration{{20 * day, -day}, {-day, -20 * day}} {
		synctest.Test(t, func(t *testing.T) {
			vol := newTestVolume(t, "/a")
			for i, name := range []string{"monday", "tuesday"} {
				vol.fill("/"+name, 1, 10+i)
				vol.plant("/a/d", snapdiff.FileAttr{Type: schema.TypeDir})
				vol.do(dataset.Command{Graft: &dataset.Graft{Path: "/" + name, Name: "f0", To: "/a/d/f"}})
				spec := schema.SnapshotSpec{Name: name, ID: name, Time: time.Now().Add(offsets[i]).UnixNano()}
				create := &dataset.CreateSnapshot{Paths: []string{"/a"}, SnapshotSpec: spec}
				vol.do(dataset.Command{CreateSnapshot: create})
				vol.destroy("/a/d")
			}

			jobs, _ := vol.lead()
			found, err := filesOf(jobs).FileVersions(t.Context(), api.FileVersionOptions{Path: "/a/d/f"})
			if err != nil || len(found.Versions) != 2 || found.Versions[0].Snapshot != "tuesday" {
				t.Errorf("clocks off by %v: got %+v, %v; want two versions, and tuesday's first", offsets, found, err)
			}
		})
	}
}
