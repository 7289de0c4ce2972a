// Package backend connects to the data nodes of a Holdfast cluster through its public API.
package backend

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/client"
	"holdfast/client/api"
)

// Config names a volume and the credentials for it. The files may change while they are in use.
type Config struct {
	Nodes             []string // HOST[:PORT] of the web page of every data node
	Volume            string
	TokenFile, CAFile string
}

// Cluster is safe for concurrent use.
type Cluster struct {
	Volume string

	nodes []*node
	// preferred is the index of the node to ask first.
	preferred atomic.Int32
}

// Open checks the configuration. It succeeds even if no node responds.
func Open(cfg Config) (*Cluster, error) {
	if len(cfg.Nodes) == 0 || cfg.Volume == "" {
		return nil, errors.New("specify the data nodes and a volume")
	}
	if _, err := cfg.token(); err != nil {
		return nil, err
	}
	if _, err := cfg.roots(); err != nil {
		return nil, err
	}
	c := &Cluster{Volume: cfg.Volume}
	for _, address := range cfg.Nodes {
		n, err := newNode(&cfg, address)
		if err != nil {
			return nil, err
		}
		c.nodes = append(c.nodes, n)
	}
	return c, nil
}

// Close closes idle connections.
func (c *Cluster) Close() {
	for _, n := range c.nodes {
		n.close()
	}
}

// Tunnels returns a function for each node that calls client.Client.Tunnel there.
func (c *Cluster) Tunnels() (all []func(context.Context) (*api.Tunnel, error)) {
	for _, n := range c.nodes {
		all = append(all, func(ctx context.Context) (*api.Tunnel, error) {
			api, err := n.client()
			if err != nil {
				return nil, err
			}
			tunnel, err := api.Tunnel(ctx, c.Volume)
			if err == nil {
				setUserTimeout(tunnel.Conn.(abruptConn).NetConn(), stalledAfter)
			}
			return tunnel, err
		})
	}
	return all
}

// ErrAgain, wrapped with a reason, asks Do to repeat an operation shortly.
var ErrAgain = errors.New("not finished yet")

const (
	// firstPause and maxPause bound the pause before an operation is repeated on the same node.
	firstPause, maxPause = 10 * time.Millisecond, 500 * time.Millisecond
	// maxConflicts is how many conflicts are not taken as final. Any step of an operation can lose
	// to the same step of an abandoned attempt that a node is still executing.
	maxConflicts = 4
	// replyMargin is kept of a caller's deadline, so that the caller gets the cause of a timeout.
	replyMargin = time.Second
)

// Do runs an idempotent operation, on one node after another until one can serve it. It returns a
// gRPC status. The operation's own refusals must be gRPC statuses too.
func (c *Cluster) Do(ctx context.Context, op func(context.Context, *client.Client) error) error {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-min(replyMargin, time.Until(deadline)/10)))
		defer cancel()
	}
	var failures []string
	first := int(c.preferred.Load())
	for i := 0; i < len(c.nodes) && ctx.Err() == nil; i++ {
		at := (first + i) % len(c.nodes)
		err := c.nodes[at].repeat(ctx, op)
		if final := refusal(err); err == nil || final != nil {
			return final
		}
		c.preferred.CompareAndSwap(int32(at), int32((at+1)%len(c.nodes)))
		if errors.Is(err, ErrAgain) {
			return status.Error(codes.Aborted, err.Error())
		}
		if !slices.Contains(failures, err.Error()) {
			failures = append(failures, err.Error())
		}
	}
	return status.Errorf(codes.Unavailable, "no Holdfast node can serve the request; check `holdfast status`, and the driver's list of nodes and its Secret: %s", strings.Join(failures, "; "))
}

// refusal returns an operation's error as a gRPC status if it is final, and nil otherwise.
func refusal(err error) error {
	if _, final := status.FromError(err); final {
		return err
	}
	if code, final := finalCodes[api.HTTPStatus(err)]; final {
		return status.Error(code, err.Error())
	}
	return nil
}

// finalCodes maps the refusals that every node would repeat. An unknown token is not among them,
// because a node that has just joined knows no users.
var finalCodes = map[int]codes.Code{
	http.StatusBadRequest:          codes.InvalidArgument,
	http.StatusForbidden:           codes.PermissionDenied,
	http.StatusNotFound:            codes.NotFound,
	http.StatusConflict:            codes.FailedPrecondition,
	http.StatusInsufficientStorage: codes.ResourceExhausted,
}

// repeat runs an operation until it no longer asks to be repeated, or ctx is done.
func (n *node) repeat(ctx context.Context, op func(context.Context, *client.Client) error) error {
	c, err := n.client()
	if err != nil {
		return err
	}
	var progress atomic.Pointer[string]
	ctx = client.WithProgress(ctx, func(text string) { progress.Store(&text) })
	for pause, conflicts := firstPause, 0; ; pause = min(2*pause, maxPause) {
		switch err = op(ctx, c); {
		case api.HTTPStatus(err) == http.StatusConflict && conflicts < maxConflicts:
			conflicts++
			fallthrough
		case api.HTTPStatus(err) == http.StatusPreconditionFailed:
			err = fmt.Errorf("%w: %v", ErrAgain, err)
		case errors.Is(err, context.DeadlineExceeded) && ctx.Err() != nil && progress.Load() != nil:
			return fmt.Errorf("%w: %s", ErrAgain, *progress.Load())
		case !errors.Is(err, ErrAgain):
			return err
		}
		select {
		case <-time.After(pause/2 + rand.N(pause)):
		case <-ctx.Done():
			return err
		}
	}
}
