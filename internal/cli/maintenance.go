package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newMaintenance(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "maintenance",
		Short: "Stop volumes from moving back while you work",
		Long: `During maintenance, volumes and failover groups do not return to their preferred nodes automatically.
They still move if their node fails or if you move them. Damaged copies are not rebuilt automatically,
and no notifications are sent.

Exit code: 2 without a subcommand.`,
		Example: "  holdfast node maintenance on --for 2h --why 'new switches'\n  holdfast node maintenance off",
	}
	cmd.AddCommand(newMaintenanceOn(o), newMaintenanceOff(o))
	return cmd
}

func newMaintenanceOn(o *options) *cobra.Command {
	var duration time.Duration
	var why string

	cmd := &cobra.Command{
		Use:   "on",
		Short: "Start maintenance",
		Long: `Start maintenance, or change when it ends. It ends after the --for duration, or with
` + "`holdfast node maintenance off`" + `.

Exit code: 0 if the cluster is in maintenance, 1 otherwise.`,
		Example: "  holdfast node maintenance on --for 2h --why 'new switches'",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			request := api.MaintenanceRequest{Why: why}
			if duration > 0 {
				request.Until = time.Now().Add(duration).Round(time.Second)
			}
			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.StartMaintenance(ctx, request)
			})
			if err != nil {
				return err
			}

			return o.print(res, func() error {
				until := "you turn it off: holdfast node maintenance off"
				if duration > 0 {
					until = timeText(request.Until)
				}
				o.sayf("maintenance until %s", until)
				return nil
			})
		},
	}

	durationVar(cmd.Flags(), &duration, "for", 0, 0, maxDuration,
		"how long maintenance lasts, such as 2h (default: until you end it)")
	cmd.Flags().StringVar(&why, "why", "", "reason, as `text` for `holdfast status`")
	return cmd
}

func newMaintenanceOff(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "off",
		Short: "End maintenance",
		Long: `End maintenance. Volumes with automatic failback return to their preferred nodes.

Exit code: 0 if maintenance is over, 1 otherwise.`,
		Example: "  holdfast node maintenance off",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.EndMaintenance(ctx)
			})
			if err != nil {
				return err
			}
			return o.print(res, func() error {
				o.sayf("maintenance is over")
				return nil
			})
		},
	}
}
