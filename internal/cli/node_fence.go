package cli

import (
	"context"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newNodeFence(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "fence NAME AGENT [PARAMETER=VALUE...]",
		Short: "Set the fencing device that turns a node off",
		Long: `Set the fencing device that can power off a node's machine. AGENT is a program from the fence-agents
package, followed by its parameters. "none" removes the device.

The device is used if the node stops responding while it has a failover group with exclusive storage.
Once the machine is off, the group starts on another node and the machine is powered on again.

In a two-node cluster, give both nodes a device so that the survivor can continue alone with all
volumes and failover groups. A shared SCSI disk also works: use "reservation" as AGENT, with
device=DISK set to the disk's name on that node.

The other nodes that run holdfast-groups.service control the device and test it every ten minutes.
If it does not respond, ` + "`holdfast status`" + ` reports that.

Do not put a password here, where it is visible in the configuration. Install a program that prints
the password on the machines, and pass password_script=/PROGRAM.

Exit code: 0 if the device was set, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast node fence a fence_ipmilan ip=10.0.9.1 username=holdfast password_script=/etc/holdfast/ipmi-password lanplus=1
  holdfast node fence b fence_virsh ip=10.0.9.5 username=root identity_file=/root/.ssh/id_ed25519 plug=b
  holdfast node fence a reservation device=/dev/disk/by-id/wwn-0x60014051f2a3
  holdfast node fence a none`,
		Args:              cobra.MinimumNArgs(2),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			name, device := args[0], config.Fence{Agent: args[1], With: args[2:]}
			done := "can be fenced by " + device.String()
			if args[1] == "none" {
				device, done = config.Fence{}, "no longer has a fencing device"
			}
			spec := config.Spec{Nodes: []config.NodeSpec{{Name: name, Fence: device}}}
			if err := spec.Validate(); err != nil {
				return withCode(ExitUsage, err)
			}
			if _, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.SetNode(ctx, name, api.NodeSettings{Fence: &device})
			}); err != nil {
				return err
			}
			return o.print(spec.Nodes[0], func() error { o.sayf("node %s %s", name, done); return nil })
		},
	}
}
