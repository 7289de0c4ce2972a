package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
)

func newEvents(o *options) *cobra.Command {
	var filter api.EventOptions
	var since, until string
	var follow bool
	var maxEvents int

	cmd := &cobra.Command{
		Use:   "events",
		Short: "Show what happened, and why",
		Long: `Show the cluster's events, newest last: configuration changes and their authors, volume moves and
their reasons, and nodes that were lost or returned. The cluster keeps the last 1000 events, and
500 older ones of the rarer kinds. With -o json, each line is one JSON object.

Each event has a severity:
  info      something planned or routine, or the end of an alert
  warning   an unplanned failover, a refusal, or an alert while clients were still served
  critical  clients got no response, or data may have been lost

Filters also accept a volume, group or node that no longer exists, if there are events about it.

Exit code: 0 if the node responded, 1 if it did not or if the name is unknown, 2 if the command line
is wrong.`,
		Example: `  holdfast events
  holdfast events --follow
  holdfast events --volume main -n 10
  holdfast events --severity warning --since 12h
  holdfast events --kind config --since 2027-01-04 --until 2027-01-05
  holdfast events -o json -n 0 | jq -r 'select(.kind == "move") | .text'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := setPeriod(&filter.Since, &filter.Until, since, until); err != nil {
				return err
			}
			if err := filter.Check(); err != nil {
				return usagef("%v", err)
			}

			// The events are filtered here, because a node of release 1.0 would refuse the options.
			all, err := query(cmd, o, func(c *client.Client, ctx context.Context) ([]event.Event, error) {
				return c.Events(ctx, 0 /* after */, false /* wait */)
			})
			if err != nil {
				return err
			}

			var lastSeq uint64
			if len(all) > 0 {
				lastSeq = all[len(all)-1].Seq
			}
			shown := filter.Select(all)
			if len(shown) == 0 {
				// The reason may be a mistyped name.
				if err := o.checkFilter(cmd, &filter, all); err != nil {
					return err
				}
			}
			if maxEvents > 0 && len(shown) > maxEvents {
				shown = shown[len(shown)-maxEvents:]
			}

			if err := o.printEvents(shown); err != nil {
				return err
			}
			if !follow {
				return nil
			}
			return o.followEvents(cmd.Context(), lastSeq, &filter)
		},
	}

	cmd.Flags().BoolVarP(&follow, "follow", "f", false,
		"keep showing new events until you press Ctrl-C; --watch is a synonym")
	synonym(cmd, "watch", "follow")
	cmd.Flags().StringVar(&filter.Volume, "volume", "", "show only events of this `volume`")
	cmd.Flags().StringVar(&filter.Group, "group", "", "show only events of this failover `group`")
	cmd.Flags().StringVar(&filter.Node, "about-node", "", "show only events about this `node`")
	cmd.Flags().StringVar(&filter.Kind, "kind", "",
		"show only these `kinds`, separated by commas: "+strings.Trim(fmt.Sprint(event.Kinds), "[]"))
	cmd.Flags().StringVar((*string)(&filter.Severity), "severity", "",
		"show only events of at least this `severity`: info, warning or critical")
	cmd.Flags().StringVar(&since, "since", "",
		"show what happened from this `time` on: a date, a time as in RFC 3339, or an age such as 7d or 2h")
	cmd.Flags().StringVar(&until, "until", "", "show what happened up to this `time`, or the end of this date")
	cmd.MarkFlagsMutuallyExclusive("follow", "until")
	countVar(cmd.Flags(), &maxEvents, "lines", "n", 50, 0, math.MaxInt, "how many events to show; 0 for all")
	o.completeFlag(cmd, "volume", volumeNames)
	o.completeFlag(cmd, "group", groupNames)
	o.completeFlag(cmd, "about-node", nodeNames)
	cmd.AddCommand(newFailovers(o))
	return cmd
}

// checkFilter returns an error if a name in the filter is neither in the configuration nor in any
// of the events in all. The events count because they also mention deleted nodes, volumes and
// groups.
func (o *options) checkFilter(cmd *cobra.Command, filter *api.EventOptions, all []event.Event) error {
	cfg, err := ask(cmd, o, o.knownConfig)
	if err != nil {
		return err
	}

	volumes := volumeNames(cfg)
	groups := groupNames(cfg)
	nodes := nodeNames(cfg)
	for _, e := range all {
		volumes = append(volumes, e.Volume)
		groups = append(groups, e.Group)
		nodes = append(nodes, e.Node)
	}

	if err := checkKnownName("volume", filter.Volume, volumes); err != nil {
		return err
	}
	if err := checkKnownName("failover group", filter.Group, groups); err != nil {
		return err
	}
	return checkKnownName("node", filter.Node, nodes)
}

// checkKnownName returns an error that lists the known names, unless name is empty or one of them.
// what is the kind of thing that is named, such as "volume".
func checkKnownName(what, name string, known []string) error {
	if name == "" || slices.Contains(known, name) {
		return nil
	}
	sorted := slices.Sorted(slices.Values(known))
	return api.NotFound(what, name, words(slices.Compact(sorted)))
}

// followEvents prints the events after sequence number lastSeq that match the filter, as they
// happen, until ctx is done. If the node restarts, the missed events are printed once it is back.
func (o *options) followEvents(ctx context.Context, lastSeq uint64, filter *api.EventOptions) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()

	failing := false
	for {
		list, err := c.Events(ctx, lastSeq, true /* wait */)
		if ctx.Err() != nil {
			return nil
		}

		if err != nil {
			// Only the first of a series of failures is reported.
			if !failing {
				fmt.Fprintln(o.errOut, "holdfast:", err, "(retrying)")
			}
			failing = true
			if !wait.Pause(ctx, time.Second) {
				return nil
			}
			continue
		}
		failing = false

		for _, e := range list {
			lastSeq = max(lastSeq, e.Seq)
		}
		if err := o.printEvents(filter.Select(list)); err != nil {
			return err
		}
	}
}

func (o *options) printEvents(events []event.Event) error {
	for _, e := range events {
		var err error
		if o.json() {
			err = json.NewEncoder(o.out).Encode(e)
		} else {
			_, err = fmt.Fprint(o.out, eventLines(o, e))
		}
		if err != nil {
			return fmt.Errorf("print: %w", err)
		}
	}
	return nil
}

// severityStyles highlights the events that are not routine.
var severityStyles = map[event.Severity]style{event.Info: plain, event.Warning: warn, event.Critical: bad}

// eventLines formats an event with its severity, and with its changes below it.
func eventLines(o *options, e event.Event) string {
	var text strings.Builder
	severity := o.painter().paint(severityStyles[e.Severity], fmt.Sprintf("%-8s", e.Severity))
	fmt.Fprintf(&text, "%s  %s  %s\n", timeText(e.Time), severity, eventSentence(e))

	for line := range strings.Lines(describeChanges(e.Changes.List(), alreadyMade)) {
		text.WriteString("    " + line)
	}
	if e.MoreChanges > 0 {
		fmt.Fprintf(&text, "    and %s\n", count(e.MoreChanges, "more change", "more changes"))
	}
	return text.String()
}

// eventText formats an event on one line.
func eventText(e event.Event) string { return timeText(e.Time) + "  " + eventSentence(e) }

func eventSentence(e event.Event) string {
	e.Text = cmp.Or(e.Summary, e.Text)
	text := e.Sentence()
	if e.By != "" {
		text += " (" + e.By + ")"
	}
	return text
}
