package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

//nolint:lll // an example is one line, so that it can be copied
func newGroup(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "group",
		Short: "Manage failover groups: storage and services that move together",
		Long: `A failover group is a list of resources that run together on one node, such as a file system on a
shared disk, a service and an address. They start in list order and stop in reverse. If the node is
lost or a resource fails, the group starts on another node.

Each machine that runs groups needs a second service: ` + "`systemctl enable --now holdfast-groups`" + `.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast group add web --mount '/dev/sdb1 /srv/web ext4' --systemd nginx.service --address 10.0.0.60/24
  holdfast group list
  holdfast move web --to b`,
	}
	cmd.AddCommand(newGroupAdd(o), newGroupList(o), newGroupSet(o), newGroupStart(o), newGroupStop(o),
		newGroupRetry(o), newGroupRemove(o))
	return cmd
}

//nolint:lll // an example is one line, so that it can be copied
func newGroupAdd(o *options) *cobra.Command {
	var flags groupFlags
	var noWait bool

	cmd := &cobra.Command{
		Use:   "add NAME RESOURCE...",
		Short: "Create a failover group",
		Long: `Create a failover group from the resource flags, in the order given, and wait until it is running. If
some of the resources are already running on a node, the group starts there and nothing is stopped.

A file for ` + "`holdfast config apply`" + ` supports more settings than the flags do; see
` + "`holdfast config show --example`" + `.

Exit code: 0 if the group is running, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast group add web --mount '/dev/sdb1 /srv/web ext4' --systemd nginx.service --address 10.0.0.60/24
  holdfast group add app --storage shared --exec /usr/local/bin/app-control --nodes a,b --prefer a --monitor 'port 9000'
  holdfast group add db --lvm data --mount '/dev/data/db /var/lib/db xfs' --ocf 'heartbeat:mysql binary=/usr/sbin/mariadbd'`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			spec := config.NewGroup(args[0])
			if err := flags.apply(cmd, &spec); err != nil {
				return err
			}
			if len(spec.Resources) == 0 {
				return usagef("specify the group's resources in start order: --mount, --lvm, --systemd, --address, " +
					"--ocf or --exec")
			}

			_, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.CreateGroup(ctx, api.GroupRequest{Spec: spec})
			})
			if err != nil {
				return err
			}

			if noWait || spec.Unmanaged {
				return o.print(spec, func() error {
					o.sayf("group %s was created", spec.Name)
					return nil
				})
			}
			awaitRunning := func(ctx context.Context, c *client.Client) (api.GroupStatus, error) {
				return c.Group(ctx, spec.Name, api.GroupOptions{Wait: api.GroupRunning})
			}
			return o.awaitGroup(cmd, "was created and", awaitRunning)
		},
	}

	flags.register(o, cmd)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the group is running")
	return cmd
}

// awaitGroup sends a request that waits until a group is running, and prints the result. done has
// the words between the group's name and "is running".
func (o *options) awaitGroup(
	cmd *cobra.Command, done string, request func(context.Context, *client.Client) (api.GroupStatus, error),
) error {
	group, err := ask(cmd, o, request)
	if err != nil {
		return err
	}
	return o.print(group, func() error {
		o.sayf("group %s %s is running on node %s", group.Name, done, group.Node)
		return nil
	})
}

func newGroupList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the failover groups",
		Long: `List the failover groups with their states, their nodes, and what prevents two nodes from running
each group at the same time.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast group list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			status, err := ask(cmd, o, o.statusToList)
			if err != nil {
				return err
			}

			if status.Groups == nil {
				status.Groups = []api.GroupStatus{} // JSON must have [], not null
			}
			return printList(o, status.Groups,
				"there are no failover groups yet: create one with `holdfast group add`", groupColumns, groupCells)
		},
	}
}

var groupColumns = []string{"GROUP", "STATE", "NODE", "GUARD", "RESOURCES"}

func groupCells(g api.GroupStatus) []any {
	return []any{g.Name, groupStateCell(&g), cmp.Or(g.Node, "-"), groupGuardCell(&g), strings.Join(g.Resources, ", ")}
}

func groupStateCell(g *api.GroupStatus) cell {
	state := cell{string(g.State), warn}
	switch g.State {
	case api.GroupRunning, api.GroupOff:
		state.style = good
	case api.GroupWaiting, api.GroupSilent:
		state.style = bad
	}
	return state
}

func groupGuardCell(g *api.GroupStatus) cell {
	guard := cell{cmp.Or(string(g.Guard), "-"), plain}
	if g.Guard == api.GuardNone {
		guard.style = bad
	}
	return guard
}

// printDRBD prints each node's copy of the groups' DRBD resources, if there are any.
func printDRBD(o *options, groups []api.GroupStatus) error {
	t := newTable("DRBD", "NODE", "ROLE", "DISK", "REPLICATION")
	rows := 0
	for _, g := range groups {
		for _, replica := range g.DRBD {
			disk := cell{cmp.Or(replica.Disk, "-"), warn}
			if replica.Disk == "UpToDate" {
				disk.style = good
			}

			replication := cell{cmp.Or(replica.Replication, "-"), warn}
			if replica.Replication == "Established" {
				replication.style = good
			}
			// These are DRBD's states during a resynchronization, such as SyncSource and
			// SyncTarget.
			if strings.Contains(replica.Replication, "Sync") {
				replication.text += fmt.Sprintf(" %.1f%%", replica.Percent)
			}

			t.row(replica.Resource, replica.Node, replica.Role, disk, replication)
			rows++
		}
	}

	if rows == 0 {
		return nil
	}
	fmt.Fprintln(o.out)
	return t.print(o.out, o.painter())
}
