package activity

import (
	"math"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/resources"
)

// Reading describes a node at one moment.
type Reading struct {
	Kernel resources.Sample
	// Stalled is the total time for which the process was stalled.
	Stalled time.Duration
	// Writes counts the flushed writes to the busiest log, and Writing is their total time.
	Writes    int64
	Writing   time.Duration
	RoundTrip time.Duration
	Disks     []api.DiskPoint
	Volumes   map[uint32]Space // by ID
}

// Space is the bytes that a volume uses, and the part of them that only snapshots hold.
type Space struct {
	Used, Snapshots uint64
}

// content is what one node has measured during one or more steps.
type content struct {
	machine machineTotals
	disks   []api.DiskPoint // after the last step
	volumes map[uint32]volumeTotals
}

// newContent describes the step between two readings. It takes ownership of volumes.
func newContent(before, after *Reading, elapsed time.Duration, volumes map[uint32]volumeTotals) *content {
	for id, totals := range volumes {
		totals.space = after.Volumes[id]
		volumes[id] = totals
	}
	return &content{machine: machineBetween(before, after, elapsed), disks: after.Disks, volumes: volumes}
}

// extend adds a later step.
func (c *content) extend(step *content) {
	for i, value := range step.machine {
		c.machine[i] += value
	}
	c.disks = step.disks

	for id, later := range step.volumes {
		sum := c.volumes[id]
		sum.merge(&later)
		if later.space != (Space{}) {
			sum.space = later.space
		}
		c.volumes[id] = sum
	}
}

// volumeTotals describes a volume during the time for which a node led it.
type volumeTotals struct {
	Counts
	led       time.Duration
	latencies histogram
	space     Space // at the end; zero if the replica had been closed
}

// merge adds the totals of another leader. Their order is unknown, so the higher space counts.
func (v *volumeTotals) merge(other *volumeTotals) {
	v.add(&other.Counts)
	v.led += other.led
	for bin, count := range other.latencies {
		v.latencies[bin] += count
	}
	v.space.Used = max(v.space.Used, other.space.Used)
	v.space.Snapshots = max(v.space.Snapshots, other.space.Snapshots)
}

// point divides the counts by the time for which the volume was led, rather than by the length of
// the slot, because the load during the rest is unknown.
func (v *volumeTotals) point(end time.Time) api.HistoryPoint {
	return api.HistoryPoint{
		Time:          end,
		Load:          v.load(v.led),
		P50:           v.latencies.percentile(0.50, v.Longest),
		P95:           v.latencies.percentile(0.95, v.Longest),
		P99:           v.latencies.percentile(0.99, v.Longest),
		UsedBytes:     v.space.Used,
		SnapshotBytes: v.space.Snapshots,
	}
}

// The indexes of machineTotals. They are stored, so new ones must come last.
const (
	elapsedMS = iota
	cpuUsedMS
	cpuAvailableMS
	stalledMS
	logWrites
	writingUS
	receivedBytes
	sentBytes
	memoryMiB // this and the next two are sums of one reading for each step
	memoryLimitMiB
	roundTripUS
	machineFields
)

// machineTotals describes the use of a machine in numbers that can be added.
type machineTotals [machineFields]uint64

func machineBetween(before, after *Reading, elapsed time.Duration) machineTotals {
	first, last := &before.Kernel, &after.Kernel

	available := last.CPU.Total - first.CPU.Total
	used := available - (last.CPU.Idle - first.CPU.Idle)
	if last.CPU.Quota > 0 {
		available = time.Duration(last.CPU.Quota * float64(elapsed))
		used = last.CPU.Process - first.CPU.Process
	}

	values := [machineFields]int64{
		elapsedMS:      elapsed.Milliseconds(),
		cpuUsedMS:      used.Milliseconds(),
		cpuAvailableMS: available.Milliseconds(),
		stalledMS:      (after.Stalled - before.Stalled).Milliseconds(),
		logWrites:      after.Writes - before.Writes,
		writingUS:      (after.Writing - before.Writing).Microseconds(),
		receivedBytes:  int64(last.Network.Received - first.Network.Received),
		sentBytes:      int64(last.Network.Sent - first.Network.Sent),
		memoryMiB:      int64(last.Memory.Used >> 20),
		memoryLimitMiB: int64(last.Memory.Limit() >> 20),
		roundTripUS:    after.RoundTrip.Microseconds(),
	}

	var totals machineTotals
	for i, value := range values {
		totals[i] = uint64(max(value, 0)) // a counter may have been reset
	}
	return totals
}

// point returns the averages of a number of steps. They are finite whatever a witness has reported.
func (m *machineTotals) point(end time.Time, steps uint64) api.NodePoint {
	percent := func(part, whole uint64) float64 { return math.Round(1000*min(ratio(part, whole), 1)) / 10 }
	return api.NodePoint{
		Time:              end,
		CPUPercent:        percent(m[cpuUsedMS], m[cpuAvailableMS]),
		CPUStalledPercent: percent(m[stalledMS], m[elapsedMS]),
		MemoryBytes:       uint64(ratio(m[memoryMiB], steps)) << 20,
		MemoryLimitBytes:  uint64(ratio(m[memoryLimitMiB], steps)) << 20,
		DiskLatency:       time.Duration(ratio(m[writingUS], max(m[logWrites], 1))) * time.Microsecond,
		DiskBusyPercent:   percent(m[writingUS], 1000*m[elapsedMS]),
		ReceivedBytes:     math.Round(1000 * ratio(m[receivedBytes], m[elapsedMS])),
		SentBytes:         math.Round(1000 * ratio(m[sentBytes], m[elapsedMS])),
		RoundTrip:         time.Duration(ratio(m[roundTripUS], steps)) * time.Microsecond,
	}
}

func ratio(part, whole uint64) float64 {
	if whole == 0 {
		return 0
	}
	return float64(part) / float64(whole)
}
