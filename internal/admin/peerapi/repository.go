package peerapi

import (
	"context"
	"net/http"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
)

// RepositoryRoute returns the route at which a node tries out a backup job's repository.
func RepositoryRoute(check func(context.Context, api.RepositoryCheck) (api.None, error)) apiserver.Route {
	return apiserver.Handle("POST "+Prefix+"/repository", cluster.RightCommand, check)
}

// CheckRepository has the node try out a backup job's repository.
func (c *Client) CheckRepository(ctx context.Context, q api.RepositoryCheck) (api.None, error) {
	return api.Call[api.None](ctx, c.Conn, http.MethodPost, Prefix+"/repository", q)
}
