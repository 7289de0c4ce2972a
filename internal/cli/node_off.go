package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newNodeConfirmOff(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "confirm-off NAME",
		Short: "Confirm that a machine is off, so that other nodes take over",
		Long: `Confirm that a node's machine is off, so that its failover groups can start on another node. This is
needed only if the machine has no working watchdog or fencing device. ` + "`holdfast status`" + ` shows when it
is needed.

In a pair (two nodes with fencing devices), this node continues alone with all volumes and failover
groups, and the other node rejoins automatically when it starts. A pair also needs the command if this
node restarted while it was alone.

Check the machine first. If it is still running and only disconnected, two machines will write to the
same storage and corrupt its data.

The command is refused if the node responds. In a pair, it is also refused if this node may be missing
data that the other node acknowledged: start the other node, or abandon it with ` + "`holdfast recover`" + `.

Exit code: 0 if other nodes take over; 3 if this node continues without some volumes; 1 otherwise.`,
		Example:           "  holdfast node confirm-off b",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			result, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.OffResult, error) {
				return c.ConfirmOff(ctx, args[0])
			})
			if err != nil {
				return err
			}

			err = o.print(result, func() error {
				if result.Alone != "" {
					o.sayf("node %s continues alone until node %s is back", result.Alone, args[0])
				}
				for _, group := range result.Groups {
					o.sayf("group %s may start on another node", group)
				}
				return nil
			})
			if err == nil && len(result.Behind) > 0 {
				return withCode(ExitAttention, fmt.Errorf("only node %s may have the newest data of %s: "+
					"start it, or continue with the older copy using `holdfast recover`",
					args[0], api.List(result.Behind)))
			}
			return err
		},
	}
}
