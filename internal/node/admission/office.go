// Package admission decides at a node who is let into the cluster: machines that show a token, and
// whoever needs a certificate.
package admission

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/replica"
)

// Cluster is the cluster, as this node sees it.
type Cluster interface {
	// State returns the cluster's state as far as this node knows it.
	State() *cluster.State
	// Made returns it once there is one: a node that has just joined has none for a moment.
	Made(ctx context.Context) (*cluster.State, error)
	// Next returns a channel that is closed when the state changes.
	Next() <-chan struct{}
	// Do has the cluster execute a command for somebody, and returns when this node has applied it.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
	// Peer returns a client of another node's API.
	Peer(node uint64) (*api.Client, error)
}

// Office lets machines into the cluster, and signs certificates, at one node.
type Office struct {
	cluster Cluster
	id      *identity.Identity // the node's own
	now     func() time.Time   // the wall clock
}

// New returns the office of the node with that identity. now reads the wall clock.
func New(c Cluster, id *identity.Identity, now func() time.Time) *Office {
	return &Office{cluster: c, id: id, now: now}
}

// Admit lets a machine in that has a token.
func (o *Office) Admit(ctx context.Context, r *join.Request) (*join.Response, error) {
	t, err := identity.ParseToken(r.Token)
	if err != nil {
		return nil, err
	}
	s, err := o.cluster.Made(ctx)
	if err != nil {
		return nil, err
	}
	known, err := o.findToken(ctx, t)
	if err != nil {
		return nil, err
	}
	if o.id.ClusterKey == nil {
		resp := &join.Response{}
		for i := range s.Nodes {
			if s.Nodes[i].Role == cluster.RoleData {
				resp.Ask = append(resp.Ask, s.Nodes[i].Peer)
			}
		}
		return resp, fmt.Errorf("node %s is a witness, which cannot let others in: ask a data node", o.id.Name)
	}
	if err := o.checkJoin(known, r); err != nil {
		return nil, err
	}
	if err := o.checkReach(ctx, r); err != nil {
		return nil, err
	}
	result, err := o.cluster.Do(ctx, "token "+t.ID, cluster.Command{AddNode: &cluster.AddNode{
		Token: t.ID, Hash: t.Hash(),
		Node: cluster.Node{Name: r.Name, Peer: r.Peer, Zone: r.Zone, Release: r.Release, MaxVersion: r.MaxVersion},
	}})
	if err == nil {
		err = result.Err()
	}
	if err != nil {
		return nil, err
	}
	cert, err := o.sign(r.CSR, result.Number, r.Name)
	if err != nil {
		return nil, err
	}
	s = o.cluster.State()
	resp := &join.Response{
		Number: result.Number, Role: cluster.RoleData, ClusterID: s.ID, ClusterName: s.Name, Certificate: string(cert), CA: s.CA,
		Hints: join.Hints{Peers: map[uint64]string{}, Timing: s.Timing},
	}
	if replica.IsWitness(result.Number) {
		resp.Role = cluster.RoleWitness
	} else {
		resp.ClusterKey = o.id.ClusterKey
	}
	for i := range s.Nodes {
		resp.Peers[s.Nodes[i].Number] = s.Nodes[i].Peer
	}
	return resp, nil
}

// findToken returns a token as the cluster knows it. Who shows none that is good is a stranger, and
// costs the cluster nothing: neither its leader nor its log hears of him.
func (o *Office) findToken(ctx context.Context, t identity.Token) (*cluster.Token, error) {
	known := o.awaitToken(ctx, t.ID)
	if known == nil || subtle.ConstantTimeCompare(t.Hash(), known.Hash) != 1 {
		return nil, errors.New("the token is not known here: it was used, withdrawn, or belongs to another cluster. Make one with `holdfast node add` on a node of the cluster")
	}
	if now := o.now(); !known.Expires.After(now) {
		return nil, fmt.Errorf("the token expired at %s, and it is %s at node %s: make another with `holdfast node add`, or set the clock if it is wrong",
			known.Expires.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339), o.id.Name)
	}
	return known, nil
}

// checkJoin refuses a machine that asks for what its token is not for, and a witness that is of no
// use: the cluster itself would take both.
func (o *Office) checkJoin(known *cluster.Token, r *join.Request) error {
	if err := r.CheckRole(known.Role); err != nil {
		return err
	}
	if err := (&cluster.Command{ReportNode: &cluster.ReportNode{Peer: r.Peer, Release: r.Release}}).Check(); err != nil {
		return err
	}
	if err := cluster.CheckName("zone", r.Zone); err != nil && r.Zone != "" {
		return err
	}
	if known.Role == cluster.RoleWitness && known.Replaces == "" {
		return witnessUse(o.cluster.State(), time.Now())
	}
	return nil
}

// checkReach refuses a machine that gives a name which this node cannot look up: it would be a node
// that does not answer.
func (o *Office) checkReach(ctx context.Context, r *join.Request) error {
	host, _, err := net.SplitHostPort(r.Peer)
	if err != nil {
		return fmt.Errorf("%q is not an address and a port that nodes can reach: give it with --peer", r.Peer)
	}
	limited, cancel := context.WithTimeout(ctx, lookupPatience)
	defer cancel()
	if _, err := net.DefaultResolver.LookupNetIP(limited, "ip", host); err != nil {
		return fmt.Errorf("node %s cannot look up %s, where it is to reach node %s: %w: enter the name where all nodes find it, or give an address with --peer", o.id.Name, host, r.Name, err)
	}
	return nil
}

// lookupPatience is how long a name may take to be looked up.
const lookupPatience = 5 * time.Second

// tokenPatience is how long a token is waited for of which this node has not heard yet.
const tokenPatience = time.Second

// awaitToken returns a token as the cluster knows it. This node may hear of it a moment later than
// the one that made it.
func (o *Office) awaitToken(ctx context.Context, id string) *cluster.Token {
	limited, cancel := context.WithTimeout(ctx, tokenPatience)
	defer cancel()
	for {
		changed := o.cluster.Next()
		if t := o.cluster.State().Token(id); t != nil {
			return t
		}
		select {
		case <-changed:
		case <-limited.Done():
			return nil
		}
	}
}

// witnessUse says why a witness would be of no use in a cluster, or do harm, and what to do
// instead. Data nodes for which there are tokens count as well, so that it does not matter in which
// order machines join.
func witnessUse(s *cluster.State, now time.Time) error {
	data, coming := 0, 0
	for i := range s.Nodes {
		m := &s.Nodes[i]
		switch {
		case m.Leaving:
		case m.Role == cluster.RoleData:
			data++
		default:
			return api.Errorf(http.StatusConflict, "node %s is the witness already, and a cluster has one. If another machine is to take its place: `holdfast node replace %s`", m.Name, m.Name)
		}
	}
	for i := range s.Tokens {
		if t := &s.Tokens[i]; t.Role == cluster.RoleData && t.Replaces == "" && t.Expires.After(now) {
			coming++
		}
	}
	twoCopies := slices.ContainsFunc(s.Volumes, func(v cluster.Volume) bool { return v.Spec.Copies == 2 || len(v.Spec.Nodes) == 2 })
	switch {
	case data+coming < 2:
		return api.Errorf(http.StatusConflict, "the cluster has one data node, beside which a witness is only one more machine that must be up. "+
			"Add the second data node first (`holdfast node add`), then the witness")
	case data%2 == 1 && (coming == 0 || (data+coming)%2 == 1) && !twoCopies:
		return api.Errorf(http.StatusConflict, "the cluster has %d data nodes, an odd number, and no volume with two copies: a witness would make it even, so that more nodes must be up, and survive no more losses. "+
			"It needs none; more losses are survived with more data nodes (`holdfast node add`)", data)
	}
	return nil
}

// Token makes a token with which one machine can join.
func (o *Office) Token(ctx context.Context, by string, r api.TokenRequest) (api.TokenResult, error) {
	s, err := o.cluster.Made(ctx)
	if err != nil {
		return api.TokenResult{}, err
	}
	if r.Role == string(cluster.RoleWitness) && r.Replaces == "" {
		if err := witnessUse(s, time.Now()); err != nil {
			return api.TokenResult{}, err
		}
	}
	cas, err := identity.ParseCertificates([]byte(s.CA))
	if err != nil {
		return api.TokenResult{}, fmt.Errorf("read the cluster's authority: %w", err)
	}
	t := identity.NewToken(cas[0])
	expires := time.Now().Add(r.Lifetime).UTC().Round(time.Second)
	token := &cluster.Token{ID: t.ID, Hash: t.Hash(), Role: cluster.Role(r.Role), Expires: expires, Replaces: r.Replaces, Issuer: r.Issuer}
	result, err := o.cluster.Do(ctx, by, cluster.Command{AddToken: token})
	if err == nil {
		err = result.Err()
	}
	if err != nil {
		return api.TokenResult{}, err
	}
	return api.TokenResult{ID: t.ID, Token: t.String(), Expires: expires, Address: o.id.PeerAddress}, nil
}
