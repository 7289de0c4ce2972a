package cli

import (
	"context"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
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
	state, err := ask(cmd, o, o.state)
	if err != nil {
		return "", err
	}
	return pick(volumeNames(state), nil)
}

func newMove(o *options) *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use:     "move [VOLUME]",
		Aliases: []string{"transfer"},
		Short:   "Move a volume to another node",
		Long: `Move a volume and its address to another node. Requests in progress complete first, and clients see
a pause of milliseconds. VOLUME is optional if there is only one.

A volume on a failover group's storage moves with the whole group, which takes seconds.

Naming a failover group instead is the same as ` + "`holdfast group move`" + `.

Exit code: 0 if the other node serves the volume, 1 otherwise.`,
		Example: `  holdfast move main --to b
  holdfast move main            # to the best node`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: o.withVolume(func(cmd *cobra.Command, volume string) error {
			state, err := ask(cmd, o, o.state)
			if err != nil {
				return err
			}
			if state.FailoverGroup(volume) != nil {
				return o.moveGroup(cmd, volume, to)
			}
			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()
			doing, group := "moving volume "+volume, ""
			if v := state.Volume(volume); v != nil && v.OnGroup() {
				doing, group = doing+" with group "+v.Spec.Group, v.Spec.Group
			}
			res, err := withProgress(cmd.Context(), o, doing, func(ctx context.Context) (api.TransferResult, error) {
				return c.Transfer(ctx, volume, to)
			})
			if err != nil {
				return err
			}
			return o.print(res, func() error {
				if res.From == res.To {
					o.sayf("volume %s is already led by %s", res.Volume, res.To)
					return nil
				}
				if group != "" {
					o.sayf("volume %s has moved with group %s from %s to %s in %.1f s", res.Volume, group, res.From, res.To, res.Seconds)
					return nil
				}
				o.sayf("volume %s: %s handed over to %s in %.0f ms", res.Volume, res.From, res.To, res.Seconds*1000)
				return nil
			})
		}),
	}
	cmd.Flags().StringVar(&to, "to", "", "`node` to move to (default: the best one)")
	o.completeFlag(cmd, "to", dataNodeNames)
	return cmd
}
