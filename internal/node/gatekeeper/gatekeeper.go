// Package gatekeeper admits only recorded certificates at a node's port. It checks them in the
// handshake, with each request, and for as long as their connections are open.
//
// This node's records may be behind, and only another node can bring them up to date. A node that
// is too new for them is therefore admitted once a known node has named it; see package raftpeers.
package gatekeeper

import (
	"context"
	"net"
	"net/http"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/raftpeers"
)

// recordTimeout is how long a connection waits for the record of its certificate, which another
// node may have issued a moment ago.
const recordTimeout = time.Second

// Config configures a Gatekeeper.
type Config struct {
	Cluster   *clustergroup.Member
	RaftPeers *raftpeers.List
	Clock     clock.Clock
}

// Gatekeeper judges the certificates at one node's port. It is safe for concurrent use.
type Gatekeeper struct {
	cfg Config
	ctx context.Context
}

// New returns a Gatekeeper whose waits end with ctx.
func New(ctx context.Context, cfg Config) *Gatekeeper { return &Gatekeeper{cfg: cfg, ctx: ctx} }

// standing reports whether a peer's certificate is recorded, refused or still unknown. A node that
// the cluster state does not know yet is judged by what other nodes have reported about it.
func (g *Gatekeeper) standing(peer identity.Peer) cluster.Standing {
	// Nodes keep their connections past the expiry, so that a step of a clock stops no volume.
	isNode := peer.Kind == identity.KindNode
	expired := !isNode && g.cfg.Clock.Now().After(peer.Expires)
	if expired || g.cfg.Cluster.Refuses(peer) {
		return cluster.StandingRefused
	}

	standing := g.cfg.Cluster.State().StandingOf(peer)
	if isNode && standing == cluster.StandingUnknown {
		return g.cfg.RaftPeers.Standing(peer)
	}
	return standing
}

// awaitRecord reports whether a certificate is accepted. It waits briefly for a missing record.
func (g *Gatekeeper) awaitRecord(peer identity.Peer) bool {
	ctx, cancel := context.WithTimeout(g.ctx, recordTimeout)
	defer cancel()

	var standing cluster.Standing
	_ = g.cfg.Cluster.Changes.Until(ctx, func() bool { // a timeout leaves it unknown
		standing = g.standing(peer)
		return standing != cluster.StandingUnknown
	})
	return standing == cluster.StandingRecorded
}

// FailsHandshake implements identity.Credentials.Revoked. An unknown node passes, and is judged
// afterward by g.admit, because a new node would take a failed handshake for its removal.
func (g *Gatekeeper) FailsHandshake(peer identity.Peer) bool {
	if peer.Kind == identity.KindNode {
		return g.standing(peer) == cluster.StandingRefused
	}
	return !g.awaitRecord(peer)
}

// ProtocolRights maps each protocol on the node's port to the right that it requires.
var ProtocolRights = map[string]right.Right{
	link.ProtoRaft:        right.Vote,
	link.ProtoNFS:         right.Forward,
	link.ProtoRelay:       right.Vote,
	link.ProtoRelayedRaft: right.Vote,
	link.ProtoAPI:         right.Status,
}

// Authorize returns an error if the holder of a certificate may not use a protocol.
func (g *Gatekeeper) Authorize(peer identity.Peer, proto string) error {
	if err := g.admit(peer, proto); err != nil {
		return err
	}

	// A mirror sends its changes through the API, although it may not query the status.
	party := g.cfg.Cluster.State().PartyOf(peer)
	if proto == link.ProtoAPI && party.CheckRight(right.Mirror) == nil {
		return nil
	}
	return party.CheckRight(ProtocolRights[proto])
}

// Caller identifies the API client on a connection to the node's port.
func (g *Gatekeeper) Caller(conn net.Conn) apiserver.Caller {
	linkConn, ok := conn.(*link.Conn)
	if !ok {
		return apiserver.Caller{Name: "unknown"}
	}

	peer := linkConn.Peer()
	party := g.cfg.Cluster.State().PartyOf(peer)
	caller := apiserver.Caller{Name: peer.String(), Node: peer.Node, Party: party, Certificate: peer}
	if peer.Kind == identity.KindNode {
		caller.Credential.Nodes[0] = peer.Node
	} else {
		caller.Credential.Serial = peer.Serial
	}
	if peer.Kind == identity.KindAdmin || peer.Kind == identity.KindReader {
		caller.Serial = peer.Serial
	}
	if peer.Kind == identity.KindMirror {
		caller.Mirror = peer.Name
	}
	return caller
}

// admit returns an error if a connection must be closed after its handshake.
func (g *Gatekeeper) admit(peer identity.Peer, proto string) error {
	unknownNode := peer.Kind == identity.KindNode && g.standing(peer) == cluster.StandingUnknown
	switch {
	case unknownNode && proto == link.ProtoRaft:
		return nil // the transport refuses it, which makes this node ask for newcomers
	case unknownNode && proto == link.ProtoAPI && !g.hasClusterState():
		return nil // checkRequest allows only this node's status
	case g.awaitRecord(peer):
		return nil
	default:
		return errNotRecorded(peer)
	}
}

// hasClusterState reports whether this node has received any of the cluster's state yet.
func (g *Gatekeeper) hasClusterState() bool { return g.cfg.Cluster.State().ID != "" }

// Evicts reports whether a peer's open connections must be closed.
func (g *Gatekeeper) Evicts(peer identity.Peer) bool {
	return peer.Kind != identity.KindUnauthenticated && g.standing(peer) != cluster.StandingRecorded
}

// Guard returns routes that check the caller's certificate again for each request.
func (g *Gatekeeper) Guard(routes []apiserver.Route) []apiserver.Route {
	var guarded []apiserver.Route
	for _, route := range routes {
		serve := func(w http.ResponseWriter, r *http.Request) {
			if err := g.checkRequest(r.Context(), route.Operation); err != nil {
				apiserver.Answer(w, nil, err)
				return
			}
			route.Serve(w, r)
		}
		guarded = append(guarded, apiserver.Route{Operation: route.Operation, Serve: serve})
	}
	return guarded
}

// checkRequest returns an error if the caller's certificate is not accepted at present.
func (g *Gatekeeper) checkRequest(ctx context.Context, operation *api.Operation) error {
	peer := apiserver.CallerOf(ctx).Certificate

	// The state's ID is empty until this node has received the state. The leader sends it only to a
	// node that answers, and may be unknown here. Until then, the status has nothing to reveal.
	firstContact := g.cfg.Cluster.State().ID == "" && operation == api.OpStatus.Operation
	if firstContact {
		return nil
	}
	if g.standing(peer) == cluster.StandingRecorded {
		return g.checkNotForgeable(peer, operation.Right)
	}

	// The connection is about to be closed, and a node that has new keys will come back with them.
	if peer.Kind == identity.KindNode && g.cfg.Cluster.State().Rotation.IsOld(peer.Generation) {
		return api.Errorf(http.StatusServiceUnavailable, "the cluster has just replaced its keys: try again")
	}
	return errNotRecorded(peer)
}

// checkNotForgeable keeps an administrator's certificate of release 1.0 from changing anything
// after a rotation. The old keys can duplicate it, and their thief could otherwise obtain new ones.
func (g *Gatekeeper) checkNotForgeable(peer identity.Peer, needed right.Right) error {
	forgeable := g.cfg.Cluster.State().Rotation.IsOld(peer.Generation) && !identity.BindsKey(peer.Serial)
	onlyReads := cluster.PartyReader.CheckRight(needed) == nil
	if !forgeable || peer.Kind != identity.KindAdmin || onlyReads {
		return nil
	}
	return api.Errorf(http.StatusForbidden, "your certificate is from release 1.0, and can only read since the "+
		"cluster has replaced its keys: get a new one with `holdfast cert add` on a node")
}

func errNotRecorded(peer identity.Peer) error {
	return api.Errorf(http.StatusForbidden,
		"the certificate of %v has expired, is revoked, or is not in this node's records; "+
			"`holdfast cert list` and `holdfast node list` show those that are accepted", peer)
}
