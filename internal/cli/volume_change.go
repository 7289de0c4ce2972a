package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// updateVolume fetches the named volume's configuration, and calls write, which must send the
// change to the cluster. base is the revision of the cluster's configuration that spec is from.
// write must put it in its request, so that a concurrent change is detected; updateVolume then
// starts again.
func (o *options) updateVolume(
	cmd *cobra.Command,
	name string,
	write func(ctx context.Context, c *client.Client, spec *config.VolumeSpec, base uint64) (api.Change, error),
) (api.Change, error) {
	return o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
		return api.RetryStale(func() (api.Change, error) {
			cfg, err := o.config(ctx, c)
			if err != nil {
				return api.Change{}, err
			}
			spec, err := volumeOf(cfg, name)
			if err != nil {
				return api.Change{}, err
			}
			return write(ctx, c, spec, cfg.Revision)
		})
	})
}

// changeVolume lets change modify the named volume's configuration, validates the result and sends
// it to the cluster. After a concurrent change, it calls change again. force skips the nodes'
// checks of new addresses and backup repositories.
func (o *options) changeVolume(
	cmd *cobra.Command, name string, force bool, change func(spec *config.VolumeSpec) error,
) (api.Change, error) {
	update := func(ctx context.Context, c *client.Client, spec *config.VolumeSpec, base uint64) (api.Change, error) {
		if err := change(spec); err != nil {
			return api.Change{}, err
		}
		if err := checkVolume(spec); err != nil {
			return api.Change{}, err
		}
		return c.UpdateVolume(ctx, name, api.VolumeRequest{Spec: *spec, Base: base, Force: force})
	}
	return o.updateVolume(cmd, name, update)
}

func volumeOf(cfg *api.Config, name string) (*config.VolumeSpec, error) {
	if v := cfg.Spec.Volume(name); v != nil {
		return v, nil
	}
	return nil, api.NotFound("volume", name, volumeNames(cfg))
}

// volumeSpec fetches a volume's configuration.
func (o *options) volumeSpec(cmd *cobra.Command, name string) (*config.VolumeSpec, error) {
	cfg, err := ask(cmd, o, o.knownConfig)
	if err != nil {
		return nil, err
	}
	return volumeOf(cfg, name)
}

// printChanges prints the effects of a change.
func printChanges(o *options, volume string, change api.Change) error {
	return o.print(change, func() error {
		if len(change.Changes) == 0 {
			o.sayf("nothing to change: volume %s already has these settings", volume)
			return nil
		}
		_, err := fmt.Fprint(o.out, describeChanges(change.Changes, alreadyMade))
		return err
	})
}

func newVolumeSet(o *options) *cobra.Command {
	var flags volumeFlags
	var force, noWait bool

	cmd := &cobra.Command{
		Use:   "set NAME FLAGS...",
		Short: "Change the settings of a volume",
		Long: `Change only the settings given as flags, and print the changes and any harm that they can do. An
empty value, as in --prefer '', clears a name or a list. The
cluster file has a few more; see ` + "`holdfast config`" + `.

--address replaces the whole address list, so give every address that the volume should have. Clients
of retained addresses are unaffected. The command returns when new addresses respond. An address is
refused if no node could serve it or another machine has it.

--disk moves the volume to another disk while it is served, one copy at a time, and --disk '' to the
data directory. The command returns when all copies have moved. The move goes on if you interrupt it.

Exit code: 0 if the settings were changed, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast volume set main --prefer a,b --failback auto
  holdfast volume set main --copies 3 --size 2TiB
  holdfast volume set main --disk big
  holdfast volume set main --nodes ""       # the cluster chooses`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("group") {
				return usagef("`holdfast volume replicate` moves a volume from a group's storage to the nodes' own " +
					"disks. The other way, create a volume with --group, and send it the exports with " +
					"`holdfast mirror set --to-volume`, because a group's storage takes no part in replication")
			}

			change, err := o.changeVolume(cmd, args[0], force, func(spec *config.VolumeSpec) error {
				return flags.apply(cmd, spec)
			})
			if err != nil {
				return err
			}
			if err := printChanges(o, args[0], change); err != nil {
				return err
			}

			if len(change.NewAddresses) > 0 && !noWait {
				if err := o.awaitServed(cmd, args[0], "the address was changed"); err != nil {
					return err
				}
			}
			if cmd.Flags().Changed("disk") && !noWait {
				return o.awaitDiskMove(cmd, args[0])
			}
			return nil
		},
	}

	flags.register(o, cmd)
	// This flag exists here only to be refused with advice.
	cmd.Flag("group").Hidden = true
	forceFlag(cmd, &force)
	cmd.Flags().BoolVar(&noWait, "no-wait", false,
		"return without waiting for a new address or for a move to another disk")
	return cmd
}

func newVolumeRemove(o *options) *cobra.Command {
	var yes string
	cmd := &cobra.Command{
		Use:   "remove NAME",
		Short: "Delete a volume and its data",
		Long: `Delete a volume and all its data on all nodes. This cannot be undone. To confirm, retype the name on
a terminal, or add --yes=NAME.

Exit code: 0 if the volume was deleted, 2 if it was not confirmed, 1 otherwise.`,
		Example:           "  holdfast volume remove scratch\n  holdfast volume remove scratch --yes=scratch",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			// An unknown name is refused before the user is asked to confirm it.
			name := args[0]
			if _, err := o.volumeSpec(cmd, name); err != nil {
				return err
			}

			question := fmt.Sprintf(
				"Volume %s and all its data will be permanently deleted. Type its name to delete it: ", name)
			would := fmt.Sprintf("volume %s would be deleted with all its data", name)
			if err := o.confirmByName(cmd, name, yes, question, would); err != nil {
				return err
			}

			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.DeleteVolume(ctx, name)
			})
			if err != nil {
				return err
			}
			return o.print(res, func() error {
				o.sayf("volume %s is deleted", name)
				return nil
			})
		},
	}

	cmd.Flags().StringVar(&yes, "yes", "", "confirm by repeating the volume's `name`")
	return cmd
}
