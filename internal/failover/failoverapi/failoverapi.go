// Package failoverapi declares the internal operations (see package peerapi) that `holdfast
// run-groups` and the nodes of a pair use.
package failoverapi

import (
	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
	"holdfast/internal/failover"
	"holdfast/internal/failover/pair"
)

var (
	// OpLease accepts a machine's report on its failover groups, and returns those that it may run.
	OpLease = api.Declare[failover.Report, failover.Answer]("POST "+peerapi.Prefix+"/groups", right.Run, api.Report)
	// OpStorage opens or closes a group's volumes. It returns on completion, or after one second.
	OpStorage = api.Declare[api.StorageOrder, api.StorageStatus]("POST "+peerapi.Prefix+"/groups/{group}/storage",
		right.Local)
	// OpInspect returns what the node's machine lacks for a configuration. The node asks `holdfast
	// run-groups`, which sees the machine as the resources will: as root, and outside the sandbox.
	OpInspect = api.Declare[config.Spec, []api.Finding]("POST "+peerapi.Prefix+"/inspect", right.Command)
	// OpNextInspection accepts the result of the last inspection, and waits for the next one.
	OpNextInspection = api.Declare[failover.Inspected, failover.Inspection]("POST "+peerapi.Prefix+"/inspect/next",
		right.Local, api.Report)
	// OpAskPartner is what one node of a pair asks the other.
	OpAskPartner = api.Declare[pair.Question, pair.Response]("POST "+peerapi.Prefix+"/pair/partner",
		right.Vouch, api.Report)
	// OpFence accepts a report from the process that operates the fencing device of a pair, and
	// returns its next order.
	OpFence = api.Declare[pair.Report, pair.Order]("POST "+peerapi.Prefix+"/pair/fence", right.Local, api.Report)
	// OpPublish accepts reports from the process that runs the agents of addresses, and returns an
	// order for each volume that has an agent.
	OpPublish = api.Declare[[]failover.PublishReport, []failover.PublishOrder]("POST "+peerapi.Prefix+"/addresses",
		right.Local, api.Report)
)
