package failover

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/test/nodetest"
)

// TestDiskAsCause breaks the disk of a volume's leader.
func TestDiskAsCause(t *testing.T) {
	for _, tt := range []struct {
		name, disk, cause string
		do                func(*nodetest.Drive) error
	}{
		{"named disk fails", "big", "failed", (*nodetest.Drive).Fail},
		{"data directory fails", "", "failed", (*nodetest.Drive).Fail},
		{"named disk hangs", "big", "hung", func(d *nodetest.Drive) error { d.Hang(); return nil }},
	} {
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			tuning := nodetest.SmallLogs
			tuning.IsMountPoint = func(string) bool { return true }
			drives := map[string]*nodetest.Drive{}
			c := nodetest.New(t, nodetest.Options{
				Tuning: tuning,
				Prepare: func(n *nodetest.Node) {
					if tt.disk == "" {
						drives[n.Dir] = n.NewDrive(n.Dir)
						return
					}
					n.Configure(fmt.Sprintf("disks: {big: %s-big}", n.Dir))
					drives[n.Dir] = n.NewDrive(n.Dir + "-big")
				},
			})
			time.Sleep(time.Second) // until the nodes have reported their disks

			spec := c.Spec()
			spec.Disk = tt.disk
			c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
			c.AwaitInSync(3)
			client := c.Mount("3", "/data")
			leader := c.Leader()
			other := c.Other(leader)

			c.Must(tt.do(drives[leader.Dir]))
			defer drives[leader.Dir].Release()
			c.MustWrite(client, "f", []byte("text"))
			if tt.disk == "" && c.AwaitExit(leader) == nil {
				t.Error("the node has ended without an error")
			}

			want := "the disk of node " + leader.Name + " " + tt.cause
			report := c.AwaitFailover(other, func(f api.Failover) bool { return f.From == leader.Name && !f.Planned })
			if report.Cause != want {
				t.Errorf("got the cause %q, want %q", report.Cause, want)
			}

			events, err := other.API().Events(c.Context(), 0, false)
			c.Must(err)
			for _, e := range events {
				if e.Kind == event.Move && e.Severity == event.Warning && !strings.HasSuffix(e.Text, want) {
					t.Errorf("got the event %q, want the cause %q", e.Text, want)
				}
			}
		})
	}
}
