package alerts

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// TestLargeDisksFillUp takes three equal disks of a terabyte across both thresholds and back.
func TestLargeDisksFillUp(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const total = 1 << 40
		var permille, calls atomic.Uint64
		c := nodetest.NewWithVolume(t, nodetest.Options{
			Tuning: nodetest.WithSpace(func(string) (uint64, uint64, error) {
				noise := calls.Add(1) % 7 << 20 // the fullest node keeps changing
				return total - total/1000*permille.Load() - noise, total, nil
			}),
		})
		c.AwaitInSync(3)
		n := c.Nodes[0]
		fillTo := func(used uint64, want ...string) *api.Status {
			t.Helper()
			permille.Store(used)
			time.Sleep(15 * time.Second)

			status, err := n.API().Status(c.Context(), false /* local */)
			c.Must(err)
			var got []string
			for _, alert := range status.Alerts {
				got = append(got, alert.Code)
				if !strings.Contains(alert.Text, "nodes a, b and c") {
					t.Errorf("at %d permille: got %q, want all three nodes named", used, alert.Text)
				}
			}
			if !slices.Equal(got, want) {
				t.Fatalf("at %d permille: got the alerts %v, want %v", used, got, want)
			}
			return &status
		}

		fillTo(790)
		space := fillTo(805, "space-low").Volumes[0].Space
		c.ExpectAlert(n, "space-low")
		if space.UsedPercent != 81 {
			t.Errorf("got %d %% used, want 81", space.UsedPercent)
		}

		fillTo(790, "space-low")
		fillTo(905, "nearly-full")
		fillTo(890, "nearly-full")
		fillTo(870, "space-low")
		fillTo(770)
	})
}

// TestInodesRunLow has disks with plenty of bytes, whose inodes are being used up.
func TestInodesRunLow(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var percent atomic.Uint64
		tuning := nodetest.WithSpace(func(string) (uint64, uint64, error) { return 1 << 39, 1 << 40, nil })
		tuning.Files = func(string) (free, total uint64) { return (100 - percent.Load()) * 1e5, 1e7 }
		c := nodetest.NewWithVolume(t, nodetest.Options{Tuning: tuning})
		c.AwaitInSync(3)

		await := func(code string) {
			t.Helper()
			c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
				return len(s.Alerts) == 1 && s.Alerts[0].Code == code &&
					strings.Contains(s.Alerts[0].Text, "nodes a, b and c") &&
					strings.Contains(s.Alerts[0].Text, "inodes")
			})
		}
		percent.Store(81)
		await("space-low")
		percent.Store(91)
		await("nearly-full")
		percent.Store(70)
		c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool { return len(s.Alerts) == 0 })
	})
}

// TestFullFromFirstRefusal leaves some room after the refused write, as shrinking logs do.
func TestFullFromFirstRefusal(t *testing.T) {
	for code, limit := range map[string]func(*nodetest.Cluster){
		"volume-full": func(c *nodetest.Cluster) {
			for _, n := range c.Nodes {
				n.Disk.Resize(130 << 20)
			}
		},
		"size-limit": func(c *nodetest.Cluster) {
			c.ChangeVolume(func(v *config.VolumeSpec) { v.Size = 20 << 20 })
		},
	} {
		nodetest.Subtest(t, code, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{})
			c.AwaitInSync(3)
			limit(c)
			time.Sleep(3 * time.Second)

			client := c.Mount("3", "/data")
			content := seed.Bytes(t, 1<<20)
			files := 0
			for c.Write(client, fmt.Sprint(files), content) == nil {
				files++
			}
			for _, n := range c.Nodes {
				if code == "volume-full" {
					n.Disk.Resize(134 << 20)
				}
			}

			wantFull := func(when string) {
				t.Helper()
				time.Sleep(30 * time.Second)
				status, err := c.Leader().API().Status(c.Context(), false /* local */)
				c.Must(err)

				volume := &status.Volumes[0]
				down := len(status.Alerts) > 0 && status.Alerts[0].Code == code &&
					status.Alerts[0].Severity == api.SeverityDown
				if !down || !strings.Contains(status.Verdict.Text, "cannot write") || volume.Down {
					t.Fatalf("%s: got %v and %+v, want %s as DOWN, of a volume that responds",
						when, status.Verdict, status.Alerts, code)
				}

				df, _, err := c.Mount("4.1", "/data").(*nfsclient.V4).Available(c.Context())
				c.Must(err)
				if got := *volume.Space.AvailableBytes; max(got, df)-min(got, df) > 256<<10 {
					t.Errorf("%s: the status has %d bytes available, but a client sees %d", when, got, df)
				}
				if df == 0 {
					t.Errorf("%s: no byte is left, so the test does not show that the refusal counts", when)
				}
				if alert := status.Alerts[0]; !strings.Contains(alert.Remedy, "/data holds") ||
					!strings.Contains(alert.Detail, "belongs to user 0") {
					t.Errorf("%s: got %+v, want the export and the user named", when, alert)
				}
			}
			wantFull("after the refusal")

			leader := c.Leader()
			c.Kill(leader)
			c.Leader()
			c.Start(leader)
			wantFull("after a failover")

			for i := range 8 {
				c.Must(client.Remove(c.Context(), client.Root(), fmt.Sprint(i)))
			}
			c.AwaitStatus(c.Nodes[0], nodetest.NoRisk)
		})
	}
}
