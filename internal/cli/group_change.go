package cli

import (
	"context"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// changeGroup reads a group's configuration, modifies it and writes it back, retrying after a
// concurrent change.
func (o *options) changeGroup(cmd *cobra.Command, name string, change func(g *config.GroupSpec) error) error {
	_, err := o.change(cmd, func(ctx context.Context, conn *client.Client) (api.Change, error) {
		return api.RetryStale(func() (api.Change, error) {
			cfg, err := o.config(ctx, conn)
			if err != nil {
				return api.Change{}, err
			}

			group := cfg.Spec.Group(name)
			if group == nil {
				return api.Change{}, api.NotFound("failover group", name, groupNames(cfg))
			}
			if err := change(group); err != nil {
				return api.Change{}, err
			}
			return conn.UpdateGroup(ctx, name, api.GroupRequest{Base: cfg.Revision, Spec: *group})
		})
	})
	return err
}

// groupOutcome is the JSON output of commands that change a group.
type groupOutcome struct {
	Group string `json:"group"`
	Done  string `json:"done"`
}

// doneGroup prints the outcome of a command. done continues a sentence that starts with the group's
// name.
func (o *options) doneGroup(name, done string) error {
	return o.print(groupOutcome{Group: name, Done: done}, func() error {
		o.sayf("group %s %s", name, done)
		return nil
	})
}

func newGroupSet(o *options) *cobra.Command {
	var flags groupFlags
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change the settings of a group",
		Long: `Change the settings of a failover group. Resource flags replace all of the group's resources and
restart it. Other settings change without a restart; a shorter hold time applies from the group's
next start.

With --unmanaged, the command returns when you may start and stop the resources by hand. With
--unmanaged=false, it returns when the group is running again.

Exit code: 0 if the group was changed, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast group set web --prefer a --failback auto
  holdfast group set web --unmanaged
  holdfast group set web --mount '/dev/sdb1 /srv/web ext4' --systemd apache2.service --address 10.0.0.60/24`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			var await api.GroupState
			err := o.changeGroup(cmd, args[0], func(g *config.GroupSpec) error {
				await = managedState(cmd, g, flags.settings.value().Unmanaged)
				return flags.apply(cmd, g)
			})
			if err != nil {
				return err
			}

			if await != "" {
				_, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.GroupStatus, error) {
					return c.Group(ctx, args[0], api.GroupOptions{Wait: await})
				})
				if err != nil {
					return err
				}
			}
			return o.doneGroup(args[0], "was updated")
		},
	}

	flags.register(o, cmd)
	return cmd
}

// managedState returns the state to wait for after `group set`, or "" if --unmanaged was not given
// and there is nothing to wait for. unmanaged is the value of that flag.
func managedState(cmd *cobra.Command, g *config.GroupSpec, unmanaged bool) api.GroupState {
	switch {
	case !cmd.Flags().Changed("unmanaged"):
		return ""
	case unmanaged:
		return api.GroupUnmanaged
	case g.Stopped:
		return api.GroupOff
	}
	return api.GroupRunning
}

func (o *options) setGroupStopped(cmd *cobra.Command, name string, stopped bool) error {
	return o.changeGroup(cmd, name, func(group *config.GroupSpec) error {
		group.Stopped = stopped
		return nil
	})
}

func newGroupStart(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "start NAME",
		Short: "Start a group that was stopped",
		Long: `Start a stopped failover group. The command does not wait until the group is running:
` + "`holdfast group list`" + ` shows its state.

Exit code: 0 if the group will start, 1 otherwise.`,
		Example:           "  holdfast group start web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.setGroupStopped(cmd, args[0], false /* stopped */); err != nil {
				return err
			}
			return o.doneGroup(args[0], "is starting")
		},
	}
}

func newGroupStop(o *options) *cobra.Command {
	var noWait bool
	cmd := &cobra.Command{
		Use:   "stop NAME",
		Short: "Stop a group on all nodes",
		Long: `Stop a failover group and wait until it is not running on any node, so that you can work on its
storage. It stays stopped until ` + "`holdfast group start`" + `.

Exit code: 0 if the group has stopped, 1 otherwise.`,
		Example:           "  holdfast group stop web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.setGroupStopped(cmd, args[0], true /* stopped */); err != nil {
				return err
			}
			if noWait {
				return o.doneGroup(args[0], "is stopping, and stays stopped until `holdfast group start`")
			}

			if err := o.awaitGroupEnd(cmd, args[0]); err != nil {
				return err
			}
			return o.doneGroup(args[0], "has stopped, and stays stopped until `holdfast group start`")
		},
	}

	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the group has stopped")
	return cmd
}

// awaitGroupEnd waits until a group that is being stopped or deleted is not running on any node.
func (o *options) awaitGroupEnd(cmd *cobra.Command, name string) error {
	_, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.GroupStatus, error) {
		return c.Group(ctx, name, api.GroupOptions{Wait: api.GroupOff})
	})
	return err
}

func newGroupRetry(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "retry NAME",
		Short: "Retry failed nodes immediately",
		Long: `A node on which a failover group has failed is not tried again for ten minutes. This command makes
all of the group's nodes eligible again immediately.

Exit code: 0 if the failures were cleared, 1 otherwise.`,
		Example:           "  holdfast group retry web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			_, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.RetryGroup(ctx, args[0])
			})
			if err != nil {
				return err
			}
			return o.doneGroup(args[0], "may run on all its nodes again")
		},
	}
}

func newGroupRemove(o *options) *cobra.Command {
	var noWait bool
	cmd := &cobra.Command{
		Use:   "remove NAME",
		Short: "Stop and delete a group",
		Long: `Stop a failover group, wait until it is not running on any node, and delete it. The data on its
storage is kept.

Exit code: 0 if the group was deleted, 1 otherwise.`,
		Example:           "  holdfast group remove web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			_, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.DeleteGroup(ctx, args[0])
			})
			if err != nil {
				return err
			}
			if noWait {
				return o.doneGroup(args[0], "is stopping, and will then be deleted")
			}

			if err := o.awaitGroupEnd(cmd, args[0]); err != nil {
				return err
			}
			return o.doneGroup(args[0], "was stopped and deleted")
		},
	}

	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the group is deleted")
	return cmd
}
