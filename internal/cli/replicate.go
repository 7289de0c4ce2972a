package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/client/api"
)

func newVolumeReplicate(o *options) *cobra.Command {
	var copies int
	cmd := &cobra.Command{
		Use:   "replicate NAME",
		Short: "Move a volume from a group's storage to the nodes' own disks",
		Long: `Convert a volume on a failover group's storage to a replicated volume. Clients keep their mounts,
open files and locks.

The group's node copies the volume to its data directory while clients keep working. At the end,
clients wait while it recopies all names and attributes, and the most recently changed files in full.
The command then returns, and the cluster creates the other copies. Until they are in sync, new
writes are on one disk only.

The old files stay on the group's storage, in a directory that the command prints. Delete them once
` + "`holdfast status`" + ` reports OK. An interruption loses nothing: run the command again.

Exit code: 0 if the volume is served from the node's own disk, 2 if the command line is wrong, 1
otherwise.`,
		Example:           "  holdfast volume replicate projects --copies 2",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()

			doing := fmt.Sprintf("copying volume %s to its node's own disk", args[0])
			res, err := withProgress(cmd.Context(), o, doing, func(ctx context.Context) (api.ReplicateResult, error) {
				return c.Replicate(ctx, args[0], api.ReplicateRequest{Copies: copies})
			})
			if err != nil {
				return err
			}
			if err := o.awaitServed(cmd, res.Volume, "the volume was copied"); err != nil {
				return err
			}

			return o.print(res, func() error {
				o.sayf("volume %s is on the local disk of node %s, and will have %s",
					res.Volume, res.Node, count(copies, "copy", "copies"))
				o.sayf("once `holdfast status` reports OK, delete its old files in %s", res.Kept)
				return nil
			})
		},
	}

	countVar(cmd.Flags(), &copies, "copies", "", 3, 1, 5, "`number` of copies, each on a different node: 1, 2, 3 or 5")
	return cmd
}
