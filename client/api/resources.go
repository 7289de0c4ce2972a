package api

import "time"

// Resource is something that a node needs in order to serve quickly.
type Resource string

// The values of Resource. A node that is being paused counts as short of CPU.
const (
	ResourceCPU     Resource = "cpu"
	ResourceMemory  Resource = "memory"
	ResourceDisk    Resource = "disk"
	ResourceNetwork Resource = "network"
)

// Noun returns the resource's name in a sentence such as "node a is short of CPU".
func (r Resource) Noun() string {
	switch r {
	case ResourceCPU:
		return "CPU"
	case ResourceDisk, ResourceNetwork:
		return string(r) + " speed"
	default:
		return string(r)
	}
}

// ResourceWindow is the period that ResourceStatus and LongWaits describe.
const ResourceWindow = 20 * time.Second

// ResourceStatus describes a node's resources in the last 20 seconds. Percentages are shares of
// that time, unless stated otherwise. What the kernel does not report is 0. Pressure is the time in
// which tasks waited for a resource: those of the node's cgroup or, with cgroups of version 1, of
// the whole machine.
type ResourceStatus struct {
	// Scarce is the resource that limits the node, if any, and Evidence says why in words. Both are
	// derived from the other fields, and absent from a local status.
	Scarce   Resource `json:"scarce,omitempty"`
	Evidence string   `json:"evidence,omitempty"`

	CPU     CPUUsage     `json:"cpu"`
	Memory  MemoryUsage  `json:"memory"`
	Disk    DiskUsage    `json:"disk"`
	Network NetworkUsage `json:"network"`
}

// CPUUsage describes how long a node has waited for a CPU.
type CPUUsage struct {
	// StalledPercent is the time in which the node's timers were overdue, without the worst stall.
	StalledPercent int `json:"stalled_percent"`
	// Pauses counts the stalls of about a second or more.
	Pauses int `json:"pauses"`
	// QueuedPercent is the time in which the node made clients wait for their share of the CPU.
	QueuedPercent int `json:"queued_percent"`
	// Limit is the quota of the node's cgroup, in CPUs.
	Limit float64 `json:"limit,omitempty"`
	// ThrottledPercent is the share of the scheduler's periods in which the quota ran out.
	ThrottledPercent int `json:"throttled_percent"`
	// StealPercent is the share of the wanted CPU time that the hypervisor withheld.
	StealPercent    int `json:"steal_percent"`
	PressurePercent int `json:"pressure_percent"`
}

// MemoryUsage describes the memory of a node's cgroup or, if that has no limit, of its machine.
type MemoryUsage struct {
	UsedBytes       uint64 `json:"used_bytes"` // without the page cache
	LimitBytes      uint64 `json:"limit_bytes"`
	PressurePercent int    `json:"pressure_percent"`
	// QueuedPercent is the time in which clients waited for buffers that a small limit has reduced.
	QueuedPercent int `json:"queued_percent"`
	// ThrashingPercent is the time in which the garbage collector kept running on a full heap.
	ThrashingPercent int `json:"thrashing_percent"`
}

// DiskUsage describes the writes to the log of a node's busiest volume, without the node's stalls.
type DiskUsage struct {
	// Flush is the mean time to write to the log and flush it.
	Flush time.Duration `json:"flush_ns"`
	// BusyPercent is the time in which such a write was in progress.
	BusyPercent     int `json:"busy_percent"`
	PressurePercent int `json:"pressure_percent"`
}

// NetworkUsage describes the present state of a node's best link to another data node. If even that
// link is slow, the cause is near the node.
type NetworkUsage struct {
	RoundTrip time.Duration `json:"round_trip_ns"`
	// LossPercent is the share of packets that are lost.
	LossPercent int `json:"loss_percent"`
}

// LongWaits describes the waits of 2 seconds or more that have ended in the last 20 seconds. They
// include the time in queues, but not that for rate limits, name services and other clients.
type LongWaits struct {
	// Longest is the longest wait that a node has measured, or 0.
	Longest time.Duration `json:"longest_ns"`
	// Estimated is the longest wait in a client whose writes a node was holding back, or 0. The
	// node cannot see that queue, and assumes that it has 64 requests.
	Estimated time.Duration `json:"estimated_ns,omitempty"`
	// FirstAgo and LastAgo say how long ago the first and the last of them ended.
	FirstAgo time.Duration `json:"first_ago_ns"`
	LastAgo  time.Duration `json:"last_ago_ns"`
}
