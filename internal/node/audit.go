package node

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/right"
	"holdfast/internal/server/auditlog"
	"holdfast/internal/server/volumeserver"
)

// opAuditPart searches the audit log on one node.
var opAuditPart = api.Declare[api.AuditOptions, auditlog.Part]("GET "+peerapi.Prefix+"/volumes/{volume}/audit", right.Command)

// audit implements api.OpAudit.
func (n *Node) audit(ctx context.Context, name string, o api.AuditOptions) (api.Audit, error) {
	v, err := n.cluster.Volume(name)
	if err != nil {
		return api.Audit{}, err
	}
	q, err := auditlog.NewQuery(o)
	if err != nil {
		return api.Audit{}, err
	}
	state := n.state()
	nodes := state.Servers(v)
	parts, errs := make([]auditlog.Part, len(nodes)), make([]error, len(nodes))
	var asking sync.WaitGroup
	for i, node := range nodes {
		asking.Go(func() { parts[i], errs[i] = n.auditPartOf(ctx, node, name, o) })
	}
	asking.Wait()
	var missing []string
	for i, err := range slices.Backward(errs) {
		if err != nil {
			missing, parts = append(missing, state.NodeName(nodes[i])), slices.Delete(parts, i, i+1)
		}
	}
	if len(parts) == 0 {
		return api.Audit{}, api.Errorf(http.StatusServiceUnavailable, "no copy of volume %s could be searched (see `holdfast status`): %v", name, errs)
	}
	a := q.Merge(name, parts)
	slices.Sort(missing)
	a.Missing = missing
	return a, nil
}

// auditPartOf has a node search its log, for as long as it responds.
func (n *Node) auditPartOf(ctx context.Context, node uint64, name string, o api.AuditOptions) (auditlog.Part, error) {
	if node == n.id.Node {
		return n.auditPart(ctx, name, o)
	}
	c, err := n.peers.Client(node, "")
	if err != nil {
		return auditlog.Part{}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		defer cancel()
		for wait.Pause(ctx, peers.AnswerTimeout+time.Second) && n.peers.Answers(ctx, node) {
		}
	})
	return opAuditPart.CallNamed(ctx, c.Conn, name, o)
}

func (n *Node) auditPart(ctx context.Context, name string, o api.AuditOptions) (auditlog.Part, error) {
	q, err := auditlog.NewQuery(o)
	if err != nil {
		return auditlog.Part{}, err
	}
	return onCopy(n, (*volumeserver.Server).SearchAudit)(ctx, name, q)
}

// onCopy turns a method of a volume's server into an operation on this node's copy.
func onCopy[Q, R any](n *Node, method func(*volumeserver.Server, context.Context, Q) (R, error)) func(context.Context, string, Q) (R, error) {
	return func(ctx context.Context, name string, request Q) (none R, _ error) {
		v, err := n.cluster.Volume(name)
		if err != nil {
			return none, err
		}
		s := n.server(v.ID)
		if s == nil {
			return none, api.Errorf(http.StatusConflict, "node %s has no open copy of volume %s", n.id.Name, name)
		}
		return method(s, ctx, request)
	}
}
