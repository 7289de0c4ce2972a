//go:build faults

package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/test/lab/work"
)

// TestRollingUpgrade takes a cluster from release 1.0 to this tree, back, and forward again until
// it is final. Meanwhile two clients run the full load, which checks all that it writes, and one of
// them holds a lock.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	old := previousRelease(t)
	next := holdfastBinary(t)
	for name, options := range map[string]ClusterOptions{"three copies": {Roles: DataNodes(3)}, "witness": {Roles: TwoPlusWitness()}} {
		t.Run(name, func(t *testing.T) { rollingUpgrade(t, options, old, next) })
	}
}

func rollingUpgrade(t *testing.T, options ClusterOptions, old, next string) {
	l := ForTest(t)
	booted := startGuests(t, l, 2)
	options.Binary = old
	c, err := l.FormCluster(t.Context(), options)
	mustAll(t, err)
	checkLogs(t, c)
	guests, a := booted(), c.Nodes[0]
	mounts := mountAll(t, guests[0], c.Export())
	loads := startLoads(t, c, guests, "4.2")
	all := append(mounts.loads(), loads...)
	_, oldVersion := releases(t, a)
	if oldVersion >= clusterversion.Newest {
		t.Fatalf("the old release has cluster version %d, so there is nothing to finalize", oldVersion)
	}

	// roll installs binary on the nodes, or on all, and then makes leadership change twice.
	roll := func(binary, only, status string) {
		t.Helper()
		runFreely(t, c, all)
		start, from := time.Now(), c.options.Binary
		c.options.Binary = binary
		out := rollAll(t, c, a, from, only)
		t.Logf("%v, longest gap %v\n%s", round(time.Since(start)), awaitProgress(t, all, start, "the roll"), out)
		awaitText(t, a, status)
		for range 2 {
			command(t, a, "move", clusterVolume)
			awaitProgress(t, all, time.Now(), "a move")
		}
		checkEqual(t, c)
		if _, version := releases(t, a); version != oldVersion {
			t.Fatalf("the cluster version rose to %d by itself", version)
		}
	}
	roll(next, "a", "not final.*Not upgraded: b and ")
	if out := refused(t, a, "node", "finalize-upgrade", "--yes"); !strings.Contains(out, "node b still runs") {
		t.Errorf("finalizing a mixed cluster: %s", out)
	}
	roll(next, "", "not final.*finalize-upgrade")
	loseLeader(t, c, all, LossKill)
	awaitHealthy(t, c)

	// The old release must be able to use all that the new one has made.
	repository := filepath.Join(l.Dir, "backups")
	mustAll(t, os.Mkdir(repository, 0o700))
	command(t, a, "export", "add", clusterVolume, "/made", "--client", "10.0.0.0/8:rw")
	command(t, a, "snapshot", "create", clusterVolume, "/made", "new")
	command(t, a, "backup", "run", clusterVolume, "--repository", repository)
	roll(old, "", "survives")
	if out := command(t, a, "status"); strings.Contains(out, "not final") {
		t.Errorf("after going back:\n%s", out)
	}
	command(t, a, "snapshot", "rollback", clusterVolume, "/made", "new", "--yes=new")
	command(t, a, "backup", "verify", "--repository", repository)

	roll(next, "", "not final.*finalize-upgrade")
	b := c.Nodes[1]
	mustAll(t, b.Process.Stop(t.Context()))
	if out := refused(t, a, "node", "finalize-upgrade", "--yes"); !strings.Contains(out, "node b is not responding") {
		t.Errorf("finalizing without a node: %s", out)
	}
	mustAll(t, b.Start())
	awaitHealthy(t, c)
	t.Log(command(t, a, "node", "finalize-upgrade", "--yes"))
	awaitText(t, b, fmt.Sprintf("version %d,", clusterversion.Newest))

	// The way back is closed, and an attempt does no harm.
	mustAll(t, b.Process.Stop(t.Context()))
	if _, err := holdfast(t.Context(), old, b.netns, "serve", "--config", b.config); err == nil || !strings.Contains(err.Error(), "was finalized") {
		t.Errorf("the old release after finalizing: %v", err)
	}
	mustAll(t, b.Start())
	loseLeader(t, c, all, LossKill)
	mounts.checkLocks(t)
	for _, m := range mounts {
		m.check(t)
	}
	stopLoads(t, c, guests, loads, "4.2")
	checkEqual(t, c)
}

// TestUpgradeOnFullDisks upgrades, goes back and finalizes after another program has filled every
// disk, so that the nodes have only their ballast left. The volume has a backup job.
func TestUpgradeOnFullDisks(t *testing.T) {
	t.Parallel()
	old := previousRelease(t)
	next := holdfastBinary(t)
	l := ForTest(t)
	booted := startGuests(t, l, 1)
	c, err := l.FormCluster(t.Context(), ClusterOptions{Binary: old, Roles: DataNodes(3), DiskBytes: chaosDisk})
	mustAll(t, err)
	checkLogs(t, c)
	g, a := booted()[0], c.Nodes[0]
	mount(t, g, c.Export(), "4.2", work.HostDir+"/mnt")
	sh(t, g, "head -c 4000000 /dev/urandom >/tmp/kept; dd if=/tmp/kept of=/mnt/kept bs=1M conv=fsync")
	command(t, a, "backup", "set", clusterVolume, "job", "--repository", t.TempDir())
	for _, n := range c.Nodes {
		mustAll(t, n.Disk.Fill(0))
	}
	awaitText(t, a, "safe, full")
	use := func() {
		sh(t, g, "echo 3 >/proc/sys/vm/drop_caches; cmp /tmp/kept /mnt/kept")
		command(t, a, "backup", "run", clusterVolume)
	}
	for _, binary := range []string{next, old, next} {
		from := c.options.Binary
		c.options.Binary = binary
		rollAll(t, c, a, from, "")
		use()
	}
	command(t, a, "node", "finalize-upgrade", "--yes")
	awaitText(t, c.Nodes[1], fmt.Sprintf("version %d,", clusterversion.Newest))
	use()
	awaitText(t, a, "safe, full")
	for _, n := range c.Nodes {
		mustAll(t, n.Disk.Free())
	}
	sh(t, g, "until dd if=/tmp/kept of=/mnt/new bs=1M conv=fsync; do sleep 1; done")
	checkEqual(t, c)
}

// firstRelease is the commit of release 1.0, from which every 1.x release must upgrade directly. It
// is named by its hash, because a clone may have no tags.
const firstRelease = "a7b76af59ead4b7fb2b9beb894f8f79b3f270ad9"

// previousRelease builds the commit $LAB_PREVIOUS, or else release 1.0.
func previousRelease(t *testing.T) string {
	t.Helper()
	commit := cmp.Or(os.Getenv("LAB_PREVIOUS"), firstRelease)
	if err := run("git", "cat-file", "-e", commit+"^{commit}"); err != nil {
		t.Fatalf("this clone lacks commit %s; run `git fetch --unshallow`: %v", commit, err)
	}

	const script = `git -C ../.. archive "$0" | tar -xC "$1"
		go -C "$1" build -ldflags "-w -X main.version=previous" ./cmd/holdfast`
	dir := t.TempDir()
	mustAll(t, run("sh", "-ec", script, commit, dir))
	return filepath.Join(dir, "holdfast")
}

// rollAll upgrades the cluster by running the given binary's `node roll` on one node. The command
// for each node asks this test to restart that node, as ssh would, and waits.
func rollAll(t *testing.T, c *Cluster, from *Node, binary, only string) string {
	t.Helper()
	wishes := t.TempDir()
	served := make(chan error, 1)
	stop := make(chan struct{})
	go func() { served <- serveRestartRequests(c, wishes, stop) }()
	out, err := holdfast(t.Context(), binary, from.netns, "--data", from.Data, "node", "roll", "--timeout", "2m", "--only", only, "--run",
		fmt.Sprintf(`touch %[1]s/{node}.wish; while [ -e %[1]s/{node}.wish ]; do sleep 0.02; done; cat %[1]s/{node}.done`, wishes))
	close(stop)
	if err := errors.Join(err, <-served); err != nil {
		t.Fatal(err)
	}
	return out
}

// awaitText waits until the output of `holdfast status` on a node matches a pattern.
func awaitText(t *testing.T, n *Node, pattern string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	for {
		out, err := n.Holdfast(ctx, "status")
		if regexp.MustCompile(pattern).MatchString(out) {
			return
		}
		if n.Process.pause(ctx, pollEvery) != nil {
			t.Fatalf("the status does not match %q: %v\n%s", pattern, err, out)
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
