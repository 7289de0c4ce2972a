package cli

import (
	"context"
	"fmt"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

// forceFlag adds --force, which lets the administrator override the nodes' checks.
func forceFlag(cmd *cobra.Command, force *bool) {
	cmd.Flags().BoolVar(force, "force", false,
		"proceed even if no node can serve the volume now, or another machine has its address")
}

// warnOfLimits warns, after volumes are created, about nodes with too many volumes and disks that
// are too full.
func (o *options) warnOfLimits(cmd *cobra.Command) {
	status, err := ask(cmd, o, o.status)
	if err != nil {
		return // the requested change has been made regardless
	}

	for _, a := range status.Alerts {
		if a.Code == api.AlertCrowded {
			fmt.Fprintf(o.errOut, "warning: %s\n", a.Text)
		}
	}
	for i := range status.Volumes {
		if text := belowReserve(&status.Volumes[i]); text != "" {
			fmt.Fprintf(o.errOut, "warning: %s\n", text)
		}
	}
}

// belowReserve returns a warning if a volume's disk has less free space than its reserve, and ""
// otherwise.
func belowReserve(v *api.VolumeStatus) string {
	if fast := v.Space.Fast; fast != nil && fast.FreeBytes < fast.ReserveBytes {
		return fmt.Sprintf("clients cannot write to volume %s: the fast part of node %s has %s free, "+
			"but its reserve is %s. Free up space there",
			v.Name, fast.Node, humanize.IBytes(fast.FreeBytes), humanize.IBytes(fast.ReserveBytes))
	}
	if v.Space.FreeBytes >= v.Space.ReserveBytes {
		return ""
	}
	return fmt.Sprintf("clients cannot write to volume %s: its disk has %s free, but the reserve is %s. "+
		"Free up space or, if the reserve is large, lower it: `holdfast volume set %s --reserve SIZE`",
		v.Name, humanize.IBytes(v.Space.FreeBytes), humanize.IBytes(v.Space.ReserveBytes), v.Name)
}

// awaitServed waits until the volume responds to clients. done says what has already succeeded,
// such as "the volume was created", and starts the message of any error.
func (o *options) awaitServed(cmd *cobra.Command, volume, done string) error {
	doing := "waiting until volume " + volume + " is served"
	_, err := askSaying(cmd, o, doing, func(ctx context.Context, c *client.Client) (api.Volume, error) {
		return c.Volume(ctx, volume, api.VolumeOptions{Wait: true})
	})
	if err != nil {
		return fmt.Errorf("%s, but %w", done, err)
	}
	return nil
}
