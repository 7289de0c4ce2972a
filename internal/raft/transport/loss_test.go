//go:build integration

package transport

import (
	"net"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/network/link/linktest"
)

// TestLargePacketsAreLost checks that replication resumes, even when there are so many
// heartbeats that they also need large packets.
func TestLargePacketsAreLost(t *testing.T) {
	if !linktest.InNetwork(t) {
		return
	}
	for name, heartbeats := range map[string]int{"few heartbeats": 1, "many heartbeats": 40} {
		t.Run(name, func(t *testing.T) {
			defer linktest.Lose(t)
			a, b, _ := pair(t)
			reach(t, a, b, bulk)
			reach(t, b, a, raftpb.Message{Type: raftpb.MsgHeartbeatResp, From: 2, To: 1, Term: 1})
			beats := slices.Repeat([]raftpb.Message{{Type: raftpb.MsgHeartbeat, From: 1, To: 2, Term: 1, Context: make([]byte, 100)}}, heartbeats)
			// send acts as a leader until met returns true, and returns the elapsed time.
			send := func(met func(m raftpb.Message) bool) time.Duration {
				t.Helper()
				tick := time.NewTicker(20 * time.Millisecond)
				defer tick.Stop()
				began := time.Now()
				for time.Since(began) < time.Minute {
					a.group.Send(append(slices.Clone(beats), bulk))
					<-tick.C
					for len(b.received) > 0 {
						if met(<-b.received) {
							return time.Since(began)
						}
					}
				}
				t.Fatalf("it takes more than %v: %+v", time.Since(began), a.Links())
				return 0
			}
			entries := func(m raftpb.Message) bool { return m.Type == raftpb.MsgApp }
			linktest.Lose(t, "meta length > 1400")
			for len(b.received) > 0 {
				<-b.received
			}
			t.Logf("entries arrive after %v", send(entries))
			knows := func(code LinkCode) func(raftpb.Message) bool {
				return func(raftpb.Message) bool { links := a.Links(); return len(links) == 1 && links[0].Code == code }
			}
			t.Logf("it is known after %v", send(knows(LinkSmall)))
			linktest.Lose(t)
			t.Logf("it is over after %v", send(knows(LinkFine)))
			reach(t, a, b, bulk)
		})
	}
}

// TestOneWay checks that both ends notice a link that works in only one direction.
func TestOneWay(t *testing.T) {
	if !linktest.InNetwork(t) {
		return
	}
	defer linktest.Lose(t)
	a, b, c := pair(t)
	reach(t, a, b, beat)
	_, port, _ := net.SplitHostPort(c.addrs[1])
	_, other, _ := net.SplitHostPort(c.addrs[2])
	linktest.Lose(t, "tcp sport "+port, "tcp dport "+other) // everything that a sends
	eventually(t, func() bool { return a.Links()[0].Code == LinkSilent && b.Links()[0].Code == LinkSilent })
	linktest.Lose(t)
	eventually(t, func() bool { return a.Links()[0].Code == LinkFine && b.Links()[0].Code == LinkFine })
}
