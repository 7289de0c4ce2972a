package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
)

// eventFilter selects the events to show.
type eventFilter struct{ volume, group, node string }

func (f *eventFilter) wants(e event.Event) bool {
	matches := func(wanted, name string) bool { return wanted == "" || name == wanted }
	return matches(f.volume, e.Volume) && matches(f.group, e.Group) && matches(f.node, e.Node)
}

func newEvents(o *options) *cobra.Command {
	var filter eventFilter
	var follow bool
	var maxEvents int

	cmd := &cobra.Command{
		Use:   "events",
		Short: "Show what happened, and why",
		Long: `Show the cluster's events, newest last: configuration changes and their authors, volume moves and
their reasons, and nodes that were lost or returned. The cluster keeps the last 1000 events. With
-o json, each line is one JSON object.

Filters also accept a volume, group or node that no longer exists, if there are events about it.

Exit code: 0 if the node responded, 1 if it did not or if the name is unknown.`,
		Example: `  holdfast events
  holdfast events --follow
  holdfast events --volume main -n 10
  holdfast events -o json -n 0 | jq -r 'select(.kind == "move") | .text'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := query(cmd, o, func(c *client.Client, ctx context.Context) ([]event.Event, error) {
				return c.Events(ctx, 0 /* after */, false /* wait */)
			})
			if err != nil {
				return err
			}

			var lastSeq uint64
			var shown []event.Event
			for _, e := range all {
				lastSeq = max(lastSeq, e.Seq)
				if filter.wants(e) {
					shown = append(shown, e)
				}
			}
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
	cmd.Flags().StringVar(&filter.volume, "volume", "", "show only events of this `volume`")
	cmd.Flags().StringVar(&filter.group, "group", "", "show only events of this failover `group`")
	cmd.Flags().StringVar(&filter.node, "about-node", "", "show only events about this `node`")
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
func (o *options) checkFilter(cmd *cobra.Command, filter *eventFilter, all []event.Event) error {
	cfg, err := ask(cmd, o, o.config)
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

	if err := checkKnownName("volume", filter.volume, volumes); err != nil {
		return err
	}
	if err := checkKnownName("failover group", filter.group, groups); err != nil {
		return err
	}
	return checkKnownName("node", filter.node, nodes)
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
func (o *options) followEvents(ctx context.Context, lastSeq uint64, filter *eventFilter) error {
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

		var shown []event.Event
		for _, e := range list {
			lastSeq = max(lastSeq, e.Seq)
			if filter.wants(e) {
				shown = append(shown, e)
			}
		}
		if err := o.printEvents(shown); err != nil {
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
			_, err = fmt.Fprintln(o.out, eventText(e))
		}
		if err != nil {
			return fmt.Errorf("print: %w", err)
		}
	}
	return nil
}

func eventText(e event.Event) string {
	text := timeText(e.Time) + "  " + e.Sentence()
	if e.By != "" {
		text += " (" + e.By + ")"
	}
	return text
}
