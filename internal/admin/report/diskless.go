package report

import (
	"fmt"

	"holdfast/client/api"
)

// DiskRemedy says how to bring back the copy of a volume on a running member that lacks the
// volume's disk. It returns "" for any other member.
func DiskRemedy(node *api.NodeStatus, volume, diskName string) string {
	disk := node.Disk(diskName)
	running := node.State == api.NodeAnswers || node.State == api.NodeSelf

	switch {
	case disk != nil && disk.Failed:
		return fmt.Sprintf("disk %s of node %s may have the latest data of volume %s: "+
			"if it is only not mounted, mount it and restart the node", diskName, node.Name, volume)
	case disk == nil && diskName != "" && running && node.Role != "witness":
		return fmt.Sprintf("node %s is up, but lacks disk %s, which may have the latest data of "+
			"volume %s: add it under `disks` in the node's configuration file and restart the node",
			node.Name, diskName, volume)
	}
	return ""
}
