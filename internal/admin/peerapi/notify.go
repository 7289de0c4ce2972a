package peerapi

import (
	"context"
	"net/http"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
)

// Deliver sends a message from this node to a channel in this node's own copy of the configuration.
type Deliver func(ctx context.Context, channel string, m *api.Notification) api.Delivery

// NotifyRoute returns the route by which one data node sends a notification for another.
func NotifyRoute(deliver Deliver) apiserver.Route {
	return apiserver.HandleNamed("POST "+Prefix+"/channels/{channel}", cluster.RightCommand, func(ctx context.Context, channel string, m api.Notification) (api.Delivery, error) {
		return deliver(ctx, channel, &m), nil
	})
}

// Deliver has the node send a message to a channel.
func (c *Client) Deliver(ctx context.Context, channel string, m *api.Notification) (api.Delivery, error) {
	return api.Call[api.Delivery](ctx, c.Conn, http.MethodPost, Prefix+"/channels/"+channel, m)
}
