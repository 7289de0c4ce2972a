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
	s := newSim(t, seed, n)
	if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
		t.Fatal("no member leads")
	}
	s.run(200 * time.Millisecond)
	return s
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
			s := newSim(t, 1, tt.members)
			if tt.behind {
				for _, kept := range s.nodes[tt.gone:] {
					for _, o := range s.nodes {
						s.cut[[2]uint64{kept.id, o.id}], s.cut[[2]uint64{o.id, kept.id}] = true, true
					}
				}
			}
			if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
				t.Fatal("no member leads")
			}
			s.mustPropose()
			s.run(200 * time.Millisecond)
			clear(s.cut)
			for i, n := range s.nodes {
				n.crash()
				if i < tt.gone {
					n.wipe()
				}
			}
			for _, n := range s.nodes {
				n.start()
			}
			if goes := s.until(5*time.Second, func() bool { return s.leader() != nil }); goes != tt.goes {
				t.Fatalf("a member leads: %v", goes)
			}
			for _, n := range s.nodes[:tt.gone] {
				// The member has promised nothing without its files, so they are still valid if
				// they reappear.
				if st := n.core.Status(n.clock()); !tt.goes && st.Role != RoleBlank {
					t.Errorf("node %d takes part: %+v", n.id, st)
				}
			}
			if tt.goes {
				s.mustPropose()
			}
		})
	}
}

// TestDisksGoneOneByOne wipes the two disks that hold an entry, the second before the first has
// recovered the entry. The third member, which never had the entry, is not enough.
func TestDisksGoneOneByOne(t *testing.T) {
	s := newSim(t, 1, 3)
	cut := func(third bool) {
		clear(s.cut)
		for _, o := range []uint64{1, 2} {
			s.cut[[2]uint64{3, o}], s.cut[[2]uint64{o, 3}] = third, third
		}
	}
	cut(true)
	if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
		t.Fatal("no member leads")
	}
	s.mustPropose()
	first, second := s.byID[1], s.byID[2]
	// The first member probes all others, and receives nothing but their replies.
	cut(false)
	second.crash()
	first.wipe()
	first.start()
	second.start()
	if !s.until(5*time.Second, func() bool { return first.core.rawNode != nil }) {
		t.Fatal("the first does not take part")
	}
	if st := first.core.Status(first.clock()); st.Last != 0 || !st.Recovering {
		t.Fatalf("the first has an entry already: %+v", st)
	}
	second.crash()
	log := second.log
	meta := second.meta
	sm := second.sm
	second.wipe()
	second.start()
	if s.until(5*time.Second, func() bool { return s.leader() != nil }) {
		t.Fatalf("node %d leads without the entry", s.leader().id)
	}
	// The second member's files reappear. It has not participated without them.
	if st := second.core.Status(second.clock()); st.Role != RoleBlank {
		t.Fatalf("the second takes part while the first has not got back its data: %+v", st)
	}
	second.crash()
	second.log = log
	second.meta = meta
	second.sm = sm
	second.start()
	if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
		t.Fatal("no member leads with the files that were found")
	}
	s.mustPropose()
	if !s.until(5*time.Second, func() bool { return !first.core.Status(first.clock()).Recovering }) {
		t.Fatal("the first does not get back its data")
	}
}

func TestFailoverTimes(t *testing.T) {
	const worst = 450 * time.Millisecond
	for _, detected := range []bool{false, true} {
		var sum, most time.Duration
		const rounds = 40
		for seed := range uint64(rounds) {
			s := calm(t, seed, 3)
			l := s.leader()
			began := s.now
			l.core = nil
			l.life = l.life + 1
			for _, o := range s.nodes {
				if o != l && detected {
					o.core.PeerGone(o.clock(), l.id)
					o.flush()
				}
			}
			if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
				t.Fatal("no member takes over")
			}
			d := time.Duration(s.now - began)
			sum, most = sum+d, max(most, d)
		}
		t.Logf("death detected %v: mean %v, worst %v", detected, (sum / rounds).Round(time.Millisecond), most)
		if (detected && most > 300*time.Millisecond) || most > 2*worst {
			t.Errorf("worst failover with detection %v takes %v", detected, most)
		}
	}
}

func TestTransferNeedsNoWait(t *testing.T) {
	s := calm(t, 3, 3)
	s.steady = true
	for range 100 {
		l := s.leader()
		began := s.now
		to, err := l.core.TransferLeader(l.clock(), 0, "")
		if err != nil {
			t.Fatal(err)
		}
		l.flush()
		if _, err := l.core.Propose(l.clock(), [][]byte{{1}}); err == nil {
			t.Error("a leader that hands over takes proposals")
		}
		if !s.until(time.Second, func() bool { n := s.leader(); return n != nil && n != l }) {
			t.Fatal("nobody took over")
		}
		if d := time.Duration(s.now - began); s.leader().id != to || d > 40*time.Millisecond {
			t.Errorf("%d took over from %d after %v, expected %d", s.leader().id, l.id, d, to)
		}
		s.run(300 * time.Millisecond)
		s.mustPropose()
	}
}

func TestTransferThatFailsEndsTheTerm(t *testing.T) {
	s := calm(t, 4, 3)
	l := s.leader()
	term := l.core.state.term
	to, err := l.core.TransferLeader(l.clock(), 0, "")
	if err != nil {
		t.Fatal(err)
	}
	// The successor never learns of the transfer.
	s.isolate2(to)
	l.core.Take()
	s.until(time.Second, func() bool {
		if s.leader() == l && l.core.state.term == term {
			t.Fatal("the lease came back in the term in which it was released")
		}
		return s.leader() != nil
	})
	if s.leader() == nil {
		t.Fatal("no member leads after a transfer that failed")
	}
	if _, err := l.core.Transferring(); !errors.Is(err, ErrNotTakenOver) {
		t.Errorf("the transfer ended with %v", err)
	}
}

func (s *sim) isolate2(id uint64) {
	for _, o := range s.nodes {
		s.cut[[2]uint64{id, o.id}], s.cut[[2]uint64{o.id, id}] = true, true
	}
}

// A long-delayed MsgTimeoutNow must not trigger a campaign.
func TestLateTimeoutNowIsDropped(t *testing.T) {
	s := calm(t, 5, 3)
	l := s.leader()
	f := s.nodes[l.id%3]
	for _, m := range []raftpb.Message{
		{Type: raftpb.MsgTimeoutNow, From: l.id, To: f.id, Term: l.core.state.term - 1},
		{Type: raftpb.MsgTimeoutNow, From: 6 - l.id - f.id, To: f.id, Term: l.core.state.term},
	} {
		f.core.Step(f.clock(), m)
		f.flush()
		if got := f.core.state; got.lead != l.id || got.term != l.core.state.term {
			t.Errorf("after a late MsgTimeoutNow of %d in term %d the state is %+v", m.From, m.Term, got)
		}
	}
}

func TestLeaseLapsesAndReturnsWithinATerm(t *testing.T) {
	s := calm(t, 6, 3)
	l := s.leader()
	term := l.core.state.term
	s.isolate2(l.id)
	if !s.until(200*time.Millisecond, func() bool { return s.leader() == nil }) {
		t.Fatal("a leader that is cut off serves on")
	}
	clear(s.cut)
	if !s.until(200*time.Millisecond, func() bool { return s.leader() == l }) || l.core.state.term != term {
		t.Fatalf("the lease did not come back in term %d", term)
	}
	// flush consumes the events, so check the state that produces them.
	if !l.core.lease.ready || l.core.lease.lapsed {
		t.Error("LeaseRegained was not sent")
	}
}

func TestEventsOfOneLeadership(t *testing.T) {
	s := calm(t, 7, 3)
	l := s.leader()
	c := l.core
	last := c.lease.end
	c.Tick(last + 1)
	c.stepDown()
	var kinds []EventKind
	for _, e := range c.Take().Events {
		if e.Kind != LeaderChanged {
			kinds = append(kinds, e.Kind)
		}
	}
	if len(kinds) != 2 || kinds[0] != LeaseLapsed || kinds[1] != LeaderLost {
		t.Errorf("events are %v", kinds)
	}
}

func TestPromiseKeepsOthersOut(t *testing.T) {
	s := calm(t, 8, 3)
	l := s.leader()
	f, o := s.nodes[l.id%3], s.nodes[(l.id+1)%3]
	vote := raftpb.Message{Type: raftpb.MsgVote, From: o.id, To: f.id, Term: f.core.state.term + 1, Index: f.core.last, LogTerm: f.core.state.term}
	f.core.Step(f.clock(), vote)
	if f.core.state.term != l.core.state.term {
		t.Fatal("a promised follower hears a candidate")
	}
	// The request is processed once the promise has expired without further contact from the
	// leader.
	f.core.Take()
	f.core.Tick(f.core.lease.promisedUntil)
	if f.core.state.term != vote.Term {
		t.Error("a deferred vote request was not heard after the promise")
	}
}

func TestStartedReplicaWaitsOneLease(t *testing.T) {
	s := calm(t, 9, 3)
	l := s.leader()
	f, o := s.nodes[l.id%3], s.nodes[(l.id+1)%3]
	f.crash()
	f.start()
	began := f.clock()
	f.core.Step(began, raftpb.Message{Type: raftpb.MsgVote, From: o.id, To: f.id, Term: f.core.state.term + 1, Index: 1 << 20, LogTerm: 1 << 20})
	if f.core.state.term != l.core.state.term {
		t.Error("a replica votes right after its start, although it may have promised not to")
	}
}

func TestPromiseIsBoundedByOwnLease(t *testing.T) {
	s := calm(t, 10, 3)
	c := s.leader().core
	ctx := heartbeat{sent: 1, lease: uint64(c.cfg.Timing.Lease) + 1}.encode()
	if _, ok := c.lease.promised(ctx); ok {
		t.Error("promises more than its own lease")
	}
}

func TestMembershipChangesAndSurvivesRestarts(t *testing.T) {
	s := calm(t, 11, 3)
	s.mustPropose()
	l := s.leader()
	gone := s.nodes[l.id%3]
	cc := raftpb.ConfChangeV2{Changes: []raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeRemoveNode, NodeID: gone.id}}}
	if err := l.core.ProposeConfChange(l.clock(), cc); err != nil {
		t.Fatal(err)
	}
	l.flush()
	two := func(n *simNode) bool {
		cs, _ := n.core.Conf()
		return len(cs.Voters) == 2
	}
	other := s.nodes[(l.id+1)%3]
	if !s.until(time.Second, func() bool { return two(l) && two(other) }) {
		t.Fatal("the change was not applied")
	}
	gone.crash()
	s.mustPropose()
	for range 3 {
		for range 20 {
			s.mustPropose()
		}
		for _, n := range []*simNode{l, other} {
			n.checkpoint()
			n.crash()
			n.start()
			if !two(n) {
				cs, at := n.core.Conf()
				t.Fatalf("after a restart the members are %v as of %d", cs.Voters, at)
			}
			if !s.until(3*time.Second, func() bool { return s.leader() != nil }) {
				t.Fatal("no member leads")
			}
		}
	}
	s.mustPropose()
}

func TestTimingValidation(t *testing.T) {
	bad := []Timing{
		{Tick: 20 * time.Millisecond, ElectionTicks: 10, Lease: 200 * time.Millisecond},
		{Tick: 20 * time.Millisecond, ElectionTicks: 10, Lease: 60 * time.Millisecond, Drift: 10 * time.Millisecond},
		{Tick: 20 * time.Millisecond, ElectionTicks: 2, Lease: 30 * time.Millisecond},
	}
	for _, timing := range bad {
		if _, err := New(0, Config{ID: 1, Peers: []uint64{1}, Timing: timing, Log: &durabletest.MemLog{}, Logger: quiet}); !errors.Is(err, errTiming) {
			t.Errorf("%+v: %v", timing, err)
		}
	}
	if err := (Timing{Tick: 50 * time.Millisecond}).WithDefaults().Validate(); err != nil {
		t.Error(err)
	}
}

func TestInvalidMessagesAreIgnored(t *testing.T) {
	s := calm(t, 12, 3)
	c := s.nodes[0].core
	before := c.state
	for _, m := range []raftpb.Message{
		{Type: raftpb.MsgApp, From: 1, To: 1, Term: 99},
		{Type: raftpb.MsgApp, From: 0, To: 1, Term: 99},
		{Type: raftpb.MsgApp, From: 2, To: 3, Term: 99},
		{Type: raftpb.MsgProp, From: 2, To: 1, Entries: []raftpb.Entry{{Data: []byte("x")}}},
		{Type: raftpb.MsgSnap, From: 2, To: 1, Term: 99},
		{Type: raftpb.MsgHup, From: 2, To: 1},
		{Type: raftpb.MsgTransferLeader, From: 2, To: 1},
		{Type: 99, From: 2, To: 1, Term: 99},
	} {
		c.Step(s.nodes[0].clock(), m)
		if c.state != before {
			t.Errorf("%v from %d changed the state to %+v", m.Type, m.From, c.state)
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
		if got, err := HasAll(&test.st, log, test.opened); err != nil || got != test.want {
			t.Errorf("%s: %v, %v", test.name, got, err)
		}
	}
}
