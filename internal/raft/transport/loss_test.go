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
	for name, tt := range map[string]struct {
		heartbeats int
		split      bool
	}{
		"few heartbeats":  {heartbeats: 1},
		"many heartbeats": {heartbeats: 40},
		"split frames":    {heartbeats: 1, split: true},
	} {
		t.Run(name, func(t *testing.T) {
			defer linktest.Lose(t)
			first, second, _ := pair(t)
			reach(t, first, second, bulk)
			reach(t, second, first, raftpb.Message{Type: raftpb.MsgHeartbeatResp, From: 2, To: 1, Term: 1})

			appended := bulk
			if tt.split {
				appended.Entries = []raftpb.Entry{{Index: 1, Term: 1, Data: make([]byte, minSplitBytes)}}
				first.busyBytes = minSplitBytes
				first.AllowSplitting()
				for second.peer(1).side.Load() == nil {
					first.group.Send([]raftpb.Message{appended})
					second.next(t)
				}
			}

			beats := slices.Repeat([]raftpb.Message{
				{Type: raftpb.MsgHeartbeat, From: 1, To: 2, Term: 1, Context: make([]byte, 100)},
			}, tt.heartbeats)
			// send acts as a leader until met returns true, and returns the elapsed time.
			send := func(met func(msg raftpb.Message) bool) time.Duration {
				t.Helper()
				tick := time.NewTicker(20 * time.Millisecond)
				defer tick.Stop()
				began := time.Now()
				for time.Since(began) < time.Minute {
					first.group.Send(append(slices.Clone(beats), appended))
					<-tick.C
					for len(second.received) > 0 {
						if met(<-second.received) {
							return time.Since(began)
						}
					}
				}
				t.Fatalf("the awaited message or link state has not come after %v; the links are %+v",
					time.Since(began), first.Links())
				return 0
			}

			entries := func(msg raftpb.Message) bool { return msg.Type == raftpb.MsgApp }
			linktest.Lose(t, "meta length > 1400")
			for len(second.received) > 0 {
				<-second.received
			}
			t.Logf("entries arrive after %v", send(entries))

			knows := func(code LinkCode) func(raftpb.Message) bool {
				return func(raftpb.Message) bool {
					links := first.Links()
					return len(links) == 1 && links[0].Code == code
				}
			}
			t.Logf("it is known after %v", send(knows(LinkSmall)))

			linktest.Lose(t)
			t.Logf("it is over after %v", send(knows(LinkFine)))
			reach(t, first, second, bulk)
		})
	}
}

// TestOneWay checks that both ends notice a link that works in only one direction.
func TestOneWay(t *testing.T) {
	if !linktest.InNetwork(t) {
		return
	}
	defer linktest.Lose(t)
	first, second, nodes := pair(t)
	reach(t, first, second, beat)

	_, port, _ := net.SplitHostPort(nodes.addrs[1])
	_, other, _ := net.SplitHostPort(nodes.addrs[2])
	linktest.Lose(t, "tcp sport "+port, "tcp dport "+other) // everything that a sends
	eventually(t, func() bool { return first.Links()[0].Code == LinkSilent && second.Links()[0].Code == LinkSilent })

	linktest.Lose(t)
	eventually(t, func() bool { return first.Links()[0].Code == LinkFine && second.Links()[0].Code == LinkFine })
}
