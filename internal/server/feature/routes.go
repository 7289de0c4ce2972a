package feature

import (
	"context"
	"fmt"
	"net/http"
	"reflect"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peers"
	"holdfast/internal/server/leader"
)

// Node is the node on which a feature's routes are served.
type Node struct {
	Number  uint64
	Name    string
	Cluster leader.Cluster
	Peers   *peers.Peers
	// Leaders takes operations to the leaders of volumes. Its servers must implement Holder.
	Leaders *leader.Router
}

// Holder is the server of a volume as routes see it.
type Holder interface {
	leader.Server
	// Features returns what the plugins have opened for the replica.
	Features() []Feature
}

// OnLeader returns a route that calls a feature's method on the leader of the volume in the path,
// whichever node gets the request. If that leader fails, its successor runs the method again,
// unless the operation has the trait api.Once.
func OnLeader[F Feature, In, Out any](
	node *Node, op api.Op[In, Out], method func(F, context.Context, In) (Out, error),
) apiserver.Route {
	return leader.Handle(node.Leaders, op, func(server Holder, ctx context.Context, options In) (Out, error) {
		return method(find[F](server), ctx, options)
	})
}

// OnReplica returns a route that calls a feature's method on the responding node's replica of the
// volume in the path.
func OnReplica[F Feature, In, Out any](
	node *Node, op api.Op[In, Out], method func(F, context.Context, In) (Out, error),
) apiserver.Route {
	return apiserver.HandleNamed(op, func(ctx context.Context, name string, options In) (none Out, _ error) {
		local, err := ByName[F](node, name)
		if err != nil {
			return none, err
		}
		return method(local, ctx, options)
	})
}

// ByID returns the feature of type F on the node's replica of a volume, if one is open.
func ByID[F Feature](node *Node, id uint32) (local F, open bool) {
	server := node.Leaders.Server(id)
	if server == nil {
		return local, false
	}
	return find[F](server.(Holder)), true
}

// ByName is like ByID for the volume that a request names, and returns an error for its sender.
func ByName[F Feature](node *Node, name string) (none F, _ error) {
	vol, err := node.Cluster.Volume(name)
	if err != nil {
		return none, err
	}

	local, open := ByID[F](node, vol.ID)
	if !open {
		return none, api.Errorf(http.StatusConflict, "node %s has no open copy of volume %s", node.Name, name)
	}
	return local, nil
}

// find returns the server's feature of type F. It panics if there is none.
func find[F Feature](server Holder) F {
	for _, candidate := range server.Features() {
		if found, ok := candidate.(F); ok {
			return found
		}
	}
	panic(fmt.Sprintf("a route needs a %v, which no plugin opens", reflect.TypeFor[F]()))
}
