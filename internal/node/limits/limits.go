// Package limits derives a node's limits on memory, caches and connections from its configuration
// file and its machine.
package limits

import (
	"log/slog"
	"math"
	"os"
	"runtime/debug"
	"slices"

	"github.com/dustin/go-humanize"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/resources"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/vfs"
)

const (
	// connsShare limits a volume's connections to 1/connsShare of the memory.
	connsShare = 8
	// maxDefaultConns bounds the default connection limit, because a takeover must wake every
	// client.
	maxDefaultConns = 1 << 16
)

// PlanMemory divides the memory that the node may use. If the node has its process to itself, it
// also sets the limits of the process.
func PlanMemory(local *config.Local, available resources.Memory, ownsProcess bool) *memory.Plan {
	settings := memory.Settings{Conns: local.Limits.Connections}
	if local.SetsInflightBytes() {
		settings.InflightBytes = int(min(local.Limits.InflightBytes, math.MaxInt/8))
	}
	if !ownsProcess {
		return memory.NewPlan(available, settings)
	}

	if os.Getenv("GOMEMLIMIT") != "" {
		settings.GoLimit = int(debug.SetMemoryLimit(-1)) // A negative argument only reads the limit.
	} else if available.Limit() != 0 {
		debug.SetMemoryLimit(memory.HeapLimit(available.Limit()))
	}
	plan := memory.NewPlan(available, settings)
	vfs.LimitStaging(plan.Staging())
	return plan
}

// CacheBytes returns the size of the cache that the node's volumes share.
func CacheBytes(local *config.Local, plan *memory.Plan) int64 {
	if local.SetsCache() {
		return int64(local.Cache)
	}
	return int64(plan.Cache(int(local.Cache)))
}

// GroupCacheBytes returns the size of the cache that each storage of a failover group has. It does
// not grow with the memory, because any number of groups may come to the node.
func GroupCacheBytes(local *config.Local, plan *memory.Plan) int64 {
	return min(CacheBytes(local, plan), int64(local.Cache))
}

// CountVolumes returns the number of volumes that the cluster assigns to a node, or that a
// failover group may bring to it.
func CountVolumes(state *cluster.State, node uint64) (count int) {
	for i := range state.Volumes {
		if vol := &state.Volumes[i]; vol.OnGroup() || slices.Contains(vol.Members, node) {
			count++
		}
	}
	return count
}

// LogMemory logs how much memory the node has, and what does not fit in it. The node starts anyway,
// because it may well carry a light load, and its volumes need its vote.
func LogMemory(log *slog.Logger, local *config.Local, plan *memory.Plan, witness bool, volumes int) {
	limit := uint64(plan.Limit())
	log = log.With("memory", humanize.IBytes(limit))
	if err := memory.Check(limit, witness, volumes); err != nil {
		log.Warn("this node has too little memory, and may be killed under load; raise its limit and restart it",
			"err", err)
	}
	if witness {
		return
	}

	cache := uint64(CacheBytes(local, plan))
	log.Info("all volumes share one cache", "size", humanize.IBytes(cache))
	if local.SetsCache() && cache > limit/4 {
		log.Warn("the cache may use more than half of the memory; lower `cache` in the node's configuration file")
	}
	if local.SetsInflightBytes() && uint64(local.Limits.InflightBytes) > limit/4 {
		log.Warn("requests may use more than half of the memory; " +
			"lower `limits.inflight_bytes` in the node's configuration file")
	}
}

// MaxConns returns how many clients may be connected to a volume on this node.
func MaxConns(local *config.Local, plan *memory.Plan) int {
	if configured := local.Limits.Connections; configured != 0 {
		return configured
	}
	return connsFor(uint64(plan.Limit()), inbound.DescriptorsForConns())
}

// connsFor returns the connection limit for the given bytes of memory and number of file
// descriptors. The limit by memory is kept between memory.MinConns and maxDefaultConns, but the
// result never exceeds descriptors.
func connsFor(bytes, descriptors uint64) int {
	byMemory := max(bytes/connsShare/memory.ConnBytes, memory.MinConns)
	return int(min(byMemory, maxDefaultConns, descriptors))
}
