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
	Token   string `json:"token" secret:"text"`
}

const (
	formURLPath = "/v1/form"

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
	inviters           []string
	acceptedInvitation chan invitation
	// decided is set once the machine is no longer blank.
	decided atomic.Bool
	// refusedInviter holds the address in an invitation that was refused. A cluster exists
	// nonetheless.
	refusedInviter atomic.Pointer[string]
}

func newBlank(self greeting, machines []Machine) *blank {
	b := &blank{self: self, acceptedInvitation: make(chan invitation, 1)}
	for _, machine := range machines {
		if machine.Role != cluster.RoleWitness && machine.Name != self.Name {
			b.inviters = append(b.inviters, machine.Peer)
		}
	}
	return b
}

// listen answers other machines until stop is called.
func (k *Key) listen(ctx context.Context, local *blank) (stop func(), err error) {
	listener, err := platform.Listen(ctx, "tcp", local.self.ListenAddress())
	if err != nil {
		return nil, fmt.Errorf("listen for the other machines: %w", err)
	}
	server := inbound.HTTP{
		Limits: inbound.Limits{
			Name:        "forming machines",
			Conns:       maxConns,
			PerSource:   maxConns / 4,
			EvictOldest: true,
		},
		Handler:      local.handler(),
		HeaderBytes:  maxMessageBytes,
		BodyBytes:    maxMessageBytes,
		ReadTimeout:  exchangeTimeout,
		WriteTimeout: exchangeTimeout,
	}

	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		// Serve fails only if other code closes the listener.
		_ = server.Serve(ctx, tls.NewListener(listener, k.serverTLS()), slog.New(slog.DiscardHandler))
	}()

	stop = func() {
		cancel()
		<-done
	}
	return stop, nil
}

func (b *blank) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+formURLPath, b.serveGreeting)
	mux.HandleFunc("POST "+formURLPath, b.serveInvitation)
	return mux
}

// serveGreeting describes this machine for as long as it is blank.
func (b *blank) serveGreeting(w http.ResponseWriter, _ *http.Request) {
	if b.decided.Load() {
		w.WriteHeader(http.StatusConflict)
		return
	}
	_ = json.NewEncoder(w).Encode(b.self) // after a failure, the peer asks again
}

// serveInvitation accepts the first invitation from a listed data node.
func (b *blank) serveInvitation(w http.ResponseWriter, r *http.Request) {
	var invited invitation
	if err := json.NewDecoder(r.Body).Decode(&invited); err != nil || invited.Name != b.self.Name {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	if !slices.Contains(b.inviters, invited.Address) {
		b.refusedInviter.Store(&invited.Address)
		w.WriteHeader(http.StatusForbidden)
		return
	}

	if wasBlank := b.decided.CompareAndSwap(false, true); !wasBlank {
		w.WriteHeader(http.StatusConflict)
		return
	}

	// Respond before the port is closed, or the inviter would withdraw the token.
	w.WriteHeader(http.StatusNoContent)
	_ = http.NewResponseController(w).Flush()
	b.acceptedInvitation <- invited
}

// greet returns a machine's greeting. An error means that the machine is not known to be blank.
func (k *Key) greet(ctx context.Context, machine Machine) (greeting, error) {
	var answer greeting
	body, err := k.call(ctx, machine, http.MethodGet, nil /* body */)
	if err != nil {
		return answer, err
	}

	if err := json.Unmarshal(body, &answer); err != nil {
		return answer, fmt.Errorf("its response is invalid: %w", err)
	}
	if answer.Name != machine.Name || answer.Peer != machine.Peer || answer.Role != machine.Role {
		return answer, fmt.Errorf("its own list describes it as %q at %q with the role %q",
			answer.Name, answer.Peer, answer.Role)
	}
	return answer, nil
}

// invite hands a join token to a blank machine. address is the peer address of the node through
// which the machine is to join.
func (k *Key) invite(ctx context.Context, machine Machine, address, token string) error {
	body, err := json.Marshal(invitation{Name: machine.Name, Address: address, Token: token})
	if err != nil {
		return fmt.Errorf("encode the invitation: %w", err)
	}
	_, err = k.call(ctx, machine, http.MethodPost, body)
	return err
}

// call sends a request to a blank machine and returns the body of the response. Its errors are
// worded to follow the machine's name.
func (k *Key) call(ctx context.Context, machine Machine, method string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()

	// The host in the URL is a placeholder, because the transport always dials the machine.
	req, err := http.NewRequestWithContext(ctx, method, "https://holdfast"+formURLPath, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{
		DisableKeepAlives: true,
		DialTLSContext: func(context.Context, string, string) (net.Conn, error) {
			// The context that the transport passes in lacks the timeout.
			return platform.DialTLS(ctx, machine.Peer, k.clientTLS())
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
