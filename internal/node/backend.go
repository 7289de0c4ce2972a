package node

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/publicapi"
	"holdfast/internal/admin/report"
	"holdfast/internal/admin/tunnel"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/node/nodeport"
	"holdfast/internal/server/feature"
	"holdfast/internal/server/leader"
	"holdfast/internal/server/volumeserver"
)

// routes returns the routes of all operations.
func (n *Node) routes() []apiserver.Route {
	self := &feature.Node{Number: n.id.Node, Name: n.id.Name, Cluster: n.cluster, Peers: n.peers, Leaders: n.leaders}
	workflows := publicapi.Routes(publicapi.Backend{
		Env:          n.workflowEnv(),
		FullStatus:   fullStatusOf(n),
		Secrets:      n.login,
		Keyring:      n.keyring,
		Page:         n.page,
		NotifyDir:    n.local.NotifyDir(),
		Pair:         n.pair,
		Issuer:       n.joinService,
		Rotator:      n.joinService,
		Checker:      n.checker,
		Inspector:    n.groupController,
		Repositories: offsite.Repositories{Host: n.offsite, Node: self, Status: n.Status},
	})

	own := []apiserver.Route{
		apiserver.Handle(api.OpEvents, n.events),
		apiserver.Handle(api.OpDoctor, n.doctor),
		apiserver.Handle(api.OpTestAlerts, n.alerts.Test),
		apiserver.Handle(api.OpDiagnostic, n.diagnostic),
		apiserver.HandleStream(api.OpRecover, n.recover),
		leader.Handle(n.leaders, api.OpReplicate, n.replicate),
		{Operation: api.OpTunnel.Operation, Serve: tunnel.Handler(n.id.Name, n.maxConns(), n.tunnelServer)},

		apiserver.Handle(peerapi.OpState, func(context.Context, api.None) (*cluster.State, error) {
			return n.state().WithoutSecrets(), nil
		}),
		apiserver.Handle(peerapi.OpCommand, n.command),
		apiserver.Handle(peerapi.OpNotice, n.receiveNotice),
		apiserver.Handle(peerapi.OpShutdown, n.shutdown.View),
		apiserver.Handle(peerapi.OpProgress, func(context.Context, api.None) (peerapi.Progress, error) {
			return n.cluster.Progress(), nil
		}),
		apiserver.Handle(peerapi.OpRenew, func(ctx context.Context, request string) (api.CertificateResult, error) {
			return n.joinService.NodeCertificate(ctx, apiserver.CallerOf(ctx).Certificate, request)
		}),
		apiserver.Handle(peerapi.OpCanServe, n.checker.CanServeHere),
		apiserver.Handle(peerapi.OpCopies, func(context.Context, api.None) ([]api.LastCopy, error) {
			return n.replicas.LastCopies(), nil
		}),
		apiserver.HandleNamed(peerapi.OpLeader, n.leaderOf),
		apiserver.HandleStream(peerapi.OpBlocks, n.blocks),
		apiserver.HandleNamed(peerapi.OpDeliver,
			func(ctx context.Context, channel string, m api.Notification) (api.Delivery, error) {
				return n.alerts.Deliver(ctx, channel, &m), nil
			}),
		apiserver.Handle(failoverapi.OpPublish, n.publish),
		apiserver.HandleNamed(failoverapi.OpStorage,
			func(ctx context.Context, group string, o api.StorageOrder) (api.StorageStatus, error) {
				return n.groupVolumes.Order(ctx, group, o), nil
			}),
	}

	all := slices.Concat(
		workflows,
		own,
		diskRoutes(n),
		volumeserver.Routes(n.leaders),
		activity.Routes(n.activity),
		n.groupController.Routes(),
		n.pair.Routes(),
		n.joinService.Routes(),
		n.secrets.Routes(),
		n.lookups.Routes(),
	)
	for _, plugin := range n.features {
		all = append(all, plugin.Routes(self)...)
	}
	return all
}

func (n *Node) workflowEnv() workflow.Env {
	return workflow.Env{
		Cluster:     n,
		Poll:        workflow.DefaultPoll,
		OnLeader:    n.leaders.Do,
		Record:      n.recordEvent,
		Unconfirmed: n.peers.Unconfirmed,
		Drain:       n.cluster.Drain,
	}
}

// setOwnPassword implements web.Config.SetPassword.
func (n *Node) setOwnPassword(ctx context.Context, password string) (api.Change, error) {
	return workflow.Users{Env: n.workflowEnv(), Secrets: n.login}.SetOwnPassword(ctx, password)
}

// routedServer implements leader.Router.Server.
func (n *Node) routedServer(id uint32) leader.Server {
	server := n.server(id)
	if server == nil {
		return nil // an interface that holds a nil pointer is not nil
	}
	return server
}

// recover implements api.OpRecover.
func (n *Node) recover(w http.ResponseWriter, r *http.Request, request api.RecoverRequest) {
	caller := apiserver.CallerOf(r.Context())
	if caller.Node != 0 { // the caller is another node
		apiserver.Answer(w, nil,
			api.Errorf(http.StatusForbidden, "only an administrator can declare nodes permanently lost"))
		return
	}

	if request.Do && caller.Party.Remote() {
		if err := n.commands.CheckRemoteRecovery(r.Context()); err != nil {
			apiserver.Answer(w, nil, err)
			return
		}
	}

	result, err := n.recoverer.Recover(r.Context(), caller.Name, request)
	apiserver.Answer(w, result, err)

	// The node may be about to restart and close its connections.
	_ = http.NewResponseController(w).Flush()
}

// command implements peerapi.OpCommand.
func (n *Node) command(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
	caller := apiserver.CallerOf(ctx)
	if err := caller.Party.CheckRight(cmd.RequiredRight(caller.Node)); err != nil {
		return cluster.Result{}, err
	}
	return n.Do(ctx, caller.Name, cmd)
}

// leaderOf implements peerapi.OpLeader. It waits for a change of the leader for nodeport.LeaderHold
// at most, and then returns the current leader.
func (n *Node) leaderOf(ctx context.Context, name string, options peerapi.LeaderOptions) (peerapi.LeaderResult, error) {
	vol, err := n.cluster.Volume(name)
	if err != nil {
		return peerapi.LeaderResult{}, err
	}
	server := n.server(vol.ID)
	if server == nil {
		return peerapi.LeaderResult{}, api.Errorf(http.StatusConflict, "node %s holds no copy of volume %s",
			n.id.Name, name)
	}

	limited, cancel := context.WithTimeout(ctx, nodeport.LeaderHold)
	defer cancel()
	return server.AwaitLeader(limited, options)
}

// events implements api.OpEvents. With options.Wait, it waits until an event matches.
func (n *Node) events(ctx context.Context, options api.EventOptions) ([]event.Event, error) {
	if err := options.Check(); err != nil {
		return nil, err
	}

	for {
		changed := n.cluster.Changes.Next()
		selected := report.SelectEvents(n.state(), &options)
		if len(selected) > 0 || !options.Wait {
			return selected, nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return nil, nil // the caller has stopped waiting
		case <-n.ctx.Done():
			return nil, api.Errorf(http.StatusServiceUnavailable, "the node is stopping")
		}
	}
}

// Do implements workflow.Cluster.
func (n *Node) Do(ctx context.Context, requester string, cmd cluster.Command) (cluster.Result, error) {
	return n.commands.Do(ctx, requester, cmd)
}

// state returns this node's view of the cluster state.
func (n *Node) state() *cluster.State { return n.cluster.State() }

// State implements workflow.Cluster.
func (n *Node) State(ctx context.Context) (*cluster.State, error) {
	state, err := n.cluster.AwaitState(ctx)
	if err != nil {
		return nil, err
	}
	return state.WithoutSecrets(), nil
}

// blocks implements peerapi.OpBlocks.
func (n *Node) blocks(w http.ResponseWriter, r *http.Request, options peerapi.BlocksOptions) {
	apiserver.AnswerStream(w, func(out io.Writer) error {
		server := n.server(uint32(options.Volume))
		if server == nil {
			return api.Errorf(http.StatusNotFound, "node %s has no open copy of volume %d", n.id.Name, options.Volume)
		}

		const bufferBytes = 64 << 10
		buffered := bufio.NewWriterSize(out, bufferBytes)
		body := http.MaxBytesReader(w, r.Body, api.MaxBodyBytes)
		if err := server.Supply(r.Context(), body, buffered); err != nil {
			return err
		}
		return buffered.Flush()
	})
}

// clusterView is the join service's view of the cluster.
type clusterView struct{ volumeHost }

// AwaitState returns the cluster state once this node has one.
func (v clusterView) AwaitState(ctx context.Context) (*cluster.State, error) {
	return v.node.cluster.AwaitState(ctx)
}

// Do executes a command unless a locked snapshot forbids it.
func (v clusterView) Do(ctx context.Context, requester string, cmd cluster.Command) (cluster.Result, error) {
	return v.node.commands.DoUnlessLocked(ctx, requester, cmd)
}

// Next returns a channel that is closed at the next change.
func (v clusterView) Next() <-chan struct{} { return v.node.cluster.Changes.Next() }

// Checkpoint saves the cluster state.
func (v clusterView) Checkpoint(ctx context.Context) (uint64, error) {
	return v.node.cluster.Checkpoint(ctx)
}

// AnyPeer returns a client for the API of another node, which may be a witness.
func (v clusterView) AnyPeer(node uint64) (*peerapi.Client, error) {
	return v.node.peers.StatusClient(node, "" /* by */)
}
