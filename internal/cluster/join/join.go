package join

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/pace"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/storage/vfs"
)

// Request is a machine's request to join.
type Request struct {
	Token string `json:"token" secret:"text"`
	Name  string `json:"name"`
	Peer  string `json:"peer"`
	Zone  string `json:"zone,omitempty"`
	// Role is the role that the administrator requested, if any. It must match the token's role.
	Role       cluster.Role `json:"role,omitempty"`
	Release    string       `json:"release"`
	MaxVersion uint32       `json:"max_version"`
	// CSR is the certificate request (PEM).
	CSR string `json:"csr"`
	// Member is the number of the node if it is a member already, and only needs new keys.
	Member uint64 `json:"member,omitzero"`
}

// CheckRole rejects a request for a role other than the token's.
func (r *Request) CheckRole(token cluster.Role) error {
	if r.Role == "" || r.Role == token {
		return nil
	}
	return fmt.Errorf("the token is for a %s node, but this machine asked to join as a %s node; nothing was changed. "+
		"Create a matching token with `holdfast node add --role %s`, or join with the token's role",
		token, r.Role, r.Role)
}

// Response is the response to a Request.
type Response struct {
	Error string `json:"error,omitempty"`
	// Redirects lists the peer addresses of nodes that can handle the request, if this node cannot.
	Redirects []string `json:"ask,omitempty"`

	Number      uint64       `json:"number"`
	Role        cluster.Role `json:"role"`
	ClusterID   string       `json:"cluster_id"`
	ClusterName string       `json:"cluster_name"`
	Certificate string       `json:"certificate"`
	CA          string       `json:"ca"`
	ClusterKey  []byte       `json:"cluster_key,omitempty" secret:"text"` // data nodes only
	Hints
}

// Path is the URL path for join requests on link.ProtoJoin connections.
const Path = "/v1/join"

// exchangeTimeout limits the whole exchange with one node, unless that node asks for more time.
const exchangeTimeout = 30 * time.Second

// timeoutHeader says how long the body of a response may take, in the syntax of time.ParseDuration.
// The joining machine cannot know the cluster's timing in any other way.
const timeoutHeader = "Holdfast-Timeout"

// maxResponseBytes limits the size of a response. maxRequestBytes limits the size of a request, and
// is smaller because requests come from unauthenticated peers.
const (
	maxResponseBytes = 1 << 20
	maxRequestBytes  = 64 << 10
)

// Join adds this machine to the cluster of the node at address. Nothing is written until the
// cluster has accepted the machine.
func Join(ctx context.Context, address, token string, options Options) (*identity.Identity, error) {
	parsedToken, err := identity.ParseToken(token)
	if err != nil {
		return nil, err
	}
	address = config.WithPort(address)
	if host, _, err := net.SplitHostPort(address); err != nil || host == "" {
		return nil, fmt.Errorf("%q is not the address of a node, such as 10.0.0.11:%s", address, DefaultPort)
	}
	if err := options.complete(ctx, address); err != nil {
		return nil, err
	}

	key, err := identity.NewKey()
	if err != nil {
		return nil, err
	}
	csr, err := identity.NewRequest(key, options.Name)
	if err != nil {
		return nil, err
	}

	req := Request{
		Token:      token,
		Name:       options.Name,
		Peer:       options.Peer,
		Zone:       options.Zone,
		Role:       options.Role,
		Release:    options.Release,
		MaxVersion: clusterversion.Newest,
		CSR:        string(csr),
	}
	resp, err := ask(ctx, address, parsedToken, &req)
	if err != nil {
		return nil, err
	}

	id := &identity.Identity{
		ClusterID:   resp.ClusterID,
		ClusterName: resp.ClusterName,
		Node:        resp.Number,
		Name:        options.Name,
		Role:        identity.Role(resp.Role),
		PeerAddress: options.Peer,
		Key:         key,
		Certificate: []byte(resp.Certificate),
		CA:          []byte(resp.CA),
		ClusterKey:  resp.ClusterKey,
	}
	if err := vfs.WriteJSON(vfs.OS(), filepath.Join(Dir(options.Data), hintsFile), resp.Hints); err != nil {
		return nil, err
	}
	if err := saveHome(ctx, &options); err != nil {
		return nil, err
	}

	// The identity is saved last, because Join cannot be repeated once it exists.
	err = id.Save(identity.Dir(options.Data))
	return id, err
}

// Return obtains new keys for a member that is shut out, from the node at address, which has issued
// the token. It writes nothing.
func Return(ctx context.Context, address, token string, member *identity.Identity) (identity.Keys, error) {
	parsedToken, err := identity.ParseToken(token)
	if err != nil {
		return identity.Keys{}, err
	}
	keys, csr, err := identity.NewKeys(member.Name)
	if err != nil {
		return identity.Keys{}, err
	}

	// The request has no address, so release 1.0 refuses it instead of adding a node.
	req := Request{Token: token, Name: member.Name, Member: member.Node, CSR: string(csr)}
	resp, err := ask(ctx, config.WithPort(address), parsedToken, &req)
	if err != nil {
		return identity.Keys{}, err
	}

	keys.Certificate = resp.Certificate
	keys.CA = resp.CA
	keys.ClusterKey = resp.ClusterKey
	return keys, nil
}

// ask sends the request to the node at address. If that node redirects it, as a witness does, ask
// tries the listed nodes until one responds. A refusal is returned as an error.
func ask(ctx context.Context, address string, token identity.Token, req *Request) (*Response, error) {
	resp, err := askOne(ctx, address, token, req)
	if err != nil {
		return nil, err
	}

	var redirectErrs []error
	for _, other := range resp.Redirects {
		next, err := askOne(ctx, other, token, req)
		if err == nil {
			resp = next
			break
		}
		redirectErrs = append(redirectErrs, err)
	}

	if resp.Error != "" {
		errs := append([]error{errors.New(resp.Error)}, redirectErrs...)
		return nil, errors.Join(errs...)
	}
	return resp, nil
}

// askOne sends the request to one node. A refusal is in the response, and is not an error.
func askOne(ctx context.Context, address string, token identity.Token, req *Request) (*Response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	limit := time.AfterFunc(exchangeTimeout, func() { cancel(context.DeadlineExceeded) })
	defer limit.Stop()

	// DialJoin does the TLS handshake, so the URL below is plain HTTP and its host is a
	// placeholder.
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return link.DialJoin(ctx, address, token.Pin)
		},
	}}

	body, err := json.Marshal(req)
	if err != nil {
		return nil, fmt.Errorf("encode the join request: %w", err)
	}
	post, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://holdfast"+Path, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("create the join request: %w", err)
	}

	answer, err := client.Do(post)
	if err != nil {
		var urlErr *url.Error // unwrap it, because it repeats the request
		if errors.As(err, &urlErr) {
			err = urlErr.Err
		}
		return nil, fmt.Errorf("%w. Check that %s is the address of a node, that holdfast is running there, "+
			"and that this machine can reach it", err, address)
	}
	defer answer.Body.Close()
	if timeout, err := time.ParseDuration(answer.Header.Get(timeoutHeader)); err == nil {
		limit.Reset(timeout)
	}

	var resp Response
	if err := json.NewDecoder(io.LimitReader(answer.Body, maxResponseBytes)).Decode(&resp); err != nil {
		return nil, fmt.Errorf("read the response from the node at %s: %w", address, err)
	}
	return &resp, nil
}

// Handler serves join requests by calling admit. An error from admit is returned to the joining
// machine.
func Handler(admit func(ctx context.Context, r *Request) (*Response, error)) http.Handler {
	readAndAdmit := func(w http.ResponseWriter, r *http.Request) (*Response, error) {
		var req Request
		body := http.MaxBytesReader(w, r.Body, maxRequestBytes)
		if err := json.NewDecoder(body).Decode(&req); err != nil {
			return nil, err
		}

		// The deadline for reading the request must not apply to the response, which has to
		// wait for the cluster.
		if err := http.NewResponseController(w).SetReadDeadline(time.Time{}); err != nil {
			return nil, err
		}
		if err := extendExchange(w, pace.From(r.Context()).Slack()); err != nil {
			return nil, err
		}
		return admit(r.Context(), &req)
	}

	mux := http.NewServeMux()
	mux.HandleFunc("POST "+Path, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		resp, err := readAndAdmit(w, r)
		// A refusal may come with a response, which then holds a witness's redirects.
		if resp == nil {
			resp = &Response{}
		}
		if err != nil {
			resp.Error = err.Error()
		}

		// If this fails, the joining machine is gone and the error cannot be reported.
		_ = json.NewEncoder(w).Encode(resp)
	})
	return mux
}

// extendExchange gives both sides more time if the cluster's elections take longer by slack. It
// then sends the header of the response ahead of the body.
func extendExchange(w http.ResponseWriter, slack time.Duration) error {
	if slack == 0 {
		return nil
	}

	// The node may wait for the cluster twice: for the token, and to add the machine.
	timeout := exchangeTimeout + 2*slack
	control := http.NewResponseController(w)
	if err := control.SetWriteDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	w.Header().Set(timeoutHeader, timeout.String())
	return control.Flush()
}
