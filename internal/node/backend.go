package node

import (
	"context"
	"io"
	"net/http"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/publicapi"
	"holdfast/internal/admin/tunnel"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/cluster"
	"holdfast/internal/failover/failoverapi"
)

// publicRoutes returns the routes for users, which the node serves on all its ports.
func (n *Node) publicRoutes() []apiserver.Route {
	steps, _ := n.datasetSteps()
	return publicapi.Routes(publicapi.Backend{
		Datasets: steps, Tunnel: tunnel.Handler(n.id.Name, n.maxConns(), n.tunnelServer),
		Env: workflow.Env{Cluster: n, Poll: workflow.DefaultPoll}, Monitor: n, Leaders: n, Activity: n.activity, Secrets: n.login, Keyring: n.keyring, Page: &n.page, Support: n, NotifyDir: n.local.NotifyDir(),
		Pair: n.pair, Issuer: n.joinService, Checker: n.checker, Inspector: n.groupController, Groups: n.groupController, Backups: n.backups, Offsite: offsiteJobs{n}, Recoverer: n.recoverer,
	})
}

// internalRoutes returns the routes for other nodes and for programs on this machine.
func (n *Node) internalRoutes() []apiserver.Route {
	_, steps := n.datasetSteps()
	return slices.Concat(
		steps,
		activity.Routes(n.activity),
		peerapi.Routes(n, n, n.checker, n.joinService),
		[]apiserver.Route{peerapi.NotifyRoute(n.deliver), peerapi.RepositoryRoute(n.checkRepository)},
		failoverapi.Routes(n.groupController, n.groupController, n.groupVolumes, n.pair, n),
	)
}

// Events implements publicapi.Monitor.
func (n *Node) Events(ctx context.Context, after uint64, wait bool) ([]cluster.Event, error) {
	for {
		changed := n.cluster.Changes.Next()
		all := n.state().Events
		if i := slices.IndexFunc(all, func(e cluster.Event) bool { return e.Seq > after }); i >= 0 {
			return all[i:], nil
		}
		if !wait {
			return nil, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, nil
		case <-n.ctx.Done():
			return nil, api.Errorf(http.StatusServiceUnavailable, "the node is stopping")
		}
	}
}

// Do implements workflow.Cluster.
func (n *Node) Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error) {
	if err := cmd.Check(); err != nil {
		return cluster.Result{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	if err := n.checkListeners(&cmd); err != nil {
		return cluster.Result{}, api.Errorf(http.StatusConflict, "%v", err)
	}
	if cmd.RebuildCopy != nil {
		if err := n.checkSpaceToKeep(ctx, cmd.RebuildCopy); err != nil {
			return cluster.Result{}, err
		}
	}
	cmd.Description = n.state().Changes(&cmd)
	return n.cluster.Do(ctx, by, cmd)
}

// state returns this node's view of the cluster state.
func (n *Node) state() *cluster.State { return n.cluster.State() }

// State implements workflow.Cluster.
func (n *Node) State(context.Context) (*cluster.State, error) { return n.state().Public(), nil }

// Blocks implements peerapi.Replicas.
func (n *Node) Blocks(ctx context.Context, volume uint32, request io.Reader, w io.Writer) error {
	for _, s := range n.ownServers() {
		if s.Number() == volume {
			return s.Supply(ctx, request, w)
		}
	}
	return api.Errorf(http.StatusNotFound, "node %s has no open copy of volume %d", n.nodeName(n.id.Node), volume)
}

// Copies implements peerapi.Replicas.
func (n *Node) Copies() []api.LastCopy {
	copies := []api.LastCopy{}
	for _, s := range n.ownServers() {
		copies = append(copies, s.LastCopy())
	}
	return copies
}

// clusterView is the join service's view of the cluster.
type clusterView struct{ volumeHost }

func (v clusterView) AwaitState(ctx context.Context) (*cluster.State, error) {
	return v.n.cluster.AwaitState(ctx)
}

func (v clusterView) Next() <-chan struct{} { return v.n.cluster.Changes.Next() }
