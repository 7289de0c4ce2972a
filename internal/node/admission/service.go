// Package admission controls admission to the cluster on one node. It admits machines that present
// a token, and issues certificates.
package admission

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/durable"
)

// Cluster is this node's view of the cluster.
type Cluster interface {
	// State returns this node's view of the cluster state.
	State() *cluster.State
	// AwaitState returns the state once it exists. A node that has just joined briefly has no
	// state.
	AwaitState(ctx context.Context) (*cluster.State, error)
	// Next returns a channel that is closed when the state changes.
	Next() <-chan struct{}
	// Do executes a cluster command on behalf of a user, and returns when this node has applied it.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
	// Peer returns a client for another node's API.
	Peer(node uint64) (*peerapi.Client, error)
}

// Service is a node's join service. It admits machines to the cluster and signs certificates.
type Service struct {
	// CheckLost returns an error unless the named node can be replaced without harm. It must be set
	// before the service is used.
	CheckLost func(ctx context.Context, node string) error

	cluster Cluster
	id      *identity.Identity // this node's identity
	now     func() time.Time   // the wall clock
}

// New returns the join service of the node with the given identity. now reads the wall clock.
func New(c Cluster, id *identity.Identity, now func() time.Time) *Service {
	return &Service{cluster: c, id: id, now: now}
}

// Admit admits a machine that presents a token.
func (o *Service) Admit(ctx context.Context, r *join.Request) (*join.Response, error) {
	t, err := identity.ParseToken(r.Token)
	if err != nil {
		return nil, err
	}
	s, err := o.cluster.AwaitState(ctx)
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
				resp.Redirects = append(resp.Redirects, s.Nodes[i].Peer)
			}
		}
		return resp, fmt.Errorf("node %s is a witness and cannot admit other nodes: use a data node", o.id.Name)
	}
	if err := o.checkJoin(known, r); err != nil {
		return nil, err
	}
	if err := o.checkReach(ctx, r); err != nil {
		return nil, err
	}

	// The certificate needs the node's number, but the key must be on record as soon as the number
	// is.
	serial, err := identity.SerialForRequest([]byte(r.CSR))
	if err != nil {
		return nil, err
	}
	if known.IfLost && s.NodeNamed(known.Replaces) != nil {
		if err := o.CheckLost(ctx, known.Replaces); err != nil {
			return nil, fmt.Errorf("the token is for a lost node, but `holdfast node replace` would now refuse: %w", err)
		}
	}
	result, err := o.cluster.Do(ctx, "token "+t.ID, cluster.Command{AddNode: &cluster.AddNode{
		Token: t.ID, Hash: t.Hash(),
		Node: cluster.Node{Name: r.Name, Peer: r.Peer, Zone: r.Zone, Release: r.Release, MaxVersion: r.MaxVersion, Serial: serial},
	}})
	err = cmp.Or(err, result.Err())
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
		Hints: join.Hints{Peers: map[uint64]string{}, Serials: map[uint64]string{}, Timing: s.Timing},
	}
	if durable.IsWitness(result.Number) {
		resp.Role = cluster.RoleWitness
	} else {
		resp.ClusterKey = o.id.ClusterKey
	}
	for i := range s.Nodes {
		resp.Peers[s.Nodes[i].Number] = s.Nodes[i].Peer
		resp.Serials[s.Nodes[i].Number] = s.Nodes[i].Serial
	}
	return resp, nil
}

// findToken returns the cluster's record of a token. The check is local, so a request from an
// unauthenticated peer never reaches the leader or the log and costs the cluster nothing.
func (o *Service) findToken(ctx context.Context, t identity.Token) (*cluster.Token, error) {
	known := o.awaitToken(ctx, t.ID)
	if known == nil || subtle.ConstantTimeCompare(t.Hash(), known.Hash) != 1 {
		return nil, errors.New("unknown token: it was already used, was withdrawn, or belongs to another cluster. Create a token with `holdfast node add` on a node of the cluster")
	}
	if now := o.now(); !known.Expires.After(now) {
		return nil, fmt.Errorf("the token expired at %s, and the time is %s on node %s: create another with `holdfast node add`, or correct the clock if it is wrong",
			known.Expires.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339), o.id.Name)
	}
	return known, nil
}

// checkJoin rejects a machine that requests a role that its token does not grant, or that would be
// a useless witness. The cluster's state machine checks neither condition.
func (o *Service) checkJoin(known *cluster.Token, r *join.Request) error {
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
		return checkWitnessUseful(o.cluster.State(), time.Now())
	}
	return nil
}

// checkReach rejects a machine whose host name this node cannot resolve, because the new node would
// be unreachable.
func (o *Service) checkReach(ctx context.Context, r *join.Request) error {
	host, _, err := net.SplitHostPort(r.Peer)
	if err != nil {
		return fmt.Errorf("%q is not an address and port that nodes can reach: specify the address with --peer", r.Peer)
	}
	limited, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	if _, err := platform.Lookup(limited, host); err != nil {
		return fmt.Errorf("node %s cannot resolve %s, the address of node %s: %w: make the name resolvable on all nodes, or specify an address with --peer", o.id.Name, host, r.Name, err)
	}
	return nil
}

// lookupTimeout limits the duration of a name lookup.
const lookupTimeout = 5 * time.Second

// tokenTimeout is how long to wait for a token that has not reached this node yet.
const tokenTimeout = time.Second

// awaitToken returns the cluster's record of a token, or nil. It waits briefly, because a token
// created on another node may not have reached this node yet.
func (o *Service) awaitToken(ctx context.Context, id string) *cluster.Token {
	tick := time.Duration(o.cluster.State().Timing.Tick) // a heartbeat announces the commit
	limited, cancel := context.WithTimeout(ctx, tokenTimeout+2*tick)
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

// checkWitnessUseful returns an error, with advice, if a witness would be useless or harmful in a
// cluster. Data nodes with outstanding tokens count too, so that the order in which machines join
// does not matter.
func checkWitnessUseful(s *cluster.State, now time.Time) error {
	data, coming := 0, 0
	for i := range s.Nodes {
		m := &s.Nodes[i]
		switch {
		case m.Leaving:
		case m.Role == cluster.RoleData:
			data++
		default:
			return api.Errorf(http.StatusConflict, "node %s is already the witness, and a cluster can have only one. To replace it with another machine, run `holdfast node replace %s`", m.Name, m.Name)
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
		return api.Errorf(http.StatusConflict, "the cluster has one data node, so a witness would only be one more machine that must be up. "+
			"Add the second data node first (`holdfast node add`), then the witness")
	case data%2 == 1 && (coming == 0 || (data+coming)%2 == 1) && !twoCopies:
		return api.Errorf(http.StatusConflict, "the cluster has %d data nodes, an odd number, and no volume with two copies: a witness would make the number even, so more nodes would have to be up without tolerating more failures. "+
			"No witness is needed; to tolerate more failures, add data nodes (`holdfast node add`)", data)
	}
	return nil
}

// defaultTokenLifetime applies if a request names none.
const defaultTokenLifetime = time.Hour

// Token creates a token with which one machine can join.
func (o *Service) Token(ctx context.Context, by string, r api.TokenRequest) (api.TokenResult, error) {
	s, err := o.cluster.AwaitState(ctx)
	if err != nil {
		return api.TokenResult{}, err
	}
	r.Lifetime = cmp.Or(r.Lifetime, defaultTokenLifetime)
	if r.Replaces == "" {
		r.Role = cmp.Or(r.Role, string(cluster.RoleData))
	}
	if r.Role == string(cluster.RoleWitness) && r.Replaces == "" {
		if err := checkWitnessUseful(s, time.Now()); err != nil {
			return api.TokenResult{}, err
		}
	}
	cas, err := identity.ParseCertificates([]byte(s.CA))
	if err != nil {
		return api.TokenResult{}, fmt.Errorf("read the cluster's certificate authority: %w", err)
	}
	t := identity.NewToken(cas[0])
	expires := time.Now().Add(r.Lifetime).UTC().Round(time.Second)
	token := &cluster.Token{ID: t.ID, Hash: t.Hash(), Role: cluster.Role(r.Role), Expires: expires, Replaces: r.Replaces, Issuer: r.Issuer}
	token.IfLost = r.Replaces != "" && !r.Force && s.Version >= clusterversion.ReplaceIfLost
	result, err := o.cluster.Do(ctx, by, cluster.Command{AddToken: token})
	err = cmp.Or(err, result.Err())
	if err != nil {
		return api.TokenResult{}, err
	}
	return api.TokenResult{ID: t.ID, Token: t.String(), Expires: expires, Address: o.id.PeerAddress}, nil
}
