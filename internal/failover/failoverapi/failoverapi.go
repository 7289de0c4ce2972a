// Package failoverapi holds the internal routes (see package peerapi) that `holdfast node
// run-groups` and the nodes of a pair use.
package failoverapi

import (
	"context"
	"net/http"
	"net/url"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/failover/pair"
)

// Leases grants leases on failover groups.
type Leases interface {
	// RunGroups accepts a machine's report on its failover groups and returns the groups that it
	// may run. node is the machine's node ID, or 0 for this node.
	RunGroups(ctx context.Context, node uint64, r failover.Report) (failover.Answer, error)
}

// Inspections passes questions about a machine to its `holdfast node run-groups`, which sees the
// machine as the resources will: as root, and outside the node's sandbox.
type Inspections interface {
	// InspectHere returns what this node's machine lacks for a configuration.
	InspectHere(ctx context.Context, spec *config.Spec) []api.Finding
	// NextInspection accepts the result of the last inspection, and waits for the next one. It
	// returns the zero Inspection if ctx is canceled first.
	NextInspection(ctx context.Context, last failover.Inspected) failover.Inspection
}

// Storage manages the volumes on the storage of failover groups.
type Storage interface {
	// Order opens or closes a group's volumes. It returns on completion, or after one second.
	Order(ctx context.Context, group string, o api.StorageOrder) api.StorageStatus
}

// Pair is a node's side of a two-node cluster.
type Pair interface {
	// Answer responds to the other node.
	Answer(pair.Question) pair.Response
	// Turn accepts a report from the local process that operates the fencing device, and returns
	// that process's next order.
	Turn(pair.Report) pair.Order
}

// Addresses is a node's side of the addresses that resource agents publish.
type Addresses interface {
	// Publish accepts reports from the local process that runs the agents, and returns an order for
	// each volume that has an agent.
	Publish([]failover.PublishReport) []failover.PublishOrder
}

const (
	publishPath = peerapi.Prefix + "/addresses"
	leasesPath  = peerapi.Prefix + "/groups"
	inspectPath = peerapi.Prefix + "/inspect"
	partnerPath = peerapi.Prefix + "/pair/partner"
	fencePath   = peerapi.Prefix + "/pair/fence"
)

var errNotLocal = api.Errorf(http.StatusForbidden, "a node accepts this request only from its own machine")

// Routes returns the routes.
func Routes(leases Leases, inspections Inspections, storage Storage, p Pair, addresses Addresses) []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle("POST "+publishPath, cluster.RightRun, func(ctx context.Context, r []failover.PublishReport) ([]failover.PublishOrder, error) {
			if apiserver.CallerOf(ctx).Party != cluster.PartyLocal {
				return nil, errNotLocal
			}
			return addresses.Publish(r), nil
		}),
		apiserver.Handle("POST "+leasesPath, cluster.RightRun, func(ctx context.Context, r failover.Report) (failover.Answer, error) {
			return leases.RunGroups(ctx, apiserver.CallerOf(ctx).Node, r)
		}),
		apiserver.HandleNamed("POST "+leasesPath+"/{group}/storage", cluster.RightRun, func(ctx context.Context, group string, o api.StorageOrder) (api.StorageStatus, error) {
			if apiserver.CallerOf(ctx).Party != cluster.PartyLocal {
				return api.StorageStatus{}, errNotLocal
			}
			return storage.Order(ctx, group, o), nil
		}),
		apiserver.Handle("POST "+inspectPath, cluster.RightCommand, func(ctx context.Context, spec config.Spec) ([]api.Finding, error) {
			return inspections.InspectHere(ctx, &spec), nil
		}),
		apiserver.Handle("POST "+inspectPath+"/next", cluster.RightRun, func(ctx context.Context, last failover.Inspected) (failover.Inspection, error) {
			if apiserver.CallerOf(ctx).Party != cluster.PartyLocal {
				return failover.Inspection{}, errNotLocal
			}
			return inspections.NextInspection(ctx, last), nil
		}),
		apiserver.Handle("POST "+partnerPath, cluster.RightVouch, func(_ context.Context, q pair.Question) (pair.Response, error) {
			return p.Answer(q), nil
		}),
		apiserver.Handle("POST "+fencePath, cluster.RightRun, func(ctx context.Context, r pair.Report) (pair.Order, error) {
			if apiserver.CallerOf(ctx).Party != cluster.PartyLocal {
				return pair.Order{}, errNotLocal
			}
			return p.Turn(r), nil
		}),
	}
}

// Client calls the routes of one node.
type Client struct{ *peerapi.Client }

// RunGroups calls Leases.RunGroups on the node.
func (c Client) RunGroups(ctx context.Context, r failover.Report) (failover.Answer, error) {
	return api.Call[failover.Answer](ctx, c.Conn, http.MethodPost, leasesPath, r)
}

// GroupStorage calls Storage.Order on the node.
func (c Client) GroupStorage(ctx context.Context, group string, o api.StorageOrder) (api.StorageStatus, error) {
	return api.Call[api.StorageStatus](ctx, c.Conn, http.MethodPost, leasesPath+"/"+url.PathEscape(group)+"/storage", o)
}

// AskPartner calls Pair.Answer on the node.
func (c Client) AskPartner(ctx context.Context, q pair.Question) (pair.Response, error) {
	return api.Call[pair.Response](ctx, c.Conn, http.MethodPost, partnerPath, q)
}

// PairTurn calls Pair.Turn on the node.
func (c Client) PairTurn(ctx context.Context, r pair.Report) (pair.Order, error) {
	return api.Call[pair.Order](ctx, c.Conn, http.MethodPost, fencePath, r)
}

// Inspect calls Inspections.InspectHere on the node.
func (c Client) Inspect(ctx context.Context, spec *config.Spec) ([]api.Finding, error) {
	return api.Call[[]api.Finding](ctx, c.Conn, http.MethodPost, inspectPath, spec)
}

// NextInspection calls Inspections.NextInspection on the node.
func (c Client) NextInspection(ctx context.Context, last failover.Inspected) (failover.Inspection, error) {
	return api.Call[failover.Inspection](ctx, c.Conn, http.MethodPost, inspectPath+"/next", last)
}

// Publish calls Addresses.Publish on the node.
func (c Client) Publish(ctx context.Context, r []failover.PublishReport) ([]failover.PublishOrder, error) {
	return api.Call[[]failover.PublishOrder](ctx, c.Conn, http.MethodPost, publishPath, r)
}
