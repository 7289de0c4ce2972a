package nodestatus

import (
	"math"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
)

// bestLink describes the working link to a data node that has the least loss, and among equals the
// shortest round trip. It returns zero if there is none.
func bestLink(links []transport.Link) api.NetworkUsage {
	var best api.NetworkUsage
	found := false
	for _, link := range links {
		if link.Code >= transport.LinkSilent || durable.IsWitness(link.Node) {
			continue
		}

		loss := int(math.Round(100 * link.LossRate))
		better := loss < best.LossPercent || (loss == best.LossPercent && link.RTT < best.RoundTrip)
		if better || !found {
			best = api.NetworkUsage{RoundTrip: link.RTT, LossPercent: loss}
			found = true
		}
	}
	return best
}

// Reading measures the node for the history.
func (c *Collector) Reading() activity.Reading {
	reading := activity.Reading{
		Kernel:    c.cfg.Resources(),
		Stalled:   c.cfg.Pace.Stalled(),
		RoundTrip: bestLink(c.cfg.Transport.Links()).RoundTrip,
		Volumes:   map[uint32]activity.Space{},
	}
	reading.Writes, reading.Writing = c.cfg.Usage.Writes()

	for _, disk := range c.cfg.Disks.Status() {
		reading.Disks = append(reading.Disks, diskPoint(&disk))
		if disk.Fast != nil {
			reading.Disks = append(reading.Disks, fastPoint(&disk))
		}
	}
	reading.Disks = slices.DeleteFunc(reading.Disks, func(disk api.DiskPoint) bool { return disk.TotalBytes == 0 })

	for _, server := range c.cfg.Servers() {
		server.AddSpace(&reading)
	}
	return reading
}

func diskPoint(disk *api.DiskStatus) api.DiskPoint {
	used := disk.TotalBytes - min(disk.FreeBytes, disk.TotalBytes)
	return api.DiskPoint{Name: disk.Name, UsedBytes: used, TotalBytes: disk.TotalBytes}
}

func fastPoint(disk *api.DiskStatus) api.DiskPoint {
	fast := disk.Fast
	used := fast.TotalBytes - min(fast.FreeBytes, fast.TotalBytes)
	return api.DiskPoint{Name: disk.Name, Fast: true, UsedBytes: used, TotalBytes: fast.TotalBytes}
}

// forecastDisks adds the forecasts to the status of this node's disks. A disk is full when the
// first of its volumes can no longer grow.
func (c *Collector) forecastDisks(state *cluster.State, disks []api.DiskStatus) {
	reserves := map[string]uint64{}
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		if slices.Contains(vol.Members, c.cfg.Identity.Node) {
			name := vol.DiskOn(c.cfg.Identity.Node)
			reserves[name] = max(reserves[name], uint64(vol.Spec.Reserve))
		}
	}

	for i := range disks {
		disk := &disks[i]
		disk.Forecast = c.cfg.Activity.DiskForecast(state, diskPoint(disk), reserves[disk.Name])
		if disk.Fast != nil {
			reserve := capacity.FastReserve(reserves[disk.Name], disk.Fast.TotalBytes)
			disk.Fast.Forecast = c.cfg.Activity.DiskForecast(state, fastPoint(disk), reserve)
		}
	}
}
