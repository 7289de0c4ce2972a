package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"holdfast/client/api"
	"holdfast/internal/base/resources"
)

var (
	stalledSeconds = newCounter("stalled_seconds_total",
		"Time in which this node's timers were overdue, because it was short of CPU, paused or paging.")
	throttledSeconds = newCounter("cpu_throttled_seconds_total",
		"Time for which a CPU limit has stopped this node's cgroup, summed over the CPUs.")
	stealSeconds = newCounter("cpu_steal_seconds_total",
		"CPU time that the hypervisor has withheld from this machine, summed over the CPUs.")
	pressureSeconds = newCounter("pressure_seconds_total",
		"Time in which tasks waited for a resource, in this node's cgroup (version 2) or else on its machine.",
		"resource")

	cpuLimit    = newGauge("cpu_limit_cores", "The CPU limit of this node's cgroup; 0 means unlimited.")
	memoryLimit = newGauge("memory_limit_bytes", "The memory limit of this node's cgroup, or the machine's memory.")
	memoryUsed  = newGauge("memory_used_bytes", "How much of the memory limit is in use, without the page cache.")

	memoryQueued = newGauge("memory_queued_ratio",
		"Share of the last 20 seconds in which clients waited for buffers that a small memory limit has reduced.")
	memoryThrashing = newGauge("memory_thrashing_ratio",
		"Share of the last 20 seconds in which the garbage collector kept running on a full heap.")

	roundTrip  = newGauge("network_round_trip_seconds", "Round-trip time of the best link to another data node.")
	packetLoss = newGauge("network_loss_ratio", "Share of packets lost on the best link to another data node.")
	scarce     = newGauge("resource_scarce", "Whether the resource limits this node at present: 1 or 0.", "resource")
)

// Resources exports a node's limits, and how long it has waited for CPU, memory and disks.
type Resources struct {
	// Kernel reads the kernel's counters.
	Kernel func() resources.Sample
	// Stalled is pace.Meter.Stalled.
	Stalled func() time.Duration
}

// Describe implements prometheus.Collector.
func (r *Resources) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (r *Resources) Collect(to chan<- prometheus.Metric) {
	emit := emitTo(to)
	sample := r.Kernel()

	emit(stalledSeconds, r.Stalled().Seconds())
	emit(throttledSeconds, sample.CPU.Throttled.Seconds())
	emit(stealSeconds, sample.CPU.Steal.Seconds())
	emit(cpuLimit, sample.CPU.Quota)

	emit(memoryLimit, float64(sample.Memory.Limit()))
	emit(memoryUsed, float64(sample.Memory.Used))

	emit(pressureSeconds, sample.Pressure.CPU.Some.Seconds(), string(api.ResourceCPU))
	emit(pressureSeconds, sample.Pressure.Memory.Some.Seconds(), string(api.ResourceMemory))
	emit(pressureSeconds, sample.Pressure.IO.Some.Seconds(), string(api.ResourceDisk))
}

// emitScarcity emits what the cluster's status says about this node's resources.
func emitScarcity(emit emitFunc, all *api.Status) {
	self := all.NodeNamed(all.Node)
	if self == nil || self.Resources == nil {
		return
	}

	usage := self.Resources
	emit(memoryQueued, float64(usage.Memory.QueuedPercent)/100)
	emit(memoryThrashing, float64(usage.Memory.ThrashingPercent)/100)
	emit(roundTrip, usage.Network.RoundTrip.Seconds())
	emit(packetLoss, float64(usage.Network.LossPercent)/100)

	kinds := []api.Resource{api.ResourceCPU, api.ResourceMemory, api.ResourceDisk, api.ResourceNetwork}
	for _, kind := range kinds {
		emit(scarce, boolValue(usage.Scarce == kind), string(kind))
	}
}
