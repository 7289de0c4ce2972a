package backups

import (
	"context"
	"net/http"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// testRate starts a transfer of 4 MiB at the lowest rate, and raises the rate halfway through.
func testRate(c *nodetest.Cluster, setRate func(config.Size), transfer func() error) {
	const slow, fast = 64 << 10, 256 << 10
	setRate(slow)
	c.MustWrite(c.Mount("3", "/data"), "large", seed.Bytes(c.T, 4<<20))

	begin := time.Now()
	finish := wait.Fork(transfer)
	time.Sleep(32 * time.Second)
	setRate(fast)

	err := finish()
	if took := time.Since(begin); err != nil || took < 39*time.Second || took > 43*time.Second {
		c.T.Errorf("the transfer: got %v after %v, want success after about 40s", err, took)
	}
}

func TestBackupRate(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		job := config.Backup{Name: "job", Repository: config.Repository{Location: t.TempDir()}}
		c.SetOffsite([]config.Backup{job}, nil)
		c.RunBackup(c.Leader())

		setRate := func(rate config.Size) {
			job.Rate = rate
			c.SetOffsite([]config.Backup{job}, nil)
		}
		testRate(c, setRate, func() error {
			_, err := c.Leader().API().RunBackup(c.Context(), "v", api.BackupRequest{})
			return err
		})
	})
}

func TestMirrorRate(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		source := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		target := nodetest.NewSite(t, nodetest.OneDataNode, source)
		target.SetOffsite(nil, []config.Mirror{{Export: "/data", Accept: "source"}})
		target.MustMirror(api.MirrorDemote)

		source.PutSecret("target.pem", target.MirrorCertificate("source"))
		mirror := config.Mirror{
			Export:          "/data",
			To:              []string{target.Nodes[0].Peer},
			CertificateFile: "target.pem",
			Every:           config.Duration(time.Hour),
		}
		source.SetOffsite(nil, []config.Mirror{mirror})
		source.MustMirror(api.MirrorSync)

		setRate := func(rate config.Size) {
			mirror.Rate = rate
			source.SetOffsite(nil, []config.Mirror{mirror})
		}
		testRate(source, setRate, func() error {
			_, err := source.Mirror(api.MirrorSync)
			return err
		})
	})
}

// TestOldClientKeepsRate sends a volume back without its job's rate, which removes the limit unless
// the client cannot know that setting.
func TestOldClientKeepsRate(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		job := config.Backup{Name: "job", Repository: config.Repository{Location: t.TempDir()}, Rate: 1 << 20}
		c.SetOffsite([]config.Backup{job}, nil)

		sendBack := func(conn *api.Conn) config.Size {
			defer conn.Close()
			spec := c.Spec()
			spec.Backups = []config.Backup{{Name: job.Name, Repository: job.Repository}}
			_, err := api.OpUpdateVolume.CallNamed(c.Context(), conn, "v", api.VolumeRequest{Spec: spec})
			c.Must(err)

			stored, err := c.Leader().API().Config(c.Context())
			c.Must(err)
			return stored.Spec.Volume("v").Backups[0].Rate
		}

		old := api.LocalConn(c.Nodes[0].Dir)
		old.Annotate(func(_ context.Context, header http.Header) { header.Del("User-Agent") })
		if got := sendBack(old); got != job.Rate {
			t.Errorf("the rate after a request from release 1.1: got %v, want %v", got, job.Rate)
		}
		if got := sendBack(api.LocalConn(c.Nodes[0].Dir)); got != 0 {
			t.Errorf("the rate after a request from this release: got %v, want none", got)
		}
	})
}
