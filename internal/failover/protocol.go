package failover

import (
	"net/netip"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// Report is the status that a machine sends with each lease request.
type Report struct {
	// Boot identifies the machine's current boot.
	Boot string `json:"boot"`
	// Problem explains why the machine cannot run any group. It is empty if the machine can run
	// groups.
	Problem string `json:"problem,omitempty"`
	// Detached means that the machine's node has no link to the leader, so its cluster state is not
	// updated. It can keep its groups, but not start any.
	Detached bool `json:"detached,omitempty"`
	// ElectionTimeout is the present election timeout of the machine's node, which grows while the
	// machine is starved. The node adds it, from clusterversion.AdaptiveTiming on.
	ElectionTimeout time.Duration `json:"election_timeout_ns,omitempty"`
	// Reset is the machine's watchdog timeout, or 0 if there is no watchdog. The watchdog resets
	// the machine unless it is fed within this time.
	Reset time.Duration `json:"reset_ns,omitempty"`
	// WatchdogProblem explains why the machine has no watchdog although it needs one.
	WatchdogProblem string        `json:"unguarded,omitempty"`
	Groups          []GroupReport `json:"groups,omitempty"`
	// Probes holds the machine's probe results so far for groups that it does not hold.
	Probes []ProbeReport `json:"looked,omitempty"`
	// Up is the machine's uptime.
	Up     time.Duration `json:"up_ns,omitempty"`
	Fences []FenceReport `json:"fences,omitempty"`
	// DRBD describes the machine's copies of the DRBD resources of all groups that it may run.
	DRBD []api.DRBDStatus `json:"drbd,omitempty"`
}

// ProbeReport describes the resources of a group that are active on a machine that does not hold
// the group.
type ProbeReport struct {
	Name string `json:"name"`
	List uint64 `json:"list"` // the revision of the resource list that was probed
	// Runs names the active resources, and is empty if there are none. First is the index of the
	// first active resource in the list.
	Runs  string `json:"runs,omitempty"`
	First int    `json:"first,omitempty"`
	// Problem explains why the resources could not be stopped, if that was attempted.
	Problem string `json:"problem,omitempty"`
	// UnfitReason explains why the group could not run on the machine. It is empty if no obstacle
	// is known.
	UnfitReason string `json:"unfit,omitempty"`
}

// GroupReport is the status of a group on a machine.
type GroupReport struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"`
	State State  `json:"state"`
	// Problem explains why the group failed to run or to stop.
	Problem string `json:"problem,omitempty"`
	// Hangs means that the group's storage has been stalled for so long that another machine should
	// take over. The group cannot be stopped, because writes in flight cannot be canceled.
	Hangs bool `json:"hangs,omitempty"`
	// RestartReason explains why the group was last restarted on this machine. It is cleared once
	// that restart no longer counts toward the restart limit.
	RestartReason string `json:"restarted,omitempty"`
	// Publications describes the group's cloud addresses.
	Publications []api.Publication `json:"publications,omitempty"`
	// CaughtUp acknowledges a value of Order.Behind: after receiving that value, the machine found
	// all copies of the group's data up to date.
	CaughtUp uint64 `json:"whole,omitempty"`
	// List and Unmanaged repeat the latest order that the machine has received.
	List      uint64 `json:"list"`
	Unmanaged bool   `json:"unmanaged,omitempty"`
}

// State is the state of a group on a machine.
type State string

// The values of State.
const (
	Starting State = "starting"
	Running  State = "running"
	Stopping State = "stopping"
	Ended    State = "ended" // fully stopped, and will not run again in this epoch
)

// Answer grants a machine a lease on its groups. The lease starts at the time of the request. For
// is its duration, and is 0 if no lease is granted.
type Answer struct {
	For    time.Duration `json:"for_ns"`
	Groups []Order       `json:"groups,omitempty"`
	// Watchdog means that the machine should arm a watchdog, because it may be assigned a group
	// that needs one.
	Watchdog bool `json:"watchdog,omitempty"`
	// Others lists the groups that the machine may run but does not hold.
	Others []Other `json:"others,omitempty"`
	Fences []Fence `json:"fences,omitempty"`
	// Peers lists the known addresses of the other nodes.
	Peers []netip.Addr `json:"peers,omitempty"`
	// Slack is pace.Meter.Slack of the machine's own node. The machine adds it to the timeouts of
	// its checks, because restarting a group does not help a machine that is merely slow.
	Slack time.Duration `json:"slack_ns,omitempty"`
}

// grantsLease reports whether the lease was renewed. If not, the answer is empty.
func (a *Answer) grantsLease() bool {
	return a.For != 0
}

// Other is a group that a machine does not hold.
type Other struct {
	Spec config.GroupSpec `json:"spec"`
	List uint64           `json:"list"` // see cluster.FailoverGroup.ListRevision
	// Held means that another machine holds the group, was its last holder, or is about to become
	// its holder. None of the group's resources may then run here.
	Held bool `json:"held,omitempty"`
	// Unproven means that the cluster has never run the group, and so does not know which DRBD copy
	// of its data is the latest.
	Unproven bool `json:"unproven,omitempty"`
	// Unmanaged means that the machine only probes the group.
	Unmanaged bool `json:"unmanaged,omitempty"`
}

// Order is the instruction for a group that a machine holds. Its Epoch identifies this assignment
// of the group, and is unrelated to the epoch of a volume.
type Order struct {
	Spec  config.GroupSpec `json:"spec"`
	Epoch uint64           `json:"epoch"`
	List  uint64           `json:"list"` // see cluster.FailoverGroup.ListRevision
	// Extension is added to Answer.For for this group.
	Extension time.Duration `json:"extension_ns,omitempty"`
	// Unmanaged means that the machine must neither start, stop nor monitor the resources, even
	// after the lease has expired.
	Unmanaged bool `json:"unmanaged,omitempty"`
	// Reset is the watchdog timeout that the machine had reported when it was assigned the group.
	Reset time.Duration `json:"reset_ns,omitempty"`
	// Behind is the newest mark that the cluster assigned when a copy of the group's data became
	// outdated (see cluster.FailoverGroup), or 0 if no copy is outdated.
	Behind uint64 `json:"behind,omitempty"`
	// Retries is the number of times that an administrator has cleared the group's failures. When
	// it rises, the machine resets its count of the group's restarts.
	Retries uint64 `json:"retries,omitempty"`
	// Stop means that the group must be stopped. Its lease is still renewed while it stops.
	Stop bool `json:"stop,omitempty"`
	// Over means that the cluster considers the group stopped on this machine and no longer renews
	// its lease.
	Over bool `json:"over,omitempty"`
}

// Inspection asks a machine what it lacks for a configuration, which is not in effect yet.
type Inspection struct {
	ID uint64 `json:"id"`
	// Node is the name of the machine's node. If it is empty, the machine may become any node.
	Node string      `json:"node"`
	Spec config.Spec `json:"spec"`
}

// Inspected is the result of an Inspection.
type Inspected struct {
	ID       uint64        `json:"id"`
	Findings []api.Finding `json:"findings,omitempty"`
}
