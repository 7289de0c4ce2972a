package backups

import (
	"context"
	"fmt"
	"path"
	"slices"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

func forEachSource(t *testing.T, test func(t *testing.T, site *restoreSite)) {
	for name, source := range map[string]api.FileSource{"snapshot": {Snapshot: "old"}, "backup": {Job: "job"}} {
		nodetest.Subtest(t, name, func(t *testing.T) { test(t, newRestoreSite(t, source)) })
	}
}

// TestRestoreOutlivesCaller restores a directory that a client has mounted.
func TestRestoreOutlivesCaller(t *testing.T) {
	forEachSource(t, func(t *testing.T, site *restoreSite) {
		mounts := []nfsclient.Client{site.Mount("3", "/data/d"), site.Mount("4.1", "/data/d")}
		site.beginAndLeave()

		result := site.awaitState(api.RestoreDone).File
		if result.Files != 1 || result.SetAside != 1 || result.Unchanged != restoredFiles-1 {
			t.Errorf("got %+v, want one file exchanged, and the others unchanged", result)
		}
		for _, mount := range mounts {
			site.MustRead(mount, "0", site.former)
		}
		site.MustRead(site.Mount("3", result.Kept+"/d"), "0~", site.present)

		site.Kill(site.Leader())
		site.via = site.Leader()
		if again := site.awaitState(api.RestoreDone).File; again.Kept != result.Kept {
			t.Errorf("after a failover: got %+v, want %+v", again, result)
		}
	})
}

// TestInterruptedFileRestore cancels a restore, and then loses the leader during another.
func TestInterruptedFileRestore(t *testing.T) {
	forEachSource(t, func(t *testing.T, site *restoreSite) {
		leader := site.Leader()
		site.beginAndLeave()
		cancel := api.CancelRestoreRequest{ID: site.awaitState(api.RestoreRunning).ID}
		if ended, err := site.via.API().CancelRestore(site.Context(), "v", cancel); ended.State != api.RestoreCanceled {
			t.Errorf("got %+v, %v; want a canceled restore", ended, err)
		}
		site.awaitDatasets(1)
		site.wantNames("d")

		outcome := site.begin(site.Context())
		site.Kill(leader)
		site.wantInterrupted(outcome())
		site.wantNames("d")
		site.awaitState(api.RestoreFailed)
		time.Sleep(time.Minute)
		site.AwaitEvent("must be run again")

		result, err := site.via.API().RestoreFile(site.Context(), "v", site.request)
		site.Must(err)
		const asideFiles = 3 // two directories and the file
		if all := site.datasets(); len(all) != 1 || all[0].Counting || all[0].Used.Files != restoredFiles+2+asideFiles {
			t.Errorf("got the datasets %+v, want only the export, with no second copy of unchanged files", all)
		}
		site.wantNames(path.Base(result.Kept), "d")
		site.MustRead(site.Mount("3", "/data/d"), "0", site.former)

		site.Start(leader)
		site.ExpectEqualReplicas()
	})
}

// TestCanceledMergeIsRecorded cancels a restore that has set some files aside.
func TestCanceledMergeIsRecorded(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newRestoreSite(t, api.FileSource{Snapshot: "old"})
		ctx := site.Context()
		dir := site.Mount("3", "/data/d")
		for i := range restoredFiles {
			site.MustWrite(dir, fmt.Sprint(i), []byte("changed"))
		}

		site.beginAndLeave()
		cancel := api.CancelRestoreRequest{ID: site.awaitState(api.RestoreRunning).ID}
		for {
			all, err := site.via.API().Files(ctx, "v", api.FileListOptions{Path: "/data"})
			site.Must(err)
			if len(all.Entries) > 1 {
				break
			}
			time.Sleep(50 * time.Millisecond)
		}

		_, err := site.via.API().CancelRestore(ctx, "v", cancel)
		site.Must(err)
		site.AwaitEvent("restored in part from snapshot old")
	})
}

// TestBackupRestoreOutlivesCaller restores a whole export to a new path.
func TestBackupRestoreOutlivesCaller(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newRestoreSite(t, api.FileSource{})
		admin := site.via.API()
		ctx, leave := context.WithCancel(site.Context())
		defer leave()
		outcome := wait.Fork(func() error {
			_, err := admin.RestoreBackup(ctx, "v", api.BackupRestoreRequest{Path: "/data", To: "/data/copy"})
			return err
		})
		site.awaitDatasets(2)
		leave()
		site.wantInterrupted(outcome())

		site.awaitState(api.RestoreDone)
		site.MustRead(site.Mount("3", "/data/copy/d"), "0", site.former)
	})
}

// TestRefusedBackupRestoreIsNotListed has requests that are refused before anything is restored.
func TestRefusedBackupRestoreIsNotListed(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newRestoreSite(t, api.FileSource{})
		admin := site.via.API()
		for name, request := range map[string]api.BackupRestoreRequest{
			"a relative path":         {Path: "data"},
			"a path that it lacks":    {Path: "/data/missing", To: "/data/copy"},
			"an occupied destination": {Path: "/data"},
			"an unknown backup":       {BackupSource: api.BackupSource{Backup: "unknown"}},
		} {
			_, refusal := admin.RestoreBackup(site.Context(), "v", request)
			all, err := admin.Restores(site.Context(), "v")
			if refusal == nil || err != nil || len(all) > 0 {
				t.Fatalf("%s: got %v, then %+v, %v; want a refusal and no restore", name, refusal, all, err)
			}
		}
	})
}

// TestTakeOverIsListed has a take-over that fails, so that no volume can keep its record.
func TestTakeOverIsListed(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		admin := c.Leader().API()
		request := api.TakeOverRequest{Repository: config.Repository{Location: t.TempDir()}}
		_, failure := admin.TakeOver(c.Context(), "lost", request)

		all, err := admin.Restores(c.Context(), "lost")
		if failure == nil || err != nil || len(all) != 1 || all[0].State != api.RestoreFailed {
			t.Errorf("after %v: got %+v, %v; want one failed restore", failure, all, err)
		}
	})
}

// restoredFiles is more than one step of background work handles.
const restoredFiles = 300

// restoreSite has a directory /data/d, whose file 0 has changed since a snapshot and a backup.
type restoreSite struct {
	*nodetest.Cluster
	via             *nodetest.Node // it does not lead at first
	client          nfsclient.Client
	request         api.FileRestoreRequest
	former, present []byte
}

func newRestoreSite(t *testing.T, source api.FileSource) *restoreSite {
	c := nodetest.NewWithVolume(t, nodetest.Options{})
	ctx := c.Context()
	data := seed.Bytes(t, 128<<10)
	site := &restoreSite{
		Cluster: c,
		via:     c.Other(c.Leader()),
		client:  c.Mount("3", "/data"),
		request: api.FileRestoreRequest{Path: "/data/d", FileSource: source, Replace: true},
		former:  data[:len(data)/2],
		present: data[len(data)/2:],
	}

	_, err := site.client.Mkdir(ctx, site.client.Root(), "d", 0o755)
	c.Must(err)
	dir := c.Mount("3", "/data/d")
	for i := range restoredFiles {
		c.MustWrite(dir, fmt.Sprint(i), nil)
	}
	c.MustWrite(dir, "0", site.former)

	c.SetOffsite([]config.Backup{{Name: "job", Repository: config.Repository{Location: t.TempDir()}}}, nil)
	backup, err := site.via.API().RunBackup(ctx, "v", api.BackupRequest{})
	c.Must(err)
	if source.Job != "" {
		site.request.Backup = backup.Name
	}
	_, err = site.via.API().CreateSnapshot(ctx, "v", api.SnapshotRequest{Name: "old"})
	c.Must(err)
	c.MustWrite(dir, "0", site.present)

	// Entries must take time, so that a restore can be caught between them.
	for _, member := range c.Nodes {
		member.Disk.SetSpeed(nodetest.Speed{Flush: 100 * time.Millisecond})
	}
	return site
}

// begin starts the restore, and returns when it has a scratch dataset.
func (s *restoreSite) begin(ctx context.Context) (outcome func() error) {
	admin := s.via.API()
	outcome = wait.Fork(func() error {
		_, err := admin.RestoreFile(ctx, "v", s.request)
		return err
	})
	s.awaitDatasets(2)
	return outcome
}

// beginAndLeave starts the restore, and ends its request.
func (s *restoreSite) beginAndLeave() {
	ctx, leave := context.WithCancel(s.Context())
	defer leave()
	outcome := s.begin(ctx)
	leave()
	s.wantInterrupted(outcome())
}

// awaitState returns the newest restore once it has a state.
func (s *restoreSite) awaitState(want string) api.Restore {
	s.T.Helper()
	var all []api.Restore
	var err error
	nodetest.Await(s.T, func() bool {
		all, err = s.via.API().Restores(s.Context(), "v")
		return len(all) > 0 && all[0].State == want
	}, func() string { return fmt.Sprintf("got the restores %+v, %v; want one that is %s", all, err, want) })
	return all[0]
}

func (s *restoreSite) wantInterrupted(err error) {
	s.T.Helper()
	if err == nil {
		s.T.Fatal("the interrupted restore has succeeded, want an error")
	}
}

func (s *restoreSite) datasets() []api.Dataset {
	all, err := s.via.API().Datasets(s.Context(), "v", api.DatasetOptions{})
	s.Must(err)
	return all
}

func (s *restoreSite) awaitDatasets(want int) {
	s.T.Helper()
	nodetest.Await(s.T, func() bool { return len(s.datasets()) == want },
		func() string { return fmt.Sprintf("got the datasets %+v, want %d", s.datasets(), want) })
}

func (s *restoreSite) wantNames(want ...string) {
	s.T.Helper()
	var got []string
	s.Must(s.client.ReadDir(s.Context(), s.client.Root(), false /* attrs */, func(entry nfsclient.DirEntry) error {
		got = append(got, entry.Name)
		return nil
	}))

	slices.Sort(got)
	if !slices.Equal(got, want) {
		s.T.Errorf("the export has %q, want %q", got, want)
	}
}
