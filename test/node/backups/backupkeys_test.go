package backups

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// newKeySite starts a cluster with the key files old and new, and a job that has used the first.
func newKeySite(t *testing.T) (*nodetest.Cluster, config.Repository) {
	c := nodetest.NewSite(t, []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData}, nil)
	return c, addKeyedJob(c)
}

// addKeyedJob gives a cluster the key files and the job of newKeySite.
func addKeyedJob(c *nodetest.Cluster) config.Repository {
	c.PutSecret("old", strings.Repeat("o", 32))
	c.PutSecret("new", strings.Repeat("n", 32))
	c.MustWrite(c.Mount("3", "/data"), "large", seed.Bytes(c.T, 256<<10))

	where := config.Repository{Location: c.T.TempDir(), KeyFile: "old"}
	c.SetOffsite([]config.Backup{{Name: "job", Repository: where}}, nil)
	c.RunBackup(c.Leader())
	return where
}

// expectNewKey checks that only the new key opens a repository, and that it opens everything.
func expectNewKey(c *nodetest.Cluster, where config.Repository) {
	c.T.Helper()
	admin := c.Leader().API()
	_, err := admin.VerifyBackup(c.Context(), "v", api.BackupSource{Repository: where})
	nodetest.WantRefusal(c.T, "the old key", err, "its key has been changed")

	where.KeyFile = "new"
	verified, err := admin.VerifyBackup(c.Context(), "v", api.BackupSource{Repository: where})
	if err != nil || !verified.Intact {
		c.T.Errorf("the new key: got %+v, %v, want an intact repository", verified, err)
	}
}

func TestChangeBackupKey(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, where := newKeySite(t)
		ctx := c.Context()
		admin := c.Other(c.Leader()).API()
		other := config.Repository{Location: t.TempDir(), KeyFile: "old"}
		c.SetOffsite([]config.Backup{{Name: "job", Repository: where}, {Name: "other", Repository: other}}, nil)
		_, err := admin.RunBackup(ctx, "v", api.BackupRequest{Job: "other"})
		c.Must(err)

		c.PutSecret("same", strings.Repeat("o", 32))
		for file, refusal := range map[string]string{
			"":          "specify the file",
			"missing":   "put the file on each data node",
			"../a.yaml": "without the directory",
			"old":       "into another file",
			"same":      "already been used",
		} {
			_, err := admin.ChangeBackupKey(ctx, "v", api.BackupKeyRequest{Job: "job", NewKeyFile: file})
			nodetest.WantRefusal(t, "the key file "+file, err, refusal)
		}

		spec := c.Spec()
		spec.Backups = []config.Backup{{Name: "job", Repository: where}}
		spec.Backups[0].Repository.KeyFile = "new"
		_, err = admin.UpdateVolume(ctx, "v", api.VolumeRequest{Spec: spec})
		nodetest.WantRefusal(t, "setting another key file", err, "holdfast backup change-key")

		changed, err := admin.ChangeBackupKey(ctx, "v", api.BackupKeyRequest{Job: "job", NewKeyFile: "new"})
		c.Must(err)
		if changed.Already || len(changed.Warnings) != 1 || !strings.Contains(changed.Warnings[0], "job other") {
			t.Errorf("got %+v, want a change, and a warning about the other job", changed)
		}
		_, err = admin.RunBackup(ctx, "v", api.BackupRequest{Job: "job"})
		c.Must(err)
		expectNewKey(c, where)

		// The other repository counts as one without a job only when its job has been removed.
		direct := api.RepositoryKeyRequest{Repository: other, NewKeyFile: "new"}
		_, err = admin.ChangeRepositoryKey(ctx, direct)
		nodetest.WantRefusal(t, "a job's repository", err, "change-key v other")

		_, err = admin.UpdateVolume(ctx, "v", api.VolumeRequest{Spec: spec})
		c.Must(err)
		for _, already := range []bool{false, true} {
			if changed, err := admin.ChangeRepositoryKey(ctx, direct); err != nil || changed.Already != already {
				t.Errorf("without a job: got %+v, %v, want Already = %t", changed, err, already)
			}
		}
		expectNewKey(c, other)
	})
}

// TestConcurrentBackupKeyChanges starts a second change at various points of the first.
func TestConcurrentBackupKeyChanges(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := newKeySite(t)
		for round := range 12 {
			var changes sync.WaitGroup
			var failures [2]error
			for i := range failures {
				file := fmt.Sprintf("key-%d-%d", round, i)
				c.PutSecret(file, strings.Repeat(file, 5))
				changes.Go(func() {
					time.Sleep(time.Duration(i*round*round) * 100 * time.Microsecond)
					request := api.BackupKeyRequest{NewKeyFile: file}
					_, failures[i] = c.Nodes[i].API().ChangeBackupKey(c.Context(), "v", request)
				})
			}
			changes.Wait()

			t.Logf("round %d: %v", round, failures)
			c.RunBackup(c.Leader())
		}
	})
}

// TestOverlappingKeyChangeIsInterrupted takes the steps of two changes that both offer their keys.
// Either one then gives its key to the job, and is interrupted before it confirms that.
func TestOverlappingKeyChangeIsInterrupted(t *testing.T) {
	for _, offers := range [][]string{{"new", "rival"}, {"rival", "new"}} {
		nodetest.Subtest(t, strings.Join(offers, ","), func(t *testing.T) {
			c, where := newKeySite(t)
			admin := c.Leader().API()
			c.PutSecret("rival", strings.Repeat("r", 32))
			for _, file := range offers {
				step := peerapi.BackupKey{Job: "job", Repository: where, NewKeyFile: file}
				_, err := peerapi.OpOfferBackupKey.CallNamed(c.Context(), admin.Conn, "v", step)
				c.Must(err)
			}

			// Force stands for a check that has passed before the second offer.
			spec := c.Spec()
			spec.Backups = []config.Backup{{Name: "job", Repository: where}}
			spec.Backups[0].Repository.KeyFile = "new"
			_, err := admin.UpdateVolume(c.Context(), "v", api.VolumeRequest{Spec: spec, Force: true})
			c.Must(err)

			c.RunBackup(c.Leader())
			expectNewKey(c, where)
			where.KeyFile = "rival"
			_, err = admin.VerifyBackup(c.Context(), "v", api.BackupSource{Repository: where})
			nodetest.WantRefusal(t, "the other change's key", err, "its key has been changed")
		})
	}
}

// Until the upgrade is final, a repository has room for one offer. It must stay with the change
// that may be about to give its key to the job.
func TestOverlappingKeyChangeBeforeFinalUpgrade(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Version: clusterversion.SeveralKeyOffers - 1})
		where := addKeyedJob(c)
		admin := c.Leader().API()
		c.PutSecret("rival", strings.Repeat("r", 32))
		offer := func(file string) error {
			step := peerapi.BackupKey{Job: "job", Repository: where, NewKeyFile: file}
			_, err := peerapi.OpOfferBackupKey.CallNamed(c.Context(), admin.Conn, "v", step)
			return err
		}

		c.Must(offer("new"))
		c.Must(offer("new")) // the command can be repeated
		rivalErr := offer("rival")

		// Force stands for a check that has passed before the second offer.
		spec := c.Spec()
		spec.Backups = []config.Backup{{Name: "job", Repository: where}}
		spec.Backups[0].Repository.KeyFile = "new"
		_, err := admin.UpdateVolume(c.Context(), "v", api.VolumeRequest{Spec: spec, Force: true})
		c.Must(err)

		c.RunBackup(c.Leader())
		expectNewKey(c, where)
		nodetest.WantRefusal(t, "the second change", rivalErr, "is unfinished")

		_, err = admin.ChangeBackupKey(c.Context(), "v", api.BackupKeyRequest{NewKeyFile: "rival"})
		c.Must(err)
		c.RunBackup(c.Leader())
	})
}

// TestBackupKeyChangeSurvivesLeader kills the leader when the repository has been offered the key,
// and when it has confirmed it.
func TestBackupKeyChangeSurvivesLeader(t *testing.T) {
	for _, steps := range []int{1, 2} {
		for _, askLeader := range []bool{false, true} {
			nodetest.Subtest(t, fmt.Sprintf("steps=%d,askLeader=%t", steps, askLeader), func(t *testing.T) {
				testKeyChangeWithCrash(t, steps, askLeader)
			})
		}
	}
}

func testKeyChangeWithCrash(t *testing.T, steps int, askLeader bool) {
	c, where := newKeySite(t)
	leader := c.Leader()
	survivor := c.Other(leader)
	admin := survivor.API()
	if askLeader {
		admin = leader.API()
	}

	request := api.BackupKeyRequest{NewKeyFile: "new"}
	done := make(chan error, 1)
	go func() {
		_, err := admin.ChangeBackupKey(c.Context(), "v", request)
		done <- err
	}()

	reached := func() bool {
		format, err := os.ReadFile(filepath.Join(where.Location, "format"))
		c.Must(err)
		offered := bytes.Contains(format, []byte(`"offer"`))
		if steps == 1 {
			return offered
		}
		return !offered && bytes.Contains(format, []byte(`"former_keys"`))
	}
	for !reached() {
		if len(done) > 0 && !reached() {
			t.Fatalf("the change ended with %v, want it to be seen after %d steps", <-done, steps)
		}
		time.Sleep(10 * time.Microsecond) // virtual time
	}
	c.Kill(leader)
	t.Logf("the interrupted change: %v", <-done)

	// The job works before the command is repeated.
	c.RunBackup(survivor)
	_, err := survivor.API().ChangeBackupKey(c.Context(), "v", request)
	c.Must(err)
	if next := c.RunBackup(survivor); next.AddedBytes > 64<<10 {
		t.Errorf("the next backup added %d bytes, want at most 64 KiB", next.AddedBytes)
	}
	expectNewKey(c, where)
}

// The old machines may be the last ones that have the key.
func TestRemovalNeedsBackupKeyOnSuccessor(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := newKeySite(t)

		// A node looks for secrets beside its configuration file.
		successor := c.NewNode("d")
		etc := t.TempDir()
		successor.File = filepath.Join(etc, "holdfast.yaml")
		successor.Configure()
		c.Join(successor, cluster.RoleData, "")
		c.AwaitAllRespond()
		remove := func() error {
			_, err := c.Nodes[0].API().RemoveNode(c.Context(), "c", api.RemoveNodeOptions{NoWait: true})
			return err
		}

		nodetest.WantRefusal(t, "a removal", remove(), "could not run afterward: on node d")
		c.Must(os.Symlink(filepath.Join(c.Dir, "secrets"), filepath.Join(etc, "secrets")))
		c.Must(remove())
	})
}
