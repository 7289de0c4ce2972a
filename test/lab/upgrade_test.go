//go:build faults

package lab

import (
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

// TestRollingUpgrade takes a cluster from an earlier release to this tree, back, and forward again
// until it is final. Meanwhile two clients run the full load, which checks all that it writes, and
// one of them holds a lock.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	next := holdfastBinary(t)
	for _, test := range []struct {
		name    string
		options ClusterOptions
		old     func(*testing.T) string
	}{
		{"three copies", ClusterOptions{Roles: DataNodes(3)}, previousRelease},
		{"witness", ClusterOptions{Roles: TwoPlusWitness()}, previousRelease},
		{"from the first release", ClusterOptions{Roles: DataNodes(3)}, firstRelease},
	} {
		t.Run(test.name, func(t *testing.T) { rollingUpgrade(t, test.options, test.old(t), next) })
	}
}

// rollingUpgrade runs TestRollingUpgrade on one kind of cluster. old and next are the binaries.
func rollingUpgrade(t *testing.T, options ClusterOptions, old, next string) {
	lab := ForTest(t)
	booted := startGuests(t, lab, 2)
	options.Binary = old
	cluster, err := lab.FormCluster(t.Context(), options)
	mustAll(t, err)
	checkLogs(t, cluster)

	guests := booted()
	nodeA := cluster.Nodes[0]
	mounts := mountAll(t, guests[0], cluster.Export())
	loads := startLoads(t, cluster, guests, "4.2")
	all := append(mounts.loads(), loads...)

	_, oldVersion := releases(t, nodeA)
	if oldVersion >= clusterversion.Newest {
		t.Fatalf("the old release has cluster version %d, want less than %d: there is nothing to finalize",
			oldVersion, clusterversion.Newest)
	}

	// roll installs binary on the nodes, or on all, and then makes leadership change twice.
	roll := func(binary, only, status string) {
		t.Helper()
		runFreely(t, cluster, all)
		start := time.Now()
		from := cluster.options.Binary
		cluster.options.Binary = binary
		out := rollAll(t, cluster, nodeA, from, only)
		took := time.Since(start)
		gap := awaitProgress(t, all, start, "the roll")
		t.Logf("%v, longest gap %v\n%s", round(took), gap, out)
		awaitText(t, nodeA, status)

		for range 2 {
			command(t, nodeA, "move", clusterVolume)
			awaitProgress(t, all, time.Now(), "a move")
		}
		checkEqual(t, cluster)
		if _, version := releases(t, nodeA); version != oldVersion {
			t.Fatalf("cluster version before finalizing: got %d, want %d", version, oldVersion)
		}
	}

	roll(next, "a", "not final.*Not upgraded: b and ")
	if out := refused(t, nodeA, "node", "finalize-upgrade", "--yes"); !strings.Contains(out, "node b still runs") {
		t.Errorf(`finalizing a mixed cluster: got %q, want "node b still runs"`, out)
	}

	roll(next, "", "not final.*finalize-upgrade")
	loseLeader(t, cluster, all, LossKill)
	awaitHealthy(t, cluster)

	// The old release must be able to use all that the new one has made.
	repository := filepath.Join(lab.Dir, "backups")
	mustAll(t, os.Mkdir(repository, 0o700))
	command(t, nodeA, "export", "add", clusterVolume, "/made", "--client", "10.0.0.0/8:rw")
	command(t, nodeA, "snapshot", "create", clusterVolume, "/made", "new")
	command(t, nodeA, "backup", "run", clusterVolume, "--repository", repository)
	roll(old, "", "survives")
	if out := command(t, nodeA, "status"); strings.Contains(out, "not final") {
		t.Errorf("after going back: want a status without \"not final\", got:\n%s", out)
	}
	command(t, nodeA, "snapshot", "rollback", clusterVolume, "/made", "new", "--yes=new")
	command(t, nodeA, "backup", "verify", "--repository", repository)

	roll(next, "", "not final.*finalize-upgrade")
	nodeB := cluster.Nodes[1]
	mustAll(t, nodeB.Process.Stop(t.Context()))
	out := refused(t, nodeA, "node", "finalize-upgrade", "--yes")
	if !strings.Contains(out, "node b is not responding") {
		t.Errorf(`finalizing without a node: got %q, want "node b is not responding"`, out)
	}

	mustAll(t, nodeB.Start())
	awaitHealthy(t, cluster)
	t.Log(command(t, nodeA, "node", "finalize-upgrade", "--yes"))
	awaitFinal(t, nodeB)

	// The way back is closed, and an attempt does no harm.
	mustAll(t, nodeB.Process.Stop(t.Context()))
	_, err = holdfast(t.Context(), old, nodeB.netns, "serve", "--config", nodeB.config)
	if err == nil || !strings.Contains(err.Error(), "was finalized") {
		t.Errorf(`starting the old release after finalizing: got %v, want an error with "was finalized"`, err)
	}
	mustAll(t, nodeB.Start())
	loseLeader(t, cluster, all, LossKill)

	mounts.checkLocks(t)
	for _, m := range mounts {
		m.check(t)
	}
	stopLoads(t, cluster, guests, loads, "4.2")
	checkEqual(t, cluster)
}

// TestUpgradeOnFullDisks upgrades, goes back and finalizes after another program has filled every
// disk, so that the nodes have only their ballast left. The volume has a backup job.
func TestUpgradeOnFullDisks(t *testing.T) {
	t.Parallel()
	old := previousRelease(t)
	next := holdfastBinary(t)
	lab := ForTest(t)
	booted := startGuests(t, lab, 1)
	cluster, err := lab.FormCluster(t.Context(), ClusterOptions{Binary: old, Roles: DataNodes(3), DiskBytes: chaosDisk})
	mustAll(t, err)
	checkLogs(t, cluster)

	guest := booted()[0]
	nodeA := cluster.Nodes[0]
	mount(t, guest, cluster.Export(), "4.2", work.HostDir+"/mnt")
	sh(t, guest, "head -c 4000000 /dev/urandom >/tmp/kept; dd if=/tmp/kept of=/mnt/kept bs=1M conv=fsync")
	command(t, nodeA, "backup", "set", clusterVolume, "job", "--repository", t.TempDir())

	for _, node := range cluster.Nodes {
		mustAll(t, node.Disk.Fill(0))
	}
	awaitText(t, nodeA, "safe, full")

	use := func() {
		sh(t, guest, "echo 3 >/proc/sys/vm/drop_caches; cmp /tmp/kept /mnt/kept")
		command(t, nodeA, "backup", "run", clusterVolume)
	}
	for _, binary := range []string{next, old, next} {
		from := cluster.options.Binary
		cluster.options.Binary = binary
		rollAll(t, cluster, nodeA, from, "")
		use()
	}

	command(t, nodeA, "node", "finalize-upgrade", "--yes")
	awaitFinal(t, cluster.Nodes[1])
	use()
	awaitText(t, nodeA, "safe, full")

	for _, node := range cluster.Nodes {
		mustAll(t, node.Disk.Free())
	}
	sh(t, guest, "until dd if=/tmp/kept of=/mnt/new bs=1M conv=fsync; do sleep 1; done")
	checkEqual(t, cluster)
}

// rollAll upgrades the cluster by running the given binary's `node roll` on one node. The command
// for each node asks this test to restart that node, as ssh would, and waits.
func rollAll(t *testing.T, cluster *Cluster, from *Node, binary, only string) string {
	t.Helper()
	requests := t.TempDir()
	served := make(chan error, 1)
	stop := make(chan struct{})
	go func() { served <- serveRestartRequests(cluster, requests, stop) }()

	const script = `touch %[1]s/{node}.wish; while [ -e %[1]s/{node}.wish ]; do sleep 0.02; done; cat %[1]s/{node}.done`
	out, err := holdfast(t.Context(), binary, from.netns, "--data", from.Data,
		"node", "roll", "--timeout", "2m", "--only", only, "--run", fmt.Sprintf(script, requests))

	close(stop)
	serveErr := <-served
	if err := errors.Join(err, serveErr); err != nil {
		t.Fatal(err)
	}
	return out
}

// awaitFinal waits until a node knows that the upgrade is final.
func awaitFinal(t *testing.T, node *Node) {
	t.Helper()
	awaitText(t, node, fmt.Sprintf(`"cluster_version": %d,`, clusterversion.Newest), "-o", "json")
}

// awaitText waits until the output of `holdfast status` on a node matches a pattern.
func awaitText(t *testing.T, node *Node, pattern string, flags ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	for {
		out, err := node.Holdfast(ctx, append([]string{"status"}, flags...)...)
		if regexp.MustCompile(pattern).MatchString(out) {
			return
		}
		if node.Process.pause(ctx, pollEvery) != nil {
			t.Fatalf("want a status that matches %q, got (%v):\n%s", pattern, err, out)
		}
	}
}

// serveRestartRequests restarts each node for which a file NAME.wish appears in dir, and replies
// with NAME.done. It runs until stop is closed.
func serveRestartRequests(cluster *Cluster, dir string, stop <-chan struct{}) error {
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return nil
		case <-tick.C:
		}

		for _, node := range cluster.Nodes {
			request := filepath.Join(dir, node.Name+".wish")
			if _, err := os.Stat(request); err != nil {
				continue
			}
			if err := restartCleanly(node); err != nil {
				return err
			}
			if err := os.Rename(request, filepath.Join(dir, node.Name+".done")); err != nil {
				return err
			}
		}
	}
}
