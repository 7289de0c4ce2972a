package formation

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
	"holdfast/internal/cli"
	"holdfast/internal/cli/loadgen"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
	"holdfast/test/tier"
)

// relocate puts the disk of a stopped node into a machine with the given peer address, and returns
// the node's entry for --peer.
func relocate(f *clitest.Fleet, node *nodetest.Node, peer string) string {
	node.Machine = f.Net.NewMachine(netip.MustParseAddrPort(peer).Addr().String() + "/24")
	node.Peer = peer
	node.Configure()
	return node.Name + "=" + peer
}

// relocateAll powers all nodes off, and relocates them to the addresses that the format gives for
// 1, 2 and so on. It returns the command that announces them.
func relocateAll(f *clitest.Fleet, format string) []string {
	f.PowerOff(f.Nodes...)
	var entries []string
	for i, node := range f.Nodes {
		entries = append(entries, relocate(f, node, fmt.Sprintf(format, i+1)))
	}
	return []string{"node", "set", "--peer", strings.Join(entries, ",")}
}

// announce runs a command on each node, and expects it to be complete on the last.
func announce(f *clitest.Fleet, command []string) {
	f.T.Helper()
	last := len(f.Nodes) - 1
	for _, node := range f.Nodes[:last] {
		f.On(node.Name)(cli.ExitAttention, command...)
	}
	f.On(f.Nodes[last].Name)(cli.ExitOK, command...)
}

// expectSettled waits until all nodes have recorded the actual addresses, and kept no others.
func expectSettled(f *clitest.Fleet) {
	f.T.Helper()
	f.AwaitInSync(len(f.Nodes))
	for _, node := range f.Nodes {
		for _, other := range f.Nodes {
			f.Await(node.Name, other.Peer, "node", "list")
		}
		nodetest.Await(f.T, func() bool {
			moves := join.LoadMoves(node.Dir)
			return moves.Own == "" && len(moves.Others) == 0
		}, func() string { return fmt.Sprintf("node %s keeps %+v", node.Name, join.LoadMoves(node.Dir)) })
	}
}

// awaitMayStop waits until all nodes vote in the cluster's own Raft group, and stopping the given
// node would interrupt no volume.
func awaitMayStop(f *clitest.Fleet, node *nodetest.Node) {
	f.T.Helper()
	nodetest.Await(f.T, func() bool {
		status, err := node.API().Status(f.Context(), false /* local */)
		allVote := len(status.Quorum.Voters) == len(f.Nodes) && !status.Quorum.Changing
		return err == nil && allVote && len(report.HurtByStop(&status, node.Name)) == 0
	}, func() string { return "the cluster still needs node " + node.Name })
}

// expectNoLoss checks that a node's status gives nothing up, however long the others are silent.
func expectNoLoss(f *clitest.Fleet, name string) {
	f.T.Helper()
	time.Sleep(70 * time.Second) // virtual time; see api.NodeStatus.Gone
	status := f.Run(name, "", "status", "-o", "json").Out
	if strings.Contains(status, "holdfast recover") || strings.Contains(status, "node replace") {
		f.T.Errorf("want no advice to give up a node, got:\n%s", status)
	}
}

// lightWorkload starts clients that are far away, so that seconds of their work cost little CPU.
func lightWorkload(f *clitest.Fleet) *loadgen.Workload {
	workload := f.Workload()
	f.Clients.SetDelay(20 * time.Millisecond)
	f.AwaitOps(workload, 20)
	return workload
}

// expectShortWaits checks that no client has waited longer than for a failover.
func expectShortWaits(f *clitest.Fleet, workload *loadgen.Workload, since time.Time) {
	f.T.Helper()
	if gap := workload.Gap(since, time.Now()); gap > time.Second {
		f.T.Errorf("the clients have waited %v, want at most 1s", gap)
	}
}

func TestAllNodesMove(t *testing.T) {
	for _, names := range append([]string{"abw", "ab", "a"}, tier.Nightly("abc")...) {
		nodetest.Subtest(t, names, func(t *testing.T) {
			site := clitest.NewServingFleet(t, names)
			site.MustWrite(site.Mount("3", "/data"), "f", []byte("kept"))
			if len(names) > 1 {
				site.On("a")(cli.ExitOK, "node", "set", "a", "--second-peer", "10.9.0.1")
				site.On("a")(cli.ExitOK, "node", "set", "b", "--second-peer", "10.9.0.2")
			}

			command := relocateAll(site, "10.1.0.%d:7500")
			if len(names) > 1 {
				site.Start(site.Nodes[0])
				site.ExpectAlert(site.Nodes[0], "nodes-moved", "holdfast node set --peer a=ADDRESS,b=ADDRESS")
				expectNoLoss(site, "a")
				clitest.Mentions(t, site.On("a")(cli.ExitFailed, "recover", "--yes"), "node set --peer")
			}
			announce(site, command)

			site.On("a")(cli.ExitOK, "node", "set", "a", "--second-peer", "none")
			site.On("a")(cli.ExitOK, "volume", "set", "v", "--address", "10.1.0.100/24")
			expectSettled(site)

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
		site := clitest.NewServingFleet(t, "abc")
		workload := lightWorkload(site)

		site.PowerOff(site.Nodes...)
		var entries []string
		for i, node := range site.Nodes {
			entries = append(entries, relocate(site, node, fmt.Sprintf("10.0.0.%d:7420", (i+1)%3+1)))
		}
		ran := wait.Each(site.Nodes, func(node *nodetest.Node) clitest.Outcome {
			return site.Run(node.Name, "", "node", "set", "--peer", strings.Join(entries, ","))
		})
		for _, result := range ran {
			if result.Code != cli.ExitOK {
				t.Errorf("node set: got %+v, want success", result)
			}
		}

		site.AwaitOps(workload, 20)
		site.Verify(workload)
		expectSettled(site)
	})
}

// TestMoveLateAndFar starts with expired certificates, on links that are too slow for the tick.
func TestMoveLateAndFar(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewServingFleet(t, "abc")
		command := relocateAll(site, "10.0.0.5%d:7420")
		time.Sleep(200 * 24 * time.Hour) // virtual time, in which the certificates expire
		for _, node := range site.Nodes {
			node.Machine.SetDelay(60 * time.Millisecond)
		}

		announce(site, command)
		expectSettled(site)
	})
}

func TestMoveWithMishaps(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewServingFleet(t, "abc")
		a, c := site.Machines["a"], site.Machines["c"]
		command := relocateAll(site, "10.0.0.5%d:7500")
		onA := site.On("a")

		t.Log("the node is bound to its old address")
		a.Peer = "10.0.0.1:7420"
		a.Configure()
		site.Start(a)
		site.ExpectAlert(a, "nodes-moved")
		clitest.Mentions(t, onA(cli.ExitUsage, command...), `listen: ":7500"`)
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
			clitest.Mentions(t, onA(cli.ExitUsage, "node", "set", "--peer", entries), want)
		}
		clitest.Mentions(t, onA(cli.ExitAttention, "node", "set", "--peer", "a=10.0.0.51:7500,b=10.0.0.25"),
			"node b at 10.0.0.25:7420: waiting for the node to respond")
		site.ExpectAlert(a, "nodes-moved", "a=10.0.0.51:7500,b=10.0.0.25:7420,c=ADDRESS")
		onA(cli.ExitAttention, command...)

		t.Log("a node crashes, and another is late")
		site.Kill(a)
		site.Start(a)
		clitest.Mentions(t, site.On("b")(cli.ExitAttention, command...), "node a is at", "node b is at")
		site.MustWrite(site.Mount("3", "/data"), "f", []byte("served"))
		expectNoLoss(site, "a")

		t.Log("the late node gets another address than the others were told")
		site.On("c")(cli.ExitOK, "node", "set", "--peer",
			"a=10.0.0.51:7500,b=10.0.0.52:7500,"+relocate(site, c, "10.0.0.63:7600"))
		expectSettled(site)

		t.Log("the outdated command is repeated")
		onA(cli.ExitAttention, command...)
		expectSettled(site)
	})
}

// TestRefusedCloneKeepsNoAddress restores a node elsewhere while its original runs.
func TestRefusedCloneKeepsNoAddress(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewServingFleet(t, "abc")
		site.Add("clone")
		original, clone := site.Machines["c"], site.Machines["clone"]
		site.MustStop(original)
		site.Must(os.RemoveAll(clone.Dir))
		site.Must(nodetest.CopyDir(original.Dir, clone.Dir))
		site.Start(original)
		site.AwaitInSync(3)

		site.On("clone")(cli.ExitFailed, "node", "set", "c", "--peer", clone.Peer)
		clitest.Mentions(t, fmt.Sprint(site.AwaitExit(clone)), "is already running")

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
		site := clitest.NewFleet(t, "a")
		form(site, "a")
		node := site.Machines["a"]
		relocateAll(site, "10.1.0.%d:7420")
		site.List = []string{"a=" + node.Peer + ",zone=zone-a"}
		failed(site, start(site, "a")(), "holdfast node set --peer")

		id, err := identity.Load(identity.Dir(node.Dir))
		site.Must(err)
		site.Must(join.EditMoves(node.Dir, func(moves *join.Moves) {
			moves.Own = node.Peer
			moves.OwnBefore = id.PeerAddress
		}))
		form(site, "a")
		site.Await("a", node.Peer, "node", "list")
	})
}

// TestAddressAwaitsRestart saves a new address for a node that is not restarted.
func TestAddressAwaitsRestart(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		node := c.Nodes[1]
		c.Must(join.EditMoves(node.Dir, func(moves *join.Moves) {
			moves.Own = "10.0.0.51:7420"
			moves.OwnBefore = node.Peer
		}))

		c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
			return strings.Contains(strings.Join(s.Warnings(), "\n"), "address 10.0.0.51:7420 is not in effect")
		})
	})
}

// TestRenumberWhileServing gives each node a new address, and kills the leader as soon as the
// cluster has recorded it.
func TestRenumberWhileServing(t *testing.T) {
	for _, names := range append([]string{"abc", "ab"}, tier.Nightly("abw")...) {
		nodetest.Subtest(t, names, func(t *testing.T) {
			site := clitest.NewServingFleet(t, names)
			workload := lightWorkload(site)
			began := time.Now()

			for i, node := range site.Nodes {
				awaitMayStop(site, node)
				site.MustStop(node)
				node.Machine.PowerOff()
				relocate(site, node, fmt.Sprintf("10.0.0.5%d:7420", i))
				site.On(node.Name)(cli.ExitOK, "node", "set", node.Name, "--peer", node.Peer)

				if names != "abc" {
					site.AwaitInSync(len(names)) // until then, only one copy has the latest data
				}
				if names != "ab" {
					crashLeader(site, workload)
				}
				site.AwaitInSync(len(names))
			}

			site.AwaitOps(workload, 20)
			expectShortWaits(site, workload, began)
			site.Verify(workload)
			expectSettled(site)
		})
	}
}

// TestLeaderDiesBeforeNewAddressIsRecorded leaves a majority only if the moved node counts.
func TestLeaderDiesBeforeNewAddressIsRecorded(t *testing.T) {
	for _, port := range []string{"7420", "7500"} {
		nodetest.Subtest(t, port, func(t *testing.T) {
			site := clitest.NewServingFleet(t, "abc")
			workload := lightWorkload(site)
			began := time.Now()

			leader := site.Leader()
			moved := site.Other(leader)
			site.MustStop(moved)
			moved.Machine.PowerOff()
			entry := relocate(site, moved, "10.0.0.50:"+port)

			// The node first spends two seconds looking for an original at its old address.
			ran := make(chan clitest.Outcome, 1)
			go func() { ran <- site.Run(moved.Name, "", "node", "set", "--peer", entry) }()
			time.Sleep(2 * time.Second) // virtual time
			site.Kill(leader)
			result := <-ran

			wantCode := cli.ExitOK
			if port == "7420" {
				site.AwaitOps(workload, 20)
				expectShortWaits(site, workload, began)
			} else {
				// A node's connections reveal its new address, but not its new port.
				wantCode = cli.ExitAttention
				site.On(site.Other(moved).Name)(cli.ExitOK, "node", "set", "--peer", entry)
			}
			if result.Code != wantCode {
				t.Errorf("node set: got %+v, want exit code %d", result, wantCode)
			}
			site.Verify(workload)
		})
	}
}

// crashLeader kills the volume's leader, and starts it again once the clients are served.
func crashLeader(f *clitest.Fleet, workload *loadgen.Workload) {
	leader := f.Leader()
	f.Kill(leader)
	f.AwaitOps(workload, 20)
	f.Start(leader)
	f.Await(leader.Name, "", "node", "list")
}

// TestReplaceTheServers follows docs/guide/replace-the-servers.md, and kills the leader in each
// step.
func TestReplaceTheServers(t *testing.T) {
	for _, names := range append([]string{"abw", "a"}, tier.Nightly("abc")...) {
		copies := len(strings.TrimSuffix(names, "w"))
		nodetest.Subtest(t, names, func(t *testing.T) {
			site := clitest.NewServingFleet(t, names)
			site.On("a")(cli.ExitOK, "volume", "set", "v", "--copies", fmt.Sprint(copies), "--rebuild-rate", "4MiB")
			client := site.Mount("4.1", "/data")
			content := seed.Bytes(t, 512<<10)
			const files = 8 // more than the log keeps
			for i := range files {
				site.MustWrite(client, fmt.Sprint(i), content)
			}
			workload := lightWorkload(site)
			began := time.Now()

			crash := func() { crashLeader(site, workload) }
			if copies == 1 {
				crash = func() {
					leader := site.Leader()
					site.Kill(leader)
					site.Start(leader)
					site.Leader()
				}
			}
			for name := range strings.SplitSeq(names, "") {
				replaceServer(site, site.Machines[name], copies, crash)
				site.AwaitInSync(len(names))
			}

			site.AwaitOps(workload, 20)
			expectShortWaits(site, workload, began)
			site.Verify(workload)
			for i := range files {
				site.MustRead(client, fmt.Sprint(i), content)
			}
			site.On("new-a")(cli.ExitOK, "volume", "check", "v")
		})
	}
}

func TestReplaceServerOfPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewServingFleet(t, "ab")
		onB := site.On("b")
		site.On("a")(cli.ExitOK, "volume", "set", "v", "--copies", "2")
		workload := lightWorkload(site)
		began := time.Now()

		var token api.TokenResult
		site.Add("d")
		site.Decode("b", &token, "node", "add")
		site.On("d")(cli.ExitOK, "join", token.Address, "--token", token.Token, "--name", "d")
		onB(cli.ExitOK, "node", "set", "d", "--fence", "fence_test")
		onB(cli.ExitOK, "node", "remove", "a")
		_ = site.Stop(site.Machines["a"]) // it may have noticed its removal
		site.Forget(site.Machines["a"])

		site.AwaitInSync(2)
		site.AwaitOps(workload, 20)
		expectShortWaits(site, workload, began)
		site.Verify(workload)
		if state, err := site.Leader().API().State(site.Context()); err != nil || !state.IsPair() {
			t.Errorf("got the state %+v (error %v), want a pair", state, err)
		}
	})
}

// TestOnlyCopyIsDownAtItsRemoval needs a node to learn of a move that was decided without it.
func TestOnlyCopyIsDownAtItsRemoval(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewServingFleet(t, "abc")
		site.On("a")(cli.ExitOK, "volume", "set", "v", "--copies", "1")
		site.AwaitInSync(1)
		site.MustWrite(site.Mount("3", "/data"), "f", []byte("kept"))
		holder := site.Leader()
		other := site.Other(holder)
		onOther := site.On(other.Name)

		site.Kill(holder)
		onOther(cli.ExitOK, "node", "remove", holder.Name, "--no-wait")
		nodetest.Await(t, func() bool {
			status, err := other.API().Status(site.Context(), false /* local */)
			return err == nil && len(status.Quorum.Voters) == 2
		}, func() string { return "the node has not lost its vote" })
		site.Start(holder)
		nodetest.Await(t, func() bool { return !strings.Contains(onOther(cli.ExitOK, "node", "list"), holder.Peer) },
			func() string { return "the node is not removed" })

		_ = site.Stop(holder) // it may have noticed its removal
		site.MustRead(site.Mount("3", "/data"), "f", []byte("kept"))
	})
}

// replaceServer replaces one node, and calls crash after the start of each step. It checks that the
// old copy stays until the given number of others are complete.
func replaceServer(f *clitest.Fleet, old *nodetest.Node, copies int, crash func()) {
	name := "new-" + old.Name
	via := f.Leader().Name
	f.Add(name)
	f.Machines[name].Role = old.Role

	var token api.TokenResult
	if old.Role == cluster.RoleWitness {
		f.Decode(via, &token, "node", "replace", old.Name, "--force")
	} else {
		f.Decode(via, &token, "node", "add")
	}
	f.On(name)(cli.ExitOK, "join", token.Address, "--token", token.Token, "--name", name)
	crash()

	if old.Role == cluster.RoleData {
		via = name
		f.AwaitInSync(len(f.Nodes) - 1)
		f.On(via)(cli.ExitOK, "node", "remove", old.Name, "--no-wait")
		f.AwaitLogged(f.Machines[name], "installed a full copy") // the file data follows
		crash()
	}

	nodetest.Await(f.T, func() bool {
		state, err := f.Machines[via].API().State(f.Context())
		return err == nil && state.NodeNamed(old.Name) == nil
	}, func() string { return "node " + old.Name + " is not removed:\n" + f.Run(via, "", "status").Out })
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
