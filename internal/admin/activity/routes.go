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
	opShare = api.Declare[[]Frame, Receipt]("POST "+peerapi.Prefix+"/history/share", right.Command)
	opFetch = api.Declare[Inventory, Fetched]("POST "+peerapi.Prefix+"/history/fetch", right.Command)
)

// Routes returns the public routes, and those that a Client calls.
func Routes(s *Service) []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(api.OpTop, s.Top),
		apiserver.HandleNamed(api.OpHistory, s.History),
		apiserver.HandleNamed(api.OpVolumeHistory, s.VolumeHistory),
		apiserver.HandleNamed(api.OpNodeHistory, s.NodeHistory),
		apiserver.Handle(opTop, s.LocalTop),
		apiserver.Handle(opSteps, s.Steps),
		apiserver.Handle(opShare, s.Share),
		apiserver.Handle(opFetch, s.Fetch),
	}
}

// Client is a Peer that is reached over the network.
type Client struct{ Client *peerapi.Client }

// LocalTop implements Peer.
func (c Client) LocalTop(ctx context.Context, options api.TopOptions) (api.Top, error) {
	return opTop.Call(ctx, c.Client.Conn, options)
}

// Steps implements Peer.
func (c Client) Steps(ctx context.Context, volume uint32) ([]Step, error) {
	return opSteps.Call(ctx, c.Client.Conn, volume)
}

// Share implements Peer.
func (c Client) Share(ctx context.Context, frames []Frame) (Receipt, error) {
	return opShare.Call(ctx, c.Client.Conn, frames)
}

// Fetch implements Peer.
func (c Client) Fetch(ctx context.Context, have Inventory) (Fetched, error) {
	return opFetch.Call(ctx, c.Client.Conn, have)
}
