package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newFinalizeUpgrade(o *options) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "finalize-upgrade",
		Short: "Make an upgrade final, and close the way back",
		Long: `After an upgrade, the cluster keeps writing the formats of the previous release, so you can return to it
for as long as you like. This command makes the upgrade final: features that need the new formats become
available, and older releases can no longer run. It cannot be undone.

All nodes must be up and run the new release. A release without new formats needs no finalizing.

Exit code: 0 if the upgrade is final or there is nothing to finalize, 2 if it is not confirmed, 1 otherwise.`,
		Example: "  holdfast node finalize-upgrade\n  holdfast node finalize-upgrade --yes",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !yes {
				fmt.Fprintln(o.errOut, "After this, no node can return to the previous release.")
			}
			if err := o.confirmYes(cmd, yes); err != nil {
				return err
			}

			done, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Finalized, error) {
				return c.FinalizeUpgrade(ctx)
			})
			if err != nil {
				return err
			}

			return o.print(done, func() error {
				if done.ClusterVersion == done.PreviousVersion {
					o.sayf("there is nothing to finalize: cluster version %d is the newest that the nodes support",
						done.ClusterVersion)
				} else {
					o.sayf("the upgrade is final: cluster version %d (was %d)",
						done.ClusterVersion, done.PreviousVersion)
				}
				return nil
			})
		},
	}

	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}

func upgradeText(u *api.Upgrade) string {
	if len(u.Behind) > 0 {
		return "The upgrade is not final, and can be undone. Not upgraded: " + api.List(u.Behind) + "."
	}
	return "The upgrade is not final, and can be undone. To make it final: holdfast node finalize-upgrade"
}
