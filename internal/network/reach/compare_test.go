package reach

import (
	"testing"
)

// The addresses of the tests: three nodes, a gateway and two clients.
const (
	nodeA ID = iota + 1
	nodeB
	nodeC
	gateway
	client1
	client2
)

// seen returns an eligible member that has a link and reaches the given addresses.
func seen(node uint64, own ID, answer Answer, reached ...ID) Member {
	return Member{
		Node:     node,
		Eligible: true,
		Known:    true,
		View:     View{Up: true, Answer: answer, Own: []ID{own}, Reached: reached},
	}
}

func (m Member) unable() Member {
	m.Eligible = false
	return m
}

func (m Member) partial() Member {
	m.Partial = true
	return m
}

func (m Member) down() Member {
	m.View.Up = false
	m.View.Reached = nil
	return m
}

func (m Member) with(p Paths) Member {
	m.View.Paths = p
	return m
}

// TestCompare makes node 1 the leader and compares it with the other nodes.
func TestCompare(t *testing.T) {
	sound := Leader{
		Up:      true,
		Settled: true,
		Clients: ClientsHeard,
		Own:     []ID{nodeA},
		Reached: []ID{nodeB, nodeC, gateway, client1},
	}
	with := func(change func(*Leader)) Leader {
		leader := sound
		change(&leader)
		return leader
	}
	cut := with(func(l *Leader) {
		l.Clients = ClientsSilent
		l.Reached = nil
		l.Lost = []ID{nodeB, nodeC, gateway, client1}
	})
	idle := with(func(l *Leader) { l.Clients = NoClients })

	second := seen(2, nodeB, Answered, nodeA, nodeC, gateway, client1)
	third := seen(3, nodeC, Answered, nodeA, nodeB, gateway, client1)
	secondCut := seen(2, nodeB, Silent)
	thirdCut := seen(3, nodeC, Silent)

	for _, tt := range []struct {
		name   string
		leader Leader
		others []Member
		to     uint64
		why    Reason
	}{
		{"all is well", sound, []Member{second, third}, 0, Stay},
		{"all is well, no client is there", idle, []Member{second, third}, 0, Stay},
		{"no carrier", with(func(l *Leader) { l.Up = false }), []Member{second, third}, 2, NoCarrier},
		{
			"no carrier, and a client was heard a moment ago",
			with(func(l *Leader) { l.Up = false }),
			[]Member{second},
			2,
			NoCarrier,
		},
		{"no carrier anywhere", with(func(l *Leader) { l.Up = false }), []Member{second.down(), third.down()}, 0, Stay},
		{
			"no carrier, one of the others is cut off",
			with(func(l *Leader) { l.Up = false }),
			[]Member{secondCut, third},
			3,
			NoCarrier,
		},
		{
			"no carrier, the other is not in sync",
			with(func(l *Leader) { l.Up = false }),
			[]Member{second.unable()},
			0,
			Stay,
		},
		{"the port is taken", with(func(l *Leader) { l.CannotServe = true }), []Member{second, third}, 2, CannotServe},
		{
			"the port is taken everywhere",
			with(func(l *Leader) { l.CannotServe = true }),
			[]Member{second.unable(), third.unable()},
			0,
			Stay,
		},

		{
			"the leader is cut off",
			cut,
			[]Member{seen(2, nodeB, Silent, nodeC, gateway, client1), seen(3, nodeC, Silent, nodeB, gateway, client1)},
			2,
			CutOff,
		},
		{"the leader is cut off, clients have not had the time to say so", with(func(l *Leader) {
			*l = cut
			l.Clients = ClientsAsked
		}),
			[]Member{seen(2, nodeB, Silent, nodeC, gateway)}, 0, Stay},
		{"the leader does not reach the others, but clients reach it", with(func(l *Leader) {
			*l = cut
			l.Clients = ClientsHeard
		}),
			[]Member{seen(2, nodeB, Silent, nodeC, gateway)}, 0, Stay},
		{"the leader is cut off, two nodes and a gateway", with(func(l *Leader) {
			*l = cut
			l.Lost = []ID{nodeB, gateway}
		}),
			[]Member{seen(2, nodeB, Silent, gateway)}, 2, CutOff},
		{"the leader is cut off, the one that sees it is not able", cut,
			[]Member{seen(2, nodeB, Silent, nodeC, gateway, client1).unable(), secondCut}, 0, Stay},
		{"an address that must answer is lost, and a client is heard", with(func(l *Leader) {
			l.Required = []ID{gateway}
			l.Reached = []ID{nodeB, client1}
			l.Lost = []ID{gateway}
		}),
			[]Member{seen(2, nodeB, Answered, nodeA, gateway)}, 2, CutOff},
		{"an address that must answer is lost to all", with(func(l *Leader) {
			l.Required = []ID{gateway}
			l.Reached = []ID{nodeB, client1}
			l.Lost = []ID{gateway}
		}),
			[]Member{seen(2, nodeB, Answered, nodeA, client1)}, 0, Stay},
		{
			"one of several networks is lost, and a client is heard in another",
			with(func(l *Leader) { l.Partial = true }),
			[]Member{second.partial(), third},
			3,
			Incomplete,
		},
		{
			"one of several networks is lost to all",
			with(func(l *Leader) { l.Partial = true }),
			[]Member{second.partial(), third.partial()},
			0,
			Stay,
		},
		{"all nodes are isolated because the switch is dead", cut, []Member{secondCut, thirdCut}, 0, Stay},

		{"a follower is cut off", with(func(l *Leader) {
			l.Clients = NoClients
			l.Reached = []ID{nodeB, gateway, client1}
			l.Lost = []ID{nodeC}
		}),
			[]Member{seen(2, nodeB, Answered, nodeA, gateway, client1), thirdCut}, 0, Stay},
		{"the only follower is cut off", with(func(l *Leader) {
			l.Clients = ClientsSilent
			l.Reached = []ID{gateway}
			l.Lost = []ID{nodeB, client1}
		}),
			[]Member{secondCut}, 0, Stay},
		{"two nodes lose contact, with no third node to ask", with(func(l *Leader) {
			l.Clients = ClientsSilent
			l.Reached = nil
			l.Lost = []ID{nodeB}
		}),
			[]Member{seen(2, nodeB, Silent, nodeB)}, 0, Stay},
		{"a follower reaches another client than the leader", with(func(l *Leader) {
			l.Clients = NoClients
			l.Reached = []ID{gateway, client1}
			l.Lost = []ID{client2}
		}),
			[]Member{seen(2, nodeB, Answered, nodeA, gateway, client2)}, 0, Stay},
		{"a follower still reaches what the leader is not sure of", with(func(l *Leader) {
			l.Clients = NoClients
			l.Reached = nil
			l.Doubtful = []ID{nodeB, gateway}
		}),
			[]Member{seen(2, nodeB, Silent, gateway)}, 0, Stay},

		{
			"a firewall on the leader",
			with(func(l *Leader) { l.Clients = ClientsSilent }),
			[]Member{seen(2, nodeB, Silent, nodeA, nodeC, gateway), seen(3, nodeC, Silent, nodeA, nodeB, gateway)},
			2,
			Unresponsive,
		},
		{
			"a firewall on the leader, and no client",
			idle,
			[]Member{seen(2, nodeB, Silent, nodeA, nodeC, gateway), seen(3, nodeC, Silent, nodeA, nodeB, gateway)},
			2,
			Unresponsive,
		},
		{
			"a firewall on the leader, two nodes",
			with(func(l *Leader) { l.Clients = ClientsSilent }),
			[]Member{seen(2, nodeB, Silent, nodeA, gateway)},
			2,
			Unresponsive,
		},
		{"a firewall on the follower, two nodes", idle, []Member{seen(2, nodeB, Silent, nodeA, gateway)}, 0, Stay},
		{"a firewall on one of two followers", with(func(l *Leader) { l.Clients = ClientsSilent }),
			[]Member{seen(2, nodeB, Silent, nodeA, nodeC, gateway), third}, 0, Stay},
		{"the leader has just begun", with(func(l *Leader) {
			l.Clients = ClientsSilent
			l.Settled = false
		}),
			[]Member{seen(2, nodeB, Silent, nodeA, gateway)}, 0, Stay},
		{
			"a firewall that lets only nodes in",
			with(func(l *Leader) { l.Clients = ClientsBlocked }),
			[]Member{secondCut, third},
			3,
			Blocked,
		},
		{
			"large packets are lost",
			with(func(l *Leader) { l.Paths.Near = PathLargeLost }),
			[]Member{second, third.with(Paths{Near: PathClear})},
			3,
			BrokenPath,
		},
		{
			"large packets are lost for all",
			with(func(l *Leader) { l.Paths.Near = PathLargeLost }),
			[]Member{second, third},
			0,
			Stay,
		},
		{
			"only the leader has jumbo frames",
			with(func(l *Leader) { l.Paths = Paths{Near: PathNarrow, Jumbo: true} }),
			[]Member{second.with(Paths{Near: PathClear})},
			0,
			Stay,
		},
		{"clients ignore the leader's pings", sound, []Member{second.with(Paths{Near: PathClear})}, 0, Stay},
		{
			"a route is lost",
			with(func(l *Leader) { l.Paths = Paths{Near: PathClear, Far: PathNoRoute} }),
			[]Member{second.with(Paths{Far: PathClear}), third.with(Paths{Near: PathClear, Far: PathClear})},
			3,
			BrokenPath,
		},
		{"a member that reports nothing", cut, []Member{{Node: 2, Eligible: true}}, 0, Stay},
	} {
		t.Run(tt.name, func(t *testing.T) {
			better, why := Compare(&tt.leader, tt.others)
			var to uint64
			if len(better) > 0 {
				to = better[0]
			}
			if to != tt.to || why != tt.why {
				t.Errorf("to %d, reason %d; want %d, %d", to, why, tt.to, tt.why)
			}
		})
	}
}
