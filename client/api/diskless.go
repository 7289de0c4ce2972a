package api

import (
	"fmt"
)

// DiskRemedy says how to bring back the copy of a volume on a running member that lacks the
// volume's disk or its fast part. It returns "" for any other member.
func (n *NodeStatus) DiskRemedy(volume, diskName string) string {
	// The empty name stands for the data directory, which every node has.
	disk := n.Disk(diskName)
	lacksDisk := disk == nil && diskName != ""
	running := n.State == NodeAnswers || n.State == NodeSelf

	switch {
	case disk != nil && disk.Failed:
		return fmt.Sprintf("disk %s of node %s may have the latest data of volume %s: "+
			"if it is only not mounted, mount it and run `holdfast node disk add %[1]s` there",
			diskName, n.Name, volume)
	case disk != nil && disk.Fast != nil && disk.Fast.Failed:
		return fmt.Sprintf("the fast part %s of node %s may have the latest data of volume %s: "+
			"if it is only not mounted, mount it and run `holdfast node disk add %[1]s` there",
			disk.Fast.Path, n.Name, volume)
	case lacksDisk && running && n.Role != RoleWitness:
		return fmt.Sprintf("node %s is up, but lacks disk %s, which may have the latest data of "+
			"volume %s: run `holdfast node disk add %[2]s DIR` there",
			n.Name, diskName, volume)
	}
	return ""
}
