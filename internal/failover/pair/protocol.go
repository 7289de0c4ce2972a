package pair

import (
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/replica"
)

// Question is what each node asks the other, some times a second.
type Question struct {
	// Life names the node's present run, from the start of its process to the end.
	Life string `json:"life"`
}

// Word is the answer.
type Word struct {
	Life string `json:"life"`
	// Devices is View.Devices, and Key is Disk.Key, as the node knows them.
	Devices string `json:"devices,omitempty"`
	Key     string `json:"key,omitempty"`
	// Vouchers are by the numbers of raft groups. Alone are those in which it has gone on alone.
	Vouchers map[uint32]replica.Voucher `json:"vouchers,omitempty"`
	Alone    []uint32                   `json:"alone,omitempty"`
	// Fit: it lacks nothing, and its disk works.
	Fit bool `json:"fit,omitempty"`
	// Leaving: it stops, and will not go on alone in this life.
	Leaving bool `json:"leaving,omitempty"`
}

// Report is what the process that works the devices tells its own node, some times a second.
type Report struct {
	// Order is the one that was obeyed last, and Done that the other machine was certainly off, or
	// without its key, after it had been given.
	Order string `json:"order,omitempty"`
	Done  bool   `json:"done,omitempty"`
	// Off: the other machine was turned off, and not on again yet.
	Off bool `json:"off,omitempty"`
	// Problem is why the device did not do what it was asked for last.
	Problem string `json:"problem,omitempty"`
	Disk    Disk   `json:"disk,omitzero"`
}

// Disk is what a machine sees on the shared disk.
type Disk struct {
	// Registration names a time in which this machine's key was registered without a break.
	Registration string   `json:"registration,omitempty"`
	Key          string   `json:"key,omitempty"`
	Others       []string `json:"others,omitempty"`
}

// Order is the answer to a Report.
type Order struct {
	// Device fences the other machine. It is zero if the cluster is no pair.
	Device config.Fence `json:"device,omitzero"`
	// Fence, unless empty, asks for that. It names the order; each is to be obeyed once, and only
	// under the registration that was reported.
	Fence string `json:"fence,omitempty"`
	// StayOff: the other machine is not to be turned on yet, as this node would fence it again
	// while it boots. So it is if a slow device has acted after the two had heard each other again.
	StayOff bool `json:"stay_off,omitempty"`
	// Keep is for how long failover groups may run on, from the time of the report, although the
	// cluster has no leader. With a disk it counts only if that registration still lasts.
	Keep time.Duration `json:"keep_ns,omitempty"`
}
