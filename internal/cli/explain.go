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
		Example:           "  holdfast explain main\n  holdfast explain web --without a\n  holdfast explain --without a,b",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(func(c *api.Config) []string { return append(volumeAndGroupNames(c), nodeNames(c)...) }),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := ask(cmd, o, o.status)
			if err != nil {
				return err
			}
			return o.explain(cmd, &s, args, without)
		},
	}
	cmd.Flags().StringSliceVar(&without, "without", nil, "simulate the failure of these `nodes`")
	o.completeFlag(cmd, "without", nodeNames)
	return cmd
}

func (o *options) explain(cmd *cobra.Command, s *api.Status, args, without []string) error {
	volumes := namesOf(s.Volumes, func(v api.VolumeStatus) string { return v.Name })
	groups := namesOf(s.Groups, func(g api.GroupStatus) string { return g.Name })
	if len(without) > 0 && len(args) == 0 && len(volumes)+len(groups) > 1 {
		return o.whatIf(cmd, "", without)
	}
	name, err := pickVolumeOrGroup(volumes, groups, args)
	v := s.Volume(name)
	switch {
	case err != nil:
		return err
	case len(without) > 0 && (v != nil || s.GroupNamed(name) != nil):
		return o.whatIf(cmd, name, without)
	case s.GroupNamed(name) != nil:
		return o.explainGroup(cmd, s, s.GroupNamed(name))
	case v == nil && s.NodeNamed(name) == nil:
		return api.NotFound("name", name, slices.Concat(volumes, groups, namesOf(s.Nodes, func(n api.NodeStatus) string { return n.Name })))
	case v != nil && v.Leader == "" && s.GroupOf(v) != nil:
		return o.explainGroup(cmd, s, s.GroupOf(v))
	case len(without) > 0:
		return usagef("%s is a node: to simulate the failure of several nodes, separate them with commas, as in --without a,b", name)
	case v == nil:
		alerts := alertsAbout(s, name)
		return o.print(alerts, func() error {
			o.sayf("node %s: %s", name, count(len(alerts), "alert", "alerts"))
			printAlerts(o, alerts)
			return nil
		})
	}
	return o.explainVolume(cmd, s, v)
}

// whatIf prints what the loss of nodes would do to the named volume or group, or to everything if
// the name is empty.
func (o *options) whatIf(cmd *cobra.Command, name string, without []string) error {
	w, err := query(cmd, o, func(c *client.Client, ctx context.Context) (api.WhatIf, error) {
		return c.WhatIf(ctx, api.WhatIfOptions{Without: without})
	})
	if err != nil {
		return err
	}
	other := func(x api.Outcome) bool { return name != "" && x.Name != name }
	w.Volumes, w.Groups = slices.DeleteFunc(w.Volumes, other), slices.DeleteFunc(w.Groups, other)
	return o.print(w, func() error {
		o.sayf("without %s:", api.List(without))
		for _, x := range w.Volumes {
			o.sayf("  volume %s %s", x.Name, x.Text)
		}
		for _, x := range w.Groups {
			o.sayf("  group %s %s", x.Name, x.Text)
		}
		return nil
	})
}

// alertsAbout returns the alerts about a volume, a node, or a failover group and its volumes.
// Alerts about the whole cluster count for every node.
func alertsAbout(s *api.Status, name string) []api.Alert {
	about := []api.Alert{}
	for _, a := range s.Alerts {
		subjects := append([]string{a.Volume, a.Group, a.Node}, a.Affects...)
		if v := s.Volume(a.Volume); v != nil {
			subjects = append(subjects, v.Group)
		}
		if slices.Contains(subjects, name) || (cmp.Or(subjects...) == "" && s.NodeNamed(name) != nil) {
			about = append(about, a)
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
		if a.Detail != "" && !a.NamesCause {
			fmt.Fprintln(o.out, "    "+a.Detail)
		}
	}
}

// successorText describes whether a node could take over a volume, given the reasons against it.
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
	events, err := query(cmd, o, func(c *client.Client, ctx context.Context) ([]client.Event, error) { return c.Events(ctx, 0, false) })
	return slices.DeleteFunc(events, func(e client.Event) bool {
		return (volume == "" || e.Volume != volume) && (group == "" || e.Group != group)
	}), err
}

// explanation is the JSON output of explain for a volume or a failover group.
type explanation[T any] struct {
	Events []client.Event `json:"events"`
	Status *T             `json:"status"`
}

func (o *options) explainVolume(cmd *cobra.Command, s *api.Status, v *api.VolumeStatus) error {
	events, err := o.eventsOf(cmd, v.Name, v.Group)
	if err != nil {
		return err
	}
	return o.print(explanation[api.VolumeStatus]{events, v}, func() error {
		since := ""
		for _, e := range events {
			if e.Kind == event.Move && e.Node == v.Leader {
				since = " since " + timeText(e.Time)
			}
		}
		if v.Serving {
			o.sayf("volume %s: served by %s%s", v.Name, v.Leader, since)
		} else {
			o.sayf("volume %s: no node is known to be serving it", v.Name)
		}
		if v.Placement != "" {
			o.sayf("reason:     %s", v.Placement)
		}
		o.sayf("nodes:      %s", strings.Join(v.Members, ", "))
		for _, r := range v.Replicas {
			if r.Node != v.Leader && !r.Witness {
				o.sayf("successor:  %s", successorText(r.Node, r.Reasons))
			}
		}
		if v.Changing {
			o.sayf("next:       its copies are moving")
		}
		printAlerts(o, alertsAbout(s, v.Name))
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

func (o *options) explainGroup(cmd *cobra.Command, s *api.Status, g *api.GroupStatus) error {
	events, err := o.eventsOf(cmd, "", g.Name)
	if err != nil {
		return err
	}
	return o.print(explanation[api.GroupStatus]{events, g}, func() error {
		t := &table{}
		t.row(cell{"group", header}, g.Name)
		t.row(cell{"state", header}, groupCells(*g)[1])
		t.row(cell{"node", header}, cmp.Or(g.Node, "-"))
		if g.Problem != "" {
			t.row(cell{"problem", header}, cell{g.Problem, bad})
		}
		t.row(cell{"next", header}, g.Plan)
		t.row(cell{"guard", header}, groupCells(*g)[3])
		rows := func(title string, lines []string) {
			for _, line := range lines {
				t.row(cell{title, header}, line)
				title = ""
			}
		}
		rows("resources", g.Resources)
		rows("monitors", g.Monitors)
		rows("obstacles", g.Obstacles)
		if err := errors.Join(t.print(o.out, o.painter()), printDRBD(o, []api.GroupStatus{*g})); err != nil {
			return err
		}
		printAlerts(o, alertsAbout(s, g.Name))
		printRecent(o, events)
		return nil
	})
}
