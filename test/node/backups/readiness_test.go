package backups

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// setJob gives the volume a backup job, after its trial.
func setJob(c *nodetest.Cluster, job config.Backup, dryRun bool) error {
	request := api.VolumeRequest{Spec: c.Spec(), DryRun: dryRun}
	request.Spec.Backups = []config.Backup{job}
	_, err := c.Nodes[0].API().UpdateVolume(c.Context(), "v", request)
	return err
}

// expectUnready waits for the only alert about a job, and checks its text and its remedy.
func expectUnready(c *nodetest.Cluster, text, remedy string) {
	c.T.Helper()
	c.AwaitStatus(c.Nodes[0], func(*api.Status) bool { return len(c.Alerts(c.Nodes[0], "job-unready")) == 1 })
	if got := c.Alerts(c.Nodes[0], "job-unready")[0]; got.Text != text || !strings.Contains(got.Remedy, remedy) {
		c.T.Errorf("the alert: got %q, want %q with the remedy %q", &got, text, remedy)
	}
}

func expectNoAlert(c *nodetest.Cluster) {
	c.T.Helper()
	status, err := c.Nodes[0].API().Status(c.Context(), false /* local */)
	if err != nil || len(status.Alerts) > 0 {
		c.T.Errorf("the status: got %q, %v, want no alert", status.Warnings(), err)
	}
}

func TestNewNodeLacksSecrets(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData}, nil)
		c.PutSecret("key", strings.Repeat("k", 32))
		where := config.Repository{Location: t.TempDir(), KeyFile: "key"}
		c.Must(setJob(c, config.Backup{Name: "job", Repository: where}, false /* dryRun */))
		time.Sleep(time.Minute)
		expectNoAlert(c)

		// A node looks for secrets beside its configuration file.
		late := c.NewNode("d")
		etc := t.TempDir()
		late.File = filepath.Join(etc, "holdfast.yaml")
		late.Configure()
		c.Join(late, cluster.RoleData, "")
		c.AwaitAllRespond()
		_, err := c.Nodes[0].API().RemoveNode(c.Context(), "c", api.RemoveNodeOptions{Force: true})
		c.Must(err)
		c.ExpectAlert(c.Nodes[0], "job-unready")
		expectUnready(c, "node d could not run backup job job", "put the file on each data node")

		secrets := filepath.Join(etc, "secrets")
		c.Must(os.Symlink(filepath.Join(c.Dir, "secrets"), secrets))
		time.Sleep(61 * time.Second)
		expectNoAlert(c)

		// A key that changes is noticed long before the daily check.
		c.Must(os.Remove(secrets))
		c.Must(os.Mkdir(secrets, 0o700))
		c.Must(os.WriteFile(filepath.Join(secrets, "key"), []byte(strings.Repeat("w", 32)), 0o600))
		time.Sleep(time.Minute)
		expectUnready(c, "node d could not run backup job job", "wrong key")
	})
}

func TestDirectoryDisappearsBetweenBackups(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.TwoAndWitness, nil)
		dir := t.TempDir()
		c.Must(setJob(c, config.Backup{Name: "job", Repository: config.Repository{Location: dir}}, false /* dryRun */))
		time.Sleep(time.Minute)

		// While all is well, nothing is written. The probes would change the directory's time.
		long := time.Unix(1, 0)
		c.Must(os.Chtimes(dir, long, long))
		time.Sleep(6 * time.Minute)
		if info, err := os.Stat(dir); err != nil || !info.ModTime().Equal(long) {
			t.Errorf("the idle directory has been changed (%v)", err)
		}

		c.Must(os.Rename(dir, dir+".away"))
		time.Sleep(5 * time.Minute)
		expectUnready(c, "nodes a and b could not run backup job job", "has none of the job's backups: mount")

		// Once the job itself fails, its alert is the only one, and ends with the next backup.
		_, err := c.Leader().API().RunBackup(c.Context(), "v", api.BackupRequest{})
		nodetest.WantRefusal(t, "a backup without its directory", err, "does not exist")
		time.Sleep(61 * time.Second)
		c.Must(os.Rename(dir+".away", dir))
		c.RunBackup(c.Leader())
		expectNoAlert(c)
	})
}

func TestMirrorCertificateDisappears(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		source := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		target := nodetest.NewSite(t, nodetest.OneDataNode, source)
		target.SetOffsite(nil, []config.Mirror{{Export: "/data", Accept: "source"}})
		target.MustMirror(api.MirrorDemote)

		source.PutSecret("target.pem", target.MirrorCertificate("source"))
		source.SetOffsite(nil, []config.Mirror{{
			Export:          "/data",
			To:              []string{target.Nodes[0].Peer},
			CertificateFile: "target.pem",
			Every:           config.Duration(time.Hour),
		}})
		source.MustMirror(api.MirrorSync)

		source.Must(os.Remove(filepath.Join(source.Dir, "secrets", "target.pem")))
		expectUnready(source, "node a could not run the mirror of /data", "put the file on each data node")
	})
}

func TestFailedTrialAdvisesNoForce(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		where := config.Repository{Location: "/no-such-mount/main"}
		err := setJob(c, config.Backup{Name: "job", Repository: where}, false /* dryRun */)
		nodetest.WantRefusal(t, "a missing mount", err, "nothing is mounted on /no-such-mount")
		if strings.Contains(err.Error(), "--force") {
			t.Errorf("got %q, want no advice to add a job that would always fail", err)
		}
	})
}
