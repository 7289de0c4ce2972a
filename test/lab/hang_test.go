//go:build faults

package lab

import (
	"context"
	"strings"
	"testing"
	"time"
)

// TestLeaderDiskHangs freezes the leader's disk while a client writes. Another node takes over
// automatically, and commands do not block on the disk. A disk that is only slow causes no
// takeover.
func TestLeaderDiskHangs(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	cluster, guests := startClusterOf(t, l, ClusterOptions{Roles: DataNodes(3), DiskBytes: 4 << 30}, 1)
	load := startProbe(t, guests[0], cluster.Export())
	loads := []*Load{load}

	for _, tt := range []struct {
		name    string
		command []string // run shortly after the fault; LEADER and OTHER stand for node names
	}{
		{"standby", []string{"standby", "LEADER"}}, // on the node that leads both the volume and the cluster
		{"by itself", nil},
		{"status", []string{"status"}},
		{"move", []string{"move", clusterVolume, "--to", "OTHER"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			leader := runFreely(t, cluster, loads)
			next := other(t, cluster, leader)
			start := time.Now()
			if err := leader.Disk.Freeze(); err != nil {
				t.Fatal(err)
			}
			thaw := func() {
				if err := leader.Disk.Thaw(); err != nil {
					t.Error(err)
				}
			}
			defer thaw()

			if tt.command != nil {
				time.Sleep(600 * time.Millisecond) // the fault lasts a moment before an administrator acts
				for _, on := range []*Node{leader, next} {
					names := strings.NewReplacer("LEADER", leader.Name, "OTHER", next.Name)
					args := strings.Fields(names.Replace(strings.Join(tt.command, " ")))

					began := time.Now()
					ctx, cancel := context.WithTimeout(t.Context(), stallTime)
					out, err := on.Holdfast(ctx, args...)
					cancel()
					t.Logf("%v on %s, after %v: %v\n%s",
						args, on.Name, time.Since(began).Round(time.Millisecond), err, out)
				}
			}

			gap := awaitProgress(t, loads, start, "the disk hangs")
			ctx, cancel := context.WithTimeout(t.Context(), longWait)
			defer cancel()
			awaitWarning(ctx, t, next, "the disk of node "+leader.Name+" is not responding")
			t.Logf("longest gap %v", gap)

			thaw()
			if tt.name == "standby" {
				command(t, next, "unstandby", leader.Name)
			}
		})
	}

	t.Run("merely slow", func(t *testing.T) {
		leader := runFreely(t, cluster, loads)
		heal := leader.Disk.Crawl(300 * time.Millisecond)

		ctx, cancel := context.WithTimeout(t.Context(), longWait)
		defer cancel()
		for range 10 {
			if err := load.AwaitBeats(ctx, time.Now(), 1); err != nil {
				t.Error(err)
			}
		}

		if err := heal(); err != nil {
			t.Fatal(err)
		}
		if now := awaitHealthy(t, cluster); now != leader {
			t.Errorf("node %s leads, want %s, whose disk was only slow", now.Name, leader.Name)
		}
	})

	if errs := load.Errors(); len(errs) > 0 {
		t.Errorf("the client saw the errors %q, want none", errs)
	}
}
