//go:build faults

package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// TestRollingUpgrade takes a cluster from this release to a build that is one cluster version
// ahead, node by node with `holdfast node roll`, while a client writes over mounts of every NFS
// version.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	booted := startGuests(t, l, 1)
	old, next := holdfastBinary(t), nextRelease(t, t.TempDir())
	c, err := l.FormCluster(t.Context(), ClusterOptions{Binary: old, Roles: TwoPlusWitness()})
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, c)
	g := booted()[0]
	mounts := mountAll(t, g, c.Export())
	from := c.Nodes[0]
	before, oldVersion := releases(t, from)
	c.options.Binary = next

	start := time.Now()
	runFreely(t, c, mounts.loads())
	out := rollAll(t, c, from, old)
	gap := awaitProgress(t, mounts.loads(), start, "the upgrade")
	after, _ := releases(t, from)
	t.Logf("from %v to %v in %v, longest gap %v\n%s", before, after, round(time.Since(start)), gap, out)
	for name, release := range after {
		if release == before[name] {
			t.Errorf("node %s still runs %s", name, release)
		}
	}
	awaitVersion(t, c, oldVersion+1)
	mounts.checkLocks(t)
	for _, m := range mounts {
		m.check(t)
	}
	checkEqual(t, c)
}

// rollAll upgrades the cluster by running the given binary's `node roll` on one node. The command
// for each node asks this test to restart that node, as ssh would, and waits.
func rollAll(t *testing.T, c *Cluster, from *Node, binary string) string {
	t.Helper()
	wishes := t.TempDir()
	served, stop := make(chan error, 1), make(chan struct{})
	go func() { served <- serveRestartRequests(c, wishes, stop) }()
	out, err := holdfast(t.Context(), binary, from.netns, "--data", from.Data, "node", "roll", "--timeout", "1m", "--run",
		fmt.Sprintf(`touch %[1]s/{node}.wish; while [ -e %[1]s/{node}.wish ]; do sleep 0.02; done; cat %[1]s/{node}.done`, wishes))
	close(stop)
	if err := errors.Join(err, <-served); err != nil {
		t.Fatal(err)
	}
	return out
}

// awaitVersion waits until the cluster runs at a version.
func awaitVersion(t *testing.T, c *Cluster, want uint32) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	for {
		s, err := c.Nodes[0].api.Status(ctx, true)
		if err == nil && s.ClusterVersion == want {
			return
		}
		if err := c.Nodes[0].Process.pause(ctx, pollEvery); err != nil {
			t.Fatalf("the cluster version does not rise: %v (%+v)", err, s)
		}
	}
}

// serveRestartRequests restarts each node for which a file NAME.wish appears in dir, and replies
// with NAME.done. It runs until stop is closed.
func serveRestartRequests(c *Cluster, dir string, stop <-chan struct{}) error {
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return nil
		case <-tick.C:
		}
		for _, n := range c.Nodes {
			wish := filepath.Join(dir, n.Name+".wish")
			if _, err := os.Stat(wish); err != nil {
				continue
			}
			if err := restartCleanly(n); err != nil {
				return err
			}
			if err := os.Rename(wish, filepath.Join(dir, n.Name+".done")); err != nil {
				return err
			}
		}
	}
}

// restartCleanly stops a node cleanly and starts it with the cluster's current binary.
func restartCleanly(n *Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), longWait)
	defer cancel()
	if err := n.Process.Stop(ctx); err != nil {
		return fmt.Errorf("stop node %s: %w\n%s", n.Name, err, n.Log(20))
	}
	return n.Start()
}
