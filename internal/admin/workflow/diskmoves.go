package workflow

import (
	"context"
	"slices"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// checkMovesFit refuses a configuration that gives a volume a disk on which it does not fit. next
// may have only some of the volumes.
func (w Volumes) checkMovesFit(ctx context.Context, old, next *config.Spec) error {
	var status *api.Status
	for i := range next.Volumes {
		spec := &next.Volumes[i]
		if before := old.Volume(spec.Name); before == nil || before.Disk == spec.Disk {
			continue
		}

		// The status takes a query of all nodes, so it is read only if needed.
		if status == nil {
			status = w.status(ctx)
		}
		live := status.Volume(spec.Name)
		if live == nil {
			continue
		}

		for _, name := range live.Members {
			node := status.NodeNamed(name)
			stays := len(spec.Nodes) == 0 || slices.Contains(spec.Nodes, name)
			if node == nil || node.Role == api.RoleWitness || !stays || live.DiskOn(name) == spec.Disk {
				continue
			}
			if err := checkMoveFits(node, spec, bytesArriving(status, next, name, spec.Disk)); err != nil {
				return err
			}
		}
	}
	return nil
}

// bytesArriving returns the size of all volumes that have yet to move to a disk of a node, once
// next is in effect.
func bytesArriving(status *api.Status, next *config.Spec, node, disk string) (bytes uint64) {
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		target := volume.Disk
		if spec := next.Volume(volume.Name); spec != nil {
			target = spec.Disk
		}
		if target == disk && slices.Contains(volume.Members, node) && volume.DiskOn(node) != disk {
			bytes += volume.UsedBytes
		}
	}
	return bytes
}

// checkMoveFits returns an error unless a volume's new disk on a node has room for more bytes
// besides the volume's reserve.
func checkMoveFits(node *api.NodeStatus, spec *config.VolumeSpec, bytes uint64) error {
	if !node.Responds() {
		return conflict("nothing was changed, because node %s is not responding, and volume %s may not fit there: "+
			"start it, or add --force", node.Name, spec.Name)
	}
	disk := node.Disk(spec.Disk)
	if disk == nil || disk.TotalBytes == 0 {
		return nil // the cluster refuses a disk that is missing or has failed
	}

	// A move that has begun has taken a part of its space already.
	for _, source := range node.Disks {
		for _, move := range source.Moves {
			if move.Whole && move.To == disk.Path {
				bytes -= min(bytes, move.DoneBytes)
			}
		}
	}

	if need := bytes + uint64(spec.Reserve); disk.FreeBytes < need {
		return conflict("nothing was changed, because volume %s does not fit: %s of node %s has %s free, and needs "+
			"%s for the data that moves there and %s as the reserve. Free space there, or choose a larger disk. "+
			"If its file system compresses, you can skip all checks with --force",
			spec.Name, config.DescribeDisk(spec.Disk), node.Name, humanize.IBytes(disk.FreeBytes),
			humanize.IBytes(bytes), humanize.IBytes(uint64(spec.Reserve)))
	}
	return nil
}
