package node

import (
	"context"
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
)

// recordTimeout is how long a connection waits for the record of its certificate, which another
// node may have issued a moment ago.
const recordTimeout = time.Second

// gatekeeper admits only recorded certificates at the node's port. It checks them in the handshake,
// with each request, and for as long as their connections are open.
//
// This node's records may be behind, and only another node can bring them up to date. A node that
// is too new for them is therefore admitted once a known node has named it; see raftPeers.
type gatekeeper struct {
	ctx       context.Context
	cluster   *clustergroup.Member
	newcomers *raftPeers
	clock     clock.Clock
}

// standing reports whether a peer's certificate is recorded, refused or still unknown. A node that
// the cluster state does not know yet is judged by what other nodes have reported about it.
func (g *gatekeeper) standing(peer identity.Peer) cluster.Standing {
	// Nodes keep their connections past the expiry, so that a step of a clock stops no volume.
	isNode := peer.Kind == identity.KindNode
	expired := !isNode && g.clock.Now().After(peer.Expires)
	if expired || g.cluster.Refuses(peer) {
		return cluster.StandingRefused
	}

	standing := g.cluster.State().StandingOf(peer)
	if isNode && standing == cluster.StandingUnknown {
		return g.newcomers.standing(peer)
	}
	return standing
}

// awaitRecord reports whether a certificate is accepted. It waits briefly for a missing record.
func (g *gatekeeper) awaitRecord(peer identity.Peer) bool {
	ctx, cancel := context.WithTimeout(g.ctx, recordTimeout)
	defer cancel()

	var standing cluster.Standing
	_ = g.cluster.Changes.Until(ctx, func() bool { // a timeout leaves it unknown
		standing = g.standing(peer)
		return standing != cluster.StandingUnknown
	})
	return standing == cluster.StandingRecorded
}

// failsHandshake implements identity.Credentials.Revoked. An unknown node passes, and is judged
// afterward by g.admit, because a new node would take a failed handshake for its removal.
func (g *gatekeeper) failsHandshake(peer identity.Peer) bool {
	if peer.Kind == identity.KindNode {
		return g.standing(peer) == cluster.StandingRefused
	}
	return !g.awaitRecord(peer)
}

// admit returns an error if a connection must be closed after its handshake.
func (g *gatekeeper) admit(peer identity.Peer, proto string) error {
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
func (g *gatekeeper) hasClusterState() bool { return g.cluster.State().ID != "" }

// evicts reports whether a peer's open connections must be closed.
func (g *gatekeeper) evicts(peer identity.Peer) bool {
	return peer.Kind != identity.KindUnauthenticated && g.standing(peer) != cluster.StandingRecorded
}

// guard returns routes that check the caller's certificate again for each request.
func (g *gatekeeper) guard(routes []apiserver.Route) []apiserver.Route {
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
func (g *gatekeeper) checkRequest(ctx context.Context, operation *api.Operation) error {
	peer := apiserver.CallerOf(ctx).Certificate

	// The state's ID is empty until this node has received the state. The leader sends it only to a
	// node that answers, and may be unknown here. Until then, the status has nothing to reveal.
	firstContact := g.cluster.State().ID == "" && operation == api.OpStatus.Operation
	if firstContact {
		return nil
	}
	if g.standing(peer) == cluster.StandingRecorded {
		return g.checkNotForgeable(peer, operation.Right)
	}

	// The connection is about to be closed, and a node that has new keys will come back with them.
	if peer.Kind == identity.KindNode && g.cluster.State().Rotation.IsOld(peer.Generation) {
		return api.Errorf(http.StatusServiceUnavailable, "the cluster has just replaced its keys: try again")
	}
	return errNotRecorded(peer)
}

// checkNotForgeable keeps an administrator's certificate of release 1.0 from changing anything
// after a rotation. The old keys can duplicate it, and their thief could otherwise obtain new ones.
func (g *gatekeeper) checkNotForgeable(peer identity.Peer, needed right.Right) error {
	forgeable := g.cluster.State().Rotation.IsOld(peer.Generation) && !identity.BindsKey(peer.Serial)
	onlyReads := cluster.PartyReader.CheckRight(needed) == nil
	if !forgeable || peer.Kind != identity.KindAdmin || onlyReads {
		return nil
	}
	return api.Errorf(http.StatusForbidden, "your certificate is from release 1.0, and can only read since the "+
		"cluster has replaced its keys: get a new one with `holdfast cert create` on a node")
}

func errNotRecorded(peer identity.Peer) error {
	return api.Errorf(http.StatusForbidden,
		"the certificate of %v has expired, is revoked, or is not in this node's records; "+
			"`holdfast cert list` and `holdfast node list` show those that are accepted", peer)
}
