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

// Cluster sends requests about one volume to the data nodes. It is safe for concurrent use.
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

	cluster := &Cluster{Volume: cfg.Volume}
	for _, address := range cfg.Nodes {
		node, err := newNode(&cfg, address)
		if err != nil {
			return nil, err
		}
		cluster.nodes = append(cluster.nodes, node)
	}
	return cluster, nil
}

// Close closes idle connections.
func (c *Cluster) Close() {
	for _, node := range c.nodes {
		node.close()
	}
}

// Tunnels returns a function for each node that calls client.Client.Tunnel there.
func (c *Cluster) Tunnels() (all []func(context.Context) (*api.Tunnel, error)) {
	for _, node := range c.nodes {
		all = append(all, func(ctx context.Context) (*api.Tunnel, error) { return node.tunnel(ctx, c.Volume) })
	}
	return all
}

// tunnel waits until the node serves a volume, and returns a tunnel to it.
func (n *node) tunnel(ctx context.Context, volume string) (*api.Tunnel, error) {
	nodeAPI, err := n.client()
	if err != nil {
		return nil, err
	}

	tunnel, err := nodeAPI.Tunnel(ctx, volume)
	if err == nil {
		// An open tunnel gets a longer timeout, because the leader may be throttling writes.
		setUserTimeout(tunnel.Conn.(abruptConn).NetConn(), stalledAfter)
	}
	return tunnel, err
}

// ErrAgain asks Do to repeat an operation shortly. It is wrapped with a reason.
var ErrAgain = errors.New("not finished yet")

const (
	// firstPause and maxPause bound the pause before an operation is repeated on the same node.
	firstPause = 10 * time.Millisecond
	maxPause   = 500 * time.Millisecond
	// maxRaces is how often an operation is repeated on a node after a refusal for which mayBeRace
	// is true, before that refusal counts as final.
	maxRaces = 4
	// replyMargin is how long before its caller's deadline an operation ends, at most, so that the
	// caller still receives the cause of a timeout.
	replyMargin = time.Second
)

// Do runs an idempotent operation, on one node after another until one can serve it, and returns a
// gRPC status. The error of op decides what follows. A gRPC status, or an API error in finalCodes,
// ends the call. ErrAgain repeats op on the same node. Other errors lead to the next node, so op
// must return its own refusals as gRPC statuses.
func (c *Cluster) Do(ctx context.Context, op func(context.Context, *client.Client) error) error {
	// The operation ends a little early, so that the caller still receives the cause of a timeout.
	if deadline, ok := ctx.Deadline(); ok {
		margin := min(replyMargin, time.Until(deadline)/10)
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-margin))
		defer cancel()
	}

	var failures []string
	first := int(c.preferred.Load())
	for i := 0; i < len(c.nodes) && ctx.Err() == nil; i++ {
		index := (first + i) % len(c.nodes)
		err := c.nodes[index].repeat(ctx, op)
		if err == nil {
			return nil
		}
		if final := finalStatus(err); final != nil {
			return final
		}

		// Later calls start at the next node, unless a concurrent call has moved on already.
		next := (index + 1) % len(c.nodes)
		c.preferred.CompareAndSwap(int32(index), int32(next))

		// repeat returns ErrAgain only when the time is up. Aborted tells the caller to call again.
		if errors.Is(err, ErrAgain) {
			return status.Error(codes.Aborted, err.Error())
		}
		if !slices.Contains(failures, err.Error()) {
			failures = append(failures, err.Error())
		}
	}
	return status.Errorf(codes.Unavailable,
		"no Holdfast node can serve the request; check `holdfast status`, and the driver's list of nodes and "+
			"its Secret: %s", strings.Join(failures, "; "))
}

// finalStatus returns an operation's error as a gRPC status if every node would give the same
// answer. It returns nil if another node should be tried.
func finalStatus(err error) error {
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

// mayBeRace reports whether a refusal may be due to a concurrent event rather than to the request.
// Any step of an operation can conflict with the same step of an abandoned attempt that a node is
// still executing. And a request is forbidden if the user's token is set while it is under way,
// which each server does when it starts or finds a new token in its Secret.
func mayBeRace(err error) bool {
	code := api.HTTPStatus(err)
	return code == http.StatusConflict || code == http.StatusForbidden
}

// repeat runs an operation on this node, and repeats it while it returns ErrAgain or collides with
// a concurrent change. If ctx ends between two attempts, the error wraps ErrAgain.
func (n *node) repeat(ctx context.Context, op func(context.Context, *client.Client) error) error {
	nodeAPI, err := n.client()
	if err != nil {
		return err
	}

	var progress atomic.Pointer[string]
	ctx = client.WithProgress(ctx, func(text string) { progress.Store(&text) })

	races := 0
	for pause := firstPause; ; pause = min(2*pause, maxPause) {
		err := op(ctx, nodeAPI)
		timedOut := errors.Is(err, context.DeadlineExceeded) && ctx.Err() != nil
		switch {
		case mayBeRace(err) && races < maxRaces:
			races++
			err = fmt.Errorf("%w: %v", ErrAgain, err)
		case api.HTTPStatus(err) == http.StatusPreconditionFailed:
			// The configuration has changed since the operation read it.
			err = fmt.Errorf("%w: %v", ErrAgain, err)
		case timedOut && progress.Load() != nil:
			// The node was at work, so the caller learns how far it has come.
			return fmt.Errorf("%w: %s", ErrAgain, *progress.Load())
		case !errors.Is(err, ErrAgain):
			return err
		}

		jittered := pause/2 + rand.N(pause)
		select {
		case <-time.After(jittered):
		case <-ctx.Done():
			return err
		}
	}
}
