package alerts

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/base/resources"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// TestHistoryOutlivesTheLeader kills the leader just after a step, and restarts the other nodes.
func TestHistoryOutlivesTheLeader(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		ctx := c.Context()
		leader := c.Leader()
		survivor := c.Other(leader)
		witness := c.Nodes[2]
		for _, member := range []*nodetest.Node{leader, witness} {
			member.Resources.Set(func(sample *resources.Sample) { sample.Memory.Used = 1 << 30 })
		}

		client := c.Mount("3", "/data")
		c.MustWrite(client, "old", seed.Bytes(t, 64<<10))
		_, err := leader.API().CreateSnapshot(ctx, "v", api.SnapshotRequest{Name: "old"})
		c.Must(err, client.Remove(ctx, client.Root(), "old"))

		stepEnd := time.Now().Truncate(activity.StepLength).Add(3 * activity.StepLength)
		time.Sleep(time.Until(stepEnd) - time.Second)
		c.MustWrite(client, "new", seed.Bytes(t, 10_000))
		time.Sleep(time.Until(stepEnd) + 100*time.Millisecond)
		c.Kill(leader)

		c.MustStop(survivor, witness)
		c.Start(survivor, witness)
		c.Leader()

		lastStep := api.HistoryOptions{Since: stepEnd.Add(-activity.StepLength), Until: stepEnd}
		volume, err := survivor.API().VolumeHistory(ctx, "v", lastStep)
		if err != nil || len(volume.Points) != 1 {
			t.Fatalf("the volume's last step: got %+v, %v, want one point", volume, err)
		}
		point := volume.Points[0]
		if point.WrittenBytes != 1000 || point.P99 == 0 || point.UsedBytes == 0 || point.SnapshotBytes == 0 {
			t.Errorf("got %+v, want 1000 bytes a second, a latency, and the space of files and snapshots", point)
		}

		for member, disks := range map[*nodetest.Node]int{leader: 1, witness: 0} {
			history, err := survivor.API().NodeHistory(ctx, member.Name, lastStep)
			points := history.Points
			if err != nil || len(points) != 1 || points[0].MemoryBytes != 1<<30 || len(points[0].Disks) != disks {
				t.Errorf("node %s: got %+v, %v, want a point with 1 GiB and %d disks", member.Name, points, err, disks)
			}
		}
	})
}

// TestAlertsOnGrowth lets a week pass by setting the clock.
func TestAlertsOnGrowth(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var diskUsed atomic.Uint64
		tuning := nodetest.SmallLogs
		tuning.Space = func(string) (free, total uint64, err error) { return 250<<30 - diskUsed.Load(), 250 << 30, nil }
		c, n := newLoneVolume(t, nodetest.Options{Tuning: tuning, Extra: "    size: 4MiB\n"})
		client := c.Mount("3", "/data")

		for day := range 10 {
			n.Machine.SetSkew(time.Duration(day) * 24 * time.Hour)
			time.Sleep(activity.StepLength)
			c.MustWrite(client, fmt.Sprint(day), seed.Bytes(t, 256<<10))
			diskUsed.Add(10 << 30)
			time.Sleep(activity.StepLength)
		}
		c.ExpectAlert(n, "disk-filling")
		c.ExpectAlert(n, "volume-filling", "holdfast volume set v --size")

		// Four weeks would not raise the alert, but they do not end it, even after a restart.
		c.ChangeVolume(func(v *config.VolumeSpec) { v.Size = 9 << 20 })
		c.MustStop(n)
		c.Start(n)
		c.AwaitStatus(n, func(s *api.Status) bool { return len(s.Volumes) > 0 && s.Volumes[0].SizeBytes == 9<<20 })
		c.ExpectAlert(n, "volume-filling")

		c.ChangeVolume(func(v *config.VolumeSpec) { v.Size = 20 << 20 })
		c.AwaitStatus(n, func(s *api.Status) bool { return !s.Volumes[0].Forecast.Soon })
	})
}
