package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/drill"
	"holdfast/internal/cli/evidence"
)

// drillOutput is the machine-readable output of `drill`.
type drillOutput struct {
	Volume string `json:"volume"`
	api.DrillResult
	OK bool `json:"ok"`
	// Report is present with --report. Unlike the other fields, it has no names or addresses.
	Report *evidence.Report `json:"report,omitzero"`
}

func newDrill(o *options) *cobra.Command {
	var cfg drill.Config
	var to, reportPath string
	var back bool

	cmd := &cobra.Command{
		Use:   "drill [VOLUME]",
		Short: "Test a failover and measure the outage",
		Long: `Move a volume to another node and measure the effect on clients. The command connects to an export
as an NFS client, writes to a file continuously and holds a lock while it moves the volume. Then it
reads back all acknowledged writes and tests the lock. The outage is the longest time between two
acknowledged writes.

This is a real failover: all clients of the volume see the same outage. The command writes a small
file to the export and removes it at the end.

The export must allow this machine to write. On a node, the command uses the node's address in the
client network. You need root, unless the export has the option "insecure". Nothing is mounted on
this machine. If the export belongs to root and squashes root, and you have not named it with
--export, the command adds a temporary export with the same clients, and removes it at the end.

With --report, the command first checks every node, and measures latency and throughput from this
machine. The measurement loads the volume for up to about 20 seconds, and temporarily uses up to a
quarter of the export's free space, at most 3 GiB. The results, the hardware and the volume's recent
failovers go into a Markdown file without names, paths or addresses, which you can share. The file
is written even if the drill fails or a node does not answer. A volume with a single copy is
measured but not moved.

Exit code: 0 if nothing failed, 1 otherwise.`,
		Example: `  holdfast drill main --back          # there and back again
  holdfast drill main --to b --export /data
  holdfast drill main --back --report report.md
  holdfast drill main -o json | jq '.outages[].outage_ms'`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: o.withVolume(func(cmd *cobra.Command, volume string) error {
			if err := o.aimDrill(cmd, volume, &cfg); err != nil {
				return err
			}
			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()

			move := func(ctx context.Context, to string) (api.TransferResult, error) {
				return c.MoveVolume(ctx, volume, to)
			}
			cfg.Moves = drill.Moves(move, to, back)
			cfg.Record = func(ctx context.Context) (api.Change, error) { return c.ReportDrill(ctx, volume) }
			return drill.WithWritableExport(cmd.Context(), cfg, c, func(cfg drill.Config) error {
				if cmd.Flags().Changed("report") {
					return drillWithReport(cmd.Context(), o, c, volume, cfg, reportPath)
				}

				line := o.progress()
				cfg.Note = line.say
				res, err := drill.Run(cmd.Context(), cfg)
				line.end()
				if err != nil {
					return err
				}

				o.warn(res.Warnings)
				err = o.print(drillOutput{Volume: volume, DrillResult: res, OK: res.OK()}, func() error {
					printDrill(o, res)
					return nil
				})
				if err != nil {
					return err
				}
				if !res.OK() {
					return fmt.Errorf("the drill of volume %s failed: a client must never notice more than a pause",
						volume)
				}
				return nil
			})
		}),
	}

	cmd.Flags().StringVar(&cfg.Export, "export", "", "`path` of the export to write to (default: the first export)")
	cmd.Flags().StringVar(&to, "to", "", "`node` to move to (default: the best candidate)")
	cmd.Flags().BoolVar(&back, "back", false, "move the volume back at the end, and measure that move too")
	cmd.Flags().StringVar(&reportPath, "report", "",
		"also measure the volume's speed, and write an anonymous report to this `file`")
	durationVar(cmd.Flags(), &cfg.SteadyTime, "calm", 0, time.Millisecond, time.Hour,
		"how long to write before and after each move (default 2s)")
	o.completeFlag(cmd, "to", dataNodeNames)
	o.completeFlag(cmd, "export", exportPaths)
	return cmd
}

// aimDrill sets the export, server address, source address and slack in cfg.
func (o *options) aimDrill(cmd *cobra.Command, volume string, cfg *drill.Config) error {
	cluster, err := ask(cmd, o, o.knownConfig)
	if err != nil {
		return err
	}
	spec, err := volumeOf(cluster, volume)
	if err != nil {
		return err
	}

	status, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Status, error) {
		return c.BriefStatus(ctx, true /* local */)
	})
	if err != nil {
		return err
	}
	cfg.Slack = status.ElectionSlack

	peer := ""
	runsOnNode := o.remoteNode == ""
	if n := status.NodeNamed(status.Node); n != nil && runsOnNode {
		peer = n.Peer
	}
	return cfg.SetTarget(cmd.Context(), &cluster.Spec, spec, peer)
}

func printDrill(o *options, res api.DrillResult) {
	colors := o.painter()
	for _, outage := range res.Outages {
		fmt.Fprintf(o.out, "%s -> %s: the client waited %.0f ms (the move took %.0f ms)\n",
			outage.From, outage.To, outage.OutageMS, outage.MoveMS)
	}
	fmt.Fprintf(o.out, "%d writes of 4 KiB to %s:%s acknowledged, typically in %.1f ms; %s\n",
		res.Writes, res.Address, res.Export, res.TypicalMS, count(int(res.Reconnects), "reconnection", "reconnections"))

	for _, failure := range res.Failures {
		fmt.Fprintln(o.out, colors.paint(bad, "FAILED: ")+failure)
	}
	if res.OK() {
		fmt.Fprintln(o.out, colors.paint(good,
			"nothing was lost: every acknowledged write was read back, and the lock was held throughout"))
	}
}
