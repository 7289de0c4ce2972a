package capacity

import (
	"slices"
	"sync"

	"holdfast/client/api"
	"holdfast/internal/volume"
	"holdfast/internal/volume/txn"
)

// Gauge says how full a volume is, in its clients' terms. It remembers enough that the answer does
// not flap while the usage hovers around a threshold. Every replica has one, and all of them apply
// the same refusals, so a new leader knows that the volume is full. It is safe for concurrent use.
type Gauge struct {
	mu sync.Mutex
	// shortage is the last refusal. Its flags are cleared when there is room again.
	shortage txn.Shortage
	// These are the last warnings; see api.SpaceStatus.Warning.
	disk, fast, size, inodes int
}

// NoteShortage records that a client's change was refused for lack of space.
func (g *Gauge) NoteShortage(shortage txn.Shortage) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.shortage = shortage
}

// NoteUsage forgets the last refusal if the volume's usage shows that there has been room since.
// Every replica must call it regularly.
func (g *Gauge) NoteUsage(footprint volume.Footprint) {
	const (
		leastFreed = 1 << 20
		// leastGrowth exceeds what small files can still add after a large write has failed.
		leastGrowth = 256 << 20
	)

	g.mu.Lock()
	defer g.mu.Unlock()

	last := &g.shortage
	freed := last.Used - min(last.Used, footprint.Used)
	if freed >= leastFreed || footprint.Used >= last.Used+leastGrowth {
		last.OfDisk = false
	}

	raised := footprint.Limit == 0 || footprint.Limit > last.Limit
	if raised || freed >= min(leastFreed, last.Limit/16) {
		last.OfSize = false
	}
}

// Describe returns the status of a volume's space, apart from what concerns overwrites. leads says
// whether the verdict covers all replicas, and name returns the name of a node.
func (g *Gauge) Describe(
	verdict *Verdict, footprint volume.Footprint, leads bool, name func(node uint64) string,
) api.SpaceStatus {
	g.NoteUsage(footprint)

	least := &verdict.Least
	status := api.SpaceStatus{
		Node:          name(least.Node),
		FreeBytes:     least.Free,
		TotalBytes:    least.Total,
		UnusableBytes: least.Unusable,
		ReserveBytes:  least.Reserve,
	}
	for _, short := range verdict.Short {
		status.LowNodes = append(status.LowNodes, name(short.Node))
		if short.LacksOnlyInodes() {
			status.FewInodes = append(status.FewInodes, name(short.Node))
		}
	}
	if verdict.LeastFast.Fast.Total > 0 {
		status.Fast = describeFast(verdict, name)
		status.LowNodes = append(status.LowNodes, status.Fast.LowNodes...)
	}
	slices.Sort(status.LowNodes)
	status.LowNodes = slices.Compact(status.LowNodes)

	g.rate(&status, footprint, leads && verdict.complete)
	status.Inodes = g.rateInodes(verdict, name)
	status.Full = verdict.Full || status.Refused
	status.Fullest = fullest(verdict, &status, name, func(replica *NodeSpace) api.Fill {
		return api.DiskFill(replica.Free, replica.Total, replica.Unusable, replica.Reserve)
	})
	if fast := status.Fast; fast != nil {
		fast.Fullest = fullest(verdict, fast.AsDisk(), name, func(replica *NodeSpace) api.Fill {
			return api.DiskFill(replica.Fast.Free, replica.Fast.Total, replica.Fast.Unusable, replica.Fast.Reserve)
		})
	}

	if leads && least.Total > 0 {
		// These are the figures of volume.Tx.FSStat.
		fill := api.Fill{Used: status.Disk().Used, Available: verdict.Available()}
		if footprint.Limit > 0 {
			withinSize := api.SizeFill(footprint.Used, footprint.Limit).Available
			fill = api.Fill{Used: footprint.Used, Available: min(fill.Available, withinSize)}
		}
		status.AvailableBytes = &fill.Available
		status.UsedPercent = fill.Percent()
	}
	return status
}

// rate sets the warnings and the refusals of a status. complete says whether the status covers the
// disks of all replicas that respond.
func (g *Gauge) rate(status *api.SpaceStatus, footprint volume.Footprint, complete bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if complete && status.Disk().Available > status.RoomAgain() {
		g.shortage.OfDisk = false
	}
	status.Refused = g.shortage.OfDisk && complete

	g.disk = status.NextWarning(g.disk)
	status.Warning = g.disk
	if status.Fast != nil {
		g.fast = status.Fast.AsDisk().NextWarning(g.fast)
		status.Fast.Warning = g.fast
	}

	if footprint.Limit == 0 {
		g.size = 0
		return
	}
	g.size = api.SizeFill(footprint.Used, footprint.Limit).Warning(g.size)
	status.SizeWarning = g.size
	status.AtSize = g.shortage.OfSize || footprint.Used >= footprint.Limit
}

// rateInodes returns the warning about inodes, or nil.
func (g *Gauge) rateInodes(verdict *Verdict, name func(node uint64) string) *api.InodeStatus {
	g.mu.Lock()
	defer g.mu.Unlock()

	worst := describeInodes(verdict, g.inodes, name, func(replica *NodeSpace) api.Fill {
		return replica.Inodes().fill(replica.Free)
	})
	fast := describeInodes(verdict, g.inodes, name, func(replica *NodeSpace) api.Fill {
		return replica.FastInodes().fill(replica.Fast.Free)
	})
	if fast.Warning > worst.Warning {
		worst = fast
		worst.FastPart = true
	}

	g.inodes = worst.Warning
	if worst.Warning == 0 {
		return nil
	}
	return &worst
}

// describeInodes rates the inodes of one part of all replicas. previous is the last warning.
func describeInodes(
	verdict *Verdict, previous int, name func(node uint64) string, fillOf func(*NodeSpace) api.Fill,
) (worst api.InodeStatus) {
	for i := range verdict.replicas {
		replica := &verdict.replicas[i]
		fill := fillOf(replica)
		warning := fill.Warning(previous)
		if warning == 0 || warning < worst.Warning {
			continue
		}

		if warning > worst.Warning {
			worst = api.InodeStatus{Warning: warning}
		}
		worst.Nodes = append(worst.Nodes, name(replica.Node))
		if fill.Percent() > worst.Fill().Percent() {
			worst.Used = fill.Used
			worst.Available = fill.Available
		}
	}
	slices.Sort(worst.Nodes)
	return worst
}

// fill returns the inodes that are used and available on a file system with freeBytes of free
// space. It returns zero if the bytes will run out first, as each file takes a block. That is
// always so where ZFS and XFS derive their free inodes from their free bytes.
func (i Inodes) fill(freeBytes uint64) api.Fill {
	const blockBytes = 4 << 10
	if i.Free >= freeBytes/blockBytes {
		return api.Fill{}
	}
	return api.DiskFill(i.Free, i.Total, 0 /* unusable */, i.Reserved())
}

func describeFast(verdict *Verdict, name func(node uint64) string) *api.FastSpaceStatus {
	least := &verdict.LeastFast
	status := &api.FastSpaceStatus{
		Node:          name(least.Node),
		FreeBytes:     least.Fast.Free,
		TotalBytes:    least.Fast.Total,
		UnusableBytes: least.Fast.Unusable,
		ReserveBytes:  least.Fast.Reserve,
	}

	for _, short := range verdict.ShortFast {
		status.LowNodes = append(status.LowNodes, name(short.Node))
		if short.FastLacksOnlyInodes() {
			status.FewInodes = append(status.FewInodes, name(short.Node))
		}
	}
	slices.Sort(status.LowNodes)
	return status
}

// fullest names the nodes that have about as little room as least. Equal disks differ by what their
// logs take at the moment, and freeing space on only one of them would not help.
func fullest(
	verdict *Verdict, least *api.SpaceStatus, name func(node uint64) string, fillOf func(*NodeSpace) api.Fill,
) (names []string) {
	tolerance := least.RoomAgain()
	if !least.Full {
		tolerance = max(tolerance, least.TotalBytes/100*api.SpaceHysteresis)
	}

	for i := range verdict.replicas {
		replica := &verdict.replicas[i]
		fill := fillOf(replica)
		measured := fill != api.Fill{}
		if measured && fill.Available <= least.Disk().Available+tolerance {
			names = append(names, name(replica.Node))
		}
	}
	slices.Sort(names)
	return names
}
