//go:build faults

package lab

import (
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/test/lab/work"
)

// TestReplace changes a cluster's membership under client load, from two data nodes and a witness
// to three replicas and back, losing disks along the way.
func TestReplace(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startClusterOf(t, l, ClusterOptions{Roles: TwoPlusWitness()}, 1)
	loads := startLoads(t, c, guests, "4.2")
	// step changes the cluster, waits until it is healthy, and compares the replicas.
	step := func(what string, do func() error) {
		t.Helper()
		runFreely(t, c, loads)
		start := time.Now()
		if err := do(); err != nil {
			t.Fatal(err)
		}
		awaitHealthy(t, c)
		took := time.Since(start)
		gap := awaitProgress(t, loads, start, what)
		checkEqual(t, c)
		t.Logf("%s: in sync after %v, longest gap %v", what, round(took), gap)
	}
	replace := func(name string) func() error {
		return func() error {
			n := c.Node(name)
			was, err := n.api.Status(t.Context(), true)
			if err != nil {
				return err
			}
			if err := n.LoseDisk(); err != nil {
				return err
			}
			if err := c.Replace(t.Context(), n, n); err != nil {
				return err
			}
			// A node that has forgotten its votes must not vote under its old ID.
			if is, err := n.api.Status(t.Context(), true); err != nil || is.ID == was.ID {
				t.Errorf("node %s is number %d again (%v)", name, is.ID, err)
			}
			return nil
		}
	}
	leader := awaitHealthy(t, c)
	t.Log(refused(t, leader, "node", "remove", other(t, c, leader).Name))
	step("the disk of a follower is lost and the node replaced", replace(other(t, c, leader).Name))
	step("the disk of the leader is lost and the node replaced", replace(awaitHealthy(t, c).Name))
	step("the witness is lost and replaced", replace("c"))
	step("a third copy is added", func() error {
		n, err := c.AddMachine()
		if err != nil {
			return err
		}
		return c.Join(t.Context(), n, cluster.RoleData)
	})
	step("the leader is removed", func() error { return c.Remove(t.Context(), awaitHealthy(t, c)) })
	stopLoads(t, c, guests, loads, "4.2")
	checkEqual(t, c)
}

// TestRecoverThroughCrashes repeatedly kills a node while it is starting to continue alone.
func TestRecoverThroughCrashes(t *testing.T) {
	t.Parallel()
	c, guests := startCluster(t, ForTest(t), 1)
	g := guests[0]
	last := c.Nodes[0]
	digest := work.FileStep{Path: "/mnt/f", Do: "digest"}
	mount(t, g, c.Export(), "3", "/mnt")
	fileStep(t, g, work.FileStep{Path: digest.Path, Do: "write", Size: 10_000}, "")
	want := fileStep(t, g, digest, "")
	unmount(t, g, "/mnt")
	checkEqual(t, c)
	mustAll(t, c.Nodes[1].Process.Kill(), c.Nodes[2].Process.Kill())
	c.Nodes = c.Nodes[:1]
	_, err := last.api.Recover(t.Context(), api.RecoverRequest{Do: true})
	mustAll(t, err)
	for lives := range 12 {
		time.Sleep(time.Duration(lives) * 40 * time.Millisecond)
		mustAll(t, last.Process.Kill(), last.Start())
	}
	awaitHealthy(t, c)
	mount(t, g, c.Export(), "3", "/mnt")
	if got := fileStep(t, g, digest, ""); got != want {
		t.Errorf("a file was %+v and is %+v", want, got)
	}
	s, err := last.api.State(t.Context())
	if err != nil || len(s.Nodes) != 1 || len(s.Volumes) != 1 || len(s.Volumes[0].FormerGroups) != 1 {
		t.Errorf("the state is %+v, %v", s, err)
	}
}
