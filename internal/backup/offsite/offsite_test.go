package offsite

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
	"holdfast/test/seed"
)

// testVolume applies entries at once, including their background work.
type testVolume struct {
	*volume.Volume
	t    *testing.T
	mu   sync.Mutex
	spec config.VolumeSpec
	// pace is the time that each batch takes.
	pace    time.Duration
	batches int
	// commit is the time after which a command takes effect, even if its caller has gone.
	commit time.Duration
	rand   *rand.Rand
	// unreadable is the ID of a snapshot that has a lost block.
	unreadable string
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newTestVolume(t *testing.T, exports ...string) *testVolume {
	v, err := volume.Open(volume.Config{ID: 1, Name: "v", Store: store.NewMem()})
	check(t, err)
	tv := &testVolume{Volume: v, t: t, rand: seed.Rand(t), spec: config.NewVolume("v")}
	var specs []schema.ExportSpec
	for _, path := range exports {
		specs, tv.spec.Exports = append(specs, schema.ExportSpec{Path: path}), append(tv.spec.Exports, config.NewExport(path))
	}
	tv.apply(volume.EntryExports, schema.EncodeExports(specs))
	return tv
}

func (v *testVolume) apply(kind volume.EntryKind, payload []byte) []byte {
	v.mu.Lock()
	defer v.mu.Unlock()
	one := func(kind volume.EntryKind, payload []byte) []byte {
		e := volume.Entry{Kind: kind, Time: time.Now().UnixNano(), Random: v.rand.Uint64(), Payload: payload}
		reply, err := v.Apply(v.Applied()+1, e.Encode())
		if err != nil {
			v.t.Error(err)
		}
		return bytes.Clone(reply)
	}
	reply := one(kind, payload)
	for i := 0; i < 1000 && v.HasWork(); i++ {
		one(volume.EntryWork, nil)
	}
	return reply
}

func (v *testVolume) step(ctx context.Context) error {
	time.Sleep(v.pace)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.batches++
	return ctx.Err()
}

func (v *testVolume) Exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	if kind == volume.EntryReceive {
		if err := v.step(ctx); err != nil {
			return err
		}
	}
	if v.commit == 0 {
		return volume.Outcome(v.apply(kind, payload))
	}
	done := make(chan error, 1)
	time.AfterFunc(v.commit, func() { done <- volume.Outcome(v.apply(kind, payload)) })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (v *testVolume) Send(ctx context.Context, o snapdiff.SendOptions, yield func([]snapdiff.Change, []byte) error) error {
	return v.Volume.Send(ctx, o, func(changes []snapdiff.Change, cursor []byte) error {
		if err := v.step(ctx); err != nil {
			return err
		}
		if o.Target == v.unreadable {
			return &filedata.BlockError{}
		}
		return yield(changes, cursor)
	})
}

func (v *testVolume) do(c dataset.Command) {
	v.t.Helper()
	check(v.t, volume.Outcome(v.apply(volume.EntryDataset, c.Encode())))
}

// fill creates the files f0, f1 and so on in an empty export.
func (v *testVolume) fill(path string, files, size int) {
	v.do(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: path, ID: "fill"}})
	for i := range files {
		id := schema.FileID(2 + i)
		b := snapdiff.Batch{Path: path, Transfer: "fill", Changes: []snapdiff.Change{
			{Kind: snapdiff.ChangeInode, ID: id, Attr: snapdiff.FileAttr{Type: schema.TypeFile, Mode: 0o644, Size: uint64(size)}},
			{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: fmt.Sprint("f", i), Child: id},
			{Kind: snapdiff.ChangeData, ID: id, Data: bytes.Repeat([]byte{byte(i + len(path))}, size)},
		}}
		check(v.t, volume.Outcome(v.apply(volume.EntryReceive, b.Encode())))
	}
	v.do(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: path, ID: "fill"}})
}

// contents returns the sum of the bytes of each file of an export, by name.
func (v *testVolume) contents(path string) map[string]int {
	v.do(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: []string{path}, SnapshotSpec: schema.SnapshotSpec{Name: "look", ID: "look"}}})
	defer v.do(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: path, Name: "look"}})
	sums := map[schema.FileID]int{}
	names := map[schema.FileID]string{}
	check(v.t, v.Volume.Send(v.t.Context(), snapdiff.SendOptions{Path: path, Target: "look"}, func(changes []snapdiff.Change, _ []byte) error {
		for _, c := range changes {
			if c.Kind == snapdiff.ChangeLink {
				names[c.Child] = names[c.ID] + "/" + c.Name
			} else if len(c.Data) > 0 {
				sums[c.ID] += int(c.Data[0]) * bytes.Count(c.Data, c.Data[:1])
			}
		}
		return nil
	}))
	all := map[string]int{}
	for id, name := range names {
		all[name] = sums[id]
	}
	return all
}

// lead starts a leadership. stop ends it.
func (v *testVolume) lead() (js *Jobs, stop func()) {
	ctx, cancel := context.WithCancel(v.t.Context())
	spec := v.spec.Clone()
	js = New(ctx, Config{Host: NewHost(""), Volume: v, Spec: func() *config.VolumeSpec { return &spec }, ID: "id", Note: func(string) {}, Log: slog.New(slog.DiscardHandler)})
	var running sync.WaitGroup
	running.Go(js.Run)
	stop = func() {
		cancel()
		running.Wait()
	}
	v.t.Cleanup(stop)
	synctest.Wait()
	return js, stop
}

func (v *testVolume) addJob() *config.Backup {
	v.spec.Backups = []config.Backup{{Name: "job", Repository: config.Repository{Location: v.t.TempDir()}}}
	return &v.spec.Backups[0]
}

func quiet(string) {}

func backupState(js *Jobs) api.JobState {
	all, _ := js.Status()
	return all[0].JobState
}

func names(t *testing.T, js *Jobs) (names []string) {
	t.Helper()
	all, err := js.List(t.Context(), api.BackupListOptions{}, quiet)
	check(t, err)
	for _, b := range all {
		names = append(names, b.Name)
	}
	return names
}

// verifyNewest returns the newest backup, and an error if it has lost anything.
func verifyNewest(t *testing.T, js *Jobs) (b api.VerifiedBackup, err error) {
	v, err := js.Verify(t.Context(), api.BackupSource{}, quiet)
	if err == nil {
		if b = v.Backups[len(v.Backups)-1]; !b.Complete {
			err = fmt.Errorf("lost: %v", b.Lost)
		}
	}
	return b, err
}

// TestSchedule starts at midnight on 2000-01-01.
func TestSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		job := v.addJob()
		job.At = "02:30"
		job.Keep = config.Retention{Last: 2, Weekly: 2}
		_, stop := v.lead()
		time.Sleep(50 * time.Hour)
		stop()
		js, stop := v.lead() // a new leader makes no extra backup
		time.Sleep(25 * time.Hour)
		if got, want := names(t, js), []string{"2000-01-02T02:30:00Z", "2000-01-03T02:30:00Z", "2000-01-04T02:30:00Z"}; !slices.Equal(got, want) {
			t.Errorf("the backups are %q, want %q", got, want)
		}

		away := job.Repository.Location + ".away"
		check(t, os.Rename(job.Repository.Location, away))
		stop()
		time.Sleep(49 * time.Hour)
		js, stop = v.lead()
		if s := backupState(js); s.Age <= s.MaxAge || !strings.Contains(s.Error, "does not exist") {
			t.Errorf("a new leader without the repository: %+v", s)
		}
		check(t, os.Rename(away, job.Repository.Location))
		time.Sleep(maxRetry)
		if s := backupState(js); s.Age > maxRetry || s.Error != "" {
			t.Errorf("after the repository is back: %+v", s)
		}
		if all, err := v.Snapshots("/a"); err != nil || len(all) != 1 {
			t.Errorf("the job has %d snapshots: %v", len(all), err)
		}

		stop()
		v.spec.Backups = nil
		v.lead()
		if all, err := v.Snapshots("/a"); err != nil || len(all) != 0 {
			t.Errorf("a removed job has %d snapshots: %v", len(all), err)
		}
	})
}

// TestInterruptions changes the leader in the middle of a backup, and of its restore.
func TestInterruptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a", "/b")
		v.fill("/a", 2, 1000)
		v.fill("/b", 12, 1<<20)
		job := v.addJob()
		v.pace = 16 * time.Second
		_, stop := v.lead()
		time.Sleep(10 * v.pace)
		stop()
		v.batches = 0
		js, _ := v.lead()
		time.Sleep(time.Hour)
		if got := names(t, js); v.batches > 6 || !slices.Equal(got, []string{"2000-01-01T00:00:00Z"}) {
			t.Errorf("the next leader sent %d batches for the backups %q", v.batches, got)
		}

		w := newTestVolume(t, "/a", "/b")
		w.do(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: "hourly", ID: "1", Owner: "schedule"}}})
		w.pace = time.Second
		q := api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: job.Repository}}
		js, stop = w.lead()
		time.AfterFunc(9*w.pace+w.pace/2, func() {
			if !js.Restoring("/b") {
				t.Error("a running restore is not reported")
			}
			stop()
		})
		if _, err := js.Restore(t.Context(), q, quiet); !errors.Is(err, ErrInterrupted) {
			t.Fatalf("an interrupted restore: %v", err)
		}
		if js.Restoring("/b") {
			t.Error("an interrupted restore is reported as running")
		}
		w.batches = 0
		js, _ = w.lead()
		_, err := js.Restore(t.Context(), q, quiet)
		check(t, err)
		if w.batches > 6 {
			t.Errorf("the next leader restored %d batches", w.batches)
		}
		for _, path := range []string{"/a", "/b"} {
			if all, _ := w.Snapshots(path); len(all) > 0 || !maps.Equal(w.contents(path), v.contents(path)) {
				t.Errorf("%s has %d snapshots and %v, want none and %v", path, len(all), w.contents(path), v.contents(path))
			}
		}
	})
}

// TestDeletedExports deletes exports before their snapshot, while they are saved, and in between.
func TestDeletedExports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := []string{"/a", "/b", "/c", "/d", "/e"}
		v := newTestVolume(t, all...)
		for _, path := range all {
			v.fill(path, 3, 1<<20)
		}
		job := v.addJob()
		v.pace = time.Second
		v.commit = time.Millisecond
		js, _ := v.lead()
		remaining := []schema.ExportSpec{{Path: "/a"}, {Path: "/e"}, {Path: "/d"}, {Path: "/b"}, {Path: "/c"}}
		for _, progress := range []string{"taking snapshots", "saving /b", "saving /b"} {
			for s := backupState(js); !strings.HasPrefix(s.Progress, progress); s = backupState(js) {
				time.Sleep(v.pace / 7)
				if s.Error != "" || !s.Newest.IsZero() {
					t.Fatalf("before %s: %+v", progress, s)
				}
			}
			last := remaining[len(remaining)-1]
			remaining = remaining[:len(remaining)-1]
			v.apply(volume.EntryExports, schema.EncodeExports(remaining))
			v.do(dataset.Command{Destroy: &dataset.Destroy{Path: last.Path}})
		}
		for s := backupState(js); s.Newest.IsZero(); s = backupState(js) {
			time.Sleep(v.pace / 7)
			if s.Error != "" {
				t.Fatal(s.Error)
			}
		}

		w := newTestVolume(t, all...)
		js, _ = w.lead()
		res, err := js.Restore(t.Context(), api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: job.Repository}}, quiet)
		check(t, err)
		if !slices.Equal(res.Missing, []string{"/b", "/c", "/d"}) || res.Files != 8 {
			t.Errorf("the restore: %+v", res)
		}
		for _, e := range remaining {
			if got, want := w.contents(e.Path), v.contents(e.Path); !maps.Equal(got, want) {
				t.Errorf("%s has %v, want %v", e.Path, got, want)
			}
		}
	})
}

// TestRemovedNestedExport removes a nested export while the enclosing one is being saved. If its
// files are kept, none of the backup's snapshots has them, so the backup must start again.
func TestRemovedNestedExport(t *testing.T) {
	for name, kept := range map[string]bool{"merged": true, "renamed": true, "deleted": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v := newTestVolume(t, "/a", "/a/b")
				v.fill("/a/b", 3, 10)
				v.addJob()
				v.pace = time.Minute // long enough for a checkpoint, from which the job could resume
				began := time.Now()
				js, _ := v.lead()
				all, err := v.Snapshots("/a/b")
				check(t, err)
				v.apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/a"}}))
				if kept {
					v.do(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/a/b", Name: all[0].Name}})
				} else {
					v.do(dataset.Command{Destroy: &dataset.Destroy{Path: "/a/b"}})
				}
				if name == "renamed" { // a graft renames, but not within an export
					v.apply(volume.EntryExports, schema.EncodeExports(nil))
					v.do(dataset.Command{Graft: &dataset.Graft{Path: "/a", Name: "b", To: "/a/c"}})
					v.apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/a"}}))
				}
				time.Sleep(time.Hour)
				got, err := verifyNewest(t, js)
				if err != nil || len(got.Exports) != 1 || (got.ReadBytes == 30) != kept || got.Time.After(began) != kept {
					t.Errorf("the backup: %+v, %v", got, err)
				}
			})
		})
	}
}

// TestDeepTree backs up, restores and clones a tree with more levels than a cursor can hold. Any
// user can create one, and must not stop the backups of all others with it.
func TestDeepTree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const levels = snapdiff.MaxCursorBytes/16 + 100
		v := newTestVolume(t, "/a")
		v.do(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/a", ID: "fill"}})
		last := schema.RootID
		mkdir := func(dir schema.FileID, name string) {
			last++
			b := snapdiff.Batch{Path: "/a", Transfer: "fill", Changes: []snapdiff.Change{
				{Kind: snapdiff.ChangeInode, ID: last, Attr: snapdiff.FileAttr{Type: schema.TypeDir}},
				{Kind: snapdiff.ChangeLink, ID: dir, Name: name, Child: last},
			}}
			check(t, volume.Outcome(v.apply(volume.EntryReceive, b.Encode())))
		}
		for range levels {
			mkdir(last, "d")
		}
		for i := range 400 { // several pages in each of the outer directories
			mkdir(schema.RootID+schema.FileID(i%2), fmt.Sprint(i))
		}
		v.do(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/a", ID: "fill", Snapshot: &schema.SnapshotSpec{Name: "s", ID: "s"}}})
		v.do(dataset.Command{Clone: &dataset.Clone{Path: "/a", Name: "s", To: "/clone", ID: "clone"}})
		v.addJob()
		js, _ := v.lead()
		_, err := js.Restore(t.Context(), api.BackupRestoreRequest{Path: "/a", To: "/restored"}, quiet)
		check(t, err)
		for _, path := range []string{"/clone", "/restored"} {
			if d, err := v.Dataset(path); err != nil || d.Transfer != nil || d.Usage.Files != uint64(last) {
				t.Errorf("%s has %d of %d directories: %v", path, d.Usage.Files, last, err)
			}
		}
	})
}

// TestDeletedSnapshot deletes the job's snapshot, as an administrator may on a full disk.
func TestDeletedSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		v.fill("/a", 3, 5000)
		v.addJob()
		js, _ := v.lead()
		all, err := v.Snapshots("/a")
		check(t, err)
		v.do(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/a", Name: all[0].Name}})
		_, err = js.Backup(t.Context(), api.BackupRequest{}, quiet)
		check(t, err)
		if got, err := verifyNewest(t, js); err != nil || got.ReadBytes != 15000 || len(names(t, js)) != 2 {
			t.Errorf("the next backup: %+v, %v", got, err)
		}
	})
}

func TestRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		v.fill("/a", 2, 5000)
		v.spec.Exports = append(v.spec.Exports, config.NewExport("/a/inner"))
		v.apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/a"}, {Path: "/a/inner"}}))
		v.fill("/a/inner", 1, 10)
		job := v.addJob()
		js, _ := v.lead()
		for _, c := range []struct{ path, to, refusal string }{
			{"/a/f1", "/a/copy", ""},
			{"/a/inner", "/a/dir", ""},
			{"/a", "/elsewhere", ""},
			{"/a/f1", "", "/a/f1 exists"},
			{"/a/f1", "/outside", "no client could reach"},
			{"/a/f1", "/a/none/f1", "create that directory"},
			{"/a/f9", "/a/x", "/a/f9 not found in backup"},
			{"/b", "", "is not in backup"},
			{"", "", "/a is not empty"},
			{"/a/../b", "", "absolute paths"},
		} {
			_, err := js.Restore(t.Context(), api.BackupRestoreRequest{Path: c.path, To: c.to}, quiet)
			if (err == nil) != (c.refusal == "") || (err != nil && !strings.Contains(err.Error(), c.refusal)) {
				t.Errorf("%s to %s: %v, want %q", c.path, c.to, err, c.refusal)
			}
		}
		want := map[string]int{"/f0": 10000, "/f1": 15000, "/copy": 15000, "/dir": 0, "/dir/f0": 80}
		if got := v.contents("/a"); !maps.Equal(got, want) || v.contents("/elsewhere/inner")["/f0"] != 80 {
			t.Errorf("/a has %v, want %v; /elsewhere has %v", got, want, v.contents("/elsewhere"))
		}

		for _, exported := range []bool{false, true} {
			w := newTestVolume(t, "/a")
			if exported {
				w.spec.Exports = v.spec.Exports
				w.apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/a"}, {Path: "/a/inner"}}))
			}
			other, _ := w.lead()
			res, err := other.Restore(t.Context(), api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: job.Repository}}, quiet)
			check(t, err)
			if len(w.contents("/a")) != 2 || w.contents("/a/inner")["/f0"] != 80 || (len(res.Unexported) == 0) != exported {
				t.Errorf("nested exports were restored as %v and %v: %+v", w.contents("/a"), w.contents("/a/inner"), res)
			}
		}
		clashing, _ := newTestVolume(t, "/a", "/a/f1").lead()
		_, err := clashing.Restore(t.Context(), api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: job.Repository}}, quiet)
		if err == nil || !strings.Contains(err.Error(), "/a/f1 is an export") {
			t.Errorf("an export with the name of a file: %v", err)
		}

		packs, err := filepath.Glob(filepath.Join(job.Repository.Location, "packs", "*"))
		check(t, errors.Join(err, os.Truncate(packs[0], 10)))
		res, err := js.Restore(t.Context(), api.BackupRestoreRequest{Path: "/a/f1", To: "/a/bad"}, quiet)
		want["/bad"] = 0
		if err != nil || res.Complete || !slices.Equal(res.Lost, []api.BackupLoss{{Path: "/a/bad", Kind: "data", Bytes: 5000}}) {
			t.Errorf("a damaged backup: %+v, %v", res, err)
		}
		if all, _ := v.Datasets(); len(all) != 4 || !maps.Equal(v.contents("/a"), want) {
			t.Errorf("the restores have left %+v", all)
		}
		_, err = js.Backup(t.Context(), api.BackupRequest{Full: true}, quiet)
		check(t, err)
		_, err = verifyNewest(t, js)
		check(t, err)
	})
}

// TestRepeatedRestore interrupts the restore of a nested export. Before it is repeated, a client
// takes that name, and a newer backup is made.
func TestRepeatedRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		v.fill("/a", 1, 10)
		v.apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/a"}, {Path: "/a/inner"}}))
		v.fill("/a/inner", 1, 10)
		from := api.BackupSource{Repository: v.addJob().Repository}
		source, _ := v.lead()
		for _, taken := range []bool{true, false} {
			w := newTestVolume(t, "/a")
			q := api.BackupRestoreRequest{BackupSource: from, Path: "/a", To: "/a/old"}
			w.pace = time.Second
			js, stop := w.lead()
			time.AfterFunc(w.pace*3/2, stop)
			first, err := js.Restore(t.Context(), q, quiet)
			if !errors.Is(err, ErrInterrupted) {
				t.Fatalf("an interrupted restore: %v", err)
			}
			_, err = source.Backup(t.Context(), api.BackupRequest{}, quiet)
			check(t, err)
			js, _ = w.lead()
			if taken {
				_, err = js.Restore(t.Context(), api.BackupRestoreRequest{BackupSource: from, Path: "/a/f0", To: "/a/old/inner"}, quiet)
				check(t, err)
			}
			res, err := js.Restore(t.Context(), q, quiet)
			if taken && (err == nil || !strings.Contains(err.Error(), "/a/inner of the backup was not restored")) {
				t.Errorf("with the name taken: %v", err)
			} else if !taken && (err != nil || res.Name != first.Name || w.contents("/a")["/old/inner/f0"] != 80) {
				t.Errorf("restored %v from %s, which began with %s: %v", w.contents("/a"), res.Name, first.Name, err)
			}
		}
	})
}

func packs(t *testing.T, job *config.Backup) []string {
	all, err := filepath.Glob(filepath.Join(job.Repository.Location, "packs", "*"))
	check(t, err)
	return all
}

func TestDamageIsRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		v.fill("/a", 2, 5000)
		job := v.addJob()
		js, stop := v.lead()
		check(t, os.Truncate(packs(t, job)[0], 10))
		if _, err := verifyNewest(t, js); err == nil {
			t.Fatal("the damage was not found")
		}
		synctest.Wait()
		stop()
		js, stop = v.lead()
		time.Sleep(time.Hour)
		if !strings.Contains(backupState(js).Error, "damaged") {
			t.Errorf("the next leader: %+v", backupState(js))
		}
		time.Sleep(24 * time.Hour)
		if _, err := verifyNewest(t, js); err != nil || backupState(js).Error != "" {
			t.Errorf("the next backup: %v, %+v", err, backupState(js))
		}

		stop()
		job.Name = "another"
		js, _ = v.lead()
		if _, err := verifyNewest(t, js); err == nil || !strings.Contains(err.Error(), "belongs to another job") {
			t.Errorf("another job's repository: %v", err)
		}
	})
}

// TestFailingBackups checks that space is freed while no backup succeeds, as in a full repository.
func TestFailingBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		v.fill("/a", 2, 5000)
		job := v.addJob()
		js, stop := v.lead()
		_, err := js.Backup(t.Context(), api.BackupRequest{}, quiet)
		check(t, err)
		stop()
		before := packs(t, job)
		check(t, os.WriteFile(before[0]+"0", nil, 0o600)) // as a failed attempt leaves it
		time.Sleep(24 * time.Hour)
		job.Keep = config.Retention{Last: 1}
		v.pace = time.Hour
		js, _ = v.lead()
		if got := names(t, js); len(got) != 1 || !slices.Equal(packs(t, job), before) {
			t.Errorf("before the next backup is complete, there are the backups %q and the packs %q", got, packs(t, job))
		}
	})
}

// TestBackupOfEmptyMirror checks that a job's snapshot does not stand in the way of the first
// transfer.
func TestBackupOfEmptyMirror(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/m")
		v.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/m", Mirror: true}})
		v.addJob().Exports = []string{"/m"}
		v.spec.Mirrors = []config.Mirror{{Export: "/m", Accept: "a"}}
		js, _ := v.lead()
		m, err := js.findMirror(t.Context(), "/m")
		check(t, err)
		_, err = m.begin(t.Context(), &beginRequest{Export: "/m", Target: "first"})
		check(t, err)
	})
}

func TestOmittedExport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a", "/a/inner", "/b")
		v.addJob().Exports = []string{"/a"}
		js, _ := v.lead()
		if b, err := verifyNewest(t, js); err != nil || !slices.Equal(b.Omitted, []string{"/a/inner"}) {
			t.Errorf("%+v, %v", b, err)
		}
	})
}

// TestMirrorQuota receives from a side that announces no usage.
func TestMirrorQuota(t *testing.T) {
	for _, limit := range []exportfs.Usage{{Bytes: 5 << 16}, {Files: 5}} {
		synctest.Test(t, func(t *testing.T) {
			v := newTestVolume(t, "/m")
			v.apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/m", Quota: exportfs.Quota{Total: limit}}}))
			v.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/m", Mirror: true}})
			v.spec.Mirrors = []config.Mirror{{Export: "/m", Accept: "a"}}
			js, _ := v.lead()
			m, err := js.findMirror(t.Context(), "/m")
			check(t, err)
			base := ""
			first := schema.FileID(2)
			next := schema.FileID(2)
			for i, c := range []struct {
				add, remove schema.FileID
				fits        bool
			}{{12, 0, false}, {5, 0, false}, {4, 0, true}, {4, 4, true}, {1, 0, false}, {12, 4, false}, {0, 1, true}} {
				var b snapdiff.Batch
				for id := first; id < first+c.remove; id++ {
					b.Changes = append(b.Changes, snapdiff.Change{Kind: snapdiff.ChangeUnlink, ID: schema.RootID, Name: fmt.Sprint(id)})
				}
				for id := next; id < next+c.add; id++ {
					b.Changes = append(b.Changes,
						snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: snapdiff.FileAttr{Type: schema.TypeFile, Size: 1 << 16}},
						snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: fmt.Sprint(id), Child: id},
						snapdiff.Change{Kind: snapdiff.ChangeData, ID: id, Data: bytes.Repeat([]byte{1}, 1<<16)})
				}
				var stream bytes.Buffer
				check(t, writeBatches(&stream, func(write func(*snapdiff.Batch) error) error { return write(&b) }))
				id := fmt.Sprint("s", i)
				_, err := m.begin(t.Context(), &beginRequest{Export: "/m", Base: base, Target: id})
				check(t, err)
				if err = m.receive(t.Context(), &streamOptions{Export: "/m", Target: id, Name: id}, &stream); err == nil {
					base = id
					first = first + c.remove
					next = next + c.add
				}
				d, _ := v.Dataset("/m")
				if (err == nil) != c.fits || (err != nil && !strings.Contains(err.Error(), "quota")) || d.Matches != base || d.Usage.Files > 11 || (d.Transfer == nil && d.Usage.Files != uint64(1+next-first)) {
					t.Fatalf("limit %v, step %d: %v, %+v", limit, i, err, d)
				}
			}
		})
	}
}

func TestRestoreQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		v.fill("/a", 4, 10)
		from := api.BackupSource{Repository: v.addJob().Repository}
		v.lead()
		for _, to := range []string{"/a", "/a/dir"} {
			w := newTestVolume(t, "/a")
			js, _ := w.lead()
			for _, files := range []uint64{4, 6} {
				w.apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/a", Quota: exportfs.Quota{Total: exportfs.Usage{Files: files}}}}))
				if _, err := js.Restore(t.Context(), api.BackupRestoreRequest{BackupSource: from, Path: "/a", To: to}, quiet); (err == nil) != (files == 6) {
					t.Errorf("to %s with room for %d files: %v", to, files, err)
				}
			}
		}
	})
}

func TestUnsharedDirectory(t *testing.T) {
	q := api.RepositoryCheck{Probe: "1"}
	for _, q.First = range []bool{true, false} {
		q.Job.Repository.Location = t.TempDir()
		if err := NewHost("").Check(t.Context(), new(cluster.State), &q); (err == nil) != q.First {
			t.Errorf("on the first node: %t; %v", q.First, err)
		}
	}
}

func TestOnlySilenceIsUnreachable(t *testing.T) {
	for _, c := range []struct {
		err  error
		lost bool
	}{
		{&net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}, true},
		{io.EOF, true},
		{identity.ErrCertificate, false},
		{x509.UnknownAuthorityError{}, false},
		{api.Errorf(http.StatusServiceUnavailable, "starting"), false},
	} {
		conn := api.NewConn("the node", "", func(context.Context) (net.Conn, error) { return nil, c.err })
		if _, err := findLeader(t.Context(), []peer{{conn: conn, volume: "/"}}); err == nil || errors.Is(err, errUnreachable) != c.lost {
			t.Errorf("%v: %v", c.err, err)
		}
	}
}

// TestLostBlock checks that a job gives up a snapshot that cannot be read when the next one is due.
func TestLostBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		v.fill("/a", 2, 1<<20)
		v.addJob().Every = config.Duration(time.Hour)
		v.pace = time.Minute
		_, stop := v.lead()
		time.Sleep(v.pace * 3 / 2)
		stop()
		all, err := v.Snapshots("/a")
		check(t, err)
		v.unreadable = all[0].ID
		js, _ := v.lead()
		time.Sleep(50 * time.Minute)
		if backupState(js).Error == "" {
			t.Error("the job has not failed")
		}
		time.Sleep(30 * time.Minute)
		if len(names(t, js)) != 1 {
			t.Errorf("the next hour: %+v", backupState(js))
		}
	})
}

// TestUnusualExports backs up the volume's root, a former export in it, and a mirror.
func TestUnusualExports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/", "/former", "/m")
		v.fill("/former", 1, 10)
		v.fill("/m", 2, 10)
		v.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/m", Mirror: true}})
		v.do(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: []string{"/former", "/m"}, SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "s"}}})
		v.apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/"}, {Path: "/m"}}))
		v.addJob().Exports = []string{"/", "/m"}
		js, _ := v.lead()
		if got, err := verifyNewest(t, js); err != nil || got.ReadBytes != 30 {
			t.Errorf("the backup: %+v, %v", got, err)
		}
		if d, err := v.Dataset("/m"); err != nil || d.Matches != "s" {
			t.Errorf("the mirror has left its common snapshot: %+v, %v", d, err)
		}
		_, err := js.Restore(t.Context(), api.BackupRestoreRequest{Path: "/m/f1", To: "/copy"}, quiet)
		check(t, err)
		if got := v.contents("/"); !maps.Equal(got, map[string]int{"/copy": 30}) {
			t.Errorf("the root has %v", got)
		}
		if _, err := js.Restore(t.Context(), api.BackupRestoreRequest{Path: "/m/f1", To: "/m/copy"}, quiet); err == nil {
			t.Error("a file was restored into a mirror")
		}
	})
}

func TestRemovalDuringSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		v.addJob()
		v.commit = time.Second
		js, _ := v.lead()
		js.Spec().Backups = nil
		js.Configure()
		time.Sleep(time.Minute)
		if all, err := v.Snapshots("/a"); err != nil || len(all) != 0 {
			t.Errorf("a removed job has %d snapshots: %v", len(all), err)
		}
	})
}

func TestUntilDue(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		spec      config.Backup
		age, want time.Duration
	}{
		{config.Backup{}, 12 * time.Hour, 12 * time.Hour},
		{config.Backup{}, 13 * time.Hour, 0},
		{config.Backup{At: "12:30"}, 23 * time.Hour, 30 * time.Minute},
		{config.Backup{At: "00:10", Every: config.Duration(time.Hour)}, time.Minute, 10 * time.Minute},
		{config.Backup{}, -time.Minute, 12 * time.Hour}, // the former leader's clock was ahead
		{config.Backup{}, -1000 * time.Hour, 0},
	} {
		if got := untilDue(&c.spec, now.Add(-c.age), now); got != c.want {
			t.Errorf("%+v at the age %v: %v, want %v", c.spec, c.age, got, c.want)
		}
	}
}

func FuzzReadBatches(f *testing.F) {
	var stream bytes.Buffer
	check(f, writeBatches(&stream, func(write func(*snapdiff.Batch) error) error {
		return write(&snapdiff.Batch{Cursor: []byte("c"), Changes: []snapdiff.Change{{Kind: snapdiff.ChangeData, ID: 2, Data: []byte("data")}}})
	}))
	count := func(b []byte) (n int, err error) {
		err = readBatches(bytes.NewReader(b), func(*snapdiff.Batch) error { n++; return nil })
		return n, err
	}
	if n, err := count(stream.Bytes()); n != 1 || err != nil {
		f.Fatalf("%d batches, %v", n, err)
	}
	if _, err := count(stream.Bytes()[:stream.Len()/2]); err == nil {
		f.Fatal("half a stream is complete")
	}
	f.Add(bytes.Clone(stream.Bytes()))
	stream.Reset()
	large := snapdiff.Change{Kind: snapdiff.ChangeData, ID: 2, Data: make([]byte, snapdiff.MaxBatchData)}
	check(f, writeBatches(&stream, func(write func(*snapdiff.Batch) error) error {
		return write(&snapdiff.Batch{Changes: []snapdiff.Change{large, large}})
	}))
	if n, _ := count(stream.Bytes()); n > 0 {
		f.Fatal("a batch that may not fit the log is accepted")
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, err := count(b); err != nil && api.HTTPStatus(err) == 0 {
			t.Error(err)
		}
	})
}

// TestLostBackups empties a repository, and replaces it with an older copy.
func TestLostBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, "/a")
		dir, older := v.addJob().Repository.Location, t.TempDir()
		js, stop := v.lead()
		check(t, os.CopyFS(older, os.DirFS(dir)))
		time.Sleep(25 * time.Hour)
		expect := func(lost bool) {
			t.Helper()
			time.Sleep(time.Minute)
			if s := backupState(js); strings.Contains(s.Error, "has lost backups") != lost || (!lost && s.Error != "") {
				t.Fatalf("want a loss: %t, got %+v", lost, s)
			}
		}
		for _, from := range []string{older, t.TempDir()} {
			check(t, os.RemoveAll(dir))
			check(t, os.CopyFS(dir, os.DirFS(from)))
			if _, err := js.List(t.Context(), api.BackupListOptions{}, quiet); (err == nil) != (from == older) {
				t.Errorf("list: %v", err)
			}
			expect(true)
			stop()
			js, stop = v.lead()
			expect(true)
			_, err := js.Backup(t.Context(), api.BackupRequest{Full: true}, quiet)
			check(t, err)
			expect(false)
		}
		stop()
		v.addJob() // a new location has lost nothing
		js, _ = v.lead()
		expect(false)
	})
}
