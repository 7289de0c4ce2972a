package backups

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// TestTakeOverFromBackup replaces a volume with each kind of backup. Its client does not remount.
func TestTakeOverFromBackup(t *testing.T) {
	for name, backUp := range map[string]func(c *nodetest.Cluster) config.Repository{
		"incremental": func(c *nodetest.Cluster) config.Repository {
			repository := config.Repository{Location: c.T.TempDir()}
			c.SetOffsite([]config.Backup{{Name: "job", Repository: repository}}, nil)
			for i := range 2 {
				c.MustWrite(c.Mount("3", "/data"), fmt.Sprint(i), nil)
				_, err := c.Nodes[0].API().RunBackup(c.Context(), "v", api.BackupRequest{})
				c.Must(err)
			}
			return repository
		},
		"follower": func(c *nodetest.Cluster) config.Repository {
			repository, _ := c.BackUpCopy(c.Other(c.Leader()), "v", api.CopyBackupRequest{})
			left, err := c.Leader().API().Snapshots(c.Context(), "v", api.SnapshotOptions{})
			if err != nil || len(left) > 0 {
				c.T.Errorf("snapshots after the backup: got %+v, %v, want none", left, err)
			}
			return repository
		},
		"leaderless": func(c *nodetest.Cluster) config.Repository {
			c.ExpectEqualReplicas()
			c.MustStop(c.Nodes[1:]...)
			request := api.CopyBackupRequest{Repository: config.Repository{Location: c.T.TempDir()}}
			_, err := c.Nodes[0].API().BackUpCopy(c.Context(), "v", request)
			if err == nil || !strings.Contains(err.Error(), "add --as-is") {
				c.T.Errorf("a backup without a leader: got %v, want the advice to add --as-is", err)
			}

			repository, _ := c.BackUpCopy(c.Nodes[0], "v", api.CopyBackupRequest{AsIs: true})
			c.Start(c.Nodes[1])
			c.Start(c.Nodes[2])
			return repository
		},
	} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{})
			content := seed.Bytes(t, 3<<19+5)
			ctx := c.Context()
			client := c.Mount("3", "/data")
			lookup := func(name string) (nfsclient.Handle, uint64) {
				handle, attr, err := client.Lookup(ctx, client.Root(), name)
				c.Must(err)
				return handle, attr.FileID
			}

			c.MustWrite(client, "f", content)
			dir, err := client.Mkdir(ctx, client.Root(), "dir", 0o777)
			c.Must(err)
			file, number := lookup("f")

			request := api.TakeOverRequest{Repository: backUp(c)}
			c.MustWrite(client, "late", content[:10])
			late, _ := lookup("late")

			admin := c.Nodes[1].API()
			_, err = admin.TakeOver(ctx, "v", request)
			nodetest.WantRefusal(t, "a restore over the volume", err, "already exists")
			_, err = admin.TakeOver(ctx, "w", request)
			nodetest.WantRefusal(t, "a restore beside the volume", err, "volume v has the number")

			_, err = admin.DeleteVolume(ctx, "v")
			c.Must(err)
			if res, err := admin.TakeOver(ctx, "v", request); err != nil || !res.Complete {
				t.Fatalf("TakeOver: got %+v, %v, want a complete restore", res, err)
			}
			c.AwaitInSync(3)

			c.MustRead(client, "f", content)
			c.MustWrite(client, "new", content[:20]) // it may get the number of the late file
			_, err = client.Mkdir(ctx, dir, "inner", 0o777)
			c.Must(err)

			if _, now := lookup("f"); now != number {
				t.Errorf("inode number after the restore: got %d, want %d", now, number)
			}
			for _, handle := range []nfsclient.Handle{file, late} {
				if attr, err := client.GetAttr(ctx, handle); !errors.Is(err, nfsstatus.ErrStale) {
					t.Errorf("GETATTR with a file's old handle: got %+v, %v, want ErrStale", attr, err)
				}
			}
			c.ExpectEqualReplicas()
		})
	}
}

// TestSnapshotWithoutJob checks that the snapshot of a backup without a job outlives the removal of
// a job, but not the leadership.
func TestSnapshotWithoutJob(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		awaitSnapshots := func(want ...string) {
			t.Helper()
			var names []string
			nodetest.Await(t, func() bool {
				all, err := c.Leader().API().Snapshots(c.Context(), "v", api.SnapshotOptions{})
				names = nil
				for _, s := range all {
					names = append(names, s.Name)
				}
				return err == nil && slices.Equal(names, want)
			}, func() string { return fmt.Sprintf("the snapshots are %q, want %q", names, want) })
		}

		c.SetOffsite([]config.Backup{{Name: "job", Repository: config.Repository{Location: t.TempDir()}}}, nil)
		c.RunBackup(c.Leader())
		create := dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{
			Paths: []string{"/data"}, SnapshotSpec: schema.SnapshotSpec{Name: "once", ID: "1", Owner: "backup:"},
		}}
		_, err := peerapi.OpExec.CallNamed(c.Context(), c.Leader().API().Conn, "v", create.Encode())
		c.Must(err)

		c.SetOffsite(nil, nil)
		c.ExpectEqualReplicas()
		awaitSnapshots("once")

		c.Transfer(c.Other(c.Leader()))
		awaitSnapshots()
	})
}

// TestBackupsWithoutJob checks what a restore takes from a repository that several copies were
// written to.
func TestBackupsWithoutJob(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		ctx := c.Context()
		behind := c.Other(c.Leader())
		c.MustWrite(c.Mount("3", "/data"), "early", nil)
		c.ExpectEqualReplicas()

		reconnect := c.Isolate(behind)
		time.Sleep(time.Minute)
		c.MustWrite(c.Mount("3", "/data"), "late", nil)

		admin := c.Leader().API()
		repository, newest := c.BackUpCopy(c.Leader(), "v", api.CopyBackupRequest{})

		began := time.Now()
		_, err := behind.API().BackUpCopy(ctx, "v", api.CopyBackupRequest{Repository: repository})
		nodetest.WantRefusal(t, "a backup without a leader", err, "add --as-is")
		if waited := time.Since(began); waited > 20*time.Second {
			t.Errorf("the advice came after %v, want at most 20s", waited)
		}

		_, err = behind.API().BackUpCopy(ctx, "v", api.CopyBackupRequest{Repository: repository, AsIs: true})
		c.Must(err)
		reconnect()

		_, err = admin.DeleteVolume(ctx, "v")
		c.Must(err)
		c.AddVolume()
		c.AwaitInSync(3)
		_, err = c.Leader().API().BackUpCopy(ctx, "v", api.CopyBackupRequest{Repository: repository})
		nodetest.WantRefusal(t, "the backup of another volume with the same name", err, "use a new location")

		_, err = admin.DeleteVolume(ctx, "v")
		c.Must(err)
		restored, err := admin.TakeOver(ctx, "v", api.TakeOverRequest{Repository: repository})
		if err != nil || restored.Name != newest.Name {
			t.Fatalf("restored %s, %v, want %s, which has the newest data", restored.Name, err, newest.Name)
		}

		c.AwaitInSync(3)
		c.MustRead(c.Mount("3", "/data"), "late", nil)
		_, err = c.Leader().API().BackUpCopy(ctx, "v", api.CopyBackupRequest{Repository: repository})
		c.Must(err) // the successor is the same volume
	})
}

// TestInterruptedTakeOver checks that a node deletes a volume that it was restoring when it
// crashed, but not a complete one, which the cluster may still create.
func TestInterruptedTakeOver(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode})
		n := c.Nodes[0]
		c.Kill(n)
		for _, name := range []string{"complete", "partial" + datadir.Unfinished} {
			c.Must(os.MkdirAll(filepath.Join(n.Dir, datadir.Restored, name, "store"), 0o700))
		}

		c.Start(n)
		c.Leader()
		nodetest.AwaitFiles(t, 0, n.Dir, "*", "partial*")
		nodetest.AwaitFiles(t, 1, n.Dir, datadir.Restored, "complete")
	})
}

// TestRequestsAwaitTheState checks that a new node does not answer from its empty state, except
// with its status.
func TestRequestsAwaitTheState(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode})
		repository, _ := c.BackUpCopy(c.Leader(), "v", api.CopyBackupRequest{})

		n := c.NewNode("b")
		c.Admit(n, cluster.RoleData, "")
		reconnect := c.Isolate(n)
		c.Start(n)
		nodetest.Await(t, func() bool {
			_, err := n.API().Status(c.Context(), true)
			return err == nil
		}, func() string { return "the node has no status" })

		for range 2 { // the second one could be shared
			began := time.Now()
			_, err := api.OpStatus.Call(c.Context(), n.API().Conn, api.StatusOptions{Brief: true})
			if took := time.Since(began); err != nil || took >= clustergroup.LeaderTimeout {
				t.Errorf("the status took %v of virtual time (error: %v), want less than %v",
					took, err, clustergroup.LeaderTimeout)
			}
		}

		_, err := n.API().Config(c.Context())
		nodetest.WantRefusal(t, "the configuration", err, "has not received the cluster state")

		time.AfterFunc(time.Second, reconnect)
		_, err = n.API().TakeOver(c.Context(), "v", api.TakeOverRequest{Repository: repository})
		nodetest.WantRefusal(t, "the restore", err, "volume v already exists")
	})
}
