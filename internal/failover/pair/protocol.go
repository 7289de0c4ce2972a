package pair

import (
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
)

// Question is the request that each node sends to the other several times a second.
type Question struct {
	// Incarnation identifies the current run of the node's process.
	Incarnation string `json:"life"`
}

// Response is the response to a Question.
type Response struct {
	Incarnation string `json:"life"`
	// Devices and Key are the responding node's View.Devices and Disk.Key.
	Devices string `json:"devices,omitempty"`
	Key     string `json:"key,omitempty"`
	// Vouchers is keyed by Raft group ID. Alone lists the groups in which the node has continued
	// alone.
	Vouchers map[uint32]core.Voucher `json:"vouchers,omitempty"`
	Alone    []uint32                `json:"alone,omitempty"`
	// Unusable is the responding node's View.Unusable. The node holds no voucher for those groups,
	// and accepts none that it has asked for until now.
	Unusable []uint32 `json:"unusable,omitempty"`
	// Fit means that the node could continue alone in all groups but those in Unusable.
	Fit bool `json:"fit,omitempty"`
	// Leaving means that the node is shutting down and will not continue alone in this incarnation.
	Leaving bool `json:"leaving,omitempty"`
	// Unserved means that the cluster has had no serving leader for failover.KeepLeasesAfter. Only
	// a leader knows that while it keeps sending heartbeats.
	Unserved bool `json:"unserved,omitempty"`
}

// Report is the status of the fencing device. The process that operates the device sends it to the
// local node several times a second.
type Report struct {
	// Order is the last order that was executed. Done means that, after the order was issued, the
	// other machine was confirmed to be off or to have lost its key.
	Order string `json:"order,omitempty"`
	Done  bool   `json:"done,omitempty"`
	// Off means that the other machine was powered off and has not been powered on again.
	Off bool `json:"off,omitempty"`
	// Problem explains why the device's last action failed.
	Problem string `json:"problem,omitempty"`
	Disk    Disk   `json:"disk,omitzero"`
	// Checked is the Order.Check that was in force when the last successful check of Disk began.
	Checked string `json:"checked,omitempty"`
}

// Disk is a machine's view of the shared disk. Key is the machine's own SCSI reservation key, and
// Others lists the other keys on the disk.
type Disk struct {
	// Registration identifies a period during which this machine's key was continuously registered.
	Registration string   `json:"registration,omitempty"`
	Key          string   `json:"key,omitempty"`
	Others       []string `json:"others,omitempty"`
}

// Order is the answer to a Report.
type Order struct {
	// Device fences the other machine. It is zero if the cluster is not a pair.
	Device config.Fence `json:"device,omitzero"`
	// Fence, if set, is the ID of an order to fence the other machine. Each order must be executed
	// only once, and only while the reported Disk.Registration is still valid.
	Fence string `json:"fence,omitempty"`
	// Check, if set, identifies a request to check this machine's key on the shared disk again.
	Check string `json:"check,omitempty"`
	// StayOff means that the other machine must not be powered on yet, because this node would
	// fence it again while it boots. This happens if a slow device acts after the two nodes have
	// regained contact.
	StayOff bool `json:"stay_off,omitempty"`
	// Keep is how long failover groups may keep running without a cluster leader, measured from the
	// time of the report. With a shared disk, it applies only if the reported Disk.Registration is
	// still valid.
	Keep time.Duration `json:"keep_ns,omitempty"`
	// KeepEarlier is like Keep, but measured from Age before the report. It is a field of its own,
	// because a runner of an earlier release would ignore Age.
	KeepEarlier time.Duration `json:"keep_earlier_ns,omitempty"`
	Age         time.Duration `json:"age_ns,omitempty"`
	// KeepSoon means that Keep will follow unless the other node is heard from again. The groups
	// should not begin to stop while their leases still leave time to wait for that.
	KeepSoon bool `json:"keep_soon,omitempty"`
}
