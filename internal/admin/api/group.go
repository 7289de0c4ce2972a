package api

import (
	"slices"
	"time"

	"holdfast/internal/cluster/event"
)

// GroupState is the state of a failover group.
type GroupState string

// The values of GroupState.
const (
	GroupRunning  GroupState = "running"
	GroupStarting GroupState = "starting"
	GroupStopping GroupState = "stopping"
	GroupOff      GroupState = "off"          // configured to be off
	GroupWaiting  GroupState = "waiting"      // not assigned to any node
	GroupSilent   GroupState = "unresponsive" // its node is not responding
	GroupUnknown  GroupState = "unknown"      // the cluster's leader is unreachable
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
	// Down is how long the group has not been running although it should be.
	Down time.Duration `json:"down_ns,omitempty"`
	// Guard is the mechanism that prevents two nodes from running the group at the same time. It is
	// empty while the mechanism depends on which node gets the group.
	Guard Guard `json:"guard"`
	// Unguarded is the reason that Node reports for having no watchdog.
	Unguarded string `json:"unguarded,omitempty"`
	// Fencing explains why no other node can use the fencing device of Node.
	Fencing string `json:"fencing,omitempty"`
	// Unfenceable lists the other nodes in Able whose fencing device no node can use.
	Unfenceable []GroupFailure `json:"unfenceable,omitempty"`
	Resources   []string       `json:"resources"`
	Monitors    []string       `json:"monitors,omitempty"`
	// Failures lists the failures that still count. On Node they caused a restart; on other nodes
	// they caused the group to be released.
	Failures []GroupFailure `json:"failures,omitempty"`
	// Nodes lists the nodes that are allowed to run the group.
	Nodes []string `json:"nodes,omitempty"`
	// Able lists the nodes that could run the group now, best first.
	Able []string `json:"able,omitempty"`
	// Obstacles explain why the other nodes could not.
	Obstacles []string `json:"obstacles,omitempty"`
	// Stuck is set if the state will not change until an administrator acts or a long time passes.
	Stuck bool `json:"stuck,omitempty"`
}

// GroupFailure records why a failover group failed on a node.
type GroupFailure struct {
	Node string `json:"node"`
	Why  string `json:"why"`
}

// Alone reports whether the group is running and none of its other configured nodes could run it.
func (g *GroupStatus) Alone() bool {
	return g.State == GroupRunning && slices.ContainsFunc(g.Nodes, func(n string) bool { return n != g.Node }) &&
		!slices.ContainsFunc(g.Able, func(n string) bool { return n != g.Node })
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

// GroupExplanation explains a failover group's placement.
type GroupExplanation struct {
	Status GroupStatus `json:"status"`
	// Without lists the nodes whose loss is simulated.
	Without []string `json:"without,omitempty"`
	// Then describes what would happen without those nodes.
	Then   []string      `json:"then,omitempty"`
	Events []event.Event `json:"events"`
}
