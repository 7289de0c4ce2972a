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

// TestInterruptedFileRestore loses the caller and then the leader while files are being put
// together.
func TestInterruptedFileRestore(t *testing.T) {
	for name, source := range map[string]api.FileSource{"snapshot": {Snapshot: "old"}, "backup": {Job: "job"}} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			site := newRestoreSite(t, source)
			leader := site.Leader()

			ctx, leave := context.WithCancel(site.Context())
			defer leave()
			outcome := site.begin(ctx)
			leave()
			site.wantInterrupted(outcome())
			site.awaitDatasets(1)
			site.wantNames("d")

			outcome = site.begin(site.Context())
			site.Kill(leader)
			site.wantInterrupted(outcome())
			site.wantNames("d")

			result, err := site.via.API().RestoreFile(site.Context(), "v", site.request)
			site.Must(err)
			if all := site.datasets(); len(all) != 1 || all[0].Counting || all[0].Used.Files != 2*restoredFiles+3 {
				t.Errorf("got the datasets %+v, want only the export, with both directories", all)
			}
			kept := path.Base(result.Kept)
			site.wantNames("d", kept)
			site.MustRead(site.Mount("3", "/data/d"), "0", site.former)
			site.MustRead(site.Mount("3", "/data/"+kept), "0", site.present)

			site.Start(leader)
			site.ExpectEqualReplicas()
		})
	}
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
	_, err = site.via.API().RunBackup(ctx, "v", api.BackupRequest{})
	c.Must(err)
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
