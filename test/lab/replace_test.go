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
	lab := ForTest(t)
	servers, guests := startClusterOf(t, lab, ClusterOptions{Roles: TwoPlusWitness()}, 1)
	loads := startLoads(t, servers, guests, "4.2")

	// step changes the cluster, waits until it is healthy, and compares the replicas.
	step := func(what string, do func() error) {
		t.Helper()
		runFreely(t, servers, loads)

		start := time.Now()
		if err := do(); err != nil {
			t.Fatal(err)
		}
		awaitHealthy(t, servers)
		took := time.Since(start)

		gap := awaitProgress(t, loads, start, what)
		checkEqual(t, servers)
		t.Logf("%s: in sync after %v, longest gap %v", what, round(took), gap)
	}

	replace := func(name string) func() error {
		return func() error {
			node := servers.Node(name)
			was, err := node.api.Status(t.Context(), true /* local */)
			if err != nil {
				return err
			}

			if err := node.LoseDisk(); err != nil {
				return err
			}
			if err := servers.Replace(t.Context(), node, node); err != nil {
				return err
			}

			// A node that has forgotten its votes must not vote under its old ID.
			if now, err := node.api.Status(t.Context(), true /* local */); err != nil || now.ID == was.ID {
				t.Errorf("replaced node %s: got ID %d, %v, want an ID other than %d", name, now.ID, err, was.ID)
			}
			return nil
		}
	}

	leader := awaitHealthy(t, servers)
	t.Log(refused(t, leader, "node", "remove", other(t, servers, leader).Name))

	step("the disk of a follower is lost and the node replaced", replace(other(t, servers, leader).Name))
	step("the disk of the leader is lost and the node replaced", replace(awaitHealthy(t, servers).Name))
	step("the witness is lost and replaced", replace("c"))
	step("a third copy is added", func() error {
		node, err := servers.AddMachine()
		if err != nil {
			return err
		}
		return servers.Join(t.Context(), node, cluster.RoleData)
	})
	step("the leader is removed", func() error { return servers.Remove(t.Context(), awaitHealthy(t, servers)) })

	stopLoads(t, servers, guests, loads, "4.2")
	checkEqual(t, servers)
}

// TestRecoverThroughCrashes repeatedly kills a node while it is starting to continue alone.
func TestRecoverThroughCrashes(t *testing.T) {
	t.Parallel()
	servers, guests := startCluster(t, ForTest(t), 1)
	guest := guests[0]
	last := servers.Nodes[0]

	digest := work.FileStep{Path: "/mnt/f", Do: "digest"}
	mount(t, guest, servers.Export(), "3", "/mnt")
	fileStep(t, guest, work.FileStep{Path: digest.Path, Do: "write", Size: 10_000}, "")
	want := fileStep(t, guest, digest, "")
	unmount(t, guest, "/mnt")
	checkEqual(t, servers)

	mustAll(t, servers.Nodes[1].Process.Kill(), servers.Nodes[2].Process.Kill())
	servers.Nodes = servers.Nodes[:1]

	awaitLastNode(t, last)
	_, err := last.api.Recover(t.Context(), api.RecoverRequest{Do: true})
	mustAll(t, err)

	// Each process runs a little longer than the one before it.
	for attempt := range 12 {
		time.Sleep(time.Duration(attempt) * 40 * time.Millisecond)
		mustAll(t, last.Process.Kill(), last.Start())
	}
	awaitHealthy(t, servers)

	mount(t, guest, servers.Export(), "3", "/mnt")
	if got := fileStep(t, guest, digest, ""); got != want {
		t.Errorf("digest of the file after the recovery: got %+v, want %+v", got, want)
	}

	state, err := last.api.State(t.Context())
	if err != nil || len(state.Nodes) != 1 || len(state.Volumes) != 1 || len(state.Volumes[0].FormerGroups) != 1 {
		t.Errorf("state: got %+v, %v, want one node, and one volume with one former group", state, err)
	}
}
