package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// awaitDiskMove shows the progress of a volume's move until all copies are on its disk.
func (o *options) awaitDiskMove(cmd *cobra.Command, name string) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()

	var disk string
	err = o.await(cmd.Context(), func(ctx context.Context) (string, bool, error) {
		status, err := o.status(ctx, c)
		if err != nil {
			return "", false, err
		}
		volume := status.Volume(name)
		if volume == nil {
			return "", false, fmt.Errorf("volume %s was deleted", name)
		}

		disk = volume.Disk
		progress, err := diskMoveProgress(&status, volume)
		return progress, progress == "", err
	})
	if err != nil {
		const outcome = "the nodes keep trying to move the volume: run this command again to follow them, " +
			"or name the former disk to go back"
		return ifInterrupted(fmt.Errorf("%w; %s", err, outcome), outcome)
	}

	o.sayf("all copies of volume %s have moved to %s", name, config.DescribeDisk(disk))
	return nil
}

// diskMoveProgress describes the first copy that has yet to move, or returns "" if there is none.
// It returns an error if a copy cannot move without an administrator's help.
func diskMoveProgress(status *api.Status, volume *api.VolumeStatus) (string, error) {
	for _, fault := range volume.Faults {
		if fault.Kind == api.FaultNotInEffect && fault.Setting == api.SettingDisk {
			return "", fmt.Errorf("the copy on node %s has not moved: %s", fault.Node, api.Printable(fault.Detail))
		}
	}

	// A copy that is under way is of more interest than one that waits for its turn or its node.
	left := count(len(volume.MovingFrom), "copy", "copies") + " left"
	var waiting string
	for i := range status.Nodes {
		node := &status.Nodes[i]
		move := node.MoveOf(volume.Name)
		_, pending := volume.MovingFrom[node.Name]

		switch {
		case move != nil && move.TotalBytes > 0:
			return fmt.Sprintf("moving the copy on node %s: %s (%s)", node.Name, move.Progress(), left), nil
		case waiting != "":
			// An earlier node goes first.
		case move != nil:
			waiting = fmt.Sprintf("the copy on node %s: %s (%s)", node.Name, move.Progress(), left)
		case pending && !node.Responds():
			waiting = fmt.Sprintf("waiting for node %s, which is not responding (%s)", node.Name, left)
		case pending:
			waiting = fmt.Sprintf("waiting for the copy on node %s (%s)", node.Name, left)
		}
	}
	return waiting, nil
}
