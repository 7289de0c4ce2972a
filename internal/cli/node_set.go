package cli

import (
	"context"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newNodeSet(o *options) *cobra.Command {
	var zone, second string
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change a node's zone or second address",
		Long: `Change the settings of a node.

If two nodes have a second network between them, give each its address there with --second-peer.
They then use that link while the first is down, and status reports the loss of either.

Exit code: 0 if the node was changed, 2 if the command line is wrong, 1 otherwise.`,
		Example:           "  holdfast node set a --zone rack2\n  holdfast node set a --second-peer 10.1.0.11",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			var q api.NodeSettings
			if cmd.Flags().Changed("zone") {
				q.Zone = &zone
			}
			if cmd.Flags().Changed("second-peer") {
				q.SecondPeer = &second
			}
			if q == (api.NodeSettings{}) {
				return usagef("specify --zone or --second-peer")
			}
			spec := config.Spec{Nodes: []config.NodeSpec{{Name: args[0], Zone: zone, SecondPeer: second}}}
			if err := spec.Validate(); err != nil {
				return withCode(ExitUsage, err)
			}
			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.SetNode(ctx, args[0], q)
			})
			if err != nil {
				return err
			}
			return o.print(res, func() error { o.sayf("node %s was updated", args[0]); return nil })
		},
	}
	cmd.Flags().StringVar(&zone, "zone", "", "the node's failure domain, such as a rack, as a `name`; '' for none")
	cmd.Flags().StringVar(&second, "second-peer", "", "the node's address on a second network, as `HOST[:PORT]`; '' for none")
	return cmd
}
