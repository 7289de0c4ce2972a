package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

var (
	// OpHistory returns a volume's load during the last hour.
	OpHistory = public[None, History]("GET /v1/volumes/{volume}/history", right.Read)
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

// History is a volume's load during the last hour, as far as the nodes that served it have kept
// running.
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
}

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

// TopRow is the load of one volume, client address, user, export or file.
type TopRow struct {
	Volume string `json:"volume"`
	// Name is chosen by clients in the case of a file, and must be escaped for display.
	Name string `json:"name"`
	// Inode identifies a file. Its Name is "inode N" until its path in the volume is found.
	Inode uint64 `json:"inode,omitempty"`
	Load
}
