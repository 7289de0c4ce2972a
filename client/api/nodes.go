package api

import (
	"errors"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
)

var (
	// OpSetNode changes a node's settings.
	OpSetNode = public[NodeSettings, Change]("PATCH /v1/nodes/{node}", right.Change)
	// OpRemoveNode moves the copies off a node and removes it from the cluster.
	OpRemoveNode = public[RemoveNodeOptions, Removal]("DELETE /v1/nodes/{node}", right.Change)
	// OpStandby puts a node into standby, and waits until it can be stopped.
	OpStandby = public[StandbyRequest, Standby]("POST /v1/nodes/{node}/standby", right.Change)
	// OpResume takes a node out of standby.
	OpResume = public[ResumeRequest, NodeStatus]("POST /v1/nodes/{node}/resume", right.Change)
	// OpConfirmOff confirms that a node's machine is off, so that other nodes take over.
	OpConfirmOff = public[None, OffResult]("POST /v1/nodes/{node}/confirm-off", right.Change, WithoutMajority)
	// OpFinalizeUpgrade raises the cluster version to the newest that all nodes support. Older
	// releases can no longer run afterward.
	OpFinalizeUpgrade = public[None, Finalized]("POST /v1/upgrade/finalize", right.Change)
)

// Upgrade is an upgrade that is not final: the nodes can still return to their previous release.
type Upgrade struct {
	// ClusterVersion is the version that the upgraded nodes support.
	ClusterVersion uint32 `json:"cluster_version"`
	// Behind lists the nodes that have not been upgraded.
	Behind []string `json:"behind,omitempty"`
}

// Finalized is the outcome of finalizing an upgrade. The versions are equal if there was nothing to
// finalize.
type Finalized struct {
	PreviousVersion uint32 `json:"previous_version"`
	ClusterVersion  uint32 `json:"cluster_version"`
}

// NodeSettings changes a node's settings. An omitted field leaves the setting unchanged.
type NodeSettings struct {
	Zone *string `json:"zone,omitempty"`
	// SecondPeer is the node's address on a second network. An empty value removes it.
	SecondPeer *string `json:"second_peer,omitempty"`
	// Fence is the node's fencing device. An empty value removes the device.
	Fence *config.Fence `json:"fence,omitempty"`
}

// RemoveNodeOptions control the removal of a node.
type RemoveNodeOptions struct {
	// Force removes the node even if volumes will survive fewer failures.
	Force bool `json:"force,omitempty"`
	// NoWait responds as soon as the removal has started.
	NoWait bool `json:"no_wait,omitempty"`
}

// Removal is the outcome of removing a node.
type Removal struct {
	// HasKeys is set if the node's data directory has the cluster's keys.
	HasKeys bool   `json:"has_keys,omitzero"`
	Node    string `json:"node"`
	// Done is unset if the removal is still in progress. A node cannot observe the end of its own
	// removal.
	Done bool `json:"done"`
}

// StandbyRequest puts a node into standby.
type StandbyRequest struct {
	// Force proceeds even if a volume or failover group could not continue without the node.
	Force bool `json:"force,omitempty"`
	// Rolling is for a caller that stops one node at a time. The node waits until everything could
	// continue without the node instead of refusing, and assumes that other nodes in standby keep
	// running.
	Rolling bool `json:"rolling,omitempty"`
	// NoWait responds without waiting for volumes and failover groups to move.
	NoWait bool `json:"no_wait,omitempty"`
	// Timeout limits the wait. The default is 1 minute, or 10 minutes if the node has a failover
	// group.
	Timeout time.Duration `json:"timeout_ns,omitempty"`
}

// Standby is the outcome of putting a node into standby.
type Standby struct {
	// Node is the node's status before the request.
	Node NodeStatus `json:"node"`
	// Stuck lists the volumes and failover groups that no other node can take over, and AtRisk
	// those that may stop if the node stops. Both are empty unless the request was forced.
	Stuck  []string `json:"stuck,omitempty"`
	AtRisk []string `json:"at_risk,omitempty"`
	// Groups is the state of the failover groups before the request.
	Groups GroupBaseline `json:"groups"`
}

// GroupBaseline is the state that failover groups must return to after a node's restart.
type GroupBaseline struct {
	Running []string `json:"running,omitempty"` // the groups that were running
	Able    []string `json:"able,omitempty"`    // the groups that the node could run
}

// ResumeRequest takes a node out of standby.
type ResumeRequest struct {
	// Await, if set, first waits until the node responds, its copies are in sync, all volumes are
	// served, and the failover groups have returned to this baseline.
	Await *GroupBaseline `json:"await,omitempty"`
	// StayInStandby only waits.
	StayInStandby bool `json:"stay_in_standby,omitempty"`
}

// OffResult is the outcome of confirming that a node is off.
type OffResult struct {
	// Alone is the node of a pair that continues alone.
	Alone string `json:"alone,omitempty"`
	// Behind lists the volumes that it does not serve because its copies may be missing data.
	Behind []string `json:"behind,omitempty"`
	// Groups lists the failover groups that may now start on another node.
	Groups []string `json:"groups,omitempty"`
}

// ErrNoPair means that an operation for two-node clusters with fencing devices does not apply.
var ErrNoPair = errors.New("the cluster is not a pair")
