package core

import (
	"errors"
	"strings"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/wal"
)

// calm returns a group that started without any faults.
func calm(t *testing.T, seed uint64, n int) *sim {
	t.Helper()
	group := newSim(t, seed, n)
	if !group.until(5*time.Second, group.hasLeader) {
		t.Fatal("no member leads")
	}
	group.run(200 * time.Millisecond)
	return group
}

func (s *sim) mustPropose() {
	s.t.Helper()
	before := s.acked
	s.propose()
	if !s.until(time.Second, func() bool { return s.acked > before }) {
		s.t.Fatal("a proposal was not applied")
	}
}

// TestDisksGone wipes disks. The group continues if a majority of members are intact. Otherwise no
// wiped member rejoins, regardless of the other members' logs.
func TestDisksGone(t *testing.T) {
	for _, tt := range []struct {
		name    string
		members int
		gone    int
		behind  bool // the members that keep their disks never received an entry
		goes    bool
	}{
		{"the only one", 1, 1, false, false},
		{"one of two", 2, 1, false, true},
		{"both", 2, 2, false, false},
		{"one of three", 3, 1, false, true},
		{"two of three", 3, 2, false, false},
		{"two of three, the third has nothing", 3, 2, true, false},
		{"all three", 3, 3, false, false},
		{"two of five", 5, 2, false, true},
		{"three of five", 5, 3, false, false},
		{"three of five, the others have nothing", 5, 3, true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			group := newSim(t, 1, tt.members)
			if tt.behind {
				for _, kept := range group.nodes[tt.gone:] {
					for _, other := range group.nodes {
						group.cutLink(kept.id, other.id)
					}
				}
			}

			if !group.until(5*time.Second, group.hasLeader) {
				t.Fatal("no member leads")
			}
			group.mustPropose()
			group.run(200 * time.Millisecond)

			clear(group.cut)
			for i, node := range group.nodes {
				node.crash()
				if i < tt.gone {
					node.wipe()
				}
			}
			for _, node := range group.nodes {
				node.start()
			}

			if goes := group.until(5*time.Second, group.hasLeader); goes != tt.goes {
				t.Fatalf("a member leads: got %v, want %v", goes, tt.goes)
			}
			for _, node := range group.nodes[:tt.gone] {
				// The member has promised nothing without its files, so they are still valid if
				// they reappear.
				if status := node.core.Status(node.clock()); !tt.goes && status.Role != RoleBlank {
					t.Errorf("wiped node %d has the status %+v, want RoleBlank", node.id, status)
				}
			}
			if tt.goes {
				group.mustPropose()
			}
		})
	}
}

// TestDisksGoneOneByOne wipes the two disks that hold an entry, the second before the first has
// recovered the entry. The third member, which never had the entry, is not enough.
func TestDisksGoneOneByOne(t *testing.T) {
	group := newSim(t, 1, 3)
	cut := func(third bool) {
		clear(group.cut)
		for _, o := range []uint64{1, 2} {
			group.cut[[2]uint64{3, o}] = third
			group.cut[[2]uint64{o, 3}] = third
		}
	}

	cut(true)
	if !group.until(5*time.Second, group.hasLeader) {
		t.Fatal("no member leads")
	}
	group.mustPropose()
	first := group.byID[1]
	second := group.byID[2]

	// The first member probes all others, and receives nothing but their replies.
	cut(false)
	second.crash()
	first.wipe()
	first.start()
	second.start()
	if !group.until(5*time.Second, func() bool { return first.core.rawNode != nil }) {
		t.Fatal("the first does not take part")
	}
	if status := first.core.Status(first.clock()); status.Last != 0 || !status.Recovering {
		t.Fatalf("the first member has the status %+v, want it to be recovering with an empty log", status)
	}

	second.crash()
	log := second.log
	meta := second.meta
	sm := second.sm
	second.wipe()
	second.start()
	if group.until(5*time.Second, group.hasLeader) {
		t.Fatalf("node %d leads without the entry", group.leader().id)
	}

	// The second member's files reappear. It has not participated without them.
	if status := second.core.Status(second.clock()); status.Role != RoleBlank {
		t.Fatalf("while the first member recovers, the second has the status %+v, want RoleBlank", status)
	}

	second.crash()
	second.log = log
	second.meta = meta
	second.sm = sm
	second.start()
	if !group.until(5*time.Second, group.hasLeader) {
		t.Fatal("no member leads with the files that were found")
	}
	group.mustPropose()
	if !group.until(5*time.Second, func() bool { return !first.core.Status(first.clock()).Recovering }) {
		t.Fatal("the first does not get back its data")
	}
}

func TestFailoverTimes(t *testing.T) {
	const worst = 450 * time.Millisecond
	for _, detected := range []bool{false, true} {
		var sum, most time.Duration
		const rounds = 40
		for seed := range uint64(rounds) {
			group := calm(t, seed, 3)
			leader := group.leader()
			began := group.now

			leader.core = nil
			leader.life++
			for _, other := range group.nodes {
				if other != leader && detected {
					other.core.PeerGone(other.clock(), leader.id)
					other.flush()
				}
			}
			if !group.until(5*time.Second, group.hasLeader) {
				t.Fatal("no member takes over")
			}

			took := time.Duration(group.now - began)
			sum += took
			most = max(most, took)
		}

		t.Logf("death detected %v: mean %v, worst %v", detected, (sum / rounds).Round(time.Millisecond), most)
		if (detected && most > 300*time.Millisecond) || most > 2*worst {
			t.Errorf("worst failover with detection %v takes %v, want at most 300ms with detection and %v without",
				detected, most, 2*worst)
		}
	}
}

func TestTransferNeedsNoWait(t *testing.T) {
	group := calm(t, 3, 3)
	group.steady = true
	for range 100 {
		leader := group.leader()
		began := group.now
		to, err := leader.core.TransferLeader(leader.clock(), 0, "")
		if err != nil {
			t.Fatal(err)
		}
		leader.flush()

		if _, err := leader.core.Propose(leader.clock(), [][]byte{{1}}); err == nil {
			t.Error("a leader that hands over takes proposals")
		}

		if !group.until(time.Second, func() bool { return group.successorOf(leader) != nil }) {
			t.Fatal("no member took over")
		}
		if d := time.Duration(group.now - began); group.leader().id != to || d > 40*time.Millisecond {
			t.Errorf("%d took over from %d after %v, expected %d", group.leader().id, leader.id, d, to)
		}

		group.run(300 * time.Millisecond)
		group.mustPropose()
	}
}

func TestTransferThatFailsEndsTheTerm(t *testing.T) {
	group := calm(t, 4, 3)
	leader := group.leader()
	term := leader.core.state.term
	to, err := leader.core.TransferLeader(leader.clock(), 0, "")
	if err != nil {
		t.Fatal(err)
	}

	// The successor never learns of the transfer.
	group.cutOff(to)
	leader.core.Take()
	group.until(time.Second, func() bool {
		if group.leader() == leader && leader.core.state.term == term {
			t.Fatal("the lease came back in the term in which it was released")
		}
		return group.leader() != nil
	})
	if group.leader() == nil {
		t.Fatal("no member leads after a transfer that failed")
	}

	if _, err := leader.core.Transferring(); !errors.Is(err, ErrNotTakenOver) {
		t.Errorf("the transfer ended with %v, want ErrNotTakenOver", err)
	}
}

// cutOff cuts all links of a node. Unlike isolate, it works without chaos too.
func (s *sim) cutOff(id uint64) {
	for _, other := range s.nodes {
		s.cutLink(id, other.id)
	}
}

// A long-delayed MsgTimeoutNow must not trigger a campaign.
func TestLateTimeoutNowIsDropped(t *testing.T) {
	group := calm(t, 5, 3)
	leader := group.leader()
	follower := group.nodes[leader.id%3]

	for _, msg := range []raftpb.Message{
		{Type: raftpb.MsgTimeoutNow, From: leader.id, To: follower.id, Term: leader.core.state.term - 1},
		{Type: raftpb.MsgTimeoutNow, From: 6 - leader.id - follower.id, To: follower.id, Term: leader.core.state.term},
	} {
		follower.core.Step(follower.clock(), msg)
		follower.flush()
		if got := follower.core.state; got.lead != leader.id || got.term != leader.core.state.term {
			t.Errorf("after a late MsgTimeoutNow of %d in term %d the state is %+v, "+
				"want the same leader and term as before", msg.From, msg.Term, got)
		}
	}
}

func TestLeaseLapsesAndReturnsWithinATerm(t *testing.T) {
	group := calm(t, 6, 3)
	leader := group.leader()
	term := leader.core.state.term

	group.cutOff(leader.id)
	if !group.until(200*time.Millisecond, func() bool { return group.leader() == nil }) {
		t.Fatal("a leader that is cut off serves on")
	}

	clear(group.cut)
	if !group.until(200*time.Millisecond, func() bool { return group.leader() == leader }) ||
		leader.core.state.term != term {
		t.Fatalf("the lease did not come back in term %d", term)
	}

	// flush consumes the events, so check the state that produces them.
	if !leader.core.lease.ready || leader.core.lease.lapsed {
		t.Error("LeaseRegained was not sent")
	}
}

func TestEventsOfOneLeadership(t *testing.T) {
	group := calm(t, 7, 3)
	leader := group.leader()
	c := leader.core
	last := c.lease.end
	c.Tick(last + 1)
	c.stepDown()

	var kinds []EventKind
	for _, event := range c.Take().Events {
		if event.Kind != LeaderChanged {
			kinds = append(kinds, event.Kind)
		}
	}
	if len(kinds) != 2 || kinds[0] != LeaseLapsed || kinds[1] != LeaderLost {
		t.Errorf("events are %v, want LeaseLapsed and LeaderLost", kinds)
	}
}

func TestPromiseKeepsOthersOut(t *testing.T) {
	group := calm(t, 8, 3)
	leader := group.leader()
	follower := group.nodes[leader.id%3]
	other := group.nodes[(leader.id+1)%3]

	vote := raftpb.Message{
		Type:    raftpb.MsgVote,
		From:    other.id,
		To:      follower.id,
		Term:    follower.core.state.term + 1,
		Index:   follower.core.lastIndex,
		LogTerm: follower.core.state.term,
	}
	follower.core.Step(follower.clock(), vote)
	if follower.core.state.term != leader.core.state.term {
		t.Fatal("a promised follower hears a candidate")
	}

	// The request is processed once the promise has expired without further contact from the
	// leader.
	follower.core.Take()
	follower.core.Tick(follower.core.lease.promisedUntil)
	if follower.core.state.term != vote.Term {
		t.Error("a deferred vote request was not heard after the promise")
	}
}

func TestStartedReplicaWaitsOneLease(t *testing.T) {
	group := calm(t, 9, 3)
	leader := group.leader()
	follower := group.nodes[leader.id%3]
	other := group.nodes[(leader.id+1)%3]
	follower.crash()
	follower.start()

	began := follower.clock()
	follower.core.Step(began, raftpb.Message{
		Type:    raftpb.MsgVote,
		From:    other.id,
		To:      follower.id,
		Term:    follower.core.state.term + 1,
		Index:   1 << 20,
		LogTerm: 1 << 20,
	})
	if follower.core.state.term != leader.core.state.term {
		t.Error("a replica votes right after its start, although it may have promised not to")
	}
}

func TestPromiseIsBoundedByOwnLease(t *testing.T) {
	group := calm(t, 10, 3)
	c := group.leader().core
	beat := heartbeat{sentAt: 1, lease: c.cfg.Timing.Lease + 1}
	if c.lease.grantFor(beat) > c.cfg.Timing.Lease {
		t.Error("a member promised more than its own lease")
	}
}

func TestMembershipChangesAndSurvivesRestarts(t *testing.T) {
	group := calm(t, 11, 3)
	group.mustPropose()

	leader := group.leader()
	gone := group.nodes[leader.id%3]
	cc := raftpb.ConfChangeV2{Changes: []raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeRemoveNode, NodeID: gone.id}}}
	if err := leader.core.ProposeConfChange(leader.clock(), cc); err != nil {
		t.Fatal(err)
	}
	leader.flush()

	two := func(node *simNode) bool {
		cs, _ := node.core.Conf()
		return len(cs.Voters) == 2
	}
	other := group.nodes[(leader.id+1)%3]
	if !group.until(time.Second, func() bool { return two(leader) && two(other) }) {
		t.Fatal("the change was not applied")
	}

	gone.crash()
	group.mustPropose()
	for range 3 {
		for range 20 {
			group.mustPropose()
		}
		for _, node := range []*simNode{leader, other} {
			node.checkpoint()
			node.crash()
			node.start()
			if !two(node) {
				cs, at := node.core.Conf()
				t.Fatalf("after a restart the members are %v as of %d, want two members", cs.Voters, at)
			}
			if !group.until(3*time.Second, group.hasLeader) {
				t.Fatal("no member leads")
			}
		}
	}
	group.mustPropose()
}

func TestTimingValidation(t *testing.T) {
	bad := []Timing{
		{Tick: 20 * time.Millisecond, ElectionTicks: 10, Lease: 200 * time.Millisecond},
		{Tick: 20 * time.Millisecond, ElectionTicks: 10, Lease: 60 * time.Millisecond, Drift: 10 * time.Millisecond},
		{Tick: 20 * time.Millisecond, ElectionTicks: 2, Lease: 30 * time.Millisecond},
	}
	for _, timing := range bad {
		_, err := New(0, Config{ID: 1, Peers: []uint64{1}, Timing: timing, Log: &durabletest.MemLog{}, Logger: quiet})
		if !errors.Is(err, errTiming) {
			t.Errorf("New with %+v: got %v, want errTiming", timing, err)
		}
	}

	if err := (Timing{Tick: 50 * time.Millisecond}).WithDefaults().Validate(); err != nil {
		t.Error(err)
	}
}

func TestInvalidMessagesAreIgnored(t *testing.T) {
	group := calm(t, 12, 3)
	c := group.nodes[0].core
	before := c.state

	for _, msg := range []raftpb.Message{
		{Type: raftpb.MsgApp, From: 1, To: 1, Term: 99},
		{Type: raftpb.MsgApp, From: 0, To: 1, Term: 99},
		{Type: raftpb.MsgApp, From: 2, To: 3, Term: 99},
		{Type: raftpb.MsgProp, From: 2, To: 1, Entries: []raftpb.Entry{{Data: []byte("x")}}},
		{Type: raftpb.MsgSnap, From: 2, To: 1, Term: 99},
		{Type: raftpb.MsgHup, From: 2, To: 1},
		{Type: raftpb.MsgTransferLeader, From: 2, To: 1},
		{Type: 99, From: 2, To: 1, Term: 99},
	} {
		c.Step(group.nodes[0].clock(), msg)
		if c.state != before {
			t.Errorf("%v from %d changed the state to %+v, want it to stay %+v", msg.Type, msg.From, c.state, before)
		}
	}
}

func TestEventKindsHaveNames(t *testing.T) {
	for k := LeaderReady; k <= MayHaveLost; k++ {
		if s := k.String(); s == "?" || strings.TrimSpace(s) == "" {
			t.Errorf("kind %d has no name", k)
		}
	}
}

// TestHasAll checks that a member counts as complete only if nothing could have been acknowledged
// without it.
func TestHasAll(t *testing.T) {
	two := []transport.MemberID{1, 2}
	for _, test := range []struct {
		name   string
		st     Status
		opened uint64
		change bool // the last entry is a membership change
		want   bool
	}{
		{name: "two", st: Status{Voters: two, Term: 3, Applied: 4}, opened: 2, want: true},
		{name: "two, not all applied", st: Status{Voters: two, Term: 3, Applied: 2}, opened: 2, want: true},
		{name: "three", st: Status{Voters: []transport.MemberID{1, 2, 3}, Term: 3, Applied: 4}, opened: 2},
		{name: "two, which were others", st: Status{Voters: two, Term: 3, Applied: 4, ConfIndex: 2}, opened: 2},
		{name: "two, and soon others", st: Status{Voters: two, Term: 3, Applied: 3}, opened: 2, change: true},
		{name: "started again since", st: Status{Voters: two, Term: 3, Applied: 4}, opened: 3},
		{name: "behind a new leader", st: Status{Voters: two, Term: 4, Applied: 4}, opened: 2},
	} {
		log := &durabletest.MemLog{}
		entries := []raftpb.Entry{{Index: 1, Term: 1}, {Index: 2, Term: 2}, {Index: 3, Term: 3}, {Index: 4, Term: 3}}
		if test.change {
			entries[3].Type = raftpb.EntryConfChangeV2
		}
		if err := log.Append(wal.Batch{Entries: entries}); err != nil {
			t.Fatal(err)
		}

		if got, err := HasAllAcknowledged(&test.st, log, test.opened); err != nil || got != test.want {
			t.Errorf("%s: HasAllAcknowledged = %v, %v; want %v", test.name, got, err, test.want)
		}
	}
}
