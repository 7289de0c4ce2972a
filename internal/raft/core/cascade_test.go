package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/transport"
)

// gigabit is the rate of a port of 1 Gbit/s; see wires.
const gigabit = 110

// newWiredSim returns a group with a leader, on ports of the given rate.
func newWiredSim(t *testing.T, seed uint64, copies int, rate float64) *sim {
	t.Helper()
	group := newSim(t, seed, copies)
	group.zones = map[uint64]string{}
	group.inflightBytes = 32 * simMessageBytes
	group.useWires(rate)

	if !group.until(5*time.Second, group.hasLeader) {
		t.Fatal("no leader")
	}
	group.run(time.Second)
	return group
}

// startCopy starts a stream of large writes, as when a client copies a file.
func (s *sim) startCopy() *writer { return s.startWriter(simMessageBytes, 16 /* depth */) }

// others returns the nodes other than this one.
func (n *simNode) others() []*simNode {
	return slices.DeleteFunc(slices.Clone(n.s.nodes), func(other *simNode) bool { return other == n })
}

// chain returns the members of this leader's cascade.
func (n *simNode) chain() (nodes []*simNode) {
	for _, hop := range n.core.cascade.chain {
		nodes = append(nodes, n.s.byID[hop.id])
	}
	return nodes
}

// checkInSync fails unless this leader reports all followers that are up as in sync, and their logs
// are close to its own.
func (n *simNode) checkInSync(t *testing.T) {
	t.Helper()
	status := n.core.Status(n.clock())
	for _, peer := range status.Peers {
		follower := n.s.byID[uint64(peer.ID)]
		if follower.core == nil {
			continue
		}

		if !peer.InSync {
			t.Errorf("member %d is not in sync", peer.ID)
		}
		if missing := n.missingAt(follower); missing > 15 {
			t.Errorf("member %d is missing %d full messages", peer.ID, missing)
		}
	}
}

// missingAt returns how much of what this leader has applied a follower has not received, in full
// messages.
func (n *simNode) missingAt(follower *simNode) uint64 {
	if follower.core.lastIndex >= n.core.applied {
		return 0
	}
	missing, _ := n.log.Entries(follower.core.lastIndex+1, n.core.applied+1, 1<<30)
	return payloadBytes(missing) / simMessageBytes
}

func TestStreamLeavesLeaderOnce(t *testing.T) {
	tests := []struct {
		name        string
		copies      int
		rate        float64
		size, depth int
		window      uint64 // in full messages
	}{
		{"large writes", 3, gigabit, simMessageBytes, 16, 32},
		{"small writes", 3, gigabit, simMessageBytes / 16, 64, 32},
		{"five copies", 5, gigabit, simMessageBytes, 16, 32},
		{"five copies and small writes", 5, gigabit, simMessageBytes / 16, 64, 32},
		{"100 Mbit/s", 3, gigabit / 10, simMessageBytes, 16, 32},
		{"five copies on 100 Mbit/s", 5, gigabit / 10, simMessageBytes, 16, 32},
		{"little memory", 3, gigabit, simMessageBytes, 16, 8},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			group := newSim(t, 1, test.copies)
			group.zones = map[uint64]string{}
			group.inflightBytes = test.window * simMessageBytes
			group.useWires(test.rate)
			group.run(2 * time.Second)

			client := group.startWriter(test.size, test.depth)
			timeFor := func(messages float64) time.Duration { return time.Duration(messages / test.rate * 1e9) }
			group.run(timeFor(60))

			got := client.measure(timeFor(300))
			if got.share < 0.95 || got.sends > 1.05 {
				t.Errorf("the stream gets %.2f of the link, and the leader sends it %.2f times", got.share, got.sends)
			}
			if joins := client.leader.core.cascade.joins; joins != uint64(test.copies-1) {
				t.Errorf("members have joined the chain %d times, want once each", joins)
			}
			client.leader.checkInSync(t)

			client.depth = 0
			group.settle()
			group.run(3 * time.Second)
			if chain := client.leader.chain(); len(chain) > 0 {
				t.Error("the chain outlasts the stream")
			}
		})
	}
}

// TestDirectStreamIsSlow shows that the other tests would notice if there were no cascade.
func TestDirectStreamIsSlow(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	group.zones = nil

	got := group.startCopy().measure(2 * time.Second)
	if got.share > 0.55 || got.sends < 1.95 {
		t.Errorf("the stream gets %.2f of the link, and the leader sends it %.2f times", got.share, got.sends)
	}
}

func TestSlowWritesDependOnNoFollower(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	for _, node := range group.nodes {
		node.crawls = 20 * simMS
	}

	client := group.startWriter(8, 1 /* depth */)
	group.run(3 * time.Second)
	if joins := client.leader.core.cascade.joins; joins != 0 {
		t.Errorf("members have joined a chain %d times", joins)
	}
}

// chainFault disturbs one member of a chain, whose upstream may be the leader, and returns a
// function that repairs it.
type chainFault func(leader, upstream, member *simNode) (repair func())

func cutOneWay(from, to *simNode) (repair func()) {
	from.s.cut[[2]uint64{from.id, to.id}] = true
	return func() { clear(from.s.cut) }
}

func slowLink(from, to *simNode, rate float64) (repair func()) {
	from.s.wires.linkRate[link{from: from.id, to: to.id}] = rate
	return func() { clear(from.s.wires.linkRate) }
}

var chainFaults = []struct {
	name   string
	inject chainFault
}{
	{"frozen", func(_, _, member *simNode) func() {
		member.paused = member.s.now + int64(2*time.Second)
		return func() {}
	}},
	{"dead", func(_, _, member *simNode) func() {
		member.crash()
		return member.start
	}},
	{"hung disk", func(_, _, member *simNode) func() {
		member.hangs = true
		return func() { member.hangs = false }
	}},
	{"slow disk", func(_, _, member *simNode) func() {
		member.crawls = 1000 * simMS
		return func() { member.crawls = 0 }
	}},
	{"older release", func(_, _, member *simNode) func() {
		member.oldRelease = true
		return func() { member.oldRelease = false }
	}},
	{"cut from its upstream", func(_, upstream, member *simNode) func() { return cutOneWay(upstream, member) }},
	{"cut from the leader", func(leader, _, member *simNode) func() { return cutOneWay(leader, member) }},
	{"cut toward the leader", func(leader, _, member *simNode) func() { return cutOneWay(member, leader) }},
	{"link at a tenth", func(_, upstream, member *simNode) func() { return slowLink(upstream, member, gigabit/10) }},
	{"link at half", func(_, upstream, member *simNode) func() { return slowLink(upstream, member, gigabit/2) }},
}

// TestChainFaults disturbs each member of a chain in each way, for two seconds.
func TestChainFaults(t *testing.T) {
	for _, copies := range []int{3, 5} {
		for position := range copies - 1 {
			for i, fault := range chainFaults {
				t.Run(fmt.Sprintf("copies=%d,position=%d,%s", copies, position, fault.name), func(t *testing.T) {
					seed := *firstSeed + uint64(i+position)
					testChainFault(t, newWiredSim(t, seed, copies, gigabit), position, fault.inject)
				})
			}
		}
	}
}

func testChainFault(t *testing.T, group *sim, position int, inject chainFault) {
	client := group.startCopy()
	leader := client.leader
	group.run(time.Second)

	nodes := append([]*simNode{leader}, leader.chain()...)
	if len(nodes) != len(group.nodes) {
		t.Fatalf("the chain has %d members", len(nodes)-1)
	}

	client.longestWait = 0
	client.longestPause = 0
	repair := inject(leader, nodes[position], nodes[position+1])
	during := client.measure(2 * time.Second)
	repair()

	if withoutCascade := 1 / float64(len(group.nodes)-1); during.share < 0.95*withoutCascade {
		t.Errorf("during the fault, the stream gets %.2f of the link", during.share)
	}
	if client.longestPause > 400*time.Millisecond {
		t.Errorf("the client got no answer for %v", client.longestPause)
	}
	t.Logf("share %.2f, pause %v, wait %v", during.share, client.longestPause, client.longestWait)

	// All copies catch up although the stream goes on, and it returns to its full rate.
	start := group.now
	for client.measure(time.Second).share < 0.9 || len(leader.chain()) < len(group.nodes)-1 {
		if group.now-start > int64(20*time.Second) {
			t.Fatalf("the stream does not recover; the chain has %d members", len(leader.chain()))
		}
	}
	t.Logf("recovered after %v", time.Duration(group.now-start))
	leader.checkInSync(t)

	if group.stats.readies != 1 {
		t.Errorf("the group has had %d leaders", group.stats.readies)
	}
	client.depth = 0
	group.settle()
}

// TestCommitDoesNotWaitForSecondHop cuts the followers off from each other permanently.
func TestCommitDoesNotWaitForSecondHop(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	client := group.startCopy()
	group.run(time.Second)

	followers := client.leader.others()
	group.cutLink(followers[0].id, followers[1].id)
	client.longestPause = 0
	got := client.measure(40 * time.Second)

	// One message takes 9 ms, and twice as long while the leader sends it twice.
	if client.longestPause > 50*time.Millisecond || got.share < 0.45 {
		t.Errorf("the stream gets %.2f of the link, and has paused for %v", got.share, client.longestPause)
	}
	if joins := client.leader.core.cascade.joins; joins > 24 {
		t.Errorf("members have joined a chain %d times, want ever longer pauses", joins)
	}
	for _, follower := range followers {
		if missing := client.leader.missingAt(follower); missing > 15 {
			t.Errorf("member %d is missing %d full messages", follower.id, missing)
		}
	}
}

// TestFollowersCutOffFromEachOther has five copies, whose commits do need the second hop.
func TestFollowersCutOffFromEachOther(t *testing.T) {
	tests := []struct {
		name      string
		cutOff    int // members, from the head on
		wantShare float64
	}{
		// Direct messages would give the stream a quarter of the link, and one more receiver half.
		// It yields up to a third of that after each attempt to take the member back.
		{"the head", 1, 1.0 / 3},
		{"all", 4, 0.22},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			group := newWiredSim(t, 1, 5, gigabit)
			client := group.startCopy()
			group.run(time.Second)

			followers := client.leader.chain()
			for i, follower := range followers[:test.cutOff] {
				for _, other := range followers[i+1:] {
					group.cutLink(follower.id, other.id)
				}
			}

			client.longestPause = 0
			got := client.measure(30 * time.Second)
			if client.longestPause > 400*time.Millisecond || got.share < test.wantShare {
				t.Errorf("the stream gets %.2f of the link, and has paused for %v", got.share, client.longestPause)
			}
		})
	}
}

// TestLossOfTwoMembers freezes neighbors in the chain, as when their zone loses power.
func TestLossOfTwoMembers(t *testing.T) {
	group := newWiredSim(t, 1, 5, gigabit)
	client := group.startCopy()
	group.run(time.Second)

	for _, member := range client.leader.chain()[:2] {
		member.pause(2 * time.Second)
	}
	client.longestPause = 0
	group.run(2 * time.Second)
	if client.longestPause > 400*time.Millisecond {
		t.Errorf("the client got no answer for %v", client.longestPause)
	}
}

// TestFaultInSlowStream checks that the wait for a stuck link does not grow as the clients' rate
// falls.
func TestFaultInSlowStream(t *testing.T) {
	group := newWiredSim(t, 1, 5, gigabit)
	for _, node := range group.nodes {
		node.crawls = 30 * simMS
	}
	client := group.startWriter(simMessageBytes/8, 1 /* depth */)
	group.run(3 * time.Second)

	chain := client.leader.chain()
	if len(chain) != 4 {
		t.Fatalf("the chain has %d members", len(chain))
	}
	cutOneWay(chain[0], chain[1])
	client.longestPause = 0
	group.run(2 * time.Second)
	if client.longestPause > 500*time.Millisecond {
		t.Errorf("the client got no answer for %v", client.longestPause)
	}
}

// addLearner adds a member that stays a learner.
func (s *sim) addLearner() *simNode {
	s.t.Helper()
	learner := s.joiner()
	leader := s.leader()

	changes := []raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeAddLearnerNode, NodeID: learner.id}}
	if err := leader.core.ProposeConfChange(leader.clock(), raftpb.ConfChangeV2{Changes: changes}); err != nil {
		s.t.Fatal(err)
	}
	leader.flush()
	s.run(3 * time.Second)
	return learner
}

// TestCommitDoesNotWaitForLearner gives a learner the fastest disk, and then cuts it off from the
// followers.
func TestCommitDoesNotWaitForLearner(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	voters := group.leader().others()
	learner := group.addLearner()
	for _, voter := range voters {
		voter.crawls = 20 * simMS
	}

	client := group.startCopy()
	group.run(time.Second)
	if got := client.measure(time.Second); got.share < 0.95 || got.sends > 1.05 {
		t.Errorf("the stream gets %.2f of the link, and the leader sends it %.2f times", got.share, got.sends)
	}

	for _, voter := range voters {
		group.cutLink(learner.id, voter.id)
	}
	client.longestPause = 0
	if got := client.measure(5 * time.Second); got.share < 0.3 || client.longestPause > 100*time.Millisecond {
		t.Errorf("the stream gets %.2f of the link, and has paused for %v", got.share, client.longestPause)
	}
}

// TestWaitForEarlierEntriesEnds checks that a follower reports a gap in the end, so that Raft
// repairs it whatever the leader makes of its chain.
func TestWaitForEarlierEntriesEnds(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	leader := group.leader()
	follower := leader.others()[0]
	early := leader.core.lastIndex + 1

	follower.core.Step(follower.clock(), raftpb.Message{
		Type:       raftpb.MsgApp,
		From:       leader.id,
		To:         follower.id,
		Term:       leader.core.Term(),
		Index:      early,
		LogTerm:    leader.core.Term(),
		RejectHint: mayBeEarly,
	})
	isRejection := func(msg raftpb.Message) bool { return msg.Reject && msg.Index == early }
	if slices.ContainsFunc(follower.core.Take().Messages, isRejection) {
		t.Fatal("the follower has not waited")
	}

	// A rejection follows the pending appends, as part of their work.
	follower.core.now += 2 * waitTimeouts * follower.core.chainTimeout()
	follower.core.tickPasser()
	out := follower.core.Take()
	for _, work := range out.Appends {
		follower.core.AppendDone(follower.core.now, &work)
		out.Messages = append(out.Messages, follower.core.Take().Messages...)
	}
	if !slices.ContainsFunc(out.Messages, isRejection) {
		t.Errorf("the follower has not reported the gap: %+v", out)
	}
}

// TestTransferToEndOfChain moves the leadership to the member that gets the entries last.
func TestTransferToEndOfChain(t *testing.T) {
	group := newWiredSim(t, 1, 5, gigabit/10)
	client := group.startCopy()
	group.run(8 * time.Second)

	checkTransfer(t, client.leader, client.leader.chain()[3])
}

// checkTransfer fails unless a successor takes over from the leader without an election's delay.
func checkTransfer(t *testing.T, leader, successor *simNode) {
	t.Helper()
	group := leader.s
	if _, err := leader.core.TransferLeader(leader.clock(), successor.id, ""); err != nil {
		t.Fatal(err)
	}
	leader.flush()

	var withoutLeader time.Duration
	for range 5000 {
		group.run(time.Millisecond)
		if !group.hasLeader() {
			withoutLeader += time.Millisecond
		}
	}
	if group.leader() != successor || withoutLeader > 50*time.Millisecond {
		t.Errorf("member %d leads, want %d; no member has led for %v", group.leader().id, successor.id, withoutLeader)
	}
}

// TestTransferToStuckMember moves the leadership to a member that its upstream cannot reach.
func TestTransferToStuckMember(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	client := group.startCopy()
	group.run(time.Second)

	chain := client.leader.chain()
	cutOneWay(chain[0], chain[1])
	group.run(150 * time.Millisecond)
	checkTransfer(t, client.leader, chain[1])
}

// TestPassingDipsKeepTheCascade slows the second hop of five copies down from time to time, as the
// traffic of another volume would.
func TestPassingDipsKeepTheCascade(t *testing.T) {
	group := newWiredSim(t, 1, 5, gigabit)
	client := group.startCopy()
	group.run(time.Second)

	for dip := range 5 {
		chain := client.leader.chain()
		if len(chain) != 4 {
			t.Fatalf("before dip %d, the chain has %d members", dip, len(chain))
		}
		repair := slowLink(chain[0], chain[1], gigabit/3)
		group.run(time.Second)
		repair()

		if got := client.measure(8 * time.Second); got.share < 0.75 {
			t.Errorf("after dip %d, the stream gets %.2f of the link", dip, got.share)
		}
	}
}

func TestHeadIsChosenByMeasurement(t *testing.T) {
	handicaps := map[string]func(*simNode){
		"far away":  func(n *simNode) { n.s.wires.distance[n.id] = 20 * time.Millisecond },
		"slow disk": func(n *simNode) { n.crawls = 30 * simMS },
	}
	for name, handicap := range handicaps {
		for worse := range 2 {
			t.Run(fmt.Sprintf("%s,follower=%d", name, worse), func(t *testing.T) {
				group := newWiredSim(t, 1, 3, gigabit)
				followers := group.leader().others()
				handicap(followers[worse])

				client := group.startCopy()
				group.run(time.Second)
				if chain := client.leader.chain(); len(chain) != 2 || chain[1] != followers[worse] {
					t.Fatalf("the chain has %d members, and does not end with the worse follower", len(chain))
				}
				if got := client.measure(2 * time.Second); got.share < 0.95 {
					t.Errorf("the stream gets %.2f of the link", got.share)
				}
			})
		}
	}
}

// TestSlowFollowerDoesNotSlowClients checks that a follower which cannot keep up is not waited for.
func TestSlowFollowerDoesNotSlowClients(t *testing.T) {
	handicaps := map[string]func(follower *simNode){
		"slow link": func(follower *simNode) {
			for _, other := range follower.others() {
				slowLink(other, follower, gigabit/10)
			}
		},
		"slow disk": func(follower *simNode) { follower.crawls = 900 * simMS },
	}
	for name, handicap := range handicaps {
		t.Run(name, func(t *testing.T) {
			group := newWiredSim(t, 1, 3, gigabit)
			handicap(group.leader().others()[0])

			// The stream has all of the leader's link that the slow follower does not use.
			got := group.startCopy().measure(10 * time.Second)
			if used := got.share * got.sends; used < 0.97 || got.share < 0.7 {
				t.Errorf("the stream gets %.2f of the link, of which %.2f is used", got.share, used)
			}
		})
	}
}

// TestSlowFollowerDoesNotHoldStreamDown lets a stream dip to the rate of a follower that is far
// behind, which then looks as if a little help would let it catch up.
func TestSlowFollowerDoesNotHoldStreamDown(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	leader := group.leader()
	slowLink(leader, leader.others()[0], gigabit/10)
	slowLink(leader.others()[1], leader.others()[0], gigabit/10)
	client := group.startCopy()
	group.run(5 * time.Second)

	fast := link{from: leader.id, to: leader.others()[1].id}
	group.wires.linkRate[fast] = gigabit / 10
	group.run(4 * time.Second)
	delete(group.wires.linkRate, fast)

	group.run(time.Duration(limitLength))
	if got := client.measure(5 * time.Second); got.share < 0.85 {
		t.Errorf("after the dip, the stream gets %.2f of the link", got.share)
	}
}

func TestCascadeSavesZones(t *testing.T) {
	// The first zone is the leader's. The first follower is the slowest, which must not tempt the
	// leader to reach it through another zone.
	tests := []struct {
		zones     string
		crossings float64
	}{
		{"aaa", 0}, {"aab", 1}, {"abb", 1}, {"abc", 2}, {"aabbc", 2}, {"abcbc", 2}, {"aabab", 1},
	}
	for _, test := range tests {
		t.Run(test.zones, func(t *testing.T) {
			group := newWiredSim(t, 1, len(test.zones), gigabit)
			nodes := append([]*simNode{group.leader()}, group.leader().others()...)
			for i, node := range nodes {
				group.zones[node.id] = test.zones[i : i+1]
			}
			nodes[1].crawls = 10 * simMS

			client := group.startCopy()
			group.run(time.Second)
			got := client.measure(2 * time.Second)
			if got.share < 0.95 || got.crossings > test.crossings+0.05 {
				t.Errorf("the stream gets %.2f of the link, and crosses zones %.2f times", got.share, got.crossings)
			}
		})
	}
}

func TestCascadeFollowsChangeOfZones(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	client := group.startCopy()
	group.run(time.Second)

	group.zones[client.leader.chain()[0].id] = "elsewhere"
	group.run(2 * time.Second)
	if got := client.measure(time.Second); got.share < 0.95 || got.crossings > 1.05 {
		t.Errorf("the stream gets %.2f of the link, and crosses zones %.2f times", got.share, got.crossings)
	}
}

// TestCascadeDoesNotDelayFailover compares the time without a leader after a crash in mid-stream.
func TestCascadeDoesNotDelayFailover(t *testing.T) {
	const rounds = 20
	outage := func(zones map[uint64]string) (mean time.Duration) {
		for seed := range uint64(rounds) {
			group := newWiredSim(t, seed, 3, gigabit)
			group.zones = zones
			client := group.startCopy()
			group.run(700 * time.Millisecond)

			client.leader.crash()
			start := group.now
			if !group.until(2*time.Second, group.hasLeader) {
				t.Fatal("no leader")
			}
			mean += time.Duration(group.now-start) / rounds
		}
		return mean
	}

	direct := outage(nil)
	cascaded := outage(map[uint64]string{})
	if cascaded > direct+DefaultTiming().Tick {
		t.Errorf("a failover takes %v with a cascade, and %v without", cascaded, direct)
	}
}

// TestSimulationWithCascade checks safety under random faults, with and without changes of members
// and buffered entries.
func TestSimulationWithCascade(t *testing.T) {
	passed := 0
	for seed := *firstSeed; seed < *firstSeed+seeds(200); seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			group := newSim(t, seed, []int{3, 5}[seed%2])
			group.zones = map[uint64]string{}
			group.changing = seed%3 == 1
			group.power.buffering = seed%4 == 2
			group.chaos = true
			group.after(0, group.load)
			group.after(500*simMS, group.injectFaults)
			group.run(15 * time.Second)
			group.settle()
			passed += group.stats.passed
		})
	}

	if passed == 0 {
		t.Error("no entry was passed on")
	}
}

// TestFaultyMemoryDoesNotSpread lets the head of a chain damage what it passes on. With three
// copies, the head and its receiver are a majority, which would outvote the leader's good copy.
func TestFaultyMemoryDoesNotSpread(t *testing.T) {
	flipBit := func(msg *raftpb.Message) {
		data := slices.Clone(msg.Entries[0].Data)
		data[len(data)-1] ^= 1
		msg.Entries[0].Data = data
	}
	tests := []struct {
		name   string
		size   int
		garble func(*raftpb.Message)
	}{
		{"a large entry", simMessageBytes, flipBit},
		{"a small entry", simMessageBytes / 16, flipBit},
		{"an entry's term", simMessageBytes, func(msg *raftpb.Message) { msg.Entries[0].Term++ }},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			group := newWiredSim(t, 1, 3, gigabit)
			client := group.startWriter(test.size, 16*simMessageBytes/test.size /* depth */)
			group.run(2 * time.Second)

			chain := client.leader.chain()
			if len(chain) != 2 {
				t.Fatalf("the chain has %d members, want 2", len(chain))
			}
			garbled := 0
			chain[0].garble = func(msg *raftpb.Message) {
				garbled++
				test.garble(msg)
			}

			// The simulation fails if two members apply different entries.
			group.run(3 * time.Second)
			client.depth = 0
			group.settle()
			if garbled == 0 {
				t.Error("the head has passed nothing on")
			}
			client.leader.checkInSync(t)
		})
	}
}

// TestOrdersAreChecked gives a follower orders and entries that it must ignore.
func TestOrdersAreChecked(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	client := group.startCopy()
	group.run(100 * time.Millisecond)
	client.depth = 0
	group.settle()

	leader := client.leader
	follower := leader.others()[0]
	other := leader.others()[1]
	term := leader.core.Term()
	last := leader.core.lastIndex

	valid := raftpb.Message{
		Type:       transport.MsgPassOn,
		From:       leader.id,
		To:         follower.id,
		Term:       term,
		Index:      last - 1,
		LogTerm:    term,
		RejectHint: last,
		Context:    order{to: other.id}.encode(),
	}
	passed := func(msg *raftpb.Message) {
		msg.Type = transport.MsgPassed
		msg.From = other.id
		msg.Index = last
		msg.Entries = []raftpb.Entry{{Term: term, Index: last + 1}}
		msg.Context = nil
		msg.Context = sealedContext(msg)
	}

	tests := map[string]func(*raftpb.Message){
		"not from the leader":    func(msg *raftpb.Message) { msg.From = other.id },
		"of another term":        func(msg *raftpb.Message) { msg.Term++ },
		"without a receiver":     func(msg *raftpb.Message) { msg.Context = nil },
		"to the follower itself": func(msg *raftpb.Message) { msg.Context = order{to: follower.id}.encode() },
		"for no entries":         func(msg *raftpb.Message) { msg.Index = last },
		"passed for a follower": func(msg *raftpb.Message) {
			passed(msg)
			msg.RejectHint = other.id
		},
		"passed for a later term": func(msg *raftpb.Message) {
			msg.Term++
			passed(msg)
			msg.RejectHint = leader.id
		},
	}
	for name, change := range tests {
		msg := valid
		change(&msg)
		follower.core.Step(follower.clock(), msg)
		if out := follower.core.Take(); len(out.Messages)+len(out.Appends) > 0 {
			t.Errorf("a message %s has led to %+v", name, out)
		}
	}

	follower.core.Step(follower.clock(), valid)
	if out := follower.core.Take(); len(out.Messages) != 1 || len(out.Messages[0].Entries) != 1 {
		t.Errorf("a valid order has led to %+v", out)
	}
}

// TestOnlyLeadersOwnEntriesArePassedOn orders a follower to pass on an entry of an earlier term.
// The leader may have a different entry at that index, which the follower has yet to receive.
func TestOnlyLeadersOwnEntriesArePassedOn(t *testing.T) {
	group := newWiredSim(t, 1, 3, gigabit)
	group.mustPropose()
	group.settle()
	former := group.leader()
	old := former.core.lastIndex

	if _, err := former.core.TransferLeader(former.clock(), 0 /* any member */, ""); err != nil {
		t.Fatal(err)
	}
	former.flush()
	group.run(time.Second)

	leader := group.leader()
	follower := leader.others()[0]
	for index, wantMessages := range map[uint64]int{old: 0, leader.core.lastIndex: 1} {
		follower.core.Step(follower.clock(), raftpb.Message{
			Type:       transport.MsgPassOn,
			From:       leader.id,
			To:         follower.id,
			Term:       leader.core.Term(),
			Index:      index - 1,
			RejectHint: index,
			Context:    order{to: leader.others()[1].id}.encode(),
		})
		if got := len(follower.core.Take().Messages); got != wantMessages {
			t.Errorf("an order for entry %d has led to %d messages, want %d", index, got, wantMessages)
		}
	}
}

// TestProbeIsNotRepeatedInFull lets a follower return on a link that takes many heartbeats to carry
// one message.
func TestProbeIsNotRepeatedInFull(t *testing.T) {
	const missed = 4
	group := newWiredSim(t, 1, 3, gigabit)
	leader := group.leader()
	follower := leader.others()[0]

	follower.crash()
	for range missed {
		_, _ = leader.core.Propose(leader.clock(), [][]byte{make([]byte, simMessageBytes)})
		leader.flush()
		group.run(100 * time.Millisecond)
	}

	slowLink(leader, follower, 2 /* messages per second */)
	follower.start()
	group.settle()
	group.run(20 * time.Second)

	carried := group.wires.flow(link{from: leader.id, to: follower.id}).carried / simMessageBytes
	if carried > missed+1 {
		t.Errorf("the follower has missed %d messages, and was sent %.0f", missed, carried)
	}
}
