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
		Short: "Confirm that one of two nodes is off, so the other continues alone",
		Long: `In a two-node cluster with fencing devices, confirm that the other machine is off, so that this node
continues alone with all volumes and failover groups. Nothing is lost, and the other node rejoins
automatically when it starts.

This is needed if the fencing device does not respond, or if this node restarted while it was
alone. ` + "`holdfast status`" + ` shows when it is needed.

Check the other machine first. If it is only disconnected, both nodes may serve clients and write to
the same storage.

The command is refused if this node may be missing data that the other node acknowledged. In that
case, start the other node, or abandon it with ` + "`holdfast recover`" + `.

Exit code: 0 if this node continues; 3 if it continues without some volumes; 1 otherwise.`,
		Example:           "  holdfast node confirm-off b",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			went, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (api.OffResult, error) { return c.ConfirmOff(ctx, args[0]) })
			if err != nil {
				return err
			}
			err = o.print(went, func() error { o.sayf("node %s continues alone until node %s is back", went.Node, args[0]); return nil })
			if err == nil && len(went.Behind) > 0 {
				return withCode(ExitAttention, fmt.Errorf("only node %s may have the newest data of %s: start it, or continue with the older copy using `holdfast recover`", args[0], list(went.Behind)))
			}
			return err
		},
	}
}
