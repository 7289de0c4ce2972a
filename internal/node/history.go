package node

import (
	"holdfast/internal/admin/activity"
	"holdfast/internal/raft/durable"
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
		Read:      func() activity.Reading { return n.status.Reading() },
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
