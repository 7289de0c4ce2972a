package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newNode(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "node",
		Short: "Add, replace, upgrade and remove nodes",
		Long: `Nodes are the machines of the cluster. Data nodes hold copies of volumes. A witness holds no data but
has a vote: if two data nodes lose contact with each other, it decides which one continues.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast node list
  holdfast node add                  # prints the command for the new machine
  holdfast node add --role witness
  holdfast node replace c            # after losing its disk
  holdfast node remove c`,
	}
	cmd.AddCommand(newToken(o), newRoll(o), newFinalizeUpgrade(o), newMaintenance(o))
	cmd.AddCommand(newNodeList(o), newNodeAdd(o), newNodeRemove(o), newNodeReplace(o), newNodeSet(o),
		newNodeConfirmOff(o), newNodeReadmit(o))
	return cmd
}

func newNodeList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the nodes",
		Long: `List the nodes: whether they respond, which volumes they hold and lead, and when their certificates
expire. Nodes renew their certificates automatically.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast node list\n  holdfast node list -o json | jq -r '.[].name'",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			status, err := ask(cmd, o, o.statusToList)
			if err != nil {
				return err
			}

			return o.print(status.Nodes, func() error {
				t := newTable("NODE", "NUMBER", "ROLE", "STATE", "ADDRESS", "ZONE", "RELEASE", "COPIES", "LEADS",
					"CERTIFICATE")
				for _, node := range status.Nodes {
					var keeps, leads []string
					for _, volume := range status.Volumes {
						if slices.Contains(volume.Members, node.Name) {
							keeps = append(keeps, volume.Name)
						}
						if volume.Leader == node.Name {
							leads = append(leads, volume.Name)
						}
					}

					until := ""
					if !node.Expires.IsZero() {
						until = "until " + node.Expires.Local().Format(time.DateOnly)
					}
					t.row(node.Name, number(node.ID), node.Role, nodeCell(node), node.Peer, node.Zone, node.Release,
						strings.Join(keeps, " "), strings.Join(leads, " "), until)
				}
				return t.print(o.out, o.painter())
			})
		},
	}
}

func newNodeAdd(o *options) *cobra.Command {
	var flags tokenFlags
	cmd := &cobra.Command{
		Use:   "add",
		Short: "Print the command that adds a new machine",
		Long: `Create a token for one new machine, and print the command to run there. After joining, the machine
gets copies of the volumes that need more. The token is shown only once, because the cluster stores
only its hash.

A witness token is refused if a witness would not help: with one data node, or with three data nodes
and no volume with two copies.

Exit code: 0 if the token was created, 1 otherwise.`,
		Example: `  holdfast node add
  holdfast node add --role witness --lifetime 24h
  holdfast node add -o json | jq -r .token`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return createToken(cmd, o, api.TokenRequest{Role: flags.role, Lifetime: flags.lifetime})
		},
	}
	flags.register(cmd)
	return cmd
}

func newNodeReplace(o *options) *cobra.Command {
	var flags tokenFlags
	var force bool

	cmd := &cobra.Command{
		Use:   "replace NAME",
		Short: "Print the command that replaces a lost node",
		Long: `Create a token for a machine that replaces a lost node, and print the command to run there. The new
node gets the old node's copies, and the old node is removed. You can reuse the machine and its name
with an empty data directory.

The command is refused if the old node still responds; use ` + "`holdfast node remove`" + ` instead, which first
moves its copies to other nodes. --force replaces it anyway, and may lose data that only it has.

Until the old node has been away for a minute, it may only be restarting. Without --force, a machine
at another address can use the token only after that.

The command is also refused if a volume has no leader without the old node. If its disk is
permanently lost, run ` + "`holdfast recover`" + ` first.

Exit code: 0 if the token was created, 1 otherwise.`,
		Example:           "  holdfast node replace c",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			return createToken(cmd, o, api.TokenRequest{Lifetime: flags.lifetime, Replaces: args[0], Force: force})
		},
	}

	flags.registerLifetime(cmd)
	cmd.Flags().BoolVar(&force, "force", false,
		"replace the node even if it responds; data that only it has may be lost")
	return cmd
}

func newNodeRemove(o *options) *cobra.Command {
	var force, noWait bool
	cmd := &cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a node from the cluster",
		Long: `Remove a node from the cluster. Other nodes take over its volumes and copies, and then its
certificate is revoked. Copying can take a long time; the removal continues if you interrupt the
command, and cannot be called off. Run it on another node, because the removed node cannot tell when
the removal is done.

The command is refused if volumes would survive fewer failures without the node, or if the
remaining nodes lack the space for its copies or cannot run the backup jobs, unless you add
--force. If a volume is limited to certain nodes (` + "`holdfast volume set --nodes`" + `), --force also removes
the node from that list. If it is the only node on the list, add another one first.

A copy that lacks data waits for the node to supply it. If the node or a disk is down, --force gives
up the data that only this node has. You can add it to a removal that has begun.

Exit code: 0 if the node was removed, 1 otherwise.`,
		Example: `  holdfast node remove c
  holdfast node remove c --no-wait
  holdfast node remove c --force   # even if no other node can take its copies`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := args[0]
			res, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Removal, error) {
				return c.RemoveNode(ctx, name, api.RemoveNodeOptions{Force: force, NoWait: noWait})
			})
			if err != nil {
				return ifInterrupted(err, "a removal that has begun continues, as `holdfast status` shows")
			}

			return o.print(res, func() error {
				switch {
				case res.Done:
					o.sayf("node %s is removed: on its machine, stop holdfast, and empty the data directory and "+
						"any other disks, which may still have users' files", name)
				case noWait:
					o.sayf("node %s is being removed; `holdfast status` shows the progress", name)
				default:
					o.sayf("node %s is being removed; because it is the node that you are connected to, "+
						"run `holdfast status` on another node to see when that is done", name)
				}
				if res.HasKeys {
					o.suggestRotation(name)
				}
				return nil
			})
		},
	}

	cmd.Flags().BoolVar(&force, "force", false, "remove the node even if volumes will survive fewer failures")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the node is removed")
	return cmd
}
