package node

import (
	"context"
	"net/http"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
)

func diskRoutes(node *Node) []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(peerapi.OpChangeDisk, node.diskAdmin.Change),
		onNodeWithDisks(node, api.OpAvailableDisks, node.diskAdmin.Available),
		onNodeWithDisks(node, api.OpChangeDisk, node.diskAdmin.ChangeOffered),
	}
}

// onNodeWithDisks returns a route that runs an operation on the data node in its path.
func onNodeWithDisks[In, Out any](
	node *Node, op api.Op[In, Out], run func(context.Context, In) (Out, error),
) apiserver.Route {
	return apiserver.HandleNamed(op, func(ctx context.Context, name string, options In) (none Out, err error) {
		state, err := node.cluster.AwaitState(ctx)
		if err != nil {
			return none, err
		}

		target := state.NodeNamed(name)
		switch {
		case target == nil:
			return none, api.ErrorFrom(cause.Missing("node", name, "node %q not found", name))
		case target.Role == cluster.RoleWitness:
			return none, api.Errorf(http.StatusConflict, "a witness stores no data, so it needs no disks")
		case target.Number == node.id.Node:
			return run(ctx, options)
		case apiserver.Forwarded(ctx):
			return none, api.Errorf(http.StatusConflict, "node %s has just been replaced: try again", name)
		case target.MaxVersion < clusterversion.DiskOverrides:
			return none, api.Errorf(http.StatusConflict,
				"the release on node %s cannot change disks while it runs: upgrade it", name)
		}

		client, err := node.peers.Client(target.Number, apiserver.CallerOf(ctx).Name)
		if err != nil {
			return none, err
		}
		result, err := op.CallNamed(ctx, client.Conn, name, options)
		if err != nil && api.HTTPStatus(err) == 0 {
			return none, api.Errorf(http.StatusServiceUnavailable,
				"node %s did not respond (%v): try again when it is up", name, err)
		}
		return result, err
	})
}
