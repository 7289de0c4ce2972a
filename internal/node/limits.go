package node

import (
	"log/slog"
	"math"
	"runtime/debug"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/inbound"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/capacity"
)

const (
	// connBytes is what an idle connection takes: its buffer, its goroutine and the kernel's part.
	connBytes = 24 << 10
	// connsShare is the part of the memory that the connections of a volume may take, as a divisor.
	connsShare = 8

	// A takeover wakes as many clients as maxDefaultConns.
	minDefaultConns, maxDefaultConns = 1024, 1 << 16
)

// maxConns is how many clients may be connected to a volume at this node.
func (n *Node) maxConns() int {
	if c := n.local.Limits.Connections; c != 0 {
		return c
	}
	return connsFor(memory(), inbound.DescriptorsForConns())
}

// connsFor is how many connections fit a machine with so many bytes of memory, and descriptors for
// them.
func connsFor(memory, descriptors uint64) int {
	return int(min(max(memory/connsShare/connBytes, minDefaultConns), maxDefaultConns, descriptors))
}

// memory returns how many bytes this process may use: what the machine has, or less if GOMEMLIMIT
// says so.
func memory() uint64 {
	limit := uint64(math.MaxInt64)
	if bound := debug.SetMemoryLimit(-1); bound > 0 {
		limit = uint64(bound)
	}
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 0 // it never fails; the least is right then
	}
	return min(limit, info.Totalram*uint64(info.Unit))
}

// tellCache logs the size of the caches, with a warning if they could use up the memory.
func tellCache(log *slog.Logger, cache config.Size) {
	if all := memory(); uint64(cache) > all/2 {
		log.Warn("the cache may take more than half of the memory; lower `cache` in the node's file", "cache", cache.String(), "memory", capacity.Text(all))
		return
	}
	log.Info("all volumes share one cache", "size", cache.String())
}
