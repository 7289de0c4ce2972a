package cli

import (
	"context"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// withVolume returns a command function that calls run with the named volume, or with the only
// volume if none is named.
func (o *options) withVolume(run func(cmd *cobra.Command, volume string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		volume, err := o.volumeArg(cmd, args)
		if err != nil {
			return err
		}
		return run(cmd, volume)
	}
}

// volumeArg returns the named volume, or the only volume if none is named.
func (o *options) volumeArg(cmd *cobra.Command, args []string) (string, error) {
	if len(args) > 0 {
		return args[0], nil
	}
	cfg, err := ask(cmd, o, o.knownConfig)
	if err != nil {
		return "", err
	}
	return pick(volumeNames(cfg), nil /* args */)
}

// pickVolumeOrGroup returns the name in args. Without one, it picks the only volume or, if there is
// no volume, the only failover group.
func pickVolumeOrGroup(volumes, groups, args []string) (string, error) {
	if len(volumes) == 0 {
		return pick(groups, args)
	}
	return pick(volumes, args)
}

func newMove(o *options) *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use:   "move [VOLUME | GROUP]",
		Short: "Move a volume or a failover group to another node",
		Long: `Move a volume and its address to another node. Requests in progress complete first, and clients see
a pause of milliseconds. The name is optional if there is only one.

A failover group is stopped and then started on the other node, which takes seconds. A volume on a
group's storage moves with the whole group.

The volume or group stays there unless it prefers another node and has automatic failback.

Exit code: 0 if the other node serves the volume or runs the group, 1 otherwise.`,
		Example: `  holdfast move main --to b
  holdfast move main            # to the best node`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeAndGroupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			cfg, err := ask(cmd, o, o.knownConfig)
			if err != nil {
				return err
			}
			name, err := pickVolumeOrGroup(volumeNames(cfg), groupNames(cfg), args)
			if err != nil {
				return err
			}

			switch {
			case cfg.Spec.Volume(name) != nil:
				return o.moveVolume(cmd, cfg.Spec.Volume(name), to)
			case cfg.Spec.Group(name) == nil:
				return api.NotFound("name", name, volumeAndGroupNames(cfg))
			default:
				move := func(ctx context.Context, c *client.Client) (api.GroupStatus, error) {
					return c.MoveGroup(ctx, name, api.MoveRequest{To: to})
				}
				return o.awaitGroup(cmd, "has moved and", move)
			}
		},
	}

	cmd.Flags().StringVar(&to, "to", "", "`node` to move to (default: the best one)")
	o.completeFlag(cmd, "to", dataNodeNames)
	return cmd
}

func (o *options) moveVolume(cmd *cobra.Command, volume *config.VolumeSpec, to string) error {
	move := func(ctx context.Context, c *client.Client) (api.TransferResult, error) {
		return c.MoveVolume(ctx, volume.Name, to)
	}
	res, err := askSaying(cmd, o, "moving volume "+volume.Name, move)
	if err != nil {
		return err
	}

	return o.print(res, func() error {
		switch {
		case res.From == res.To:
			o.sayf("volume %s is already led by %s", res.Volume, res.To)
		case volume.Group != "":
			o.sayf("volume %s has moved with group %s from %s to %s in %.1f s",
				res.Volume, volume.Group, res.From, res.To, res.Seconds)
		default:
			o.sayf("volume %s: %s handed over to %s in %.0f ms", res.Volume, res.From, res.To, res.Seconds*1000)
		}
		return nil
	})
}
