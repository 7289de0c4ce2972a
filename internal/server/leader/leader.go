// Package leader runs operations on a volume's leader, wherever it is. A request waits while there
// is none, and follows the successor of one that fails. An operation must therefore be safe to
// repeat, unless it is declared with api.Once.
package leader

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/backing"
)

// StatusNotLeader is the status with which a node asks for an operation to be sent to the next
// leader. For an operation with api.Once, it guarantees that nothing has been done.
const StatusNotLeader = http.StatusMisdirectedRequest

const (
	// failoverTimeout is how long a request waits for a volume to be served again, and
	// promptTimeout replaces it for api.Prompt. Both are many times the duration of an election.
	failoverTimeout = 12 * time.Second
	promptTimeout   = 3 * time.Second
	// silenceTimeout is how long a node that no longer leads may be silent before a request that it
	// is working on counts as lost.
	silenceTimeout = 3 * time.Second
	// maxInterruptions limits how often a request starts again with a fresh timeout.
	maxInterruptions = 10
	// askInterval is the pause between questions to other nodes, which send no signal.
	askInterval = 200 * time.Millisecond
)

// Server is a node's replica of a volume.
type Server interface {
	// Leader returns the leader's node or 0, and a channel that is closed when that changes.
	Leader() (node uint64, changed <-chan struct{})
}

// Cluster is a node's view of the cluster.
type Cluster interface {
	// State returns the cluster state as this node has applied it.
	State() *cluster.State
	// Volume returns the volume with a name, or an error for the user who gave that name.
	Volume(name string) (*cluster.Volume, error)
}

// Router sends operations to the leaders of volumes.
type Router struct {
	Self    uint64 // this node's number
	Cluster Cluster
	Peers   *peers.Peers
	// Server returns this node's replica of a volume, or nil.
	Server func(id uint32) Server

	handlers map[*api.Operation]func(ctx context.Context, s Server, options, result any) error
}

// Handle makes f the implementation of an operation on the leader, and returns its route for all
// nodes. It must be called before the router is in use. S is the type of the servers that
// Router.Server returns, or an interface that they implement.
func Handle[S Server, In, Out any](
	router *Router, op api.Op[In, Out], f func(S, context.Context, In) (Out, error),
) apiserver.Route {
	if router.handlers == nil {
		router.handlers = map[*api.Operation]func(context.Context, Server, any, any) error{}
	}

	router.handlers[op.Operation] = func(ctx context.Context, server Server, options, result any) (err error) {
		*result.(*Out), err = f(server.(S), ctx, options.(In))
		if errors.As(err, new(cause.Code)) {
			return api.ErrorFrom(err) // as if the leader were another node
		}
		return err
	}

	return apiserver.HandleNamed(op, func(ctx context.Context, volume string, options In) (result Out, err error) {
		err = router.Do(ctx, op.Operation, volume, options, &result)
		return result, err
	})
}

// Do runs an operation on a volume's leader, and stores what it returns in result. It fails with
// status 503 if no node serves the volume. options and result must match the types with which op
// was passed to Handle: an In and a pointer to an Out.
func (r *Router) Do(ctx context.Context, op *api.Operation, volume string, options, result any) error {
	if durable.IsWitness(r.Self) {
		// A witness has none of the rights that these operations need, so this returns a refusal.
		return cluster.PartyWitness.CheckRight(op.Right)
	}
	if apiserver.Forwarded(ctx) {
		// Forwarding it again could loop between two nodes that disagree about the leader.
		return r.here(ctx, op, volume, options, result)
	}

	timeout := failoverTimeout
	if op.Is(api.Prompt) {
		timeout = promptTimeout
	}
	timeout += pace.From(ctx).Slack()

	var deadline time.Time
	var former uint64 // the leader when the deadline was set
	interruptions := 0
	for {
		vol, err := r.Cluster.Volume(volume)
		if err != nil {
			return err
		}

		leader, changed := r.find(ctx, vol)
		began := time.Now()
		switch leader {
		case 0:
			err = api.Errorf(StatusNotLeader, "%s", backing.Of(&vol.Spec).WhyUnserved())
		case r.Self:
			err = r.here(ctx, op, volume, options, result)
		default:
			err = r.forward(ctx, op, vol, leader, options, result)
		}

		if !mayRepeat(op, err) {
			return err
		}

		// The deadline limits the wait for a leader, not the operation. It starts anew if the
		// attempt went to a new leader, or itself took longer than the timeout.
		attempted := leader != former || time.Since(began) > timeout
		interrupted := leader != 0 && attempted
		if deadline.IsZero() || interrupted {
			deadline = time.Now().Add(timeout)
			former = leader
			interruptions++
		}

		pause := max(askInterval, pace.From(ctx).Timing().Heartbeat)
		canceled := !wait.AtMost(ctx, pause, changed)
		if canceled || time.Now().After(deadline) || interruptions > maxInterruptions {
			return api.Errorf(http.StatusServiceUnavailable,
				"volume %s is not being served, or this node cannot reach its leader (see `holdfast status`): %v",
				volume, err)
		}
		apiserver.Progress(ctx, "waiting until volume "+volume+" is served")
	}
}

// mayRepeat reports whether an operation that has ended with err should go to the next leader.
func mayRepeat(op *api.Operation, err error) bool {
	switch apiserver.StatusOf(err) {
	case StatusNotLeader:
		return true
	case http.StatusServiceUnavailable:
		// The operation may have taken effect.
		return !op.Is(api.Once)
	default:
		return false
	}
}

// here runs an operation on this node, if it is the leader.
func (r *Router) here(ctx context.Context, op *api.Operation, volume string, options, result any) error {
	server := r.leadingServer(volume)
	if server == nil {
		return api.Errorf(StatusNotLeader, "the leader of volume %s is changing", volume)
	}
	return r.handlers[op](ctx, server, options, result)
}

// leadingServer returns this node's replica of a volume if it is the leader, or else nil.
func (r *Router) leadingServer(volume string) Server {
	vol := r.Cluster.State().Volume(volume)
	if vol == nil {
		return nil
	}

	server := r.Server(vol.ID)
	if server == nil {
		return nil
	}
	if leader, _ := server.Leader(); leader != r.Self {
		return nil
	}
	return server
}

// forward runs an operation on another node.
func (r *Router) forward(
	ctx context.Context, op *api.Operation, vol *cluster.Volume, leader uint64, options, result any,
) error {
	state := r.Cluster.State()
	if node := state.Node(leader); op.Is(api.Newer) && node != nil && node.MaxVersion == clusterversion.Oldest {
		return api.Errorf(http.StatusConflict, "node %s serves volume %s with release 1.0, which cannot do this: "+
			"upgrade it, or move the volume to an upgraded node", node.Name, vol.Spec.Name)
	}

	caller := cmp.Or(apiserver.CallerOf(ctx).Name, state.NodeName(r.Self))
	peer, err := r.Peers.Client(leader, caller)
	if err != nil {
		return api.Errorf(StatusNotLeader, "%v", err)
	}

	// A leader that hangs or has lost its power never closes the connection.
	asking, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		defer cancel()
		r.awaitLoss(asking, op, vol, leader)
	})

	relayProgress := func(text string) { apiserver.Progress(ctx, text) }
	err = peer.Conn.Call(api.WithProgress(asking, relayProgress), op, vol.Spec.Name, options, result)
	if _, answered := errors.AsType[*api.Error](err); answered || err == nil {
		return err
	}

	// There was no response. An operation that must not run twice may go to the next leader only if
	// it was never sent.
	_, unsent := errors.AsType[*peers.UnreachableError](err)
	mayHaveRun := !unsent
	if mayHaveRun && op.Is(api.Once) {
		return api.Errorf(http.StatusServiceUnavailable,
			"node %s stopped responding, so it is not known whether this took effect: "+
				"see `holdfast status` before you repeat it", state.NodeName(leader))
	}
	return api.Errorf(StatusNotLeader, "%v", err)
}

// awaitLoss returns when a node's response is no longer worth waiting for, or ctx is done.
func (r *Router) awaitLoss(ctx context.Context, op *api.Operation, vol *cluster.Volume, node uint64) {
	// Most requests are over after this pause.
	wait.Pause(ctx, askInterval)

	heard := time.Now()
	for ctx.Err() == nil {
		leader, changed := r.find(ctx, vol)
		replaced := leader != node && leader != 0
		switch {
		case replaced && !op.Is(api.Once):
			// The successor can repeat the operation, so the old leader's response is not needed.
			return
		case leader == node || r.Peers.Answers(ctx, node):
			// A node that no longer leads may win the next election, or the operation itself may
			// have ended its leadership.
			heard = time.Now()
		case time.Since(heard) > silenceTimeout+pace.From(ctx).Allowance():
			return
		}
		wait.AtMost(ctx, askInterval, changed)
	}
}

// find returns the node that leads a volume, or 0 if none is known. If this node has a replica, the
// answer is that replica's, and the channel is closed when the leader changes. Otherwise the
// volume's nodes are asked, and the channel is nil.
func (r *Router) find(ctx context.Context, vol *cluster.Volume) (uint64, <-chan struct{}) {
	if server := r.Server(vol.ID); server != nil {
		return server.Leader()
	}

	for _, node := range r.Cluster.State().Servers(vol) {
		peer, err := r.Peers.Client(node, "" /* by */)
		if err != nil {
			continue
		}

		limited, cancel := pace.WithTimeout(ctx, peers.AnswerTimeout)
		found, err := peerapi.OpLeader.CallNamed(limited, peer.Conn, vol.Spec.Name, peerapi.LeaderOptions{})
		cancel()
		if err == nil && found.Node != 0 {
			return found.Node, nil
		}
	}
	return 0, nil
}
