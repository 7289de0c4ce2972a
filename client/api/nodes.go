package api

import "holdfast/internal/cluster/right"

var (
	// OpNodes lists the nodes.
	OpNodes = public[None, []NodeStatus]("GET /v1/nodes", right.Read)
	// OpSetNode changes a node's settings.
	OpSetNode = public[NodeSettings, Change]("PATCH /v1/nodes/{node}", right.Change)
	// OpRemoveNode moves the copies off a node and removes it from the cluster.
	OpRemoveNode = public[RemoveNodeOptions, Removal]("DELETE /v1/nodes/{node}", right.Change)
	// OpStandby puts a node into standby, and waits until it can be stopped.
	OpStandby = public[StandbyRequest, Standby]("POST /v1/nodes/{node}/standby", right.Change)
	// OpResume takes a node out of standby.
	OpResume = public[ResumeRequest, NodeStatus]("POST /v1/nodes/{node}/resume", right.Change)
	// OpConfirmOff confirms that a node's machine is off, so that other nodes take over.
	OpConfirmOff = public[None, OffResult]("POST /v1/nodes/{node}/confirm-off", right.Change)
)
