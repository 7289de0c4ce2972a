package node

import (
	"log/slog"
	"math"
	"runtime/debug"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/resources"
	"holdfast/internal/cluster/config"
)

const (
	// connBytes is the memory used by an idle connection: its buffer, its goroutine and its kernel
	// state.
	connBytes = 24 << 10
	// connsShare limits a volume's connections to 1/connsShare of the memory.
	connsShare = 8

	// Bounds for the default connection limit. The upper bound exists because a takeover must wake
	// every client.
	minDefaultConns = 1024
	maxDefaultConns = 1 << 16
)

// resources returns what the kernel says about the process's memory, CPU and pressure at present.
func (n *Node) resources() resources.Sample {
	if n.tuning.Resources != nil {
		return n.tuning.Resources()
	}
	return resources.OS()
}

// maxConns returns how many clients may be connected to a volume on this node.
func (n *Node) maxConns() int {
	if configured := n.local.Limits.Connections; configured != 0 {
		return configured
	}
	return connsFor(memory(), inbound.DescriptorsForConns())
}

// connsFor returns the connection limit for the given amount of memory, in bytes, and number of
// file descriptors. The limit by memory is kept between minDefaultConns and maxDefaultConns, but
// the result never exceeds descriptors.
func connsFor(memory, descriptors uint64) int {
	byMemory := max(memory/connsShare/connBytes, minDefaultConns)
	return int(min(byMemory, maxDefaultConns, descriptors))
}

// memory returns how many bytes this process may use: the machine's memory, or GOMEMLIMIT if that
// is lower.
func memory() uint64 {
	limit := uint64(math.MaxInt64)
	// A negative argument only reads the limit.
	if bound := debug.SetMemoryLimit(-1); bound > 0 {
		limit = uint64(bound)
	}

	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 0 // never happens; fall back to the minimum
	}
	return min(limit, info.Totalram*uint64(info.Unit))
}

// logCacheSize logs the size of the caches, with a warning if they could use up the memory.
func logCacheSize(log *slog.Logger, cache config.Size) {
	if all := memory(); uint64(cache) > all/2 {
		log.Warn("the cache may use more than half of the memory; lower `cache` in the node's configuration file",
			"cache", cache.String(), "memory", humanize.IBytes(all))
		return
	}
	log.Info("all volumes share one cache", "size", cache.String())
}
