package node

import (
	"context"
	"io"
	"net/http"
	"slices"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// Events implements api.Backend.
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

// Do implements api.Backend.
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

// State implements api.Backend.
func (n *Node) State(context.Context) (*cluster.State, error) { return n.state().Public(), nil }

// FileSums implements api.Backend.
func (n *Node) FileSums(name string, index uint64) map[uint64]uint32 {
	for _, s := range n.servers() {
		if s.Name() == name {
			return s.FileSums(index)
		}
	}
	return nil
}

// Token implements api.Backend.
func (n *Node) Token(ctx context.Context, by string, r api.TokenRequest) (api.TokenResult, error) {
	return n.joinService.Token(ctx, by, r)
}

// NodeCertificate implements api.Backend.
func (n *Node) NodeCertificate(ctx context.Context, number uint64, request string) (api.CertificateResult, error) {
	return n.joinService.NodeCertificate(ctx, number, request)
}

// AdminCertificate implements api.Backend.
func (n *Node) AdminCertificate(ctx context.Context, by string, r api.CertificateRequest) (api.CertificateResult, error) {
	return n.joinService.AdminCertificate(ctx, by, r)
}

// RunGroups implements api.Backend.
func (n *Node) RunGroups(ctx context.Context, node uint64, r failover.Report) (failover.Answer, error) {
	return n.runs.RunGroups(ctx, node, r)
}

// ExplainGroup implements api.Backend.
func (n *Node) ExplainGroup(ctx context.Context, name string, without []string) (api.GroupExplanation, error) {
	return n.runs.ExplainGroup(ctx, name, without)
}

// CanServe implements api.Backend.
func (n *Node) CanServe(ctx context.Context, spec config.VolumeSpec, here bool) ([]api.ServeCheck, error) {
	return n.checker.CanServe(ctx, spec, here)
}

// Backup implements api.Backend.
func (n *Node) Backup(ctx context.Context, by, name string, o api.BackupOptions, w io.Writer) error {
	return n.backups.Backup(ctx, by, name, o, w)
}

// Restore implements api.Backend.
func (n *Node) Restore(ctx context.Context, by string, spec config.VolumeSpec, o api.RestoreOptions, r io.Reader) error {
	return n.backups.Restore(ctx, by, spec, o, r)
}

// Copies implements api.Backend.
func (n *Node) Copies() []api.LastCopy {
	copies := []api.LastCopy{}
	for _, s := range n.ownServers() {
		copies = append(copies, s.LastCopy())
	}
	return copies
}

// Recover implements api.Backend.
func (n *Node) Recover(ctx context.Context, by string, r api.RecoverRequest) (api.Recovery, error) {
	return n.recoverer.Recover(ctx, by, r)
}

// clusterView is the join service's view of the cluster.
type clusterView struct{ volumeHost }

func (v clusterView) AwaitState(ctx context.Context) (*cluster.State, error) {
	return v.n.cluster.AwaitState(ctx)
}

func (v clusterView) Next() <-chan struct{} { return v.n.cluster.Changes.Next() }
