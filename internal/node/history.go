package node

import (
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
)

func newActivity(n *Node) *activity.Service {
	data := n.disks.Data()
	return activity.New(activity.Config{
		Self:     n.id.Node,
		Recorder: n.meters,
		State:    n.state,
		Now:      n.platform.Now,
		Peer: func(node uint64) (activity.Peer, error) {
			client, err := n.peers.StatusClient(node, "" /* by */)
			return activity.Client{Client: client}, err
		},
		Witness:   durable.IsWitness(n.id.Node),
		Read:      func() activity.Reading { return takeReading(n) },
		Path:      data.Dir.Join(activity.HistoryFile),
		ClusterID: n.id.ClusterID,
		HasRoom: func(bytes uint64) bool {
			// The space that the ballast has freed is meant for the replicas.
			usage, err := data.Space.Usage()
			return err == nil && !usage.Below(data.Space.MinFree()+bytes)
		},
		Log: n.log,
	})
}

// takeReading measures the node for the history.
func takeReading(n *Node) activity.Reading {
	reading := activity.Reading{
		Kernel:    n.resources(),
		Stalled:   n.pace.Stalled(),
		RoundTrip: bestLink(n.transport.Links()).RoundTrip,
		Volumes:   map[uint32]activity.Space{},
	}
	reading.Writes, reading.Writing = n.usage.Writes()

	for _, disk := range n.disks.Status() {
		reading.Disks = append(reading.Disks, diskPoint(&disk))
		if disk.Fast != nil {
			reading.Disks = append(reading.Disks, fastPoint(&disk))
		}
	}
	reading.Disks = slices.DeleteFunc(reading.Disks, func(disk api.DiskPoint) bool { return disk.TotalBytes == 0 })

	for _, server := range n.servers() {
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
func forecastDisks(n *Node, state *cluster.State, disks []api.DiskStatus) {
	reserves := map[string]uint64{}
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		if slices.Contains(vol.Members, n.id.Node) {
			name := vol.DiskOn(n.id.Node)
			reserves[name] = max(reserves[name], uint64(vol.Spec.Reserve))
		}
	}

	for i := range disks {
		disk := &disks[i]
		disk.Forecast = n.activity.DiskForecast(state, diskPoint(disk), reserves[disk.Name])
		if disk.Fast != nil {
			reserve := capacity.FastReserve(reserves[disk.Name], disk.Fast.TotalBytes)
			disk.Fast.Forecast = n.activity.DiskForecast(state, fastPoint(disk), reserve)
		}
	}
}
