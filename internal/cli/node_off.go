package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
)

func newNodeConfirmOff(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "confirm-off NAME",
		Short: "Let one of two nodes go on alone, as the other is off",
		Long: `In a cluster of two nodes with fencing devices, tell this node that the other machine is off. This
node then goes on alone, with volumes and failover groups. Nothing is lost, and the other node comes
back by itself when it is started.

This is needed if the fencing device does not answer, or if this node was restarted while it was
alone. ` + "`holdfast status`" + ` says when.

GO AND LOOK first. If the other machine is only cut off, both may serve clients and write to the
same storage.

The command refuses if this node may lack something that the other one has acknowledged. Then start
the other node, or give it up with ` + "`holdfast recover`" + `.

Exit code: 0 if this node goes on; 3 if it does, but not with all volumes; 1 otherwise.`,
		Example:           "  holdfast node confirm-off b",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			went, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (api.WentOn, error) { return c.ConfirmOff(ctx, args[0]) })
			if err != nil {
				return err
			}
			err = o.print(went, func() error { o.sayf("node %s goes on alone until node %s is back", went.Node, args[0]); return nil })
			if err == nil && len(went.Behind) > 0 {
				return withCode(ExitAttention, fmt.Errorf("only node %s may have the newest data of %s: start it, or go on with the older copy by `holdfast recover`", args[0], list(went.Behind)))
			}
			return err
		},
	}
}
