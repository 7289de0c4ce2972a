package failover

import (
	"net/netip"
	"time"

	"holdfast/internal/cluster/config"
)

// Report is the status that a machine sends with each lease request.
type Report struct {
	// Boot identifies the machine's current boot.
	Boot string `json:"boot"`
	// Problem is the reason that the machine cannot run any group, or empty if it can.
	Problem string `json:"problem,omitempty"`
	// Reset is the timeout after which the machine's watchdog resets it if it is not fed, or 0 if
	// there is no watchdog.
	Reset time.Duration `json:"reset_ns,omitempty"`
	// Unguarded is the reason that a required watchdog is missing.
	Unguarded string        `json:"unguarded,omitempty"`
	Groups    []GroupReport `json:"groups,omitempty"`
	// Probed holds the machine's probe results so far for groups that it does not hold.
	Probed []Probed `json:"looked,omitempty"`
	// Up is the machine's uptime.
	Up     time.Duration `json:"up_ns,omitempty"`
	Fences []FenceReport `json:"fences,omitempty"`
}

// Probed describes the resources of a group that are active on a machine that does not hold the
// group.
type Probed struct {
	Name string `json:"name"`
	List uint64 `json:"list"` // the revision of the resource list that was probed
	// Runs names the active resources, and is empty if there are none. First is the index of the
	// first active resource in the list.
	Runs  string `json:"runs,omitempty"`
	First int    `json:"first,omitempty"`
	// Problem is the reason that the resources could not be stopped, if that was attempted.
	Problem string `json:"problem,omitempty"`
	// Unfit is the reason that the group could not run on the machine, if one is known.
	Unfit string `json:"unfit,omitempty"`
}

// GroupReport is the status of a group on a machine.
type GroupReport struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"`
	State State  `json:"state"`
	// Problem is the reason that the group failed to run or to stop.
	Problem string `json:"problem,omitempty"`
	// Hangs means that the group's storage has been stalled for so long that another machine should
	// take over. The group cannot be stopped, because writes in flight cannot be canceled.
	Hangs bool `json:"hangs,omitempty"`
	// Restarted is the reason for the last restart on this machine, for as long as that restart
	// counts toward the limit.
	Restarted string `json:"restarted,omitempty"`
	// CaughtUp is the last Order.Behind after which all copies of the group's data were found to be
	// up to date.
	CaughtUp uint64 `json:"whole,omitempty"`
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

// Answer grants a machine a lease on its groups. The lease starts at the time of the request.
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
}

// Other is a group that a machine does not hold.
type Other struct {
	Spec config.GroupSpec `json:"spec"`
	List uint64           `json:"list"` // as in cluster.FailoverGroup
	// Held means that another machine holds the group, held it last or is about to, so none of its
	// resources may run here.
	Held bool `json:"held,omitempty"`
}

// Order is the instruction for a group that a machine holds.
type Order struct {
	Spec  config.GroupSpec `json:"spec"`
	Epoch uint64           `json:"epoch"`
	// Reset is the watchdog timeout that the machine had reported when it was assigned the group.
	Reset time.Duration `json:"reset_ns,omitempty"`
	// Behind is the latest mark of an outdated copy of the group's data (cluster.FailoverGroup), or
	// 0 if there is none.
	Behind uint64 `json:"behind,omitempty"`
	// Retries is as in cluster.FailoverGroup.
	Retries uint64 `json:"retries,omitempty"`
	// Stop means that the group must be stopped. Its lease is still renewed while it stops.
	Stop bool `json:"stop,omitempty"`
	// Over means that the cluster considers the group stopped on this machine and no longer renews
	// its lease.
	Over bool `json:"over,omitempty"`
}
