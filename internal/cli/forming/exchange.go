package forming

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
)

// greeting is a blank machine's description of itself.
type greeting struct {
	Machine
	// Plan is the digest of its list of machines.
	Plan string `json:"plan"`
	// Run is a random identifier of this run of the command.
	Run string `json:"run"`
	// Failure is the reason why its last attempt to join failed.
	Failure string `json:"failure,omitempty"`
}

// invitation asks a blank machine to join a cluster.
type invitation struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	Token   string `json:"token"`
}

const (
	path = "/v1/form"

	exchangeTimeout = 5 * time.Second
	maxMessageBytes = 4 << 10
	maxConns        = 64
)

// blank is a machine that waits to become a node. It either accepts one invitation or creates a
// cluster.
type blank struct {
	self greeting
	// inviters lists the peer addresses of the other data nodes in its list. A witness has the
	// secret too, but must not be able to lead the machine into a cluster of its own.
	inviters []string
	accepted chan invitation
	// decided is set once the machine is no longer blank.
	decided atomic.Bool
	// refused holds the address in an invitation that was refused. A cluster exists nonetheless.
	refused atomic.Pointer[string]
}

func newBlank(self greeting, machines []Machine) *blank {
	b := &blank{self: self, accepted: make(chan invitation, 1)}
	for _, m := range machines {
		if m.Role != cluster.RoleWitness && m.Name != self.Name {
			b.inviters = append(b.inviters, m.Peer)
		}
	}
	return b
}

// listen answers other machines until stop is called.
func (k *Key) listen(ctx context.Context, b *blank) (stop func(), err error) {
	ln, err := platform.Listen(ctx, "tcp", b.self.ListenAddress())
	if err != nil {
		return nil, fmt.Errorf("listen for the other machines: %w", err)
	}
	srv := inbound.HTTP{
		Limits:  inbound.Limits{Name: "forming machines", Conns: maxConns, PerSource: maxConns / 4, EvictOldest: true},
		Handler: b.handler(), HeaderBytes: maxMessageBytes, BodyBytes: maxMessageBytes, ReadTimeout: exchangeTimeout, WriteTimeout: exchangeTimeout,
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		// Serve fails only if other code closes the listener.
		_ = srv.Serve(ctx, tls.NewListener(ln, k.server()), slog.New(slog.DiscardHandler))
	}()
	return func() { cancel(); <-done }, nil
}

func (b *blank) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+path, func(w http.ResponseWriter, _ *http.Request) {
		if b.decided.Load() {
			w.WriteHeader(http.StatusConflict)
			return
		}
		_ = json.NewEncoder(w).Encode(b.self) // the peer asks again
	})
	mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
		var in invitation
		switch err := json.NewDecoder(r.Body).Decode(&in); {
		case err != nil || in.Name != b.self.Name:
			w.WriteHeader(http.StatusBadRequest)
		case !slices.Contains(b.inviters, in.Address):
			b.refused.Store(&in.Address)
			w.WriteHeader(http.StatusForbidden)
		case !b.decided.CompareAndSwap(false, true):
			w.WriteHeader(http.StatusConflict)
		default:
			// Respond before the port is closed, or the inviter would withdraw the token.
			w.WriteHeader(http.StatusNoContent)
			_ = http.NewResponseController(w).Flush()
			b.accepted <- in
		}
	})
	return mux
}

// greet returns a machine's greeting. An error means that the machine is not known to be blank.
func (k *Key) greet(ctx context.Context, m Machine) (greeting, error) {
	var g greeting
	body, err := k.call(ctx, m, http.MethodGet, nil)
	if err != nil {
		return g, err
	}
	if err := json.Unmarshal(body, &g); err != nil {
		return g, fmt.Errorf("its response is invalid: %w", err)
	}
	if g.Name != m.Name || g.Peer != m.Peer || g.Role != m.Role {
		return g, fmt.Errorf("its own list describes it as %q at %q with the role %q", g.Name, g.Peer, g.Role)
	}
	return g, nil
}

// invite hands a token to a blank machine.
func (k *Key) invite(ctx context.Context, m Machine, address, token string) error {
	body, err := json.Marshal(invitation{Name: m.Name, Address: address, Token: token})
	if err != nil {
		return fmt.Errorf("encode the invitation: %w", err)
	}
	_, err = k.call(ctx, m, http.MethodPost, body)
	return err
}

func (k *Key) call(ctx context.Context, m Machine, method string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "https://holdfast"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{
		DisableKeepAlives: true,
		DialTLSContext: func(context.Context, string, string) (net.Conn, error) {
			return platform.DialTLS(ctx, m.Peer, k.client()) // the argument would lack the timeout
		},
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		err = wrapped.Err // the URL is meaningless
	}
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return nil, errors.New("neither a node nor this command is running there")
	case errors.Is(err, context.DeadlineExceeded):
		return nil, errors.New("it does not respond")
	case err != nil:
		return nil, err
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK, http.StatusNoContent:
		return io.ReadAll(io.LimitReader(resp.Body, maxMessageBytes))
	case http.StatusConflict:
		return nil, errors.New("it is joining")
	}
	return nil, fmt.Errorf("it refused the request: %s", resp.Status)
}
