package alerts

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// newLoneVolume returns a volume that is meant to have a single copy, and its node.
func newLoneVolume(t *testing.T, options nodetest.Options) (*nodetest.Cluster, *nodetest.Node) {
	options.Roles = nodetest.OneDataNode
	options.Extra += "    copies: 1\n"
	c := nodetest.NewWithVolume(t, options)
	return c, c.Nodes[0]
}

// exportAlso exports another path with the settings of /data.
func exportAlso(c *nodetest.Cluster, path string) {
	c.T.Helper()
	c.ChangeVolume(func(v *config.VolumeSpec) {
		export := v.Exports[0]
		export.Path = path
		v.Exports = append(v.Exports, export)
	})
}

func TestAlertsOnUnusableSettings(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, n := newLoneVolume(t, nodetest.Options{OneMachine: true})

		c.MustWrite(c.Mount("3", "/data"), "file", nil)
		exportAlso(c, "/data/file/below")
		c.ExpectAlert(n, "not-in-effect")

		free := c.Occupy(n, c.Network+".1:30049")
		defer free()
		c.ChangeVolume(func(v *config.VolumeSpec) { v.NodePort = 30049 })
		c.ExpectAlert(n, "shut-out")

		c.ChangeVolume(func(v *config.VolumeSpec) {
			v.NodePort = 0
			v.Listen = "192.0.2.77:2049"
		})
		c.ExpectAlert(n, "cannot-serve")
	})
}

func TestAlertsOnHostNames(t *testing.T) {
	options := nodetest.Options{
		Roles:   nodetest.OneDataNode,
		Exports: nodetest.DefaultExports + "\n          - {match: web.example.org, options: [rw]}",
	}

	nodetest.Subtest(t, "unknown name", func(t *testing.T) {
		c := nodetest.NewWithVolume(t, options)
		c.ExpectAlert(c.Nodes[0], "names-unknown")
	})
	nodetest.Subtest(t, "silent name server", func(t *testing.T) {
		c := nodetest.New(t, options)
		c.Net.SilenceNames(true)
		c.AddVolume()
		c.ExpectAlert(c.Nodes[0], "names-unanswered")
	})
}

func TestAlertsOnTooManyConnections(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, n := newLoneVolume(t, nodetest.Options{Local: "limits: {connections: 40}"})
		c.Mount("3", "/data")

		for range 60 {
			c.Dial(c.Addr)
		}
		c.ExpectAlert(n, "clients-refused", "limits.connections")
	})
}

func TestAlertsOnQuotas(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, n := newLoneVolume(t, nodetest.Options{})
		c.MustWrite(c.Mount("3", "/data"), "f", seed.Bytes(t, 1000<<10))
		setQuota := func(quota config.Quota) {
			c.ChangeVolume(func(v *config.VolumeSpec) { v.Exports[0].Quota = quota })
		}

		setQuota(config.Quota{Size: 1 << 20})
		c.ExpectAlert(n, "export-quota", "holdfast quota set v /data --size")

		setQuota(config.Quota{Files: 2})
		c.ExpectAlert(n, "export-quota", "holdfast quota set v /data --files")

		setQuota(config.Quota{Users: []config.OwnerLimit{{ID: 0, Size: 1 << 20}}})
		c.ExpectAlert(n, "owner-quota", "holdfast quota set v /data --user 0 --size")
	})
}

func TestAlertsOnLackOfSpace(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, n := newLoneVolume(t, nodetest.Options{Extra: "    size: 4MiB\n"})
		client := c.Mount("3", "/data")

		c.MustWrite(client, "f", seed.Bytes(t, 3800<<10))
		c.ExpectAlert(n, "size-limit", "holdfast volume set v --size")

		_, err := n.API().CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Name: "old"})
		c.Must(err)
		c.Must(client.Remove(c.Context(), client.Root(), "f"))
		c.ExpectAlert(n, "size-limit", "holdfast snapshot remove v /data old")

		n.Disk.Resize(120 << 20) // less than twice the reserve
		c.ExpectAlert(n, "nearly-full")

		n.Disk.Resize(10 << 30)
		c.ChangeVolume(func(v *config.VolumeSpec) { v.Reserve = 20 << 30 })
		c.ExpectAlert(n, "volume-full", "holdfast volume set v --reserve")
	})
}

func TestAlertsOnStalledClone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, n := newLoneVolume(t, nodetest.Options{Extra: "    size: 1MiB\n"})

		// The data of small files is part of their metadata, so the clone cannot share it. There is
		// room to begin the clone, but not to finish it.
		client := c.Mount("3", "/data")
		for i := range 160 {
			c.MustWrite(client, fmt.Sprint(i), seed.Bytes(t, 3900))
		}
		_, err := n.API().CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Name: "origin"})
		c.Must(err)

		request := api.CloneRequest{Path: "/data", Name: "origin", To: "/clone"}
		if _, err := n.API().Clone(c.Context(), "v", request); err == nil {
			t.Fatal("the clone was completed although it does not fit")
		}
		c.ExpectAlert(n, "export-stalled")

		// The clone would take whatever is freed on a full disk, so the remedy must name it.
		c.ChangeVolume(func(v *config.VolumeSpec) { v.Reserve = 1 << 60 })
		c.ExpectAlert(n, "volume-full", "holdfast export remove v /clone")
	})
}

func TestAlertsOnExportInsideSnapshot(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, n := newLoneVolume(t, nodetest.Options{})
		ctx := c.Context()
		client := c.Mount("3", "/data")
		inner, err := client.Mkdir(ctx, client.Root(), "inner", 0o755)
		c.Must(err)
		_, err = client.Mkdir(ctx, inner, "content", 0o755)
		c.Must(err)
		_, err = n.API().CreateSnapshot(ctx, "v", api.SnapshotRequest{Name: "outer"})
		c.Must(err)

		// Only a quota or snapshots need the files apart from those of the outer export.
		c.ChangeVolume(func(v *config.VolumeSpec) {
			export := config.NewExport("/data/inner")
			export.Clients = v.Exports[0].Clients
			export.Quota.Size = 1 << 30
			v.Exports = append(v.Exports, export)
		})
		c.ExpectAlert(n, "export-extent")
	})
}

func TestAlertsOnScheduleWithJumpingClock(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, n := newLoneVolume(t, nodetest.Options{})
		c.ChangeVolume(func(v *config.VolumeSpec) { v.Exports[0].Snapshots.Hourly = 2 })
		time.Sleep(3 * time.Second) // the schedule must have read the clock before the jump

		n.Machine.SetSkew(time.Hour)
		c.ExpectAlert(n, "snapshots-failing")
	})
}

func TestAlertsOnMissingRepository(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, n := newLoneVolume(t, nodetest.Options{})
		missing := config.Repository{Location: filepath.Join(c.Dir, "unmounted", "backups")}

		c.SetOffsite([]config.Backup{{Name: "job", Repository: missing}}, nil)
		c.ExpectAlert(n, "backup-failed", "`holdfast backup run v job`")
	})
}

// TestAlertsOnSlowBackup has a backup neither finish nor fail.
func TestAlertsOnSlowBackup(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		repository := config.Repository{Location: t.TempDir()}
		c, hanging := nodetest.NewClusterOnHangingDisks(t, nodetest.OneDataNode)
		c.MustWrite(c.Mount("3", "/data"), "f", seed.Bytes(t, 300<<10))

		release := hanging.Hang(c.Nodes[0], true /* reads */, false /* writes */)
		defer release()
		c.SetOffsite([]config.Backup{{
			Name:       "job",
			Repository: repository,
			Every:      config.Duration(time.Minute),
			MaxAge:     config.Duration(time.Minute + time.Second),
		}}, nil)
		c.ExpectAlert(c.Nodes[0], "backup-old")
	})
}

// TestAlertsOnLoneMirror configures only one side of a mirror.
func TestAlertsOnLoneMirror(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, n := newLoneVolume(t, nodetest.Options{})

		c.SetOffsite(nil, []config.Mirror{{
			Export: "/data",
			Accept: "other",
			Every:  config.Duration(time.Second),
			MaxLag: config.Duration(3 * time.Second),
		}})
		c.ExpectAlert(n, "mirror-failed", "holdfast mirror sync v /data")

		c.MustMirror(api.MirrorDemote)
		c.ExpectAlert(n, "mirror-lag")
	})
}
