package cli

import (
	"context"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newStandby(o *options) *cobra.Command {
	var request api.StandbyRequest
	cmd := &cobra.Command{
		Use:   "standby NODE",
		Short: "Move everything off a node, so that you can stop it",
		Long: `Put a node into standby, and wait until other nodes have taken over its volumes and failover groups.
You can then stop, upgrade or restart its machine. Afterward, run ` + "`holdfast unstandby`" + `.

A node in standby keeps its copies and its vote, and leads a volume only if no other node can.

The command is refused if a volume or failover group could not continue without the node. Other nodes
in standby count as stopped. With --force, it moves what it can and reports what still needs the node.

Exit code: 0 if you can stop the node, or have accepted the consequences with --force; 1 otherwise.`,
		Example:           "  holdfast standby b && ssh b reboot\n  holdfast standby b --timeout 10m",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := args[0]
			res, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Standby, error) {
				return c.Standby(ctx, name, request)
			})
			if err != nil {
				return err
			}

			return o.print(nodeOutcome{Node: name, Standby: true}, func() error {
				switch {
				case len(res.Stuck) > 0:
					o.sayf("node %s is in standby, but no other node can take over from it: stopping it stops %s",
						name, api.List(res.Stuck))
				case request.NoWait:
					o.sayf("node %s is in standby", name)
				case len(res.AtRisk) > 0:
					o.sayf("node %s is in standby and leads nothing, but too few other nodes are up: "+
						"stopping it may stop %s", name, api.List(res.AtRisk))
				default:
					o.sayf("node %s is in standby and can be stopped; when it is back: holdfast unstandby %[1]s", name)
				}
				return nil
			})
		},
	}

	cmd.Flags().BoolVar(&request.Force, "force", false,
		"proceed even if a volume or failover group cannot continue without the node")
	cmd.Flags().BoolVar(&request.NoWait, "no-wait", false, "return without waiting until the node leads nothing")
	durationVar(cmd.Flags(), &request.Timeout, "timeout", 0, 0, maxDuration,
		"how long to wait (default: 1m, or 10m if the node has a failover group)")
	return cmd
}

// nodeOutcome is the JSON output of standby and unstandby.
type nodeOutcome struct {
	Node    string `json:"node"`
	Standby bool   `json:"standby"`
}

func newUnstandby(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "unstandby NODE",
		Short: "Take a node out of standby",
		Long: `Let a node lead volumes again. Volumes that prefer it and have automatic failback return after a
while. To move others back, use ` + "`holdfast move`" + `.

Exit code: 0 if the node may lead, 1 otherwise.`,
		Example:           "  holdfast unstandby b",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			_, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.NodeStatus, error) {
				return c.Resume(ctx, args[0], api.ResumeRequest{})
			})
			if err != nil {
				return err
			}
			return o.print(nodeOutcome{Node: args[0]}, func() error {
				o.sayf("node %s is no longer in standby", args[0])
				return nil
			})
		},
	}
}
