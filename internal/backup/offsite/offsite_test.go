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
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/calendar"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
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
	mu   wait.Mutex // held while the volume waits in virtual time
	spec config.VolumeSpec
	// pace is the time that each batch takes.
	pace    time.Duration
	batches int
	// commit is the time after which a command takes effect, even if its caller has gone.
	commit time.Duration
	rand   *rand.Rand
	// unreadable is the ID of a snapshot that has a lost block.
	unreadable string
	// contended puts another entry before each, as a client that writes would.
	contended bool
	// zone is that of the schedules, and clockLag is how far the next leader's clock is behind
	// those of the other nodes.
	zone     string
	clockLag time.Duration
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newTestVolume(t *testing.T, exports ...string) *testVolume {
	vol := newOldVolume(t, exports...)
	vol.finalize()
	return vol
}

// finalize raises the volume to the newest cluster version.
func (v *testVolume) finalize() {
	v.apply(volume.EntryVersion, volume.VersionPayload(clusterversion.Newest, schema.Secret{1}))
}

// newOldVolume returns a volume with the cluster version of release 1.0.
func newOldVolume(t *testing.T, exports ...string) *testVolume {
	opened, err := volume.Open(volume.Config{ID: 1, Name: "v", Store: store.NewMem()})
	check(t, err)
	vol := &testVolume{Volume: opened, t: t, rand: seed.Rand(t), spec: config.NewVolume("v")}

	var specs []schema.ExportSpec
	for _, path := range exports {
		specs = append(specs, schema.ExportSpec{Path: path})
		vol.spec.Exports = append(vol.spec.Exports, config.NewExport(path))
	}
	vol.setExports(specs...)
	return vol
}

// apply applies an entry and up to 1000 steps of background work, and returns the entry's reply.
func (v *testVolume) apply(kind volume.EntryKind, payload []byte) []byte {
	v.mu.Lock()
	defer v.mu.Unlock()

	applyOne := func(kind volume.EntryKind, payload []byte) []byte {
		e := volume.Entry{Kind: kind, Time: time.Now().UnixNano(), Random: v.rand.Uint64(), Payload: payload}
		reply, err := v.Apply(v.Applied()+1, e.Encode())
		if err != nil {
			v.t.Error(err)
		}
		return bytes.Clone(reply)
	}

	reply := applyOne(kind, payload)
	for i := 0; i < 1000 && v.HasWork(); i++ {
		applyOne(volume.EntryWork, nil)
	}
	return reply
}

// setExports replaces the exports that the volume has applied. It leaves v.spec alone.
func (v *testVolume) setExports(specs ...schema.ExportSpec) {
	v.apply(volume.EntryExports, schema.EncodeExports(specs))
}

// step takes the time of one batch, and counts it.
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
	if v.contended {
		v.apply(volume.EntryWork, nil)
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

func (v *testVolume) TryExecAll(ctx context.Context, kind volume.EntryKind, payloads [][]byte) (count int, err error) {
	for _, payload := range payloads {
		outcome := v.Exec(ctx, kind, payload)
		if err == nil {
			err = outcome
		}
		if err == nil {
			count++
		}
	}
	return count, err
}

func (v *testVolume) Send(
	ctx context.Context, options snapdiff.SendOptions, yield func([]snapdiff.Change, []byte) error,
) error {
	options.WindowBytes = readAheadBytes(ctx)
	return v.Volume.Send(ctx, options, func(changes []snapdiff.Change, cursor []byte) error {
		if err := v.step(ctx); err != nil {
			return err
		}
		if options.Target == v.unreadable {
			return &filedata.BlockError{}
		}
		return yield(changes, cursor)
	})
}

func (v *testVolume) do(c dataset.Command) {
	v.t.Helper()
	check(v.t, volume.Outcome(v.apply(volume.EntryDataset, c.Encode())))
}

// takeSnapshot gives exports a snapshot whose ID is its name.
func (v *testVolume) takeSnapshot(name string, paths ...string) {
	v.t.Helper()
	spec := schema.SnapshotSpec{Name: name, ID: name}
	v.do(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: paths, SnapshotSpec: spec}})
}

// fill creates the files f0, f1 and so on in an empty export.
func (v *testVolume) fill(path string, files, size int) {
	v.do(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: path, ID: "fill"}})

	for i := range files {
		id := schema.FileID(2 + i)
		b := snapdiff.Batch{Path: path, Transfer: "fill", Changes: []snapdiff.Change{
			{
				Kind: snapdiff.ChangeInode,
				ID:   id,
				Attr: snapdiff.FileAttr{Type: schema.TypeFile, Mode: 0o644, Size: uint64(size)},
			},
			{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: fmt.Sprint("f", i), Child: id},
			{Kind: snapdiff.ChangeData, ID: id, Data: bytes.Repeat([]byte{byte(i + len(path))}, size)},
		}}
		check(v.t, volume.Outcome(v.apply(volume.EntryReceive, b.Encode())))
	}

	v.do(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: path, ID: "fill"}})
}

// contents returns the sum of the bytes of each file of an export, by name.
func (v *testVolume) contents(path string) map[string]int {
	v.takeSnapshot("look", path)
	defer v.do(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: path, Name: "look"}})

	sums := map[schema.FileID]int{}
	names := map[schema.FileID]string{}
	collect := func(changes []snapdiff.Change, _ []byte) error {
		for _, c := range changes {
			if c.Kind == snapdiff.ChangeLink {
				names[c.Child] = names[c.ID] + "/" + c.Name
			} else if len(c.Data) > 0 {
				sums[c.ID] += int(c.Data[0]) * bytes.Count(c.Data, c.Data[:1])
			}
		}
		return nil
	}
	check(v.t, v.Volume.Send(v.t.Context(), snapdiff.SendOptions{Path: path, Target: "look"}, collect))

	all := map[string]int{}
	for id, name := range names {
		all[name] = sums[id]
	}
	return all
}

// lead starts a leadership. stop ends it.
func (v *testVolume) lead() (jobs *Jobs, stop func()) {
	ctx, cancel := context.WithCancel(v.t.Context())
	spec := v.spec.Clone()
	lag := v.clockLag
	jobs = New(ctx, Config{
		ConfirmSpec:  func(context.Context) error { return nil },
		Host:         NewHost(""),
		Volume:       v,
		Spec:         func() *config.VolumeSpec { return &spec },
		TimeZone:     func() *time.Location { return calendar.Zone(v.zone) },
		MajorityTime: func(context.Context) (time.Time, bool) { return time.Now().Add(lag), lag != 0 },
		ID:           "id",
		Note:         func(context.Context, string) {},
		Warn:         func(string) {},
		Log:          slog.New(slog.DiscardHandler),
	})

	var running sync.WaitGroup
	running.Go(jobs.Run)
	stop = func() {
		cancel()
		running.Wait()
	}
	v.t.Cleanup(func() {
		stop()
		// A write that the jobs have abandoned must end before the repository is removed.
		synctest.Wait()
	})

	synctest.Wait()
	return jobs, stop
}

// addJob configures the volume's only backup job, with an empty repository.
func (v *testVolume) addJob() *config.Backup {
	v.spec.Backups = []config.Backup{{Name: "job", Repository: config.Repository{Location: v.t.TempDir()}}}
	return &v.spec.Backups[0]
}

func quiet(string) {}

func backupState(jobs *Jobs) api.JobState {
	all, _ := jobs.Status()
	return all[0].JobState
}

// names lists the backups in the job's repository.
func names(t *testing.T, jobs *Jobs) (names []string) {
	t.Helper()
	all, err := jobs.List(t.Context(), api.BackupListOptions{}, quiet)
	check(t, err)

	for _, b := range all {
		names = append(names, b.Name)
	}
	return names
}

// verifyNewest returns the newest backup, and an error if it has lost anything.
func verifyNewest(t *testing.T, jobs *Jobs) (api.VerifiedBackup, error) {
	verified, err := jobs.Verify(t.Context(), api.BackupSource{}, quiet)
	if err != nil {
		return api.VerifiedBackup{}, err
	}

	newest := verified.Backups[len(verified.Backups)-1]
	if !newest.Complete {
		return newest, fmt.Errorf("lost: %v", newest.Lost)
	}
	return newest, nil
}

// TestSchedule starts at midnight on 2000-01-01.
func TestSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		job := vol.addJob()
		job.At = "02:30"
		job.Keep = config.Retention{Last: 2, Weekly: 2}

		_, stop := vol.lead()
		time.Sleep(50 * time.Hour)
		stop()
		jobs, stop := vol.lead() // a new leader makes no extra backup
		time.Sleep(25 * time.Hour)
		want := []string{"2000-01-02T02:30:00Z", "2000-01-03T02:30:00Z", "2000-01-04T02:30:00Z"}
		if got := names(t, jobs); !slices.Equal(got, want) {
			t.Errorf("the backups are %q, want %q", got, want)
		}

		away := job.Repository.Location + ".away"
		check(t, os.Rename(job.Repository.Location, away))
		stop()
		time.Sleep(49 * time.Hour)
		jobs, stop = vol.lead()
		if s := backupState(jobs); s.Age <= s.MaxAge || !strings.Contains(s.Error, "does not exist") {
			t.Errorf("a new leader without the repository: got %+v, want an overdue job and \"does not exist\"", s)
		}

		check(t, os.Rename(away, job.Repository.Location))
		time.Sleep(maxRetry)
		if s := backupState(jobs); s.Age > maxRetry || s.Error != "" {
			t.Errorf("after the repository is back: got %+v, want an age of at most %v and no error", s, maxRetry)
		}
		if all, err := vol.Snapshots("/a"); err != nil || len(all) != 1 {
			t.Errorf("the job has %d snapshots (%v), want 1", len(all), err)
		}

		stop()
		vol.spec.Backups = nil
		vol.lead()
		if all, err := vol.Snapshots("/a"); err != nil || len(all) != 0 {
			t.Errorf("a removed job has %d snapshots (%v), want 0", len(all), err)
		}
	})
}

// TestInterruptions changes the leader in the middle of a backup, and of its restore.
func TestInterruptions(t *testing.T) {
	t.Run("newest", func(t *testing.T) { testInterruptions(t, newTestVolume) })
	t.Run("finalized meanwhile", func(t *testing.T) { testInterruptions(t, newOldVolume) })
}

func testInterruptions(t *testing.T, newVolume func(*testing.T, ...string) *testVolume) {
	synctest.Test(t, func(t *testing.T) {
		vol := newVolume(t, "/a", "/b")
		vol.fill("/a", 2, 1000)
		vol.fill("/b", 12, 1<<20)
		job := vol.addJob()
		vol.pace = 16 * time.Second

		_, stop := vol.lead()
		time.Sleep(10 * vol.pace)
		stop()

		vol.finalize()
		vol.batches = 0
		jobs, _ := vol.lead()
		time.Sleep(time.Hour)
		if got := names(t, jobs); vol.batches > 6 || !slices.Equal(got, []string{"2000-01-01T00:00:00Z"}) {
			t.Errorf("the next leader sent %d batches for the backups %q, want at most 6 for that of midnight",
				vol.batches, got)
		}

		target := newVolume(t, "/a", "/b")
		hourly := schema.SnapshotSpec{Name: "hourly", ID: "1", Owner: "schedule"}
		target.do(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: hourly}})
		target.pace = time.Second
		request := api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: job.Repository}}

		jobs, stop = target.lead()
		time.AfterFunc(9*target.pace+target.pace/2, func() {
			if !jobs.Restoring("/b") {
				t.Error("a running restore is not reported")
			}
			stop()
		})
		if _, err := jobs.Restore(t.Context(), request, quiet); !errors.Is(err, ErrInterrupted) {
			t.Fatalf("an interrupted restore: got %v, want %v", err, ErrInterrupted)
		}
		if jobs.Restoring("/b") {
			t.Error("an interrupted restore is reported as running")
		}

		target.finalize()
		target.batches = 0
		jobs, _ = target.lead()
		_, err := jobs.Restore(t.Context(), request, quiet)
		check(t, err)
		if target.batches > 6 {
			t.Errorf("the next leader restored %d batches, want at most 6", target.batches)
		}

		for _, path := range []string{"/a", "/b"} {
			if all, _ := target.Snapshots(path); len(all) > 0 ||
				!maps.Equal(target.contents(path), vol.contents(path)) {
				t.Errorf("%s has %d snapshots and %v, want none and %v",
					path, len(all), target.contents(path), vol.contents(path))
			}
		}
	})
}

// TestDeletedExports deletes exports before their snapshot, while they are saved, and in between.
func TestDeletedExports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := []string{"/a", "/b", "/c", "/d", "/e"}
		vol := newTestVolume(t, all...)
		for _, path := range all {
			vol.fill(path, 3, 1<<20)
		}
		job := vol.addJob()
		vol.pace = time.Second
		vol.commit = time.Millisecond
		jobs, _ := vol.lead()

		// At each of these stages, the last of the remaining exports is deleted.
		remaining := []schema.ExportSpec{{Path: "/a"}, {Path: "/e"}, {Path: "/d"}, {Path: "/b"}, {Path: "/c"}}
		for _, progress := range []string{"taking snapshots", "saving /b", "saving /b"} {
			for s := backupState(jobs); !strings.HasPrefix(s.Progress, progress); s = backupState(jobs) {
				time.Sleep(vol.pace / 7)
				if s.Error != "" || !s.Newest.IsZero() {
					t.Fatalf("before %s: got %+v, want an unfinished backup and no error", progress, s)
				}
			}

			last := remaining[len(remaining)-1]
			remaining = remaining[:len(remaining)-1]
			vol.setExports(remaining...)
			vol.do(dataset.Command{Destroy: &dataset.Destroy{Path: last.Path}})
		}

		for s := backupState(jobs); s.Newest.IsZero(); s = backupState(jobs) {
			time.Sleep(vol.pace / 7)
			if s.Error != "" {
				t.Fatalf("the backup failed with %q, want it to finish", s.Error)
			}
		}

		target := newTestVolume(t, all...)
		jobs, _ = target.lead()
		request := api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: job.Repository}}
		result, err := jobs.Restore(t.Context(), request, quiet)
		check(t, err)
		if !slices.Equal(result.Missing, []string{"/b", "/c", "/d"}) || result.Files != 8 {
			t.Errorf("the restore: got %+v, want 8 files, with /b, /c and /d missing", result)
		}
		for _, e := range remaining {
			got := target.contents(e.Path)
			want := vol.contents(e.Path)
			if !maps.Equal(got, want) {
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
				vol := newTestVolume(t, "/a", "/a/b")
				vol.fill("/a/b", 3, 10)
				vol.addJob()
				vol.pace = time.Minute // long enough for a checkpoint, from which the job could resume
				began := time.Now()
				jobs, _ := vol.lead()

				all, err := vol.Snapshots("/a/b")
				check(t, err)
				vol.setExports(schema.ExportSpec{Path: "/a"})
				if kept {
					vol.do(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/a/b", Name: all[0].Name}})
				} else {
					vol.do(dataset.Command{Destroy: &dataset.Destroy{Path: "/a/b"}})
				}
				if name == "renamed" { // a graft renames, but not within an export
					vol.setExports()
					vol.do(dataset.Command{Graft: &dataset.Graft{Path: "/a", Name: "b", To: "/a/c"}})
					vol.setExports(schema.ExportSpec{Path: "/a"})
				}

				time.Sleep(time.Hour)
				got, err := verifyNewest(t, jobs)
				if err != nil || len(got.Exports) != 1 {
					t.Errorf("the backup: got %+v, %v; want one export", got, err)
				}
				hasFiles := got.ReadBytes == 30
				restarted := got.Time.After(began)
				if hasFiles != kept || restarted != kept {
					t.Errorf("the backup has the files: %t, started again: %t; want both %t: %+v",
						hasFiles, restarted, kept, got)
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
		vol := newTestVolume(t, "/a")

		vol.do(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/a", ID: "fill"}})
		last := schema.RootID
		mkdir := func(dir schema.FileID, name string) {
			last++
			b := snapdiff.Batch{Path: "/a", Transfer: "fill", Changes: []snapdiff.Change{
				{Kind: snapdiff.ChangeInode, ID: last, Attr: snapdiff.FileAttr{Type: schema.TypeDir}},
				{Kind: snapdiff.ChangeLink, ID: dir, Name: name, Child: last},
			}}
			check(t, volume.Outcome(vol.apply(volume.EntryReceive, b.Encode())))
		}
		for range levels {
			mkdir(last, "d")
		}
		for i := range 400 { // several pages in each of the outer directories
			mkdir(schema.RootID+schema.FileID(i%2), fmt.Sprint(i))
		}
		vol.do(dataset.Command{
			FinishTransfer: &dataset.FinishTransfer{
				Path:     "/a",
				ID:       "fill",
				Snapshot: &schema.SnapshotSpec{Name: "s", ID: "s"},
			},
		})

		vol.do(dataset.Command{Clone: &dataset.Clone{Path: "/a", Name: "s", To: "/clone", ID: "clone"}})
		vol.addJob()
		jobs, _ := vol.lead()
		_, err := jobs.Restore(t.Context(), api.BackupRestoreRequest{Path: "/a", To: "/restored"}, quiet)
		check(t, err)

		for _, path := range []string{"/clone", "/restored"} {
			if d, err := vol.Dataset(path); err != nil || d.Transfer != nil || d.Usage.Files != uint64(last) {
				t.Errorf("%s has %d directories and the transfer %+v (%v), want %d and none",
					path, d.Usage.Files, d.Transfer, err, last)
			}
		}
	})
}

// TestYieldDuringBackup makes overwrites wait while a backup is reading its snapshot.
func TestYieldDuringBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.fill("/a", 30, 500_000)
		vol.addJob()
		jobs, _ := vol.lead()
		vol.pace = time.Minute

		done := make(chan error, 1)
		go func() {
			_, err := jobs.Backup(t.Context(), api.BackupRequest{Full: true}, quiet)
			done <- err
		}()
		time.Sleep(vol.pace / 2) // the first batch is under way

		check(t, jobs.yieldSnapshots(spaceSituation{writesWait: true, backingUp: true}))
		if err := <-done; !errors.Is(err, cause.NoSpace) {
			t.Errorf("the backup: got %v, want an error about the full volume", err)
		}
	})
}

// TestDeletedSnapshot deletes the job's snapshot, as an administrator may on a full disk.
func TestDeletedSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.fill("/a", 3, 5000)
		vol.addJob()
		jobs, _ := vol.lead()

		all, err := vol.Snapshots("/a")
		check(t, err)
		vol.do(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/a", Name: all[0].Name}})

		_, err = jobs.Backup(t.Context(), api.BackupRequest{}, quiet)
		check(t, err)
		if got, err := verifyNewest(t, jobs); err != nil || got.ReadBytes != 15000 {
			t.Errorf("the next backup: got %+v, %v; want 15000 bytes", got, err)
		}
		if got := names(t, jobs); len(got) != 2 {
			t.Errorf("the backups are %q, want two", got)
		}
	})
}

func TestRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.fill("/a", 2, 5000)
		vol.spec.Exports = append(vol.spec.Exports, config.NewExport("/a/inner"))
		vol.setExports(schema.ExportSpec{Path: "/a"}, schema.ExportSpec{Path: "/a/inner"})
		vol.fill("/a/inner", 1, 10)
		job := vol.addJob()
		jobs, _ := vol.lead()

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
			_, err := jobs.Restore(t.Context(), api.BackupRestoreRequest{Path: c.path, To: c.to}, quiet)
			if c.refusal == "" && err != nil {
				t.Errorf("%s to %s: got %v, want no error", c.path, c.to, err)
			}
			if c.refusal != "" && (err == nil || !strings.Contains(err.Error(), c.refusal)) {
				t.Errorf("%s to %s: got %v, want %q", c.path, c.to, err, c.refusal)
			}
		}

		want := map[string]int{"/f0": 10000, "/f1": 15000, "/copy": 15000, "/dir": 0, "/dir/f0": 80}
		if got := vol.contents("/a"); !maps.Equal(got, want) {
			t.Errorf("/a has %v, want %v", got, want)
		}
		if got := vol.contents("/elsewhere/inner"); got["/f0"] != 80 {
			t.Errorf("/elsewhere/inner has %v, want /f0:80", got)
		}

		// The whole backup goes to another volume, which may or may not export the nested
		// directory.
		everything := api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: job.Repository}}
		for _, exported := range []bool{false, true} {
			target := newTestVolume(t, "/a")
			if exported {
				target.spec.Exports = vol.spec.Exports
				target.setExports(schema.ExportSpec{Path: "/a"}, schema.ExportSpec{Path: "/a/inner"})
			}

			other, _ := target.lead()
			result, err := other.Restore(t.Context(), everything, quiet)
			check(t, err)

			outer := target.contents("/a")
			inner := target.contents("/a/inner")
			if len(outer) != 2 || inner["/f0"] != 80 {
				t.Errorf("nested exports were restored as %v and %v, want two files and /f0:80", outer, inner)
			}
			if (len(result.Unexported) == 0) != exported {
				t.Errorf("the unexported paths are %v; want none: %t", result.Unexported, exported)
			}
		}

		clashing, _ := newTestVolume(t, "/a", "/a/f1").lead()
		_, err := clashing.Restore(t.Context(), everything, quiet)
		if err == nil || !strings.Contains(err.Error(), "/a/f1 is an export") {
			t.Errorf("an export with the name of a file: got %v, want \"/a/f1 is an export\"", err)
		}

		packs, err := filepath.Glob(filepath.Join(job.Repository.Location, "packs", "*"))
		check(t, errors.Join(err, os.Truncate(packs[0], 10)))
		result, err := jobs.Restore(t.Context(), api.BackupRestoreRequest{Path: "/a/f1", To: "/a/bad"}, quiet)
		want["/bad"] = 0
		wantLost := []api.BackupLoss{{Path: "/a/bad", Kind: "data", Bytes: 5000}}
		if err != nil || result.Complete || !slices.Equal(result.Lost, wantLost) {
			t.Errorf("a damaged backup: got %+v, %v; want an incomplete restore that has lost %+v",
				result, err, wantLost)
		}
		if all, _ := vol.Datasets(); len(all) != 4 || !maps.Equal(vol.contents("/a"), want) {
			t.Errorf("the restores have left the datasets %+v and %v in /a, want 4 datasets and %v",
				all, vol.contents("/a"), want)
		}

		_, err = jobs.Backup(t.Context(), api.BackupRequest{Full: true}, quiet)
		check(t, err)
		_, err = verifyNewest(t, jobs)
		check(t, err)
	})
}

// TestRepeatedRestore interrupts the restore of a nested export. Before it is repeated, a client
// takes that name, and a newer backup is made.
func TestRepeatedRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.fill("/a", 1, 10)
		vol.setExports(schema.ExportSpec{Path: "/a"}, schema.ExportSpec{Path: "/a/inner"})
		vol.fill("/a/inner", 1, 10)
		from := api.BackupSource{Repository: vol.addJob().Repository}
		source, _ := vol.lead()

		for _, taken := range []bool{true, false} {
			target := newTestVolume(t, "/a")
			request := api.BackupRestoreRequest{BackupSource: from, Path: "/a", To: "/a/old"}
			target.pace = time.Second
			jobs, stop := target.lead()
			time.AfterFunc(target.pace*3/2, stop)
			first, err := jobs.Restore(t.Context(), request, quiet)
			if !errors.Is(err, ErrInterrupted) {
				t.Fatalf("an interrupted restore: got %v, want %v", err, ErrInterrupted)
			}

			_, err = source.Backup(t.Context(), api.BackupRequest{}, quiet)
			check(t, err)
			jobs, _ = target.lead()
			if taken {
				takeName := api.BackupRestoreRequest{BackupSource: from, Path: "/a/f0", To: "/a/old/inner"}
				_, err = jobs.Restore(t.Context(), takeName, quiet)
				check(t, err)
			}

			result, err := jobs.Restore(t.Context(), request, quiet)
			if taken {
				const want = "/a/inner of the backup was not restored"
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("with the name taken: got %v, want %q", err, want)
				}
				continue
			}
			if got := target.contents("/a"); err != nil || result.Name != first.Name || got["/old/inner/f0"] != 80 {
				t.Errorf("restored %v from %s (%v), want /old/inner/f0:80 from %s", got, result.Name, err, first.Name)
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
		vol := newTestVolume(t, "/a")
		vol.fill("/a", 2, 5000)
		job := vol.addJob()
		jobs, stop := vol.lead()

		check(t, os.Truncate(packs(t, job)[0], 10))
		if _, err := verifyNewest(t, jobs); err == nil {
			t.Fatal("verifying a truncated pack succeeded, want an error")
		}

		synctest.Wait()
		stop()
		jobs, stop = vol.lead()
		time.Sleep(time.Hour)
		if !strings.Contains(backupState(jobs).Error, "damaged") {
			t.Errorf("the next leader: got %+v, want an error that says \"damaged\"", backupState(jobs))
		}

		time.Sleep(24 * time.Hour)
		if _, err := verifyNewest(t, jobs); err != nil || backupState(jobs).Error != "" {
			t.Errorf("the next backup: got %v and the state %+v, want no error in either", err, backupState(jobs))
		}

		stop()
		job.Name = "another"
		jobs, _ = vol.lead()
		if _, err := verifyNewest(t, jobs); err == nil || !strings.Contains(err.Error(), "belongs to another job") {
			t.Errorf("another job's repository: got %v, want \"belongs to another job\"", err)
		}
	})
}

// TestFailingBackups checks that space is freed while no backup succeeds, as in a full repository.
func TestFailingBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.fill("/a", 2, 5000)
		job := vol.addJob()
		jobs, stop := vol.lead()
		_, err := jobs.Backup(t.Context(), api.BackupRequest{}, quiet)
		check(t, err)
		stop()

		before := packs(t, job)
		check(t, os.WriteFile(before[0]+"0", nil, 0o600)) // as a failed attempt leaves it
		time.Sleep(24 * time.Hour)

		job.Keep = config.Retention{Last: 1}
		vol.pace = time.Hour
		jobs, _ = vol.lead()
		if got := names(t, jobs); len(got) != 1 || !slices.Equal(packs(t, job), before) {
			t.Errorf("during the next backup: got the backups %q and the packs %q, want one backup and %q",
				got, packs(t, job), before)
		}
	})
}

// TestBackupOfEmptyMirror checks that a job's snapshot does not stand in the way of the first
// transfer.
func TestBackupOfEmptyMirror(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/m")
		vol.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/m", Mirror: true}})
		vol.addJob().Exports = []string{"/m"}
		vol.spec.Mirrors = []config.Mirror{{Export: "/m", Accept: "a"}}
		jobs, _ := vol.lead()

		mirror, err := jobs.findMirror(t.Context(), "/m")
		check(t, err)
		_, err = mirror.begin(t.Context(), &beginRequest{Export: "/m", Target: "first"})
		check(t, err)
	})
}

func TestOmittedExport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a", "/a/inner", "/b")
		vol.addJob().Exports = []string{"/a"}
		jobs, _ := vol.lead()
		if b, err := verifyNewest(t, jobs); err != nil || !slices.Equal(b.Omitted, []string{"/a/inner"}) {
			t.Errorf("got %+v, %v; want only /a/inner omitted", b, err)
		}
	})
}

// TestMirrorQuota receives from a side that announces no usage.
func TestMirrorQuota(t *testing.T) {
	for _, limit := range []exportfs.Usage{{Bytes: 5 << 16}, {Files: 5}} {
		synctest.Test(t, func(t *testing.T) {
			vol := newTestVolume(t, "/m")
			vol.setExports(schema.ExportSpec{Path: "/m", Quota: exportfs.Quota{Total: limit}})
			vol.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/m", Mirror: true}})
			vol.spec.Mirrors = []config.Mirror{{Export: "/m", Accept: "a"}}
			jobs, _ := vol.lead()
			mirror, err := jobs.findMirror(t.Context(), "/m")
			check(t, err)

			// The mirror matches the snapshot base, and has the files from first to next-1.
			base := ""
			first := schema.FileID(2)
			next := schema.FileID(2)
			for i, step := range []struct {
				add, remove schema.FileID
				fits        bool
			}{{12, 0, false}, {5, 0, false}, {4, 0, true}, {4, 4, true}, {1, 0, false}, {12, 4, false}, {0, 1, true}} {
				var batch snapdiff.Batch
				for id := first; id < first+step.remove; id++ {
					batch.Changes = append(batch.Changes, snapdiff.Change{
						Kind: snapdiff.ChangeUnlink,
						ID:   schema.RootID,
						Name: fmt.Sprint(id),
					})
				}
				for id := next; id < next+step.add; id++ {
					batch.Changes = append(batch.Changes,
						snapdiff.Change{
							Kind: snapdiff.ChangeInode,
							ID:   id,
							Attr: snapdiff.FileAttr{Type: schema.TypeFile, Size: 1 << 16},
						},
						snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: fmt.Sprint(id), Child: id},
						snapdiff.Change{Kind: snapdiff.ChangeData, ID: id, Data: bytes.Repeat([]byte{1}, 1<<16)})
				}

				var stream bytes.Buffer
				check(t, writeBatches(&stream, func(write func(*snapdiff.Batch) error) error { return write(&batch) }))
				id := fmt.Sprint("s", i)
				_, err := mirror.begin(t.Context(), &beginRequest{Export: "/m", Base: base, Target: id})
				check(t, err)
				err = mirror.receive(t.Context(), &streamOptions{Export: "/m", Target: id, Name: id}, &stream)
				if err == nil {
					base = id
					first += step.remove
					next += step.add
				}

				info, _ := vol.Dataset("/m")
				where := fmt.Sprintf("limit %v, step %d", limit, i)
				if (err == nil) != step.fits {
					t.Fatalf("%s: got %v; want success: %t", where, err, step.fits)
				}
				if err != nil && !strings.Contains(err.Error(), "quota") {
					t.Fatalf("%s: got %v, want an error about the quota", where, err)
				}
				if info.MatchingSnapshotID != base || info.Usage.Files > 11 {
					t.Fatalf("%s: got %+v, want a mirror that matches %q and has at most 11 files", where, info, base)
				}
				if want := uint64(1 + next - first); info.Transfer == nil && info.Usage.Files != want {
					t.Fatalf("%s: got %d files, want %d", where, info.Usage.Files, want)
				}
			}
		})
	}
}

func TestRestoreQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.fill("/a", 4, 10)
		from := api.BackupSource{Repository: vol.addJob().Repository}
		vol.lead()

		for _, to := range []string{"/a", "/a/dir"} {
			target := newTestVolume(t, "/a")
			jobs, _ := target.lead()
			for _, files := range []uint64{4, 6} {
				quota := exportfs.Quota{Total: exportfs.Usage{Files: files}}
				target.setExports(schema.ExportSpec{Path: "/a", Quota: quota})

				_, err := jobs.Restore(t.Context(), api.BackupRestoreRequest{BackupSource: from, Path: "/a", To: to},
					quiet)
				if fits := files == 6; (err == nil) != fits {
					t.Errorf("to %s with room for %d files: got %v; want success: %t", to, files, err, fits)
				}
			}
		}
	})
}

func TestUnsharedDirectory(t *testing.T) {
	request := api.RepositoryCheck{Probe: "1"}
	for _, first := range []bool{true, false} {
		request.First = first
		request.Job.Repository.Location = t.TempDir()
		if err := NewHost("").Check(t.Context(), new(cluster.State), &request); (err == nil) != request.First {
			t.Errorf("on the first node: %t; got %v, want success there and an error elsewhere", first, err)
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
		_, err := findLeader(t.Context(), []peer{{conn: conn, volume: "/"}})
		if err == nil || errors.Is(err, errUnreachable) != c.lost {
			t.Errorf("after %v: got %v; want an error, errUnreachable: %t", c.err, err, c.lost)
		}
	}
}

// TestLostBlock checks that a job gives up a snapshot that cannot be read when the next one is due.
func TestLostBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.fill("/a", 2, 1<<20)
		vol.addJob().Every = config.Duration(time.Hour)
		vol.pace = time.Minute
		_, stop := vol.lead()
		time.Sleep(vol.pace * 3 / 2)
		stop()

		all, err := vol.Snapshots("/a")
		check(t, err)
		vol.unreadable = all[0].ID
		jobs, _ := vol.lead()
		time.Sleep(50 * time.Minute)
		if backupState(jobs).Error == "" {
			t.Error("the job with an unreadable snapshot has no error, want one")
		}

		time.Sleep(30 * time.Minute)
		if got := names(t, jobs); len(got) != 1 {
			t.Errorf("the next hour: got the backups %q, want one: %+v", got, backupState(jobs))
		}
	})
}

// TestUnusualExports backs up the volume's root, a former export in it, and a mirror.
func TestUnusualExports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/", "/former", "/m")
		vol.fill("/former", 1, 10)
		vol.fill("/m", 2, 10)
		vol.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/m", Mirror: true}})
		vol.takeSnapshot("s", "/former", "/m")
		vol.setExports(schema.ExportSpec{Path: "/"}, schema.ExportSpec{Path: "/m"})
		vol.addJob().Exports = []string{"/", "/m"}

		jobs, _ := vol.lead()
		if got, err := verifyNewest(t, jobs); err != nil || got.ReadBytes != 30 {
			t.Errorf("the backup: got %+v, %v; want 30 bytes", got, err)
		}
		if d, err := vol.Dataset("/m"); err != nil || d.MatchingSnapshotID != "s" {
			t.Errorf("the mirror: got %+v, %v; want it to match snapshot s still", d, err)
		}

		_, err := jobs.Restore(t.Context(), api.BackupRestoreRequest{Path: "/m/f1", To: "/copy"}, quiet)
		check(t, err)
		if got := vol.contents("/"); !maps.Equal(got, map[string]int{"/copy": 30}) {
			t.Errorf("the root has %v, want only /copy:30", got)
		}

		_, err = jobs.Restore(t.Context(), api.BackupRestoreRequest{Path: "/m/f1", To: "/m/copy"}, quiet)
		if err == nil {
			t.Error("a restore into a mirror succeeded, want an error")
		}
	})
}

func TestRemovalDuringSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.addJob()
		vol.commit = time.Second
		jobs, _ := vol.lead()

		jobs.Spec().Backups = nil
		jobs.Configure()
		time.Sleep(time.Minute)
		if all, err := vol.Snapshots("/a"); err != nil || len(all) != 0 {
			t.Errorf("a removed job has %d snapshots (%v), want 0", len(all), err)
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
		if got := untilDue(&c.spec, now.Add(-c.age), now, time.UTC); got != c.want {
			t.Errorf("%+v at the age %v: %v, want %v", c.spec, c.age, got, c.want)
		}
	}
}

func FuzzReadBatches(f *testing.F) {
	var stream bytes.Buffer
	check(f, writeBatches(&stream, func(write func(*snapdiff.Batch) error) error {
		return write(&snapdiff.Batch{
			Cursor:  []byte("c"),
			Changes: []snapdiff.Change{{Kind: snapdiff.ChangeData, ID: 2, Data: []byte("data")}},
		})
	}))

	count := func(b []byte) (n int, err error) {
		err = readBatches(bytes.NewReader(b), func(*snapdiff.Batch) error {
			n++
			return nil
		})
		return n, err
	}

	if n, err := count(stream.Bytes()); n != 1 || err != nil {
		f.Fatalf("got %d batches (%v), want 1", n, err)
	}
	if _, err := count(stream.Bytes()[:stream.Len()/2]); err == nil {
		f.Fatal("reading half a stream succeeded, want an error")
	}
	f.Add(bytes.Clone(stream.Bytes()))

	stream.Reset()
	large := snapdiff.Change{Kind: snapdiff.ChangeData, ID: 2, Data: make([]byte, snapdiff.MaxBatchData)}
	check(f, writeBatches(&stream, func(write func(*snapdiff.Batch) error) error {
		return write(&snapdiff.Batch{Changes: []snapdiff.Change{large, large}})
	}))
	if n, _ := count(stream.Bytes()); n > 0 {
		f.Fatal("a batch that may not fit the log is accepted, want it refused")
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		if _, err := count(b); err != nil && api.HTTPStatus(err) == 0 {
			t.Errorf("got %v, want an error with an HTTP status", err)
		}
	})
}

// TestLostBackups empties a repository, and replaces it with an older copy.
func TestLostBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		dir := vol.addJob().Repository.Location
		older := t.TempDir()
		jobs, stop := vol.lead()
		check(t, os.CopyFS(older, os.DirFS(dir)))
		time.Sleep(25 * time.Hour)

		expect := func(lost bool) {
			t.Helper()
			time.Sleep(time.Minute)
			state := backupState(jobs)
			if lost && !strings.Contains(state.Error, "has lost backups") {
				t.Fatalf("got %+v, want an error about lost backups", state)
			}
			if !lost && state.Error != "" {
				t.Fatalf("got %+v, want no error", state)
			}
		}

		for _, from := range []string{older, t.TempDir()} {
			check(t, os.RemoveAll(dir))
			check(t, os.CopyFS(dir, os.DirFS(from)))
			if _, err := jobs.List(t.Context(), api.BackupListOptions{}, quiet); (err == nil) != (from == older) {
				t.Errorf("List: got %v; want success: %t", err, from == older)
			}
			expect(true)

			stop()
			jobs, stop = vol.lead()
			expect(true)

			_, err := jobs.Backup(t.Context(), api.BackupRequest{Full: true}, quiet)
			check(t, err)
			expect(false)
		}

		stop()
		vol.addJob() // a new location has lost nothing
		jobs, _ = vol.lead()
		expect(false)
	})
}

// TestLostBackupsWithoutSnapshot empties the repository of a job that has given up its snapshot.
// The next leader has never seen the backups.
func TestLostBackupsWithoutSnapshot(t *testing.T) {
	for _, tt := range []struct {
		name     string
		before   func(vol *testVolume) // runs before the next leader does
		wantLost bool
	}{
		{"the same job", func(*testVolume) {}, true},
		{"a new location", func(vol *testVolume) { vol.addJob() }, false},
		{"a job that was removed and added again", func(vol *testVolume) {
			backups := vol.spec.Backups
			vol.spec.Backups = nil
			_, stop := vol.lead()
			stop()
			vol.spec.Backups = backups
		}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				vol := newTestVolume(t, "/a")
				dir := vol.addJob().Repository.Location
				jobs, stop := vol.lead()
				time.Sleep(time.Minute)
				check(t, jobs.yieldSnapshots(spaceSituation{writesWait: true}))
				stop()
				check(t, os.RemoveAll(dir))
				check(t, os.Mkdir(dir, 0o700))

				tt.before(vol)
				jobs, stop = vol.lead()
				time.Sleep(time.Minute)
				state := backupState(jobs)
				if lost := strings.Contains(state.Error, "has lost backups"); lost != tt.wantLost {
					t.Fatalf("got %+v, want an error about lost backups: %t", state, tt.wantLost)
				}

				// A full backup accepts the loss, also for later leaders.
				_, err := jobs.Backup(t.Context(), api.BackupRequest{Full: true}, quiet)
				check(t, err)
				stop()
				jobs, _ = vol.lead()
				if state := backupState(jobs); state.Error != "" {
					t.Errorf("after a full backup: got %+v, want no error", state)
				}
			})
		})
	}
}

func TestDemotionOfLockedSchedule(t *testing.T) {
	for _, tt := range []struct {
		name, lockedUntil string
		credential        cluster.Credential
		wantRefusal       bool
	}{
		{"remote", "2010-01-01", cluster.Credential{User: "admin"}, true},
		{"local", "2010-01-01", cluster.Credential{}, false},
		{"the lock has ended", "1999-01-01", cluster.Credential{User: "admin"}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				vol := newTestVolume(t, "/m")
				export := config.NewExport("/m")
				export.Snapshots.LockedUntil = tt.lockedUntil
				vol.spec.Exports = []config.Export{export}
				vol.spec.Mirrors = []config.Mirror{{Export: "/m", Accept: "far"}}
				jobs, _ := vol.lead()

				ctx := apiserver.WithCaller(t.Context(), apiserver.Caller{Credential: tt.credential})
				request := api.MirrorRequest{Export: "/m", Action: api.MirrorDemote, Force: true}
				if _, err := jobs.Mirror(ctx, request, func(string) {}); (err != nil) != tt.wantRefusal {
					t.Errorf("got %v, want a refusal: %t", err, tt.wantRefusal)
				}
			})
		})
	}
}

// A job that cannot even reach its repository has nothing for which to keep its snapshot.
func TestFailingJobIsNotBackingUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/a")
		vol.addJob().Repository.Location += "/not/mounted"
		jobs, _ := vol.lead()

		if state := backupState(jobs); state.Error == "" || jobs.backingUp() {
			t.Errorf("got %+v and backingUp %t, want an error and false", state, jobs.backingUp())
		}
	})
}
