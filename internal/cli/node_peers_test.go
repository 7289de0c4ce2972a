package cli

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/wait"
	"holdfast/internal/cli/loadgen"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// newServingFleet returns a cluster with the volume v. Two nodes form a pair.
func newServingFleet(t *testing.T, names string) *fleet {
	site := newFleet(t, names).initAndJoin()
	site.AddVolume()
	site.AwaitInSync(len(names))
	if len(names) == 2 {
		for _, node := range site.Nodes {
			site.on("a")(ExitOK, "node", "set", node.Name, "--fence", "fence_test")
		}
	}
	return site
}

// relocate puts the disk of a stopped node into a machine with the given peer address, and returns
// the node's entry for --peer.
func (f *fleet) relocate(node *nodetest.Node, peer string) string {
	node.Machine = f.Net.NewMachine(netip.MustParseAddrPort(peer).Addr().String() + "/24")
	node.Peer = peer
	node.Configure()
	return node.Name + "=" + peer
}

// relocateAll powers all nodes off, and relocates them to the addresses that the format gives for
// 1, 2 and so on. It returns the command that announces them.
func (f *fleet) relocateAll(format string) []string {
	f.PowerOff(f.Nodes...)
	var entries []string
	for i, node := range f.Nodes {
		entries = append(entries, f.relocate(node, fmt.Sprintf(format, i+1)))
	}
	return []string{"node", "set", "--peer", strings.Join(entries, ",")}
}

// announce runs a command on each node, and expects it to be complete on the last.
func (f *fleet) announce(command []string) {
	f.T.Helper()
	last := len(f.Nodes) - 1
	for _, node := range f.Nodes[:last] {
		f.on(node.Name)(ExitAttention, command...)
	}
	f.on(f.Nodes[last].Name)(ExitOK, command...)
}

// expectSettled waits until all nodes have recorded the actual addresses, and kept no others.
func (f *fleet) expectSettled() {
	f.T.Helper()
	f.AwaitInSync(len(f.Nodes))
	for _, node := range f.Nodes {
		for _, other := range f.Nodes {
			f.await(node.Name, other.Peer, "node", "list")
		}
		nodetest.Await(f.T, func() bool {
			moves := join.LoadMoves(node.Dir)
			return moves.Own == "" && len(moves.Others) == 0
		}, func() string { return fmt.Sprintf("node %s keeps %+v", node.Name, join.LoadMoves(node.Dir)) })
	}
}

// awaitMayStop waits until all nodes vote in the cluster's own Raft group, and stopping the given
// node would interrupt no volume.
func (f *fleet) awaitMayStop(node *nodetest.Node) {
	f.T.Helper()
	nodetest.Await(f.T, func() bool {
		status, err := node.API().Status(f.Context(), false /* local */)
		allVote := len(status.Quorum.Voters) == len(f.Nodes) && !status.Quorum.Changing
		return err == nil && allVote && len(report.HurtByStop(&status, node.Name)) == 0
	}, func() string { return "the cluster still needs node " + node.Name })
}

// expectNoLoss checks that a node's status gives nothing up, however long the others are silent.
func (f *fleet) expectNoLoss(name string) {
	f.T.Helper()
	time.Sleep(70 * time.Second) // virtual time; see api.NodeStatus.Gone
	status := f.run(name, "", "status", "-o", "json").out
	if strings.Contains(status, "holdfast recover") || strings.Contains(status, "node replace") {
		f.T.Errorf("want no advice to give up a node, got:\n%s", status)
	}
}

// lightWorkload starts clients that are far away, so that seconds of their work cost little CPU.
func (f *fleet) lightWorkload() *loadgen.Workload {
	workload := f.Workload()
	f.Clients.SetDelay(20 * time.Millisecond)
	f.AwaitOps(workload, 20)
	return workload
}

// expectShortWaits checks that no client has waited longer than for a failover.
func (f *fleet) expectShortWaits(workload *loadgen.Workload, since time.Time) {
	f.T.Helper()
	if gap := workload.Gap(since, time.Now()); gap > time.Second {
		f.T.Errorf("the clients have waited %v, want at most 1s", gap)
	}
}

func TestAllNodesMove(t *testing.T) {
	for _, names := range []string{"abc", "abw", "ab", "a"} {
		nodetest.Subtest(t, names, func(t *testing.T) {
			site := newServingFleet(t, names)
			site.MustWrite(site.Mount("3", "/data"), "f", []byte("kept"))
			if len(names) > 1 {
				site.on("a")(ExitOK, "node", "set", "a", "--second-peer", "10.9.0.1")
				site.on("a")(ExitOK, "node", "set", "b", "--second-peer", "10.9.0.2")
			}

			command := site.relocateAll("10.1.0.%d:7500")
			if len(names) > 1 {
				site.Start(site.Nodes[0])
				site.ExpectAlert(site.Nodes[0], "nodes-moved", "holdfast node set --peer a=ADDRESS,b=ADDRESS")
				site.expectNoLoss("a")
				mentions(t, site.on("a")(ExitFailed, "recover", "--yes"), "node set --peer")
			}
			site.announce(command)

			site.on("a")(ExitOK, "node", "set", "a", "--second-peer", "none")
			site.on("a")(ExitOK, "volume", "set", "v", "--address", "10.1.0.100/24")
			site.expectSettled()

			site.Kill(site.Nodes...)
			site.Start(site.Nodes...)
			site.AwaitInSync(len(names))
			site.Addr = "10.1.0.100:2049"
			site.MustRead(site.Mount("3", "/data"), "f", []byte("kept"))
		})
	}
}

// TestNodesSwapAddresses has another node answer at each recorded address. The clients stay
// mounted, and keep their locks.
func TestNodesSwapAddresses(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newServingFleet(t, "abc")
		workload := site.lightWorkload()

		site.PowerOff(site.Nodes...)
		var entries []string
		for i, node := range site.Nodes {
			entries = append(entries, site.relocate(node, fmt.Sprintf("10.0.0.%d:7420", (i+1)%3+1)))
		}
		ran := wait.Each(site.Nodes, func(node *nodetest.Node) outcome {
			return site.run(node.Name, "", "node", "set", "--peer", strings.Join(entries, ","))
		})
		for _, result := range ran {
			if result.code != ExitOK {
				t.Errorf("node set: got %+v, want success", result)
			}
		}

		site.AwaitOps(workload, 20)
		site.Verify(workload)
		site.expectSettled()
	})
}

// TestMoveLateAndFar starts with expired certificates, on links that are too slow for the tick.
func TestMoveLateAndFar(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newServingFleet(t, "abc")
		command := site.relocateAll("10.0.0.5%d:7420")
		time.Sleep(200 * 24 * time.Hour) // virtual time, in which the certificates expire
		for _, node := range site.Nodes {
			node.Machine.SetDelay(60 * time.Millisecond)
		}

		site.announce(command)
		site.expectSettled()
	})
}

func TestMoveWithMishaps(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newServingFleet(t, "abc")
		a, c := site.machines["a"], site.machines["c"]
		command := site.relocateAll("10.0.0.5%d:7500")
		onA := site.on("a")

		t.Log("the node is bound to its old address")
		a.Peer = "10.0.0.1:7420"
		a.Configure()
		site.Start(a)
		site.ExpectAlert(a, "nodes-moved")
		mentions(t, onA(ExitUsage, command...), `listen: ":7500"`)
		a.Peer = "10.0.0.51:7500"
		a.Configure()

		t.Log("addresses are mistyped")
		for entries, want := range map[string]string{
			"a=10.0.0.15:7500":        "it has 10.0.0.51",
			"z=10.0.0.52":             `no node "z"`,
			"10.0.0.52":               "names no node",
			"b=10.0.0.520":            "not a valid IP address",
			"b=127.0.0.1":             "cannot reach",
			"b=10.0.0.100":            "belongs to a volume",
			"b=10.0.0.52,c=10.0.0.52": "of its own",
		} {
			mentions(t, onA(ExitUsage, "node", "set", "--peer", entries), want)
		}
		mentions(t, onA(ExitAttention, "node", "set", "--peer", "a=10.0.0.51:7500,b=10.0.0.25"),
			"node b at 10.0.0.25:7420: waiting for the node to respond")
		site.ExpectAlert(a, "nodes-moved", "a=10.0.0.51:7500,b=10.0.0.25:7420,c=ADDRESS")
		onA(ExitAttention, command...)

		t.Log("a node crashes, and another is late")
		site.Kill(a)
		site.Start(a)
		mentions(t, site.on("b")(ExitAttention, command...), "node a is at", "node b is at")
		site.MustWrite(site.Mount("3", "/data"), "f", []byte("served"))
		site.expectNoLoss("a")

		t.Log("the late node gets another address than the others were told")
		site.on("c")(ExitOK, "node", "set", "--peer",
			"a=10.0.0.51:7500,b=10.0.0.52:7500,"+site.relocate(c, "10.0.0.63:7600"))
		site.expectSettled()

		t.Log("the outdated command is repeated")
		onA(ExitAttention, command...)
		site.expectSettled()
	})
}

// TestRefusedCloneKeepsNoAddress restores a node elsewhere while its original runs.
func TestRefusedCloneKeepsNoAddress(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newServingFleet(t, "abc")
		site.add("clone")
		original, clone := site.machines["c"], site.machines["clone"]
		site.MustStop(original)
		site.Must(os.RemoveAll(clone.Dir))
		site.Must(nodetest.CopyDir(original.Dir, clone.Dir))
		site.Start(original)
		site.AwaitInSync(3)

		site.on("clone")(ExitFailed, "node", "set", "c", "--peer", clone.Peer)
		mentions(t, fmt.Sprint(site.AwaitExit(clone)), "is already running")

		// With an address of its own, the clone would start as soon as its original was down.
		id, err := identity.Load(identity.Dir(clone.Dir))
		site.Must(err)
		if got := join.LoadMoves(clone.Dir).AddressOf(id); got != original.Peer {
			t.Errorf("the clone's address: got %s, want its original's, %s", got, original.Peer)
		}
	})
}

// TestFormAfterMove starts a moved node as a container does, which has no service manager.
func TestFormAfterMove(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "a")
		site.form("a")
		node := site.machines["a"]
		site.relocateAll("10.1.0.%d:7420")
		site.list = []string{"a=" + node.Peer + ",zone=zone-a"}
		site.failed(site.start("a")(), "holdfast node set --peer")

		id, err := identity.Load(identity.Dir(node.Dir))
		site.Must(err)
		site.Must(savePeers(node.Dir, id, []peerChange{{Peer: node.Peer, number: id.Node}}))
		site.form("a")
		site.await("a", node.Peer, "node", "list")
	})
}

// TestRenumberWhileServing gives each node a new address, and kills the leader as soon as the
// cluster has recorded it.
func TestRenumberWhileServing(t *testing.T) {
	for _, names := range []string{"abc", "abw", "ab"} {
		nodetest.Subtest(t, names, func(t *testing.T) {
			site := newServingFleet(t, names)
			workload := site.lightWorkload()
			began := time.Now()

			for i, node := range site.Nodes {
				site.awaitMayStop(node)
				site.MustStop(node)
				node.Machine.PowerOff()
				site.relocate(node, fmt.Sprintf("10.0.0.5%d:7420", i))
				site.on(node.Name)(ExitOK, "node", "set", node.Name, "--peer", node.Peer)

				if names != "abc" {
					site.AwaitInSync(len(names)) // until then, only one copy has the latest data
				}
				if names != "ab" {
					site.crashLeader(workload)
				}
				site.AwaitInSync(len(names))
			}

			site.AwaitOps(workload, 20)
			site.expectShortWaits(workload, began)
			site.Verify(workload)
			site.expectSettled()
		})
	}
}

// TestLeaderDiesBeforeNewAddressIsRecorded leaves a majority only if the moved node counts.
func TestLeaderDiesBeforeNewAddressIsRecorded(t *testing.T) {
	for _, port := range []string{"7420", "7500"} {
		nodetest.Subtest(t, port, func(t *testing.T) {
			site := newServingFleet(t, "abc")
			workload := site.lightWorkload()
			began := time.Now()

			leader := site.Leader()
			moved := site.Other(leader)
			site.MustStop(moved)
			moved.Machine.PowerOff()
			entry := site.relocate(moved, "10.0.0.50:"+port)

			// The node first spends two seconds looking for an original at its old address.
			ran := make(chan outcome, 1)
			go func() { ran <- site.run(moved.Name, "", "node", "set", "--peer", entry) }()
			time.Sleep(2 * time.Second) // virtual time
			site.Kill(leader)
			result := <-ran

			wantCode := ExitOK
			if port == "7420" {
				site.AwaitOps(workload, 20)
				site.expectShortWaits(workload, began)
			} else {
				// A node's connections reveal its new address, but not its new port.
				wantCode = ExitAttention
				site.on(site.Other(moved).Name)(ExitOK, "node", "set", "--peer", entry)
			}
			if result.code != wantCode {
				t.Errorf("node set: got %+v, want exit code %d", result, wantCode)
			}
			site.Verify(workload)
		})
	}
}

// crashLeader kills the volume's leader, and starts it again once the clients are served.
func (f *fleet) crashLeader(workload *loadgen.Workload) {
	leader := f.Leader()
	f.Kill(leader)
	f.AwaitOps(workload, 20)
	f.Start(leader)
	f.await(leader.Name, "", "node", "list")
}

// TestReplaceTheServers follows docs/how-to/replace-the-servers.md, and kills the leader in each
// step.
func TestReplaceTheServers(t *testing.T) {
	for names, copies := range map[string]int{"abc": 3, "abw": 2, "a": 1} {
		nodetest.Subtest(t, names, func(t *testing.T) {
			site := newServingFleet(t, names)
			site.on("a")(ExitOK, "volume", "set", "v", "--copies", fmt.Sprint(copies), "--rebuild-rate", "4MiB")
			client := site.Mount("4.1", "/data")
			content := seed.Bytes(t, 512<<10)
			const files = 8 // more than the log keeps
			for i := range files {
				site.MustWrite(client, fmt.Sprint(i), content)
			}
			workload := site.lightWorkload()
			began := time.Now()

			crash := func() { site.crashLeader(workload) }
			if copies == 1 {
				crash = func() {
					leader := site.Leader()
					site.Kill(leader)
					site.Start(leader)
					site.Leader()
				}
			}
			for name := range strings.SplitSeq(names, "") {
				site.replaceServer(site.machines[name], copies, crash)
				site.AwaitInSync(len(names))
			}

			site.AwaitOps(workload, 20)
			site.expectShortWaits(workload, began)
			site.Verify(workload)
			for i := range files {
				site.MustRead(client, fmt.Sprint(i), content)
			}
			site.on("new-a")(ExitOK, "volume", "check", "v")
		})
	}
}

func TestReplaceServerOfPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newServingFleet(t, "ab")
		onB := site.on("b")
		site.on("a")(ExitOK, "volume", "set", "v", "--copies", "2")
		workload := site.lightWorkload()
		began := time.Now()

		var token api.TokenResult
		site.add("d")
		site.must("b", &token, "node", "add")
		site.on("d")(ExitOK, "join", token.Address, "--token", token.Token, "--name", "d")
		onB(ExitOK, "node", "set", "d", "--fence", "fence_test")
		onB(ExitOK, "node", "remove", "a")
		_ = site.Stop(site.machines["a"]) // it may have noticed its removal
		site.Forget(site.machines["a"])

		site.AwaitInSync(2)
		site.AwaitOps(workload, 20)
		site.expectShortWaits(workload, began)
		site.Verify(workload)
		if state, err := site.Leader().API().State(site.Context()); err != nil || !state.IsPair() {
			t.Errorf("got the state %+v (error %v), want a pair", state, err)
		}
	})
}

// TestOnlyCopyIsDownAtItsRemoval needs a node to learn of a move that was decided without it.
func TestOnlyCopyIsDownAtItsRemoval(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newServingFleet(t, "abc")
		site.on("a")(ExitOK, "volume", "set", "v", "--copies", "1")
		site.AwaitInSync(1)
		site.MustWrite(site.Mount("3", "/data"), "f", []byte("kept"))
		holder := site.Leader()
		other := site.Other(holder)
		onOther := site.on(other.Name)

		site.Kill(holder)
		onOther(ExitOK, "node", "remove", holder.Name, "--no-wait")
		nodetest.Await(t, func() bool {
			status, err := other.API().Status(site.Context(), false /* local */)
			return err == nil && len(status.Quorum.Voters) == 2
		}, func() string { return "the node has not lost its vote" })
		site.Start(holder)
		nodetest.Await(t, func() bool { return !strings.Contains(onOther(ExitOK, "node", "list"), holder.Peer) },
			func() string { return "the node is not removed" })

		_ = site.Stop(holder) // it may have noticed its removal
		site.MustRead(site.Mount("3", "/data"), "f", []byte("kept"))
	})
}

// replaceServer replaces one node, and calls crash after the start of each step. It checks that the
// old copy stays until the given number of others are complete.
func (f *fleet) replaceServer(old *nodetest.Node, copies int, crash func()) {
	name := "new-" + old.Name
	via := f.Leader().Name
	f.add(name)
	f.machines[name].Role = old.Role

	var token api.TokenResult
	if old.Role == cluster.RoleWitness {
		f.must(via, &token, "node", "replace", old.Name, "--force")
	} else {
		f.must(via, &token, "node", "add")
	}
	f.on(name)(ExitOK, "join", token.Address, "--token", token.Token, "--name", name)
	crash()

	if old.Role == cluster.RoleData {
		via = name
		f.AwaitInSync(len(f.Nodes) - 1)
		f.on(via)(ExitOK, "node", "remove", old.Name, "--no-wait")
		f.AwaitLogged(f.machines[name], "installed a full copy") // the file data follows
		crash()
	}

	nodetest.Await(f.T, func() bool {
		state, err := f.machines[via].API().State(f.Context())
		return err == nil && state.NodeNamed(old.Name) == nil
	}, func() string { return "node " + old.Name + " is not removed:\n" + f.run(via, "", "status").out })
	_, volume, err := f.View(f.Leader())
	f.Must(err)
	complete := slices.DeleteFunc(volume.Replicas, func(replica api.ReplicaStatus) bool {
		return replica.Witness || replica.FullCopy || replica.MissingBytes > 0
	})
	if old.Role == cluster.RoleData && len(complete) < copies {
		f.T.Errorf("without node %s, the complete copies are %+v, want %d", old.Name, complete, copies)
	}

	_ = f.Stop(old) // it may have noticed its removal
	f.Forget(old)
}
