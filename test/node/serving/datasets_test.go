package serving

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// TestDatasetsAcrossFailovers runs each operation through a follower while the leader loses
// power.
func TestDatasetsAcrossFailovers(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		ctx := c.Context()
		client := c.Mount("3", "/data")
		for i := range 100 {
			c.MustWrite(client, fmt.Sprint(i), []byte("old"))
		}

		// duringFailover powers the leader off before op, if delay is zero, or in the middle of it.
		// op must succeed wherever that is.
		duringFailover := func(delay time.Duration, op func(admin *peerapi.Client) error) {
			t.Helper()
			leader := c.Leader()
			admin := c.Other(leader).API()

			done := make(chan error)
			if delay == 0 {
				c.PowerOff(leader)
			}
			go func() { done <- op(admin) }()
			if delay > 0 {
				time.Sleep(delay)
				c.PowerOff(leader)
			}
			if err := <-done; err != nil {
				t.Fatal(err)
			}

			c.Start(leader)
			c.AwaitInSync(3)
		}

		duringFailover(0, func(admin *peerapi.Client) error {
			_, err := admin.CreateSnapshot(ctx, "v", api.SnapshotRequest{Name: "first"})
			return err
		})

		for i := range 100 {
			c.MustWrite(client, fmt.Sprint(i), []byte("new"))
		}
		var rollback api.Rollback
		duringFailover(4*time.Millisecond, func(admin *peerapi.Client) (err error) {
			rollback, err = admin.Rollback(ctx, "v", api.RollbackRequest{Path: "/data", Name: "first"})
			return err
		})
		c.MustRead(c.Mount("3", "/data"), "99", []byte("old"))

		duringFailover(5*time.Millisecond, func(admin *peerapi.Client) error {
			_, err := admin.Clone(ctx, "v", api.CloneRequest{Path: "/data", Name: rollback.Undo, To: "/clone"})
			return err
		})
		c.MustRead(c.Mount("4.1", "/clone"), "99", []byte("new"))

		duringFailover(3*time.Millisecond, func(admin *peerapi.Client) error {
			if _, err := admin.DestroyExport(ctx, "v", "/clone"); err != nil {
				return err
			}
			_, err := admin.DeleteSnapshots(ctx, "v", api.DeleteSnapshotOptions{Name: "first"})
			return err
		})

		admin := c.Nodes[0].API()
		snapshots, err := admin.Snapshots(ctx, "v", api.SnapshotOptions{})
		if err != nil || len(snapshots) != 1 || snapshots[0].Name != rollback.Undo {
			t.Errorf("the snapshots are %+v, %v, want only %s", snapshots, err, rollback.Undo)
		}
		if left, err := admin.Datasets(ctx, "v", api.DatasetOptions{}); err != nil || len(left) != 1 {
			t.Errorf("the datasets are %+v, %v, want one", left, err)
		}
		c.ExpectEqualReplicas()
	})
}

// TestQuotasAndSchedules checks that the configuration reaches the volume, and the volume's state
// the alerts.
func TestQuotasAndSchedules(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode, Extra: "    size: 4MiB\n"})
		ctx := c.Context()
		admin := c.Nodes[0].API()
		client := c.Mount("3", "/data")
		c.MustWrite(client, "large", bytes.Repeat([]byte{1}, 3800<<10))

		export := c.Spec().Exports[0]
		export.Quota = config.Quota{Files: 2, Users: []config.OwnerLimit{{ID: 0, Size: 4 << 20}}}
		export.Snapshots = config.SnapshotSchedule{Weekly: 1}
		change, err := admin.UpdateExport(ctx, "v", api.ExportRequest{Export: export})
		if err != nil || len(change.Changes) != 3 {
			t.Fatalf("UpdateExport: got %+v, %v, want 3 changes", change, err)
		}

		hasAlert := func(code, text string) {
			t.Helper()
			nodetest.Await(t, func() bool {
				return slices.ContainsFunc(c.Alerts(c.Nodes[0], code), func(a api.Alert) bool {
					return strings.Contains(a.String(), text)
				})
			}, func() string { return fmt.Sprintf("no alert %s says %q: %+v", code, text, c.Alerts(c.Nodes[0], code)) })
		}
		hasAlert("export-quota", "quota of 2 files")
		hasAlert("owner-quota", "user 0 in /data")
		if err := c.Write(client, "another", nil); err == nil {
			t.Error("a file was created beyond the quota")
		}

		var weekly []api.Snapshot
		nodetest.Await(t, func() bool {
			weekly, _ = admin.Snapshots(ctx, "v", api.SnapshotOptions{})
			return len(weekly) == 1
		}, func() string { return fmt.Sprintf("the scheduled snapshots are %v, want one", weekly) })
		if err := client.Remove(ctx, client.Root(), "large"); err != nil {
			t.Fatal(err)
		}
		hasAlert("size-limit", "holdfast snapshot remove v /data weekly.")
		if held := c.MetricValue(c.Nodes[0], `holdfast_volume_snapshot_bytes{volume="v"}`); held < 3800<<10 {
			t.Errorf("the metrics say that snapshots hold %v bytes, want at least 3800 KiB", held)
		}

		c.ChangeVolume(func(v *config.VolumeSpec) { v.Reserve = 1 << 60 }) // no disk has that much
		hasAlert("volume-full", "holdfast volume set v --reserve")
		if _, err := admin.DeleteSnapshots(ctx, "v", api.DeleteSnapshotOptions{Name: weekly[0].Name}); err != nil {
			t.Fatal(err)
		}
		nodetest.Await(t, func() bool { return len(c.Alerts(c.Nodes[0], "size-limit")) == 0 }, func() string {
			return "the space is not reclaimed"
		})

		locked := api.SnapshotRequest{Name: "kept", LockedUntil: time.Now().Add(time.Hour)}
		if _, err := admin.CreateSnapshot(ctx, "v", locked); err != nil {
			t.Fatal(err)
		}
		cfg, err := admin.Config(ctx)
		if err != nil {
			t.Fatal(err)
		}

		for name, destroy := range map[string]func() (api.Change, error){
			"export": func() (api.Change, error) { return admin.DestroyExport(ctx, "v", "/data") },
			"volume": func() (api.Change, error) { return admin.DeleteVolume(ctx, "v") },
			"file": func() (api.Change, error) {
				return admin.Apply(ctx, api.ApplyRequest{Base: cfg.Revision, Delete: true, Confirm: true})
			},
		} {
			_, err := destroy()
			if apiserver.StatusOf(err) != http.StatusConflict || !strings.Contains(err.Error(), "locked") {
				t.Errorf("deleting a locked snapshot through the %s: got %v, want a conflict that says \"locked\"",
					name, err)
			}
		}
		c.Mount("3", "/data")
	})
}

// BenchmarkExportOf5000 creates and deletes an export with a quota in a volume that has 5,000,
// through the API of a follower. Each request returns when clients see its effect.
func BenchmarkExportOf5000(b *testing.B) {
	c := nodetest.NewWithVolume(b, nodetest.Options{})
	export := func(path string) config.Export {
		e := c.Spec().Exports[0]
		e.Path = path
		e.Quota.Size = 1 << 30
		return e
	}

	c.ChangeVolume(func(v *config.VolumeSpec) {
		claim := export("")
		for len(v.Exports) < 5000 {
			claim.Path = fmt.Sprint("/claims/", len(v.Exports))
			v.Exports = append(v.Exports, claim)
		}
	})

	admin := c.Other(c.Leader()).API()
	added := export("/claims/new")
	nodetest.Await(b, func() bool {
		all, _ := admin.Datasets(b.Context(), "v", api.DatasetOptions{})
		return len(all) == 5000 && !slices.ContainsFunc(all, func(d api.Dataset) bool { return d.Counting })
	}, func() string { return "the exports are not published" })

	var create, remove []time.Duration
	measure := func(times *[]time.Duration, request func() (api.Change, error)) {
		began := time.Now()
		if change, err := request(); err != nil || len(change.Warnings) > 0 {
			b.Fatalf("got %v, %v, want neither warnings nor an error", change.Warnings, err)
		}
		*times = append(*times, time.Since(began))
	}
	for b.Loop() {
		measure(&create, func() (api.Change, error) { return admin.AddExport(b.Context(), "v", added) })
		measure(&remove, func() (api.Change, error) { return admin.DestroyExport(b.Context(), "v", added.Path) })
	}

	for name, times := range map[string][]time.Duration{"create": create, "delete": remove} {
		slices.Sort(times)
		b.ReportMetric(times[len(times)/2].Seconds()*1e3, "median-ms/"+name)
		b.ReportMetric(times[len(times)-1].Seconds()*1e3, "longest-ms/"+name)
	}
}
