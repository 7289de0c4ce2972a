package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
)

func newVolumeReplicate(o *options) *cobra.Command {
	var copies int
	cmd := &cobra.Command{
		Use:   "replicate NAME",
		Short: "Move a volume from a group's storage to the nodes' own disks",
		Long: `Make a replicated volume of one that is on the storage of a failover group. Clients keep their
mounts, open files and locks.

The node that has the group copies the volume into its data folder while clients work. At the end
they wait while it copies all names and attributes once more, and the files that changed last, each
as a whole. Then the command returns, and the cluster makes the other copies. Until those are in
sync, what clients write is on one disk only.

The old files stay on the group's storage, in a folder that the command names. Delete them when
` + "`holdfast status`" + ` says OK. If the command is interrupted, nothing is lost: run it again.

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
			res, err := asking(cmd.Context(), o, fmt.Sprintf("copying volume %s to its node's own disk", args[0]), func(ctx context.Context) (api.Replicated, error) {
				return c.Replicate(ctx, args[0], api.ReplicateRequest{Copies: copies})
			})
			if err != nil {
				return err
			}
			if err := o.awaitServed(cmd, res.Volume, "the volume is copied"); err != nil {
				return err
			}
			return o.print(res, func() error {
				o.sayf("volume %s is on the own disk of node %s, and is to have %s", res.Volume, res.Node, count(copies, "copy", "copies"))
				o.sayf("when `holdfast status` says OK, delete its old files in %s", res.Kept)
				return nil
			})
		},
	}
	countVar(cmd.Flags(), &copies, "copies", "", 3, 1, 5, "`number` of copies, each on another node: 1, 2, 3 or 5")
	return cmd
}
