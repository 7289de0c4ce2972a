package cluster

import (
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/durable"
)

// When a volume's disk changes, each node moves its own replica, and reports when it has.

// CopyMoved reports the disk that holds a node's replica.
type CopyMoved struct {
	Volume uint32 `json:"volume,omitzero"`
	Node   uint64 `json:"node,omitzero"`
	Disk   string `json:"disk,omitzero"`
}

// DiskOn returns the name of the disk that holds the volume's replica on a node. The empty name
// stands for the data directory.
func (v *Volume) DiskOn(node uint64) string {
	if disk, moving := v.MovingFrom[node]; moving {
		return disk
	}
	return v.Spec.Disk
}

// DiskRemedy is the advice for a node that lacks the named disk.
func DiskRemedy(name string) string { return "run `holdfast node disk add " + name + " DIR` there" }

// checkNewDisk returns an error unless all members can move to the disk that a volume now names.
func (c *change) checkNewDisk(volume *Volume) error {
	if c.state.Version < clusterversion.DiskMoves {
		return refuse(CodeInvalid, "volume %s can move to another disk once the upgrade is final: "+
			"upgrade all nodes, and run `holdfast node finalize-upgrade`", volume.Spec.Name)
	}

	for _, number := range volume.DataMembers() {
		node := c.state.Node(number)
		if node == nil || !c.state.mayHoldReplica(volume.Resource(), node) {
			continue // it is about to lose its replica
		}
		if !node.HasDisk(volume.Spec.Disk) {
			return errNoDisk(volume, "node "+node.Name+" has no working disk")
		}
		if err := CheckEncryption(&volume.Spec, node); err != nil {
			return err
		}
	}
	return nil
}

// trackMoves updates MovingFrom after a change of the volume's disk or members. nodes lists those
// that may have a replica, and diskOn returns where it is.
func (v *Volume) trackMoves(nodes []uint64, diskOn func(node uint64) string) {
	var moving map[uint64]string
	for _, node := range nodes {
		disk := diskOn(node)
		if disk == v.Spec.Disk || durable.IsWitness(node) || !slices.Contains(v.ReplicaNodes(), node) {
			continue
		}
		if moving == nil {
			moving = map[uint64]string{}
		}
		moving[node] = disk
	}
	v.MovingFrom = moving
}

func (c *change) copyMoved(report *CopyMoved) error {
	volume := c.state.VolumeByID(report.Volume)
	if volume == nil || volume.DiskOn(report.Node) == report.Disk {
		return nil
	}

	volume.trackMoves(volume.ReplicaNodes(), func(node uint64) string {
		if node == report.Node {
			return report.Disk
		}
		return volume.DiskOn(node)
	})
	name := c.state.NodeName(report.Node)
	c.event(event.Member, name, volume.Spec.Name, "the copy on node %s has moved to %s",
		name, config.DescribeDisk(report.Disk))
	return nil
}
