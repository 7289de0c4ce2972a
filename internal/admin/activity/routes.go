package activity

import (
	"context"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster/right"
)

var (
	opTop   = api.Declare[api.TopOptions, api.Top]("GET "+peerapi.Prefix+"/top", right.Command)
	opSteps = api.Declare[uint32, []Step]("POST "+peerapi.Prefix+"/steps", right.Command)
)

// Routes returns the public routes, and those that a Client calls.
func Routes(s *Service) []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(api.OpTop, s.Top),
		apiserver.HandleNamed(api.OpHistory, s.History),
		apiserver.Handle(opTop, s.LocalTop),
		apiserver.Handle(opSteps, s.Steps),
	}
}

// Client is a Peer that is reached over the network.
type Client struct{ *peerapi.Client }

// LocalTop implements Peer.
func (c Client) LocalTop(ctx context.Context, options api.TopOptions) (api.Top, error) {
	return opTop.Call(ctx, c.Conn, options)
}

// Steps implements Peer.
func (c Client) Steps(ctx context.Context, volume uint32) ([]Step, error) {
	return opSteps.Call(ctx, c.Conn, volume)
}
