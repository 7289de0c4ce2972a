package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

// historyFlags are the flags that make `holdfast top` show the history.
type historyFlags struct {
	since, until, node string
}

func showHistory(cmd *cobra.Command, o *options, flags historyFlags, args []string) error {
	for _, name := range []string{"sort", "by", "lines"} {
		if cmd.Flags().Changed(name) {
			return usagef("the history has only totals: leave out --%s", name)
		}
	}
	if flags.node != "" && len(args) > 0 {
		return usagef("a history is that of a volume or of a node: leave out the volume or --machine")
	}

	var period api.HistoryOptions
	if err := setPeriod(&period.Since, &period.Until, flags.since, flags.until); err != nil {
		return err
	}

	if flags.node != "" {
		history, err := query(cmd, o, func(c *client.Client, ctx context.Context) (api.NodeHistory, error) {
			return c.NodeHistory(ctx, flags.node, period)
		})
		if err != nil {
			return err
		}
		return o.print(history, func() error { return printHistory(o, nodeHistoryTable(history.Points)) })
	}

	volume, err := o.volumeArg(cmd, args)
	if err != nil {
		return err
	}
	history, err := query(cmd, o, func(c *client.Client, ctx context.Context) (api.History, error) {
		return c.VolumeHistory(ctx, volume, period)
	})
	if err != nil {
		return err
	}
	return o.print(history, func() error { return printHistory(o, volumeHistoryTable(history.Points)) })
}

func printHistory(o *options, t *table) error {
	if onlyHeading := len(t.rows) == 1; onlyHeading {
		fmt.Fprintln(o.out, "nothing was recorded during this period")
		return nil
	}
	return t.print(o.out, o.painter())
}

func volumeHistoryTable(points []api.HistoryPoint) *table {
	t := newTable("TIME", "OPS/S", "READ/S", "WRITE/S", "P50", "P95", "P99", "LONGEST", "USED", "SNAPSHOTS")
	for _, point := range points {
		t.row(timeText(point.Time), numberText(point.Ops), rateText(point.ReadBytes), rateText(point.WrittenBytes),
			measuredText(point.P50), measuredText(point.P95), measuredText(point.P99), measuredText(point.MaxLatency),
			humanize.IBytes(point.UsedBytes), humanize.IBytes(point.SnapshotBytes))
	}
	return t
}

func nodeHistoryTable(points []api.NodePoint) *table {
	percent := func(share float64) string { return fmt.Sprintf("%.0f %%", share) }

	t := newTable("TIME", "CPU", "STALLED", "MEMORY", "FLUSH", "DISK BUSY", "IN/S", "OUT/S", "ROUND TRIP", "USED")
	for _, point := range points {
		t.row(timeText(point.Time), percent(point.CPUPercent), percent(point.CPUStalledPercent),
			humanize.IBytes(point.MemoryBytes), measuredText(point.DiskLatency), percent(point.DiskBusyPercent),
			rateText(point.ReceivedBytes), rateText(point.SentBytes), measuredText(point.RoundTrip),
			diskUseText(point.Disks))
	}
	return t
}

// measuredText formats a latency, which is 0 if there was nothing to measure.
func measuredText(latency time.Duration) string {
	if latency == 0 {
		return "-"
	}
	return latencyText(latency)
}

func diskUseText(disks []api.DiskPoint) string {
	var parts []string
	for _, disk := range disks {
		label := disk.Name
		if disk.Fast {
			label += " (fast)"
		}
		parts = append(parts, strings.TrimSpace(label+" "+humanize.IBytes(disk.UsedBytes)))
	}
	return strings.Join(parts, ", ")
}
