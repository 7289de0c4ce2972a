package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/test/lab/work"
)

// upgradableFrom is the oldest tree from which a cluster can be upgraded node by node. No tag
// names it.
const upgradableFrom = "ddc411cc40daad26bd9808035bb6fd6ea470f101"

// TestRollingUpgrade takes a cluster from the newest tagged release to this one, node by node with
// `holdfast roll`, while a client writes over mounts of every version. Where no tag is known it is
// upgradableFrom, and in a shallow checkout this release under another name: then formats are not
// crossed, but everything else happens.
func TestRollingUpgrade(t *testing.T) {
	l := newLab(t)
	booted := startGuests(t, l, 1)
	old, err := releaseBinary(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c, err := l.FormCluster(t.Context(), ClusterOptions{Binary: old, Roles: TwoPlusWitness()})
	if err != nil {
		t.Fatal(err)
	}
	showLogs(t, c)
	g := booted()[0]
	mounts := mountAll(t, g, c.Export())
	below := mountBelow(t, g, c.Export())
	from := c.Nodes[0]
	before, oldVersion := releases(t, from)
	c.options.Binary = holdfastBinary(t)

	start := time.Now()
	runFreely(t, c, mounts.loads())
	out := rollAll(t, c, from, c.options.Binary)
	gap := goOn(t, mounts.loads(), start, "the upgrade")
	after, _ := releases(t, from)
	t.Logf("from %v to %v in %v, longest gap %v\n%s", before, after, round(time.Since(start)), gap, out)
	for name, release := range after {
		if release == before[name] {
			t.Errorf("node %s still runs %s", name, release)
		}
	}
	if gap > lossLimit {
		t.Errorf("the client waited %v", gap)
	}
	newVersion := awaitVersion(t, c)
	t.Logf("the cluster version was %d and is %d", oldVersion, newVersion)
	if newVersion > oldVersion {
		mounts.awaitStale(t)
		fileStep(t, g, work.FileStep{Path: "/below/f", Do: "write", Size: 1}, "ESTALE")
		unmount(t, g, "/below")
		mount(t, g, below, "4.2", "/below")
	}
	fileStep(t, g, work.FileStep{Path: "/below/f", Do: "write", Size: 1}, "")
	unmount(t, g, "/below")
	mounts.checkLocks(t)
	for _, m := range mounts {
		m.check(t, newVersion > oldVersion)
	}
	if list := command(t, from, "export", "list"); !strings.Contains(list, "insecure") {
		t.Errorf("an export from before lets in other ports than it did:\n%s", list)
	}
	checkEqual(t, c)
}

// rollAll upgrades the cluster by running the given binary's `roll` on one node. The command for
// each node asks this test to restart that node, as ssh would, and waits.
func rollAll(t *testing.T, c *Cluster, from *Node, binary string) string {
	t.Helper()
	wishes := t.TempDir()
	served, stop := make(chan error, 1), make(chan struct{})
	go func() { served <- serveWishes(c, wishes, stop) }()
	out, err := holdfast(t.Context(), binary, from.netns, "--data", from.Data, "roll", "--timeout", "1m", "--run",
		fmt.Sprintf(`touch %[1]s/{node}.wish; while [ -e %[1]s/{node}.wish ]; do sleep 0.02; done; cat %[1]s/{node}.done`, wishes))
	close(stop)
	if err := errors.Join(err, <-served); err != nil {
		t.Fatal(err)
	}
	return out
}

// awaitVersion waits until the cluster and its volume have agreed on the newest version, and
// returns it.
func awaitVersion(t *testing.T, c *Cluster) uint32 {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for {
		s, err := c.Nodes[0].api.Status(ctx, true)
		if err == nil && s.ClusterVersion == clusterversion.Newest {
			return s.ClusterVersion
		}
		if err := c.Nodes[0].Process.pause(ctx, pollEvery); err != nil {
			t.Fatalf("the cluster version does not rise: %v (%+v)", err, s)
		}
	}
}

// releaseBinary builds the newest tag, or upgradableFrom, or this release under another name.
// LAB_BEFORE may name a program that was built before.
func releaseBinary(ctx context.Context, dir string) (path string, err error) {
	if path := os.Getenv("LAB_BEFORE"); path != "" {
		return path, nil
	}
	src, name := ".", "v0.0.0-before"
	if tree := treeBefore(ctx); tree != "" {
		src = filepath.Join(dir, "src")
		if err := os.Mkdir(src, 0o755); err != nil {
			return "", err
		}
		if err := unpackTree(ctx, tree, src); err != nil {
			return "", err
		}
	}
	path = filepath.Join(dir, "holdfast-before")
	cmd := exec.CommandContext(ctx, "go", "build", "-ldflags", "-s -w -X main.version="+name, "-o", path, "holdfast/cmd/holdfast")
	cmd.Dir = src
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if text, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build what was before: %w\n%s", err, text)
	}
	return path, nil
}

// treeBefore names the tree to upgrade from, if the repository has one.
func treeBefore(ctx context.Context) string {
	if tag, err := exec.CommandContext(ctx, "git", "describe", "--tags", "--abbrev=0").Output(); err == nil {
		return strings.TrimSpace(string(tag))
	}
	if exec.CommandContext(ctx, "git", "cat-file", "-e", upgradableFrom+"^{tree}").Run() == nil {
		return upgradableFrom
	}
	return ""
}

// unpackTree writes the files of a tag or commit into a folder.
func unpackTree(ctx context.Context, tree, dir string) error {
	top, err := exec.CommandContext(ctx, "git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		return fmt.Errorf("find the repository: %w", err)
	}
	archive := exec.CommandContext(ctx, "git", "archive", tree)
	archive.Dir = strings.TrimSpace(string(top))
	tar := exec.CommandContext(ctx, "tar", "x", "-C", dir)
	if tar.Stdin, err = archive.StdoutPipe(); err != nil {
		return err
	}
	var said bytes.Buffer
	archive.Stderr, tar.Stderr = &said, &said
	if err := tar.Start(); err != nil {
		return fmt.Errorf("unpack %s: %w", tree, err)
	}
	if err := errors.Join(archive.Run(), tar.Wait()); err != nil {
		return fmt.Errorf("unpack %s: %w\n%s", tree, err, said.String())
	}
	return nil
}

// releases is what the nodes run, by their names, and the cluster version, as a node knows it.
func releases(t *testing.T, n *Node) (all map[string]string, version uint32) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	s, err := n.api.Status(ctx, false)
	if err != nil {
		t.Fatal(err)
	}
	all = make(map[string]string)
	for _, m := range s.Nodes {
		all[m.Name] = m.Release
	}
	return all, s.ClusterVersion
}

// serveWishes restarts the nodes for which there are files NAME.wish in a folder, until stop is
// closed, and answers with NAME.done.
func serveWishes(c *Cluster, dir string, stop <-chan struct{}) error {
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
			if err := restartInOrder(n); err != nil {
				return err
			}
			if err := os.Rename(wish, filepath.Join(dir, n.Name+".done")); err != nil {
				return err
			}
		}
	}
}

// restartInOrder stops a node in good order and starts it with the cluster's binary of now.
func restartInOrder(n *Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	if err := n.Process.Stop(ctx); err != nil {
		return fmt.Errorf("stop node %s: %w\n%s", n.Name, err, n.Log(20))
	}
	return n.Start()
}
