package cli

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newFailovers(o *options) *cobra.Command {
	var id, maxReports int
	cmd := &cobra.Command{
		Use:   "failovers [VOLUME|GROUP]",
		Short: "Show what each failover and move cost",
		Long: `List the failovers and moves of all volumes and failover groups, or of one, newest first: the cause,
the length of the outage, and the longest wait of a client. With --id, show one report with its
timeline and its clients. The longest wait leaves out late clients, which may have been idle.

A report appears within seconds, and clients are added to it for half a minute. The cluster keeps 256
reports, and always the newest of each volume and group. Reading them needs no majority.

Exit code: 0 if the node responded, 1 if it did not or if the name or the report is unknown.`,
		Example: `  holdfast events failovers
  holdfast events failovers main -n 5
  holdfast events failovers --id 7
  holdfast events failovers -o json | jq -r '.[] | select(.planned | not) | .cause'`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeAndGroupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			var filter api.FailoverOptions
			if len(args) > 0 {
				filter.Name = args[0]
			}
			// With --id, all reports are fetched, because the wanted one may be old.
			wantsList := id == 0
			if wantsList {
				filter.Limit = uint64(maxReports)
			}
			all, err := query(cmd, o, func(c *client.Client, ctx context.Context) ([]api.Failover, error) {
				return c.Failovers(ctx, filter)
			})
			if err != nil {
				return err
			}

			if wantsList {
				columns := []string{"ID", "TIME", "NAME", "FROM", "TO", "OUTAGE", "CLIENTS", "LONGEST WAIT", "CAUSE"}
				return printList(o, all, "No failover or move has been recorded.", columns, failoverRow)
			}

			i := slices.IndexFunc(all, func(f api.Failover) bool { return f.ID == uint64(id) })
			if i < 0 {
				return fmt.Errorf("report %d not found; `holdfast events failovers -n 0` lists the reports that the "+
					"cluster still has", id)
			}
			return o.print(all[i], func() error { return o.printFailover(&all[i]) })
		},
	}

	countVar(cmd.Flags(), &id, "id", "", 0, 1, math.MaxInt, "show the timeline and the clients of this report")
	countVar(cmd.Flags(), &maxReports, "lines", "n", 20, 0, math.MaxInt, "how many reports to list; 0 for all")

	completeID := func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		list := func(c *client.Client, ctx context.Context) ([]api.Failover, error) {
			return c.Failovers(ctx, api.FailoverOptions{Limit: uint64(maxReports)})
		}
		return completeFrom(cmd, o, list, func(all []api.Failover) []string {
			return namesOf(all, func(f api.Failover) string { return strconv.FormatUint(f.ID, 10) })
		})
	}
	// This fails only for a nonexistent flag.
	_ = cmd.RegisterFlagCompletionFunc("id", completeID)
	return cmd
}

func failoverRow(report api.Failover) []any {
	clients, longest := "", ""
	// The report of a failover group knows no clients.
	if report.Volume != "" {
		clients = strconv.Itoa(report.ClientCount)
	}
	if len(report.Clients) > 0 {
		longest = waitText(&report, report.Clients[0].Waited) // the longest wait comes first
	}
	if report.LateClients > 0 { // they may have been held up for all that time
		clients += fmt.Sprintf(" (+%d late)", report.LateClients)
	}

	return []any{
		report.ID, timeText(report.Time), cmp.Or(report.Volume, report.Group), report.From, report.To,
		outageText(&report), clients, longest, causeText(&report),
	}
}

// printFailover prints one report: a summary, the timeline, and the clients that waited.
func (o *options) printFailover(report *api.Failover) error {
	subject := "Volume " + report.Volume
	kind := "failed over"
	ofGroup := report.Volume == ""
	if ofGroup {
		subject = "Group " + report.Group
	}
	if report.Planned {
		kind = "moved"
	}

	if report.From == report.To {
		o.sayf("%s was interrupted on node %s at %s.", subject, report.To, timeText(report.Time))
	} else {
		o.sayf("%s %s from node %s to node %s at %s.", subject, kind, report.From, report.To, timeText(report.Time))
	}
	o.sayf("Cause:  %s\nOutage: %s\n", causeText(report), outageText(report))
	if ofGroup {
		o.sayf("`holdfast explain %s` lists the steps.", report.Group)
		return nil
	}

	t := newTable("PHASE", "TOOK", "ENDED AFTER")
	var sum time.Duration
	for _, phase := range report.Phases {
		sum += phase.Took
		t.row(phase.Name, spanText(phase.Took), spanText(sum))
	}
	if err := t.print(o.out, o.painter()); err != nil {
		return err
	}

	if report.LateClients > 0 {
		o.sayf("\n%s, idle or held up, returned later; the last after %s.",
			count(report.LateClients, "client", "clients"), spanText(report.LastReturn))
	}
	if report.ClientCount == 0 {
		o.sayf("\nNo client is known to have waited.")
		return nil
	}

	o.sayf("\n%s waited; the median is %s.\n",
		count(report.ClientCount, "client", "clients"), waitText(report, report.MedianWait))
	t = newTable("CLIENT", "WAITED")
	for _, c := range report.Clients {
		t.row(c.Address, waitText(report, c.Waited))
	}
	if err := t.print(o.out, o.painter()); err != nil {
		return err
	}
	if more := report.ClientCount - len(report.Clients); more > 0 {
		o.sayf("%s waited no longer.", count(more, "other client", "other clients"))
	}
	return nil
}

func causeText(f *api.Failover) string {
	if f.By != "" {
		return api.Printable(f.Cause + " (" + f.By + ")")
	}
	return api.Printable(f.Cause)
}

func outageText(f *api.Failover) string {
	switch {
	case f.Unfinished:
		return "at least " + spanText(f.Outage) + ", unfinished"
	case f.AtLeast:
		return "at least " + spanText(f.Outage)
	}
	return spanText(f.Outage)
}

// waitText describes a client's wait. No upper bound is known if the outage may have begun earlier
// than the report says.
func waitText(f *api.Failover, waited time.Duration) string {
	if f.AtLeast {
		return "unknown"
	}
	return "at most " + spanText(waited)
}

// spanText formats a duration that may be as short as a millisecond.
func spanText(d time.Duration) string {
	switch {
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Round(time.Millisecond).Milliseconds())
	case d < time.Minute:
		return fmt.Sprintf("%.2f s", d.Seconds())
	case d < time.Hour:
		return fmt.Sprintf("%d min %d s", int(d.Minutes()), int(d.Seconds())%60)
	}
	return durationText(d)
}
