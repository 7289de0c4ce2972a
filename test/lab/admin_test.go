package lab

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/test/lab/work"
)

// This file has helpers for tests that administer a cluster.

// command runs a holdfast command on a node and returns its output. The command must succeed.
func command(t *testing.T, n *Node, args ...string) string {
	t.Helper()
	out, err := n.Holdfast(t.Context(), args...)
	if err != nil {
		t.Fatalf("on node %s: %v", n.Name, err)
	}
	return out
}

// refused runs a command that must fail and returns its output.
func refused(t *testing.T, n *Node, args ...string) string {
	t.Helper()
	_, err := n.Holdfast(t.Context(), args...)
	if err == nil {
		t.Fatalf("on node %s: holdfast %s was not refused", n.Name, strings.Join(args, " "))
	}
	return err.Error()
}

// mount mounts an export. The mount must succeed within a time that is acceptable to a user.
func mount(t *testing.T, g *Guest, e Export, version, dir string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := g.Mount(ctx, e, version, dir); err != nil {
		t.Fatal(err)
	}
}

func unmount(t *testing.T, g *Guest, dir string) {
	t.Helper()
	if err := g.Unmount(t.Context(), dir); err != nil {
		t.Error(err)
	}
}

// fileStep performs one file operation and fails the test unless the result is errno ("" for
// success).
func fileStep(t *testing.T, g *Guest, step work.FileStep, errno string) work.FileOutcome {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var o work.FileOutcome
	if err := g.Run(ctx, "file", step, &o); err != nil {
		t.Fatal(err)
	}
	if o.Errno != errno {
		t.Errorf("%s: %+v: got %+v, want error %q", g.Name, step, o, errno)
	}
	return o
}

// startProbe mounts the export and starts a load that only watches for gaps.
func startProbe(t *testing.T, g *Guest, e Export) *Load {
	t.Helper()
	mount(t, g, e, "4.2", "/mnt")
	l, err := g.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// stopProbe stops a load started by startProbe and checks that it saw no errors.
func stopProbe(t *testing.T, l *Load) {
	t.Helper()
	r, err := l.Stop()
	if err != nil {
		t.Error(err)
	}
	if r.ErrorCount > 0 {
		t.Errorf("the client saw %d errors, such as %q", r.ErrorCount, r.Errors)
	}
	t.Logf("%d writes, longest gap of all %v", r.Probes, r.LongestGap.Round(time.Millisecond))
}

// checkEqual waits until the cluster is healthy and compares the replicas.
func checkEqual(t *testing.T, c *Cluster) {
	t.Helper()
	if err := compareCopies(t, c); err != nil {
		t.Error(err)
	}
}

// compareCopies waits until the cluster is healthy and compares the replicas, retrying if
// necessary.
func compareCopies(t *testing.T, c *Cluster) (err error) {
	t.Helper()
	for range 5 {
		if err = c.Check(t.Context(), awaitHealthy(t, c)); err == nil || !isBusy(err) {
			break
		}
	}
	return err
}

// isBusy reports whether the replicas could not be compared because a node was not in sync or
// leadership changed.
func isBusy(err error) bool {
	return strings.Contains(err.Error(), "check again") || strings.Contains(err.Error(), "is not serving the volume")
}

// awaitHealthy waits until the cluster is healthy and returns the leader.
func awaitHealthy(t *testing.T, c *Cluster) *Node {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	leader, err := c.AwaitHealthy(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return leader
}

// other returns a data node other than the given nodes.
func other(t *testing.T, c *Cluster, not ...*Node) *Node {
	t.Helper()
	for _, n := range c.Nodes {
		if n.Role == cluster.RoleData && !slices.Contains(not, n) {
			return n
		}
	}
	t.Fatal("there is no other data node")
	return nil
}
