// Package admission controls admission to the cluster on one node. It admits machines that present
// a token, issues certificates, and replaces the cluster's keys.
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
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/vault"
	"holdfast/internal/raft/durable"
)

// Cluster is this node's view of the cluster.
type Cluster interface {
	vault.Cluster
	// AwaitState returns the state once it exists. A node that has just joined briefly has no
	// state.
	AwaitState(ctx context.Context) (*cluster.State, error)
	// Next returns a channel that is closed when the state changes.
	Next() <-chan struct{}
	// Do executes a cluster command on behalf of a user, and returns when this node has applied it.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
	// Peer returns a client for another node's API.
	Peer(node uint64) (*peerapi.Client, error)
	// AnyPeer is like Peer, but also for a witness.
	AnyPeer(node uint64) (*peerapi.Client, error)
	// Note records an event in the background.
	Note(e event.Event)
}

// Service is a node's join service. It admits machines to the cluster and signs certificates.
type Service struct {
	// CheckReplacement returns an error unless a machine at the address peer can replace the named
	// node without harm. It must be set before the service is used.
	CheckReplacement func(ctx context.Context, node, peer string) error

	cluster Cluster
	id      *identity.Identity // who this node is; its keys are in the vault
	vault   *vault.Vault
	keys    cluster.KeySource
	now     func() time.Time // the wall clock

	readmissions readmissions
}

// isWitness reports whether this node is a witness, which has no cluster key and so cannot sign.
func (o *Service) isWitness() bool {
	return o.id.Role == identity.RoleWitness
}

// New returns the join service of the node with the given identity. now reads the wall clock.
func New(c Cluster, id *identity.Identity, keys *vault.Vault, now func() time.Time) *Service {
	return &Service{cluster: c, id: id, vault: keys, keys: keys.ClusterKey, now: now}
}

// Admit admits a machine that presents a token. A witness returns an error together with a
// response, which lists the data nodes to ask instead.
func (o *Service) Admit(ctx context.Context, request *join.Request) (*join.Response, error) {
	token, err := identity.ParseToken(request.Token)
	if err != nil {
		return nil, err
	}
	state, err := o.cluster.AwaitState(ctx)
	if err != nil {
		return nil, err
	}
	if request.Member != 0 {
		return o.readmit(ctx, token, request)
	}
	known, err := o.findToken(ctx, token)
	if err != nil {
		return nil, err
	}

	// A witness cannot sign certificates, so it redirects the machine to the data nodes.
	if o.isWitness() {
		resp := &join.Response{}
		for i := range state.Nodes {
			if state.Nodes[i].Role == cluster.RoleData {
				resp.Redirects = append(resp.Redirects, state.Nodes[i].Peer)
			}
		}
		return resp, fmt.Errorf("node %s is a witness and cannot admit other nodes: use a data node", o.id.Name)
	}

	if err := o.checkJoin(known, request); err != nil {
		return nil, err
	}
	if err := o.checkReach(ctx, request); err != nil {
		return nil, err
	}

	// The certificate can be signed only once the node has a number, but the node's key must be on
	// record from the start. So the node is added with a placeholder serial number that is bound to
	// its key.
	serial, err := identity.SerialForRequest([]byte(request.CSR))
	if err != nil {
		return nil, err
	}

	// The node to be replaced may have come back since the token was made, or be about to.
	if known.IfLost && state.NodeNamed(known.Replaces) != nil {
		if err := o.CheckReplacement(ctx, known.Replaces, request.Peer); err != nil {
			return nil, fmt.Errorf("the token is still valid, but only for a lost node: %w", err)
		}
	}

	node := cluster.Node{
		Name:       request.Name,
		Peer:       request.Peer,
		Zone:       request.Zone,
		Release:    request.Release,
		MaxVersion: request.MaxVersion,
		Serial:     serial,
	}
	add := &cluster.AddNode{Token: token.ID, Hash: token.Hash(), Node: node}
	result, err := o.cluster.Do(ctx, "token "+token.ID, cluster.Command{AddNode: add})
	if err != nil {
		return nil, err
	}
	if err := result.Err(); err != nil {
		return nil, err
	}

	state = o.cluster.State()
	cert, err := o.sign(state, request.CSR, result.Number, request.Name)
	if err != nil {
		return nil, err
	}
	return o.joinResponse(state, result.Number, cert), nil
}

// joinResponse returns what a node that has just been admitted needs to start. Only a data node
// gets the cluster key.
func (o *Service) joinResponse(state *cluster.State, number uint64, cert api.CertificateResult) *join.Response {
	resp := &join.Response{
		Number:      number,
		Role:        cluster.RoleData,
		ClusterID:   state.ID,
		ClusterName: state.Name,
		Certificate: cert.Certificate,
		CA:          state.CA,
		Hints:       join.Hints{Peers: map[uint64]string{}, Serials: map[uint64]string{}, Timing: state.Timing},
	}

	if durable.IsWitness(number) {
		resp.Role = cluster.RoleWitness
	} else {
		resp.ClusterKey = o.keys(state)
	}

	for i := range state.Nodes {
		resp.Peers[state.Nodes[i].Number] = state.Nodes[i].Peer
		resp.Serials[state.Nodes[i].Number] = state.Nodes[i].Serial
	}
	return resp
}

// findToken returns the cluster's record of a token. The check is local, so a request from an
// unauthenticated peer never reaches the leader or the log and costs the cluster nothing.
func (o *Service) findToken(ctx context.Context, token identity.Token) (*cluster.Token, error) {
	known := o.awaitToken(ctx, token.ID)
	if known == nil || subtle.ConstantTimeCompare(token.Hash(), known.Hash) != 1 {
		return nil, errors.New("unknown token: it was already used, was withdrawn, or belongs to another cluster. " +
			"Create a token with `holdfast node add` on a node of the cluster")
	}
	if now := o.now(); !known.Expires.After(now) {
		return nil, fmt.Errorf("the token expired at %s, and the time is %s on node %s: "+
			"create another with `holdfast node add`, or correct the clock if it is wrong",
			known.Expires.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339), o.id.Name)
	}
	return known, nil
}

// checkJoin rejects a machine that requests a role that its token does not grant, or that would be
// a useless witness. The cluster's state machine checks neither condition.
func (o *Service) checkJoin(known *cluster.Token, request *join.Request) error {
	if err := request.CheckRole(known.Role); err != nil {
		return err
	}

	// The address and release must pass the same checks as the node's later reports.
	report := cluster.Command{ReportNode: &cluster.ReportNode{Peer: request.Peer, Release: request.Release}}
	if err := report.Check(); err != nil {
		return err
	}
	if request.Zone != "" {
		if err := cluster.CheckName("zone", request.Zone); err != nil {
			return err
		}
	}

	if known.Role == cluster.RoleWitness && known.Replaces == "" {
		return checkWitnessUseful(o.cluster.State(), o.now())
	}
	return nil
}

// checkReach rejects a machine whose host name this node cannot resolve, because the new node would
// be unreachable.
func (o *Service) checkReach(ctx context.Context, request *join.Request) error {
	host, _, err := net.SplitHostPort(request.Peer)
	if err != nil {
		return fmt.Errorf("%q is not an address and port that nodes can reach: specify the address with --peer",
			request.Peer)
	}

	limited, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	if _, err := platform.Lookup(limited, host); err != nil {
		return fmt.Errorf("node %s cannot resolve %s, the address of node %s: %w: "+
			"make the name resolvable on all nodes, or specify an address with --peer",
			o.id.Name, host, request.Name, err)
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
	// This node may learn of the commit only from a heartbeat.
	limited, cancel := pace.WithTimeout(ctx, tokenTimeout)
	defer cancel()

	for {
		changed := o.cluster.Next()
		if token := o.cluster.State().Token(id); token != nil {
			return token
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
func checkWitnessUseful(state *cluster.State, now time.Time) error {
	dataNodes := 0
	for i := range state.Nodes {
		node := &state.Nodes[i]
		if node.Leaving {
			continue
		}
		if node.Role != cluster.RoleData {
			return api.Errorf(http.StatusConflict,
				"node %s is already the witness, and a cluster can have only one. "+
					"To replace it with another machine, run `holdfast node replace %s`", node.Name, node.Name)
		}
		dataNodes++
	}

	invited := 0
	for i := range state.Tokens {
		token := &state.Tokens[i]
		addsDataNode := token.Role == cluster.RoleData && token.Replaces == ""
		if addsDataNode && token.Expires.After(now) {
			invited++
		}
	}

	twoCopies := slices.ContainsFunc(state.Volumes, func(v cluster.Volume) bool {
		return v.Spec.Copies == 2 || len(v.Spec.Nodes) == 2
	})
	staysOdd := dataNodes%2 == 1 && (dataNodes+invited)%2 == 1
	switch {
	case dataNodes+invited < 2:
		return api.Errorf(http.StatusConflict,
			"the cluster has one data node, so a witness would only be one more machine that must be up. "+
				"Add the second data node first (`holdfast node add`), then the witness")
	case staysOdd && !twoCopies:
		return api.Errorf(http.StatusConflict,
			"the cluster has %d data nodes, an odd number, and no volume with two copies: "+
				"a witness would make the number even, so more nodes would have to be up without tolerating "+
				"more failures. "+
				"No witness is needed; to tolerate more failures, add data nodes (`holdfast node add`)", dataNodes)
	}
	return nil
}

// defaultTokenLifetime applies if a request names none.
const defaultTokenLifetime = time.Hour

// Token creates a token with which one machine can join.
func (o *Service) Token(ctx context.Context, requester string, request api.TokenRequest) (api.TokenResult, error) {
	state, err := o.cluster.AwaitState(ctx)
	if err != nil {
		return api.TokenResult{}, err
	}

	request.Lifetime = cmp.Or(request.Lifetime, defaultTokenLifetime)
	if request.Replaces == "" {
		request.Role = cmp.Or(request.Role, string(cluster.RoleData))
	}
	if request.Role == string(cluster.RoleWitness) && request.Replaces == "" {
		if err := checkWitnessUseful(state, o.now()); err != nil {
			return api.TokenResult{}, err
		}
	}

	authorities, err := identity.ParseCertificates([]byte(state.CA))
	if err != nil {
		return api.TokenResult{}, fmt.Errorf("read the cluster's certificate authority: %w", err)
	}
	secret := identity.NewToken(authorities[0])
	expires := o.now().Add(request.Lifetime).UTC().Round(time.Second)
	token := &cluster.Token{
		ID:       secret.ID,
		Hash:     secret.Hash(),
		Role:     cluster.Role(request.Role),
		Expires:  expires,
		Replaces: request.Replaces,
		Issuer:   request.Issuer,
	}
	// Nodes of an older release would stop at an entry with this field, so it is set only once the
	// cluster version allows it.
	token.IfLost = request.Replaces != "" && !request.Force && state.Version >= clusterversion.ReplaceIfLost

	result, err := o.cluster.Do(ctx, requester, cluster.Command{AddToken: token})
	if err != nil {
		return api.TokenResult{}, err
	}
	if err := result.Err(); err != nil {
		return api.TokenResult{}, err
	}
	return api.TokenResult{ID: secret.ID, Token: secret.String(), Expires: expires, Address: o.id.PeerAddress}, nil
}
