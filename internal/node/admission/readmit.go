package admission

import (
	"cmp"
	"context"
	"crypto/subtle"
	"fmt"
	"net/http"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
)

// readmissions holds the tokens with which members that are shut out get new keys. The cluster may
// need such a member for its majority, so the tokens are not replicated. Only the node that has
// issued one knows it, until it restarts.
type readmissions struct {
	mu     sync.Mutex
	byNode map[uint64]readmission
}

type readmission struct {
	hash       []byte
	expires    time.Time
	by         string
	generation uint64 // a rotation ends the token
}

// add replaces the token of a node.
func (r *readmissions) add(node uint64, granted readmission) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.byNode == nil {
		r.byNode = map[uint64]readmission{}
	}
	r.byNode[node] = granted
}

// take uses up a node's token, and reports whether it was valid.
func (r *readmissions) take(node uint64, token identity.Token) (readmission, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	granted := r.byNode[node]
	if subtle.ConstantTimeCompare(granted.hash, token.Hash()) != 1 {
		return readmission{}, false
	}
	delete(r.byNode, node)
	return granted, time.Now().Before(granted.expires)
}

// ReadmissionToken creates a token with which a member gets new keys from this node. It implements
// workflow.Rotator.
func (o *Service) ReadmissionToken(requester string, node uint64, lifetime time.Duration) (api.TokenResult, error) {
	ca, err := o.keys.Current(o.cluster.State()).Open()
	if err != nil {
		return api.TokenResult{}, err
	}

	token := identity.NewToken(ca.Certificate)
	expires := time.Now().Add(cmp.Or(lifetime, defaultTokenLifetime))
	o.readmissions.add(node, readmission{
		hash:       token.Hash(),
		expires:    expires,
		by:         requester,
		generation: ca.Generation(),
	})
	return api.TokenResult{
		ID:      token.ID,
		Token:   token.String(),
		Expires: expires.UTC().Round(time.Second),
		Address: o.id.PeerAddress,
	}, nil
}

// readmit gives new keys to a member that presents a token from ReadmissionToken.
func (o *Service) readmit(ctx context.Context, token identity.Token, request *join.Request) (*join.Response, error) {
	state := o.cluster.State()
	node := state.Node(request.Member)
	granted, valid := o.readmissions.take(request.Member, token)
	if !valid || node == nil || state.Rotation.IsOld(granted.generation) {
		return nil, fmt.Errorf("this machine already has the data of node %.63s, and the token does not readmit it. "+
			"If that node is still a member, get a token with `holdfast node readmit %.63s`. "+
			"If it was removed or is to be replaced, stop it and empty its data directory first",
			request.Name, request.Name)
	}

	cert, err := o.sign(state, request.CSR, node.Number, node.Name)
	if err != nil {
		return nil, err
	}

	// Unless the signature is enough, the new key must go on record, which takes a majority.
	if !state.Rotation.AcceptsAnyKeyOf(node) {
		report := &cluster.ReportNode{
			Number:     node.Number,
			Serial:     cert.Serial,
			Expires:    cert.Expires,
			Generation: state.Rotation.Generation,
		}
		if _, err := o.do(ctx, granted.by, cluster.Command{ReportNode: report}); err != nil {
			return nil, err
		}
	}

	o.cluster.Note(event.Event{Kind: event.Node, Node: node.Name, By: granted.by, Text: "was readmitted with new keys"})
	return o.joinResponse(state, node.Number, cert), nil
}

// returnToCluster implements peerapi.OpReturn.
func (o *Service) returnToCluster(ctx context.Context, request peerapi.ReturnRequest) (api.None, error) {
	keys, err := join.Return(ctx, request.Address, request.Token, o.id)
	if err != nil {
		return api.None{}, api.Errorf(http.StatusConflict, "%v", err)
	}
	return api.None{}, o.vault.Readmit(keys)
}
