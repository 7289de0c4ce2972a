// Package workflow implements the public API's operations in a node. Each operation runs its safety
// checks, sends commands to the cluster's log, and waits for their effect, so every client gets the
// same refusals.
//
// An operation reads its caller from the context and reports its progress there (package
// apiserver). If the caller goes away, the waiting stops, but committed changes remain.
package workflow

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// Cluster is a node's view of the cluster.
type Cluster interface {
	// Status returns the status of the whole cluster, or of this node only if local is set. It
	// counts the clients, but does not list them.
	Status(ctx context.Context, local bool) api.Status
	// State returns the replicated state, without secrets. A new node waits for it, and fails if it
	// does not arrive. The node has confirmed it at the start of the request, unless the operation
	// only reads or has the trait api.WithoutMajority.
	State(ctx context.Context) (*cluster.State, error)
	// Do executes a command and returns the result once this node has applied it. by names the
	// caller in events.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
}

// Env is the environment of all operations.
type Env struct {
	Cluster Cluster
	Poll    time.Duration // the interval between status queries while an operation waits
	// OnLeader runs an operation on a volume's leader, and stores what it returns in result. It
	// fails with status 503 if no node serves the volume.
	OnLeader func(ctx context.Context, op *api.Operation, volume string, options, result any) error
	// Record records an event in the background, because snapshots must not depend on the cluster's
	// majority.
	Record func(e event.Event)
	// Unconfirmed is peers.Peers.Unconfirmed.
	Unconfirmed func(ctx context.Context, count uint64) []string
	// Drain, if set, is clustergroup.Member.Drain.
	Drain func(ctx context.Context) (*cluster.State, error)
}

// onLeader is Env.OnLeader with static types.
func onLeader[In, Out any](
	ctx context.Context, env Env, op api.Op[In, Out], volume string, options In,
) (result Out, err error) {
	err = env.OnLeader(ctx, op.Operation, volume, options, &result)
	return result, err
}

// DefaultPoll is a node's Env.Poll.
const DefaultPoll = 200 * time.Millisecond

// status returns the status of the whole cluster, for which it queries all nodes.
func (e Env) status(ctx context.Context) *api.Status {
	status := e.Cluster.Status(ctx, false /* local */)
	return &status
}

// callerName returns the name under which events record the caller.
func callerName(ctx context.Context) string { return apiserver.CallerOf(ctx).Name }

// do executes a command on behalf of the caller, and waits briefly until it has taken effect
// everywhere. The response gets a warning about each place where it has not.
func (e Env) do(ctx context.Context, cmd cluster.Command) (api.Change, error) {
	result, err := e.execute(ctx, cmd)
	return api.Change{Revision: result.Revision}, err
}

// execute is like do, but returns the state machine's result.
func (e Env) execute(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
	before, err := e.Cluster.State(ctx)
	if err != nil {
		return cluster.Result{}, err
	}

	result, err := e.Cluster.Do(ctx, callerName(ctx), cmd)
	if err == nil {
		err = result.Err()
	}
	if err != nil {
		return result, err
	}

	after, err := e.Cluster.State(ctx)
	if err != nil {
		return result, err
	}
	var waiting sync.WaitGroup
	waiting.Go(func() { e.awaitWithdrawal(ctx, &cmd, before, after) })
	e.awaitSettings(ctx, after, cluster.ChangedVolumes(before, after)...)
	waiting.Wait()
	e.warnOfAffectedClients(ctx, &cmd, before, after)
	return result, nil
}

// confirmUnchanged must precede the success of a request that has found nothing to change in the
// state before. An earlier command that has timed out may still be in the log, and would otherwise
// undo the request afterward. settings returns what the request has compared.
func confirmUnchanged[T any](
	ctx context.Context, env Env, before *cluster.State, settings func(*cluster.State) T,
) error {
	if env.Drain == nil {
		return nil
	}
	after, err := env.Drain(ctx)
	if err != nil {
		return err
	}

	if after.Revision != before.Revision && !reflect.DeepEqual(settings(before), settings(after.WithoutSecrets())) {
		return api.Errorf(http.StatusPreconditionFailed, "the configuration has just changed; read it again")
	}
	return nil
}

// awaitUndecided waits until the commands that have timed out have taken effect or are gone. It
// takes the place of confirmUnchanged for a request that cannot be retried by its caller: if the
// state leaves such a request nothing to do, it must call this and then read the state again.
func (e Env) awaitUndecided(ctx context.Context) error {
	if e.Drain == nil {
		return nil
	}
	_, err := e.Drain(ctx)
	return err
}

// doAt is like do for a command that is based on a revision. A conflict gets status 412 if the
// configuration has changed since, which tells the caller to read it again and retry. A base of 0
// means any revision.
func (e Env) doAt(ctx context.Context, base uint64, cmd cluster.Command) (api.Change, error) {
	change, err := e.do(ctx, cmd)
	conflicts := err != nil && apiserver.StatusOf(err) == http.StatusConflict
	if conflicts && base != 0 {
		if current, stateErr := e.Cluster.State(ctx); stateErr == nil && current.Revision != base {
			return change, api.Errorf(http.StatusPreconditionFailed, "%v", err)
		}
	}
	return change, err
}

// dryRun returns the changes that a command would make, or the error with which the cluster would
// refuse it. base is as in doAt.
func (e Env) dryRun(ctx context.Context, base uint64, cmd cluster.Command) (api.Change, error) {
	state, err := e.Cluster.State(ctx)
	if err != nil {
		return api.Change{}, err
	}
	if base != 0 && base != state.Revision {
		return api.Change{}, api.Errorf(http.StatusPreconditionFailed,
			"the configuration has changed since revision %d; read it again", base)
	}
	if err := cmd.Check(); err != nil {
		return api.Change{}, invalid("%v", err)
	}

	if err := tryCommand(ctx, state, cmd); err != nil {
		return api.Change{}, err
	}
	return api.Change{Revision: state.Revision, Changes: cluster.ChangesOf(state, &cmd)}, nil
}

// tryCommand returns the error with which the state machine would refuse the caller's command.
func tryCommand(ctx context.Context, state *cluster.State, cmd cluster.Command) error {
	// Locked snapshots restrict remote callers, so the trial must know where the caller is.
	cmd.Remote = apiserver.CallerOf(ctx).Party.Remote()

	// The web page stores a secret only after the user has seen the dry run.
	var next config.Spec
	switch {
	case cmd.ApplySpec != nil:
		next = cmd.ApplySpec.Spec
	case cmd.AddVolume != nil:
		next.Volumes = append(next.Volumes, cmd.AddVolume.Spec)
	case cmd.SetVolume != nil:
		next.Volumes = append(next.Volumes, cmd.SetVolume.Spec)
	}
	return cluster.AssumeSecrets(state, &next).DryRun(cmd, time.Now())
}

// await calls poll with the cluster's status every e.Poll, until poll returns an error or "". Any
// other text says what poll is waiting for, and is sent to the caller as progress. If ctx ends, the
// error includes the last such text.
func (e Env) await(ctx context.Context, poll func(status *api.Status) (waitsFor string, err error)) error {
	last := "no status is available yet"
	for ctx.Err() == nil {
		status := e.status(ctx)
		if ctx.Err() != nil {
			break // The status is incomplete.
		}

		waitsFor, err := poll(status)
		if err != nil || waitsFor == "" {
			return err
		}

		last = waitsFor
		apiserver.Progress(ctx, waitsFor)
		wait.Pause(ctx, e.Poll)
	}

	// A context from withTimeout has its message as the cause.
	if timeout, ok := errors.AsType[*api.Error](context.Cause(ctx)); ok {
		return fmt.Errorf("%w: %s", timeout, last)
	}

	// Either the caller has gone and reads no response, or the node is stopping.
	return api.Errorf(http.StatusServiceUnavailable, "the node is stopping: %s", last)
}

// withTimeout returns a context that ends with the given message after timeout.
func withTimeout(
	ctx context.Context, timeout time.Duration, format string, args ...any,
) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, timeout, api.Errorf(http.StatusGatewayTimeout, format, args...))
}

func conflict(format string, args ...any) error {
	return api.Errorf(http.StatusConflict, format, args...)
}

func invalid(format string, args ...any) error {
	return api.Errorf(http.StatusBadRequest, format, args...)
}

// namesOf returns the name of each element.
func namesOf[T any](all []T, name func(T) string) []string {
	names := make([]string, len(all))
	for i := range all {
		names[i] = name(all[i])
	}
	return names
}

// nodeOf returns the status of the named node, or an error for the caller.
func nodeOf(status *api.Status, name string) (*api.NodeStatus, error) {
	if node := status.NodeNamed(name); node != nil {
		return node, nil
	}
	if len(status.Nodes) == 0 {
		return nil, api.Errorf(http.StatusServiceUnavailable,
			"the node has not received the cluster's configuration yet: try again")
	}

	names := namesOf(status.Nodes, func(n api.NodeStatus) string { return n.Name })
	return nil, api.NotFound("node", name, names)
}

// settledNode returns a node's status once it shows whether the node is slow or has just failed.
// Both look the same until the connections to a failed machine have timed out.
func (e Env) settledNode(ctx context.Context, name string) (*api.NodeStatus, error) {
	var node *api.NodeStatus
	began := time.Now()
	err := e.await(ctx, func(status *api.Status) (waitsFor string, err error) {
		node, err = nodeOf(status, name)
		if err == nil && node.Slow() && time.Since(began) < api.ConnectionLinger {
			return "checking whether node " + name + " is still running", nil
		}
		return "", err
	})
	return node, err
}

// volume returns the replicated state and the named volume in it.
func (e Env) volume(ctx context.Context, name string) (*cluster.State, *cluster.Volume, error) {
	state, err := e.Cluster.State(ctx)
	if err != nil {
		return nil, nil, err
	}
	if volume := state.Volume(name); volume != nil {
		return state, volume, nil
	}

	names := namesOf(state.Volumes, func(v cluster.Volume) string { return v.Spec.Name })
	return nil, nil, api.NotFound("volume", name, names)
}

// group returns the replicated state and the named failover group in it.
func (e Env) group(ctx context.Context, name string) (*cluster.State, *cluster.FailoverGroup, error) {
	state, err := e.Cluster.State(ctx)
	if err != nil {
		return nil, nil, err
	}
	if group := state.FailoverGroup(name); group != nil {
		return state, group, nil
	}

	names := namesOf(state.Failover, func(g cluster.FailoverGroup) string { return g.Spec.Name })
	return nil, nil, api.NotFound("failover group", name, names)
}

// copyProgress describes a replica that is not in sync yet.
func copyProgress(replica *api.ReplicaStatus) string {
	if replica.DiskFailed {
		return "node " + replica.Node + " has a failed disk"
	}
	if !replica.Active {
		return "node " + replica.Node + " is not responding"
	}

	const mib = 1 << 20
	text := "node " + replica.Node + " is receiving its copy"
	if replica.FullCopy {
		text += fmt.Sprintf(", %d MiB so far", replica.SentBytes/mib)
	}
	if replica.MetadataRemaining > 0 {
		text += fmt.Sprintf(", %.0f s left for the metadata", replica.MetadataRemaining)
	}
	if replica.Remaining > 0 {
		text += fmt.Sprintf(", %.0f MiB/s, %.0f s left", replica.Rate/mib, replica.Remaining)
	}
	return text
}
