package activity

import (
	"context"
	"net/http"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
)

const topPath, stepsPath = peerapi.Prefix + "/top", peerapi.Prefix + "/steps"

// Routes returns the internal routes that a Client calls.
func Routes(s *Service) []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle("GET "+topPath, cluster.RightCommand, s.LocalTop),
		apiserver.Handle("POST "+stepsPath, cluster.RightCommand, s.Steps),
	}
}

// Client is a Peer that is reached over the network.
type Client struct{ *peerapi.Client }

// LocalTop implements Peer.
func (c Client) LocalTop(ctx context.Context, o api.TopOptions) (api.Top, error) {
	return api.Call[api.Top](ctx, c.Conn, http.MethodGet, topPath, o)
}

// Steps implements Peer.
func (c Client) Steps(ctx context.Context, after Cursor) (Batch, error) {
	return api.Call[Batch](ctx, c.Conn, http.MethodPost, stepsPath, after)
}
