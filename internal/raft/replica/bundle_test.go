package replica

import (
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// quickGroup takes over a calm group, and runs it with disks and a network that take no time.
type quickGroup struct {
	*sim
	lead     *simNode
	stalled  uint64         // gets no messages
	messages map[uint64]int // with entries, by receiver
	wake     int64          // the leader's last Output.Wake
}

func newQuickGroup(t *testing.T, members int) *quickGroup {
	s := calm(t, 1, members)
	s.run(500 * time.Millisecond)
	return &quickGroup{sim: s, lead: s.leader(), messages: make(map[uint64]int)}
}

// request proposes an entry after a pause, and reports whether it was applied without any waiting.
func (g *quickGroup) request(pause time.Duration) bool {
	g.now += int64(pause)
	if _, err := g.lead.core.Propose(g.lead.clock(), [][]byte{make([]byte, 8)}); err != nil {
		g.t.Fatal(err)
	}
	g.work(g.lead)
	return g.lead.core.applied == g.lead.core.last
}

func (g *quickGroup) work(n *simNode) {
	g.now += 100
	out := n.core.Take()
	if n == g.lead {
		g.wake = out.Wake
	}
	for i := range out.Appends {
		n.write(&out.Appends[i])
		n.core.AppendDone(n.clock(), &out.Appends[i])
	}
	for i := range out.Applies {
		n.core.ApplyDone(n.clock(), &out.Applies[i])
	}
	for _, m := range out.Messages {
		if len(m.Entries) > 0 {
			g.messages[m.To]++
		}
		if to := g.byID[m.To]; to.id != g.stalled {
			to.core.Step(to.clock(), m)
			g.work(to)
		}
	}
	if len(out.Appends)+len(out.Applies) > 0 {
		g.work(n)
	}
}

func (g *quickGroup) alarm() {
	if g.wake == 0 || g.wake > g.lead.clock()+stallTime {
		g.t.Fatalf("at %d the leader asks to be woken at %d", g.lead.clock(), g.wake)
	}
	g.now += stallTime + int64(alarmDelay)
	g.lead.core.Wake(g.lead.clock())
	g.work(g.lead)
}

func TestBundles(t *testing.T) {
	const requests = 20
	for _, tt := range []struct {
		name    string
		members int
		pause   time.Duration
		prompt  int // followers that get each entry by itself
	}{
		{"two", 2, 100 * time.Microsecond, 1},
		{"three", 3, 100 * time.Microsecond, 1},
		{"three, steadily", 3, 1500 * time.Microsecond, 1},
		{"five", 5, 100 * time.Microsecond, 2},
		{"three, now and then", 3, 4500 * time.Microsecond, 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			g := newQuickGroup(t, tt.members)
			for i := range requests {
				if !g.request(tt.pause) {
					t.Fatalf("request %d waits", i)
				}
			}
			if tt.prompt < tt.members-1 {
				g.alarm()
			}
			prompt := 0
			for id, n := range g.messages {
				if n == requests {
					prompt++
				} else if n > 3 {
					t.Errorf("member %d got %d messages", id, n)
				}
				if last := g.byID[id].log.LastIndex(); last != g.lead.core.last {
					t.Errorf("member %d has %d entries of %d", id, last, g.lead.core.last)
				}
			}
			if prompt != tt.prompt {
				t.Errorf("messages: %v, want %d for each of %d followers", g.messages, requests, tt.prompt)
			}
		})
	}
}

// TestQuickestFollowerStalls: one request waits for the bundle, and none after it.
func TestQuickestFollowerStalls(t *testing.T) {
	g := newQuickGroup(t, 3)
	for range 5 {
		g.request(0)
	}
	for id, n := range g.messages {
		if n == 5 {
			g.stalled = id
		}
	}
	g.request(0)
	g.alarm()
	if c := g.lead.core; c.applied != c.last {
		t.Fatalf("%d entries of %d are applied", c.applied, c.last)
	}
	for i := range 20 {
		if !g.request(time.Millisecond) {
			t.Fatalf("request %d waits", i)
		}
	}
}

func TestOneAcknowledgementForOneWrite(t *testing.T) {
	var c Core
	for _, m := range []Message{{Index: 1}, {Index: 2}, {Index: 3, Reject: true}, {Index: 4}, {Index: 3}, {Index: 5, Term: 1}} {
		m.Type = raftpb.MsgAppResp
		c.respond(m)
	}
	if got := c.out.Messages; len(got) != 5 || got[0].Index != 2 {
		t.Errorf("sent %v, want all but the first", got)
	}
}

// TestBundlesKeepInSync: a follower is not called behind for what the leader holds back from it.
func TestBundlesKeepInSync(t *testing.T) {
	g := newQuickGroup(t, 3)
	behind := func() (ids []uint64) {
		for _, p := range g.lead.core.Status(g.lead.clock()).Peers {
			if !p.InSync {
				ids = append(ids, uint64(p.ID))
			}
		}
		return ids
	}
	for i := range 200 {
		if g.request(time.Millisecond); len(behind()) > 0 {
			t.Fatalf("after request %d, %v are not in sync", i, behind())
		}
	}
	g.stalled = uint64(g.lead.core.Status(g.lead.clock()).Peers[0].ID)
	for range 120 { // it is still active after that
		g.request(time.Millisecond)
	}
	if ids := behind(); len(ids) != 1 || ids[0] != g.stalled {
		t.Errorf("%v are not in sync, want %d", ids, g.stalled)
	}
}
