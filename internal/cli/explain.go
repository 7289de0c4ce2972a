package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/event"
)

func newExplain(o *options) *cobra.Command {
	var without []string
	cmd := &cobra.Command{
		Use:   "explain [VOLUME | GROUP | NODE]",
		Short: "Explain the state and alerts of a volume, failover group or node",
		Long: `Explain why a volume or failover group is on its node or on none, what prevents other nodes from
taking over, and what the cluster will do next. The details of its alerts and its latest events
follow. For a node, show the details of its alerts.

With --without, show what would happen if those nodes failed now: to the named volume or failover
group, or else to all of them. Nothing is changed.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: `  holdfast explain main
  holdfast explain web --without a
  holdfast explain --without a,b`,
		Args: cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(func(c *api.Config) []string {
			return append(volumeAndGroupNames(c), nodeNames(c)...)
		}),
		RunE: func(cmd *cobra.Command, args []string) error {
			status, err := ask(cmd, o, o.statusToList)
			if err != nil {
				return err
			}
			return o.explain(cmd, &status, args, without)
		},
	}

	cmd.Flags().StringSliceVar(&without, "without", nil, "simulate the failure of these `nodes`")
	o.completeFlag(cmd, "without", nodeNames)
	return cmd
}

// explain explains the failover group, volume or node that args names. If a node has the same name
// as a group or volume, the group or volume is meant. If without lists any nodes, explain shows
// what their failure would do instead.
func (o *options) explain(cmd *cobra.Command, status *api.Status, args, without []string) error {
	volumes := namesOf(status.Volumes, func(v api.VolumeStatus) string { return v.Name })
	groups := namesOf(status.Groups, func(g api.GroupStatus) string { return g.Name })
	simulates := len(without) > 0
	aboutEverything := len(args) == 0 && len(volumes)+len(groups) > 1
	if simulates && aboutEverything {
		return o.whatIf(cmd, "" /* name */, without)
	}

	name, err := pickVolumeOrGroup(volumes, groups, args)
	if err != nil {
		return err
	}
	volume := status.Volume(name)
	group := status.GroupNamed(name)
	volumeOrGroup := volume != nil || group != nil
	isNode := status.NodeNamed(name) != nil
	waitsForGroup := volume != nil && volume.Leader == "" && status.GroupOf(volume) != nil

	switch {
	case simulates && volumeOrGroup:
		return o.whatIf(cmd, name, without)
	case group != nil:
		return o.explainGroup(cmd, status, group)
	case !volumeOrGroup && !isNode:
		nodes := namesOf(status.Nodes, func(n api.NodeStatus) string { return n.Name })
		return api.NotFound("name", name, slices.Concat(volumes, groups, nodes))
	case waitsForGroup:
		// A volume on a group's storage can be served only where the group runs.
		return o.explainGroup(cmd, status, status.GroupOf(volume))
	case simulates:
		return usagef(
			"%s is a node: to simulate the failure of several nodes, separate them with commas, as in --without a,b",
			name)
	case !volumeOrGroup:
		alerts := alertsAbout(status, name)
		return o.print(alerts, func() error {
			o.sayf("node %s: %s", name, count(len(alerts), "alert", "alerts"))
			printAlerts(o, alerts)
			return nil
		})
	}
	return o.explainVolume(cmd, status, volume)
}

// whatIf prints what the failure of the nodes in without would do to the named volume or group, or
// to all of them if the name is empty.
func (o *options) whatIf(cmd *cobra.Command, name string, without []string) error {
	outcomes, err := query(cmd, o, func(c *client.Client, ctx context.Context) (api.WhatIf, error) {
		return c.WhatIf(ctx, api.WhatIfOptions{Without: without})
	})
	if err != nil {
		return err
	}

	if name != "" {
		other := func(x api.Outcome) bool { return x.Name != name }
		outcomes.Volumes = slices.DeleteFunc(outcomes.Volumes, other)
		outcomes.Groups = slices.DeleteFunc(outcomes.Groups, other)
	}

	return o.print(outcomes, func() error {
		o.sayf("without %s:", api.List(without))
		for _, volume := range outcomes.Volumes {
			o.sayf("  volume %s %s", volume.Name, volume.Text)
		}
		for _, group := range outcomes.Groups {
			o.sayf("  group %s %s", group.Name, group.Text)
		}
		return nil
	})
}

// alertsAbout returns the alerts about a volume, a node, or a failover group and its volumes.
// Alerts about the whole cluster count for every node.
func alertsAbout(status *api.Status, name string) []api.Alert {
	about := []api.Alert{}
	for _, alert := range status.Alerts {
		subjects := append([]string{alert.Volume, alert.Group, alert.Node}, alert.Affects...)
		if v := status.Volume(alert.Volume); v != nil {
			subjects = append(subjects, v.Group)
		}

		// An alert is about the whole cluster if all its subjects are empty.
		clusterWide := cmp.Or(subjects...) == ""
		concernsNode := clusterWide && status.NodeNamed(name) != nil
		if slices.Contains(subjects, name) || concernsNode {
			about = append(about, alert)
		}
	}
	return about
}

func printAlerts(o *options, alerts []api.Alert) {
	if len(alerts) > 0 {
		fmt.Fprintln(o.out, "\nalerts:")
	}
	for _, a := range alerts {
		fmt.Fprintln(o.out, o.painter().paint(verdictStyle(a.Severity), "  ! ")+a.String())
		// With NamesCause, the line above already ends with the detail.
		if a.Detail != "" && !a.NamesCause {
			fmt.Fprintln(o.out, "    "+a.Detail)
		}
	}
	printAlertLinks(o, alerts)
}

// successorText describes whether a node could take over a volume, given the reasons against it,
// most serious first.
func successorText(node string, reasons []api.Reason) string {
	if len(reasons) == 0 {
		return node + " can take over"
	}

	verdict := " can take over, but "
	texts := make([]string, len(reasons))
	for i, r := range reasons {
		texts[i] = r.Text
		if r.Effect == api.EffectUnable {
			verdict = " cannot take over: "
		} else if r.Effect == api.EffectLastResort && i == 0 {
			verdict = " takes over only if the leader fails: "
		}
	}
	return node + verdict + strings.Join(texts, ", and ")
}

// eventsOf returns the events of a volume and of a failover group. Either name may be empty.
func (o *options) eventsOf(cmd *cobra.Command, volume, group string) ([]client.Event, error) {
	events, err := query(cmd, o, func(c *client.Client, ctx context.Context) ([]client.Event, error) {
		return c.Events(ctx, 0 /* after */, false /* wait */)
	})

	// Old events are thinned out, so a move before a gap may not have been the last one.
	for i := len(events) - 1; i > 0; i-- {
		if events[i].Seq > events[i-1].Seq+1 {
			events = events[i:]
			break
		}
	}

	unrelated := func(e client.Event) bool {
		ofVolume := volume != "" && e.Volume == volume
		ofGroup := group != "" && e.Group == group
		return !ofVolume && !ofGroup
	}
	return slices.DeleteFunc(events, unrelated), err
}

// explanation is the JSON output of explain for a volume or a failover group.
type explanation[T any] struct {
	Events []client.Event `json:"events"`
	Status *T             `json:"status"`
}

func (o *options) explainVolume(cmd *cobra.Command, status *api.Status, volume *api.VolumeStatus) error {
	events, err := o.eventsOf(cmd, volume.Name, volume.Group)
	if err != nil {
		return err
	}

	return o.print(explanation[api.VolumeStatus]{Events: events, Status: volume}, func() error {
		// The events are oldest first, so the latest move to the leader wins.
		since := ""
		for _, e := range events {
			if e.Kind == event.Move && e.Node == volume.Leader {
				since = " since " + timeText(e.Time)
			}
		}

		if volume.Serving {
			o.sayf("volume %s: served by %s%s", volume.Name, volume.Leader, since)
		} else {
			o.sayf("volume %s: no node is known to be serving it", volume.Name)
		}
		if volume.Placement != "" {
			o.sayf("reason:     %s", volume.Placement)
		}

		o.sayf("nodes:      %s", strings.Join(volume.Members, ", "))
		for _, r := range volume.Replicas {
			if r.Node != volume.Leader && !r.Witness {
				o.sayf("successor:  %s", successorText(r.Node, r.Reasons))
			}
		}
		if volume.Changing {
			o.sayf("next:       its copies are moving")
		}

		printAlerts(o, alertsAbout(status, volume.Name))
		printRecent(o, events)
		return nil
	})
}

func printRecent(o *options, events []client.Event) {
	if len(events) > 0 {
		fmt.Fprintln(o.out, "\nrecent events:")
	}
	for _, e := range events {
		fmt.Fprintln(o.out, "  "+eventText(e))
	}
}

func (o *options) explainGroup(cmd *cobra.Command, status *api.Status, group *api.GroupStatus) error {
	events, err := o.eventsOf(cmd, "" /* volume */, group.Name)
	if err != nil {
		return err
	}

	return o.print(explanation[api.GroupStatus]{Events: events, Status: group}, func() error {
		t := &table{}
		t.row(cell{"group", header}, group.Name)
		t.row(cell{"state", header}, groupStateCell(group))
		t.row(cell{"node", header}, cmp.Or(group.Node, "-"))
		if group.Problem != "" {
			t.row(cell{"problem", header}, cell{group.Problem, bad})
		}
		t.row(cell{"next", header}, group.Plan)
		t.row(cell{"guard", header}, groupGuardCell(group))

		rows := func(title string, lines []string) {
			for _, line := range lines {
				t.row(cell{title, header}, line)
				title = "" // only the first row has it
			}
		}
		rows("resources", group.Resources)
		rows("monitors", group.Monitors)
		rows("obstacles", group.Obstacles)

		tableErr := t.print(o.out, o.painter())
		drbdErr := printDRBD(o, []api.GroupStatus{*group})
		if err := errors.Join(tableErr, drbdErr); err != nil {
			return err
		}

		printAlerts(o, alertsAbout(status, group.Name))
		printRecent(o, events)
		return nil
	})
}
