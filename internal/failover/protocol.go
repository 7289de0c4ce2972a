package failover

import (
	"net/netip"
	"time"

	"holdfast/internal/cluster/config"
)

// Report is what a machine tells when it asks whether it may run its groups.
type Report struct {
	// Boot names the machine's present run, from its start to its end.
	Boot string `json:"boot"`
	// Problem is why it cannot run anything, empty if it can.
	Problem string `json:"problem,omitempty"`
	// Reset is after what time its watchdog resets it when nobody feeds it; 0: there is none.
	Reset time.Duration `json:"reset_ns,omitempty"`
	// Unguarded is why there is no watchdog although there should be one.
	Unguarded string        `json:"unguarded,omitempty"`
	Groups    []GroupReport `json:"groups,omitempty"`
	// Looked are the groups that it does not have, as far as it has looked what of them runs there.
	Looked []Looked `json:"looked,omitempty"`
	// Up is for how long the machine has been up.
	Up     time.Duration `json:"up_ns,omitempty"`
	Fences []FenceReport `json:"fences,omitempty"`
}

// Looked is what runs of a group on a machine that does not have it.
type Looked struct {
	Name string `json:"name"`
	List uint64 `json:"list"` // which list of resources it has looked for
	// Runs names the resources that run, empty if none does; First is the place of the first of
	// them on the list.
	Runs  string `json:"runs,omitempty"`
	First int    `json:"first,omitempty"`
	// Problem is why they cannot be stopped, as far as that was tried.
	Problem string `json:"problem,omitempty"`
	// Unfit is why the group could not run there, as far as that is known.
	Unfit string `json:"unfit,omitempty"`
}

// GroupReport is how a group fares on a machine.
type GroupReport struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"`
	State State  `json:"state"`
	// Problem is why it does not run, or does not stop.
	Problem string `json:"problem,omitempty"`
	// Hangs: its storage has done nothing for so long that another machine should try. It cannot be
	// stopped, as nobody can take back the writes that are under way.
	Hangs bool `json:"hangs,omitempty"`
	// Restarted is why it was started anew there, for as long as that counts against it.
	Restarted string `json:"restarted,omitempty"`
	// Whole is the last Order.Behind after which all copies of the group's data were found
	// complete.
	Whole uint64 `json:"whole,omitempty"`
}

// State is how far a group is on a machine.
type State string

// The values of State.
const (
	Starting State = "starting"
	Running  State = "running"
	Stopping State = "stopping"
	Ended    State = "ended" // nothing of it runs there any more, and will not in this epoch
)

// Answer says what a machine may run, for a time that began when it asked.
type Answer struct {
	For    time.Duration `json:"for_ns"`
	Groups []Order       `json:"groups,omitempty"`
	// Watchdog: the machine should have one ready, as it may be given a group that needs it.
	Watchdog bool `json:"watchdog,omitempty"`
	// Others are the groups that the machine may be given and does not have.
	Others []Other `json:"others,omitempty"`
	Fences []Fence `json:"fences,omitempty"`
	// Peers are the addresses of the other nodes, as far as they are known.
	Peers []netip.Addr `json:"peers,omitempty"`
}

// Other is a group that a machine does not have.
type Other struct {
	Spec config.GroupSpec `json:"spec"`
	List uint64           `json:"list"` // as in cluster.FailoverGroup
	// Held: another machine has it, had it last or is to have it, so that nothing of it is to run
	// here.
	Held bool `json:"held,omitempty"`
}

// Order says what to do with a group that a machine has.
type Order struct {
	Spec  config.GroupSpec `json:"spec"`
	Epoch uint64           `json:"epoch"`
	// Reset is that of the report with which the machine was given the group.
	Reset time.Duration `json:"reset_ns,omitempty"`
	// Behind is the last mark of copies of its data that are behind (cluster.FailoverGroup); 0:
	// none is.
	Behind uint64 `json:"behind,omitempty"`
	// Retries is as in cluster.FailoverGroup.
	Retries uint64 `json:"retries,omitempty"`
	// Stop: it is to be stopped. The machine has time for that as long as it asks.
	Stop bool `json:"stop,omitempty"`
	// Over: it has ended there, as the cluster has found, and no time is given for anything.
	Over bool `json:"over,omitempty"`
}
