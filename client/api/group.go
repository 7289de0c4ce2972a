package api

import (
	"slices"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
)

var (
	// OpCreateGroup creates a failover group.
	OpCreateGroup = public[GroupRequest, Change]("POST /v1/groups", right.Change)
	// OpGroup returns a failover group's status.
	OpGroup = public[GroupOptions, GroupStatus]("GET /v1/groups/{group}", right.Read)
	// OpUpdateGroup replaces a failover group's configuration, which also starts or stops it.
	OpUpdateGroup = public[GroupRequest, Change]("PUT /v1/groups/{group}", right.Change)
	// OpDeleteGroup stops a failover group, and deletes it once it has stopped.
	OpDeleteGroup = public[None, Change]("DELETE /v1/groups/{group}", right.Change)
	// OpMoveGroup moves a failover group to another node, and waits until it is running.
	OpMoveGroup = public[MoveRequest, GroupStatus]("POST /v1/groups/{group}/move", right.Change)
	// OpRetryGroup makes the nodes on which a failover group has failed eligible again.
	OpRetryGroup = public[None, Change]("POST /v1/groups/{group}/retry", right.Change)
	// OpRecoverGroup lets a failover group start with incomplete data.
	OpRecoverGroup = public[GroupRecoverRequest, Change]("POST /v1/groups/{group}/recover", right.Change)
)

// GroupState is the state of a failover group.
type GroupState string

// The values of GroupState.
const (
	GroupRunning   GroupState = "running"
	GroupStarting  GroupState = "starting"
	GroupStopping  GroupState = "stopping"
	GroupOff       GroupState = "off"          // configured to be off
	GroupUnmanaged GroupState = "unmanaged"    // its resources are left as they are
	GroupWaiting   GroupState = "waiting"      // not assigned to any node
	GroupSilent    GroupState = "unresponsive" // its node is not responding
	GroupUnknown   GroupState = "unknown"      // the cluster's leader is unreachable
)

// GroupStatus is a failover group as the cluster's leader sees it.
type GroupStatus struct {
	Name  string     `json:"name"`
	State GroupState `json:"state"`
	// Node is the node that the group is assigned to, and Since is the time of the assignment.
	Node  string    `json:"node,omitempty"`
	Since time.Time `json:"since,omitzero"`
	// Problem is the problem that the group's node reports.
	Problem string `json:"problem,omitempty"`
	// Plan is the cluster's next action for the group, or the reason for taking none.
	Plan string `json:"plan,omitempty"`
	// DownFor is how long the group has been down while it should be running.
	DownFor time.Duration `json:"down_ns,omitempty"`
	// Guard is the mechanism that prevents two nodes from running the group at the same time. It is
	// empty if it cannot be determined until the group is assigned to a node.
	Guard Guard `json:"guard"`
	// WatchdogProblem explains why Node has no watchdog, as reported by that node.
	WatchdogProblem string `json:"unguarded,omitempty"`
	// FencingProblem explains why no other node can use the fencing device of Node.
	FencingProblem string `json:"fencing,omitempty"`
	// UnfenceableNodes lists the nodes in Able, other than Node, that no node is able to fence.
	UnfenceableNodes []GroupFailure `json:"unfenceable,omitempty"`
	Resources        []string       `json:"resources"`
	Monitors         []string       `json:"monitors,omitempty"`
	// Publications describes the resources that direct clients to Node through a cloud's API.
	Publications []Publication `json:"publications,omitempty"`
	// Failures lists the failures that have not expired yet. A failure on Node caused a restart,
	// and a failure on any other node caused that node to release the group.
	Failures []GroupFailure `json:"failures,omitempty"`
	// Nodes lists the nodes that are allowed to run the group.
	Nodes []string `json:"nodes,omitempty"`
	// EligibleNodes lists the nodes that could run the group now, best first.
	EligibleNodes []string `json:"able,omitempty"`
	// Obstacles explains why the remaining nodes cannot run the group.
	Obstacles []string `json:"obstacles,omitempty"`
	// DRBD describes each node's copy of the group's DRBD resources, for the nodes that respond.
	DRBD []DRBDStatus `json:"drbd,omitempty"`
	// Stuck is set if the state will not change until an administrator acts or a long time passes.
	Stuck bool `json:"stuck,omitempty"`
}

// DRBDStatus describes a node's copy of a DRBD resource in DRBD's own terms.
type DRBDStatus struct {
	Resource string `json:"resource"`
	Node     string `json:"node"`
	// Role is Primary, Secondary, or Unconfigured if the resource is down. Disk is the state of the
	// node's disk, such as UpToDate.
	Role string `json:"role"`
	Disk string `json:"disk,omitempty"`
	// Replication is the state of the connection to the other copy, such as Established, Connecting
	// or SyncTarget. Percent is the progress of a resynchronization.
	Replication string  `json:"replication,omitempty"`
	Percent     float64 `json:"percent,omitempty"`
}

// GroupFailure records why a failover group failed on a node.
type GroupFailure struct {
	Node string `json:"node"`
	Why  string `json:"why"`
}

// Alone reports whether the group is running and none of its other configured nodes could run it.
func (g *GroupStatus) Alone() bool {
	isOther := func(node string) bool { return node != g.Node }
	othersConfigured := slices.ContainsFunc(g.Nodes, isOther)
	othersEligible := slices.ContainsFunc(g.EligibleNodes, isOther)
	return g.State == GroupRunning && othersConfigured && !othersEligible
}

// Guard is the mechanism that prevents two nodes from running a failover group at the same time
// when one of them stops responding.
type Guard string

// The values of Guard.
const (
	GuardWatchdog Guard = "watchdog"             // resets a machine that cannot stop the group
	GuardFencing  Guard = "fencing device"       // powers that machine off
	GuardShared   Guard = "not needed"           // the storage supports concurrent use
	GuardManual   Guard = "manual confirmation"  // there is no watchdog
	GuardNone     Guard = "NONE (may run twice)" // as configured
)

// GroupRequest creates a failover group or replaces its configuration.
type GroupRequest struct {
	Spec config.GroupSpec `json:"spec"`
	// Base is the revision that a replacement is based on. 0 means any.
	Base uint64 `json:"base,omitempty"`
	// DryRun runs the checks and lists the changes, but changes nothing.
	DryRun bool `json:"dry_run,omitzero"`
}

// GroupOptions control how a failover group is read.
type GroupOptions struct {
	// Wait, if set, waits up to ten minutes until the group is running or off. A deleted group
	// counts as off.
	Wait GroupState `json:"wait,omitempty"`
}

// GroupRecoverRequest lets a failover group start with incomplete data. Exactly one field is set.
type GroupRecoverRequest struct {
	// On is the node whose outdated copy is used.
	On string `json:"on,omitempty"`
	// RolledBack declares that an administrator has rolled the storage back to an earlier state.
	RolledBack bool `json:"rolled_back,omitempty"`
}
