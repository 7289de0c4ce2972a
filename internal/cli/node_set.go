package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
)

//nolint:lll // an example is one line, so that it can be copied
func newNodeSet(o *options) *cobra.Command {
	var settings settingFlags[config.NodeSpec]
	var fence string
	var peers []string

	cmd := &cobra.Command{
		Use:   "set [NAME]",
		Short: "Change a node's addresses, zone or fencing device",
		Long: `Change the settings of a node. An empty value, as in --zone '', clears a setting.

--peer changes the address at which the other nodes reach a node. Run it on that node's machine,
whose service it restarts. If several nodes have moved, list them all as NAME=HOST[:PORT], and run the
same command on each, including a witness. It needs no majority, works while the node is stopped,
and gives up no copy and no lock. Without a port, a node keeps its present one.

If two nodes have a second network between them, give each its address there with --second-peer.
They then use that link while the first is down, and status reports the loss of either.

--fence sets the device that can power off the node's machine: a program from the fence-agents
package, followed by its parameters, with quotes around values that have spaces.
It is used if the node stops responding while it has a failover
group with exclusive storage, and the machine is then powered on again. The other nodes that run
holdfast-groups.service test it every ten minutes. For a password, install a program that prints it on
the machines, and pass password_script=/PROGRAM.

In a two-node cluster, give both nodes a device so that the survivor can continue alone. A shared SCSI
disk also works, as the agent "reservation".

Exit code: 0 if the node was changed, 2 if the command line is wrong, 3 if the addresses of --peer
are saved but the cluster has yet to record some, 1 otherwise.`,
		Example: `  holdfast node set a --zone rack2 --second-peer 10.1.0.11
  holdfast node set a --peer 10.2.0.11
  holdfast node set --peer a=10.2.0.11,b=10.2.0.12,c=10.2.0.13
  holdfast node set a --fence 'fence_ipmilan ip=10.0.9.1 username=holdfast password_script=/etc/holdfast/ipmi-password lanplus=1'
  holdfast node set a --fence 'reservation device=/dev/disk/by-id/wwn-0x60014051f2a3'`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("peer") {
				return runSetPeers(cmd, o, args, peers)
			}
			if len(args) == 0 {
				return usagef("specify the node's NAME")
			}

			node := settings.value()
			node.Name = args[0]
			// With --fence none, node.Fence stays zero, which removes the device.
			if cmd.Flags().Changed("fence") && fence != config.Off {
				words := importer.Split(fence)
				if len(words) == 0 {
					return usagef("--fence is empty: specify an agent, or none to remove the device")
				}
				node.Fence = config.Fence{Agent: words[0], With: words[1:]}
			}

			var request api.NodeSettings
			if cmd.Flags().Changed("zone") {
				request.Zone = &node.Zone
			}
			if cmd.Flags().Changed("second-peer") {
				request.SecondPeer = &node.SecondPeer
			}
			if cmd.Flags().Changed("fence") {
				request.Fence = &node.Fence
			}
			if request == (api.NodeSettings{}) {
				return usagef("specify --peer, --zone, --second-peer or --fence")
			}

			spec := config.Spec{Nodes: []config.NodeSpec{node}}
			if err := spec.Validate(); err != nil {
				return withCode(ExitUsage, err)
			}
			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.SetNode(ctx, args[0], request)
			})
			if err != nil {
				return err
			}

			var done string
			switch {
			case request.Fence == nil:
				done = "was updated"
			case node.Fence.IsZero():
				done = "no longer has a fencing device"
			default:
				done = "can be fenced by " + node.Fence.String()
			}
			return o.print(res, func() error {
				o.sayf("node %s %s", args[0], done)
				return nil
			})
		},
	}

	settings.register(o, cmd)
	cmd.Flags().StringVar(&fence, "fence", "", "the node's fencing device, as `'AGENT [NAME=VALUE...]'`, or none")
	cmd.Flags().StringSliceVar(&peers, "peer", nil,
		"the node's new `address`, as HOST[:PORT], or those of several nodes, as NAME=HOST[:PORT],...")
	return cmd
}

// runSetPeers checks the command line of `node set --peer`, and runs it.
func runSetPeers(cmd *cobra.Command, o *options, args, peers []string) error {
	switch {
	case slices.ContainsFunc([]string{"zone", "second-peer", "fence"}, cmd.Flags().Changed):
		return usagef("the other settings need a majority: set --peer first, in a command of its own")
	case len(peers) == 0:
		return usagef("--peer is empty: specify an address")
	case len(args) == 0:
		return o.machine.setPeers(cmd.Context(), peers)
	case len(peers) > 1 || strings.Contains(peers[0], "="):
		return usagef("specify either NAME --peer ADDRESS, or only --peer NAME=ADDRESS,...")
	}
	return o.machine.setPeers(cmd.Context(), []string{args[0] + "=" + peers[0]})
}
