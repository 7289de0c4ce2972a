package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

var (
	// OpHistory returns a volume's load during the last hour.
	OpHistory = public[None, History]("GET /v1/volumes/{volume}/history", right.Read)
	// OpVolumeHistory returns a volume's load and space during any part of the last 30 days.
	OpVolumeHistory = public[HistoryOptions, History]("GET /v1/volumes/{volume}/series", right.Read)
	// OpNodeHistory returns a node's use of its machine during any part of the last 30 days, also
	// if the node is down.
	OpNodeHistory = public[HistoryOptions, NodeHistory]("GET /v1/nodes/{node}/history", right.Read)
	// OpTop lists the busiest volumes, clients, users, exports and files.
	OpTop = public[TopOptions, Top]("GET /v1/top", right.Read)
)

// Load is the rate of requests during a period.
type Load struct {
	// Ops is the number of requests per second.
	Ops float64 `json:"ops"`
	// ReadBytes and WrittenBytes are bytes of file data per second.
	ReadBytes    float64 `json:"read_bytes"`
	WrittenBytes float64 `json:"written_bytes"`
	// Latency is the mean time from the arrival of a request to its reply, and MaxLatency is the
	// longest.
	Latency    time.Duration `json:"latency_ns"`
	MaxLatency time.Duration `json:"max_latency_ns"`
	// Limited is the number of requests per second that a rate limit has delayed.
	Limited float64 `json:"limited_ops,omitempty"`
}

// HistoryOptions select a part of the history. The node chooses the finest step that it has kept
// for all of that time, and that gives at most 800 points.
type HistoryOptions struct {
	// Since is the start. By default, it is an hour before the end.
	Since time.Time `json:"since,omitzero"`
	// Until is the end. By default, it is now.
	Until time.Time `json:"until,omitzero"`
}

// History is a volume's load and space over time.
type History struct {
	// Step is the period that each point covers.
	Step time.Duration `json:"step_ns"`
	// Points are in ascending order of time. A period whose load is unknown has no point.
	Points []HistoryPoint `json:"points"`
}

// HistoryPoint is the load during the period that ends at Time. If the load is known for only a
// part of the period, as around a failover, the rates are those of that part.
type HistoryPoint struct {
	Time time.Time `json:"time"`
	Load
	// P50, P95 and P99 are percentiles of the latency, estimated from a histogram of all requests.
	P50 time.Duration `json:"p50_ns,omitzero"`
	P95 time.Duration `json:"p95_ns,omitzero"`
	P99 time.Duration `json:"p99_ns,omitzero"`
	// UsedBytes is the space in use, and SnapshotBytes the part of it that only snapshots hold.
	UsedBytes     uint64 `json:"used_bytes,omitzero"`
	SnapshotBytes uint64 `json:"snapshot_bytes,omitzero"`
}

// NodeHistory is a node's use of its machine over time.
type NodeHistory struct {
	// Step is the period that each point covers.
	Step time.Duration `json:"step_ns"`
	// Points are in ascending order of time. A period in which the node was down has no point.
	Points []NodePoint `json:"points"`
}

// NodePoint has the averages of the period that ends at Time.
type NodePoint struct {
	Time time.Time `json:"time"`
	// CPUPercent is the used share of the node's CPU quota or, without one, of the whole machine.
	CPUPercent float64 `json:"cpu_percent,omitzero"`
	// CPUStalledPercent is the time in which the node's timers were overdue.
	CPUStalledPercent float64 `json:"cpu_stalled_percent,omitzero"`
	// MemoryBytes is the part of MemoryLimitBytes that is in use, without the page cache.
	MemoryBytes      uint64 `json:"memory_bytes,omitzero"`
	MemoryLimitBytes uint64 `json:"memory_limit_bytes,omitzero"`
	// DiskLatency is the time to write to the busiest log and flush it.
	DiskLatency time.Duration `json:"disk_latency_ns,omitzero"`
	// DiskBusyPercent is the time in which such a write was in progress.
	DiskBusyPercent float64 `json:"disk_busy_percent,omitzero"`
	// ReceivedBytes and SentBytes are the machine's network traffic per second.
	ReceivedBytes float64 `json:"received_bytes,omitzero"`
	SentBytes     float64 `json:"sent_bytes,omitzero"`
	// RoundTrip is that of the best link to another data node.
	RoundTrip time.Duration `json:"round_trip_ns,omitzero"`
	// Disks has the space at the end of the period. A witness reports none.
	Disks []DiskPoint `json:"disks,omitzero"`
}

// DiskPoint is the space on the file system of a disk, or of its fast part.
type DiskPoint struct {
	Name string `json:"name,omitzero"` // empty for the data directory
	// Fast is set for the fast part of the disk with that name.
	Fast       bool   `json:"fast,omitzero"`
	UsedBytes  uint64 `json:"used_bytes,omitzero"`
	TotalBytes uint64 `json:"total_bytes,omitzero"`
}

// Forecast is the trend of the space in use, without changes that happened only once.
type Forecast struct {
	// BytesPerDay is negative if the use is shrinking.
	BytesPerDay int64 `json:"bytes_per_day"`
	// FullIn is the time until a disk reaches its reserve, or a volume its size. It is at least an
	// hour, and is omitted if that takes over ten years or there is no limit.
	FullIn time.Duration `json:"full_in_ns,omitzero"`
	// Basis is the length of the history from which the trend was derived.
	Basis time.Duration `json:"basis_ns"`
	// Soon is set if FullIn is short enough for an alert.
	Soon bool `json:"soon,omitzero"`
}

// The codes of the alerts that follow from a Forecast.
const (
	AlertDiskFilling   = "disk-filling"
	AlertVolumeFilling = "volume-filling"
)

// TopOptions select the busiest clients, users, exports and files.
type TopOptions struct {
	Volume string `json:"volume,omitempty"` // omitted means all volumes
	Sort   string `json:"sort,omitempty"`   // ops (the default), bytes or latency
	Limit  uint64 `json:"limit,omitempty"`  // rows for each list; 10 by default, at most 100
}

// The values of TopOptions.Sort.
const (
	SortOps     = "ops"
	SortBytes   = "bytes"
	SortLatency = "latency"
)

// The default and the maximum of TopOptions.Limit.
const (
	DefaultTopRows = 10
	MaxTopRows     = 100
)

// Top lists the sources of the current load, busiest first.
type Top struct {
	// Window is the recent period that the rates cover.
	Window time.Duration `json:"window_ns"`
	// Volumes has a row for each volume with any load, regardless of the limit.
	Volumes []TopRow `json:"volumes"`
	Clients []TopRow `json:"clients"`
	Users   []TopRow `json:"users"`
	Exports []TopRow `json:"exports"`
	Files   []TopRow `json:"files" names:"files"`
	// Missing lists the data nodes that did not respond. Their load is not included.
	Missing []string `json:"missing,omitempty"`
}

// UIDPrefix precedes the ID in the Name of a user's TopRow.
const UIDPrefix = "uid "

// TopRow is the load of one volume, client address, user, export or file.
type TopRow struct {
	Volume string `json:"volume"`
	// Name is chosen by clients in the case of a file, and must be escaped for display.
	Name string `json:"name"`
	// Inode identifies a file. Its Name is "inode N" until its path in the volume is found.
	Inode uint64 `json:"inode,omitempty"`
	Load
}
