// Package confirm keeps the API's requests from being served by an outdated cluster state. It
// decides which of them must wait until the node has caught up with the cluster's leader.
package confirm

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
)

// ReadTimeout is how long a request that can do without it waits for the confirmation that this
// node's cluster state is current. It is short, because people read when something is wrong.
const ReadTimeout = time.Second

// need says what a request needs of this node's cluster state.
type need int

const (
	// needsNothing is for the requests that nodes make for themselves.
	needsNothing need = iota
	// prefersCurrent serves a request from a state that may be out of date, and says so.
	prefersCurrent
	// needsCurrent refuses a request unless the state is known to be current.
	needsCurrent
)

// needOf returns what a request needs. Unless its operation is declared otherwise, everything that
// changes something or reveals files needs the current state.
func needOf(op *api.Operation, caller apiserver.Caller, header http.Header) need {
	onlyShows := op.Reads() && cluster.PartyReader.Has(op.Right)
	isPublic := !strings.Contains(op.Pattern, " "+peerapi.Prefix+"/")
	isNode := caller.Node != 0

	switch {
	case op == api.OpTunnel.Operation && caller.Credential.Session == "":
		// A failover must not wait for the cluster's group. The volume's settings list the tokens
		// that may open a tunnel; see package tunnel.
		return needsNothing
	case op == peerapi.OpCommand.Operation:
		return needsNothing // the state machine decides
	case isNode && (onlyShows || (op.Reads() && !isPublic)):
		return needsNothing // the asking node has judged its caller
	case header.Get(api.HeaderCurrent) != "":
		return needsCurrent
	case onlyShows && op == api.OpStatus.Operation && !caller.Party.Remote():
		return needsNothing // the status itself says who is behind
	case onlyShows:
		return prefersCurrent
	case caller.Credential.Remote():
		return needsCurrent
	case !isPublic:
		return needsNothing
	case op.Reads() || op.Is(api.WithoutMajority):
		return prefersCurrent
	}
	return needsCurrent
}

// First returns routes that bring this node's cluster state up to date before they serve a
// request, as far as the request needs it, and then check the caller's credential again.
func First(member *clustergroup.Member, routes []apiserver.Route) []apiserver.Route {
	var guarded []apiserver.Route
	for _, route := range routes {
		serve := func(w http.ResponseWriter, r *http.Request) {
			if err := confirmFor(member, route.Operation, w, r); err != nil {
				apiserver.Answer(w, nil, err)
				return
			}
			route.Serve(w, r)
		}
		guarded = append(guarded, apiserver.Route{Operation: route.Operation, Serve: serve})
	}
	return guarded
}

// confirmFor returns an error if a request must not be served.
func confirmFor(member *clustergroup.Member, op *api.Operation, w http.ResponseWriter, r *http.Request) error {
	ctx := r.Context()
	caller := apiserver.CallerOf(ctx)

	switch needOf(op, caller, r.Header) {
	case needsNothing:
		// The state as it is may still know that the credential was withdrawn.

	case prefersCurrent:
		_, err := member.Confirm(ctx, ReadTimeout)
		isRoot := !caller.Party.Remote() && caller.Node == 0
		if errors.Is(err, clustergroup.ErrBehind) && !isRoot {
			return err // what this node lacks may be the caller's revocation
		}
		if err != nil {
			apiserver.Doubt(w, r, err, op.Reads())
		}

	case needsCurrent:
		if _, err := member.Confirm(ctx, clustergroup.LeaderTimeout); err != nil {
			return errUnconfirmed(op, caller, err)
		}
	}
	return caller.Credential.Check(member.State())
}

// errUnconfirmed returns the refusal of a request that needs the current state.
func errUnconfirmed(op *api.Operation, caller apiserver.Caller, why error) error {
	advice := "Use another node, or see `holdfast status`"
	switch {
	case errors.Is(why, clustergroup.ErrBehind):
		return fmt.Errorf("nothing was done, because %w", why)
	case caller.Credential.Remote() && (op.Reads() || op.Is(api.WithoutMajority)):
		advice = "Until there is one, only root on a data node can do this, without --node"
	}
	return fmt.Errorf("nothing was done, because %w. %s", why, advice)
}
