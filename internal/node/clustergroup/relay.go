package clustergroup

import (
	"context"
	"net"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/network/link"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
)

// One broken link must not keep a node from the cluster's log permanently, as it would if it led to
// the leader. The group's messages therefore pass through a third node while there is no direct
// connection. The volumes' messages do not, because the third node may be a witness on a thin link.

const (
	// relayAfter is how long a direct connection must be missing before a relay is tried.
	relayAfter = 500 * time.Millisecond
	// Most nodes without a connection are down, and each attempt costs the relay a handshake.
	minRelayRedial = time.Second
	maxRelayRedial = 4 * time.Second
)

// groupLink connects the group to the other nodes. Its groups are filled in after the replica is
// created, because joining a transport requires the replica. That is safe because the replica sends
// nothing before it is started.
type groupLink struct {
	direct, relayed           *transport.Transport
	directGroup, relayedGroup *transport.Group
}

// isRelayed reports whether the messages for a node go through a relay.
func (l *groupLink) isRelayed(node uint64) bool {
	return !l.direct.Connected(node) && l.relayed.Connected(node)
}

// Send implements replica.Transport.
func (l *groupLink) Send(msgs []raftpb.Message) {
	direct := msgs[:0]
	for i := range msgs {
		if l.isRelayed(transport.MemberID(msgs[i].To).Node()) {
			l.relayedGroup.Send(msgs[i : i+1])
		} else {
			direct = append(direct, msgs[i])
		}
	}
	l.directGroup.Send(direct)
}

// OpenSnapshot implements replica.Transport.
func (l *groupLink) OpenSnapshot(ctx context.Context, to transport.MemberID) (transport.Stream, error) {
	if l.isRelayed(to.Node()) {
		return l.relayedGroup.OpenSnapshot(ctx, to)
	}
	return l.directGroup.OpenSnapshot(ctx, to)
}

// leave stops the delivery of messages.
func (l *groupLink) leave() {
	if l.directGroup != nil {
		l.directGroup.Leave()
		l.relayedGroup.Leave()
	}
}

// RelayedTransport returns the transport that carries the group's messages through third nodes, for
// Join. listener accepts link.ProtoRelayedRaft, and dial connects to a node that way. The caller
// must give it the same peers as the direct transport, and close it.
func (g *Member) RelayedTransport(
	listener net.Listener, dial func(ctx context.Context, node uint64) (*link.Conn, error),
) (*transport.Transport, error) {
	dialWhenNeeded := func(ctx context.Context, node uint64, _ string) (*link.Conn, error) {
		needed := func() bool {
			nodes := g.needRelay.Load()
			return nodes != nil && slices.Contains(*nodes, node)
		}
		if err := g.needRelayChanges.Until(ctx, needed); err != nil {
			return nil, err
		}
		return dial(ctx, node)
	}

	return transport.New(transport.Config{
		ID:        g.cfg.Identity.Node,
		Dial:      dialWhenNeeded,
		Relayed:   true,
		Pace:      g.pace,
		Logger:    g.cfg.Log.With("through", "another node"),
		RedialMin: minRelayRedial,
		RedialMax: maxRelayRedial,
	}, listener)
}

// chooseRelayed decides to which nodes a relayed connection is opened. Followers send nothing to
// each other, so they need one only to their leader. peers.Peers.WatchLinks closes it again.
func (g *Member) chooseRelayed(raft *core.Status) {
	state := g.State()
	var nodes []uint64
	for i := range state.Nodes {
		node := state.Nodes[i].Number
		exchangesMessages := raft.Role == core.RoleLeader || raft.Leader == 0 || raft.Leader.Node() == node
		absent := node != g.cfg.Identity.Node && g.link.direct.AbsentFor(node) >= relayAfter
		if exchangesMessages && absent {
			nodes = append(nodes, node)
		}
	}

	// A node that is too far behind may not know the version, but it knows what the others support.
	const relayAndTwoEnds = 3
	tooOld := func(node cluster.Node) bool { return node.MaxVersion < clusterversion.RelayedClusterLog }
	if len(state.Nodes) < relayAndTwoEnds || slices.ContainsFunc(state.Nodes, tooOld) {
		nodes = nil
	}

	before := g.needRelay.Swap(&nodes)
	if before == nil || !slices.Equal(*before, nodes) {
		g.needRelayChanges.Signal()
	}
}
