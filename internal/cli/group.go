package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

func newGroup(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "group",
		Aliases: []string{"groups"},
		Short:   "Manage failover groups: storage and services that move together",
		Long: `A failover group is a list of resources that run together on one node, such as a file system on a
shared disk, a service and an address. They start in list order and stop in reverse. If the node is
lost or a resource fails, the group starts on another node.

Each machine that runs groups needs a second service: ` + "`systemctl enable --now holdfast-groups`" + `.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast group create web --mount '/dev/sdb1 /srv/web ext4' --systemd nginx.service --address 10.0.0.60/24
  holdfast group list
  holdfast group move web --to b`,
	}
	cmd.AddCommand(newGroupCreate(o), newGroupList(o), newGroupShow(o), newGroupSet(o), newGroupMove(o), newGroupPlan(o), newGroupStart(o), newGroupStop(o), newGroupRetry(o), newGroupConfirm(o), newGroupAccept(o), newGroupFencePeer(o), newGroupDelete(o))
	return cmd
}

// groupTimeout is how long commands wait for a group. Some services are slow to start.
const groupTimeout = 10 * time.Minute

// stuckAfter is how long a group may appear unable to run anywhere. Services that have just started
// report in within a moment.
const stuckAfter = 5 * time.Second

func newGroupCreate(o *options) *cobra.Command {
	var flags groupFlags
	var noWait bool
	cmd := &cobra.Command{
		Use:   "create NAME RESOURCE...",
		Short: "Create a failover group",
		Long: `Create a failover group from the resource flags, in the order given, and wait until it is running. If
some of the resources are already running on a node, the group starts there and nothing is stopped.

A file for ` + "`holdfast apply`" + ` supports more settings than the flags do; see ` + "`holdfast export-config --example`" + `.

Exit code: 0 if the group is running, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast group create web --mount '/dev/sdb1 /srv/web ext4' --systemd nginx.service --address 10.0.0.60/24
  holdfast group create app --storage shared --exec /usr/local/bin/app-control --nodes a,b --prefer a --monitor 'port 9000'
  holdfast group create db --lvm data --mount '/dev/data/db /var/lib/db xfs' --ocf 'heartbeat:mysql binary=/usr/sbin/mariadbd'`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			spec := config.NewGroup(args[0])
			if err := flags.apply(cmd, &spec); err != nil {
				return err
			}
			if len(spec.Resources) == 0 {
				return usagef("specify the group's resources in start order: --mount, --lvm, --systemd, --address, --ocf or --exec")
			}
			if _, err := o.do(cmd, cluster.Command{SetGroup: &cluster.SetGroup{New: true, Spec: spec}}); err != nil {
				return err
			}
			if noWait {
				return o.print(spec, func() error { o.sayf("group %s was created", spec.Name); return nil })
			}
			return o.awaitGroup(cmd, spec.Name, "", "was created and")
		},
	}
	flags.register(o, cmd)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the group is running")
	return cmd
}

// awaitGroup waits until a group is running, on the node on if that is set, and prints the result.
func (o *options) awaitGroup(cmd *cobra.Command, name, on, done string) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeoutCause(cmd.Context(), groupTimeout, fmt.Errorf("group %s is not running after %v", name, groupTimeout))
	defer cancel()
	var g api.GroupStatus
	began := time.Now()
	err = o.await(ctx, func(ctx context.Context) (string, bool, error) {
		s, err := o.status(ctx, c)
		if err != nil {
			return "", false, err
		}
		i := slices.IndexFunc(s.Groups, func(g api.GroupStatus) bool { return g.Name == name })
		if i < 0 {
			return "", false, fmt.Errorf("group %s was deleted in the meantime", name)
		}
		g = s.Groups[i]
		if g.State == api.GroupRunning && (on == "" || g.Node == on) {
			return "", true, nil
		}
		for _, f := range g.Failures { // a move clears earlier failures
			if f.Node == on && g.Node != on {
				return "", false, fmt.Errorf("group %s has failed on node %s: %s; `holdfast group show %s` shows where it is now", name, on, f.Why, name)
			}
		}
		if g.Stuck && time.Since(began) > stuckAfter {
			return "", false, fmt.Errorf("group %s is not running: %s", name, cmp.Or(g.Problem, g.Plan))
		}
		return groupProgress(&g), false, nil
	})
	if err != nil {
		return err
	}
	return o.print(g, func() error { o.sayf("group %s %s is running on node %s", name, done, g.Node); return nil })
}

// groupProgress describes the progress of a group that a command is waiting for. The group's plan
// only explains its placement, so it is not shown while all goes well.
func groupProgress(g *api.GroupStatus) string {
	switch {
	case g.Problem != "" || g.Stuck:
	case g.State == api.GroupStarting:
		return fmt.Sprintf("group %s is starting on node %s", g.Name, g.Node)
	case g.State == api.GroupStopping:
		return fmt.Sprintf("group %s is stopping on node %s", g.Name, g.Node)
	case g.State == api.GroupRunning:
		return fmt.Sprintf("group %s is still running on node %s", g.Name, g.Node)
	}
	return fmt.Sprintf("group %s: %s", g.Name, cmp.Or(g.Problem, g.Plan, string(g.State)))
}

func newGroupList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the failover groups",
		Long: `List the failover groups with their states, their nodes, and what prevents two nodes from running
each group at the same time.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast group list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := ask(cmd, o, o.status)
			if err != nil {
				return err
			}
			if s.Groups == nil {
				s.Groups = []api.GroupStatus{}
			}
			return printList(o, s.Groups, "there are no failover groups yet: create one with `holdfast group create`", groupColumns, groupCells)
		},
	}
}

var groupColumns = []string{"GROUP", "STATE", "NODE", "GUARD", "RESOURCES"}

func groupCells(g api.GroupStatus) []any {
	state := cell{string(g.State), warn}
	switch g.State {
	case api.GroupRunning, api.GroupOff:
		state.style = good
	case api.GroupWaiting, api.GroupSilent:
		state.style = bad
	}
	guard := cell{cmp.Or(string(g.Guard), "-"), plain}
	if g.Guard == api.GuardNone {
		guard.style = bad
	}
	return []any{g.Name, state, cmp.Or(g.Node, "nobody"), guard, strings.Join(g.Resources, ", ")}
}

func newGroupShow(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "show NAME",
		Aliases: []string{"explain"},
		Short:   "Show a group, and why it is on its node",
		Long: `Show a failover group's state, why it is on its node, the cluster's next action for it, and its
latest events.

Exit code: 0 if the group was shown, 1 otherwise.`,
		Example:           "  holdfast group show web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE:              func(cmd *cobra.Command, args []string) error { return o.explainGroup(cmd, args[0], nil) },
	}
}

func newGroupPlan(o *options) *cobra.Command {
	var without []string
	cmd := &cobra.Command{
		Use:   "plan NAME --without NODE",
		Short: "Show what would happen to a group if a node failed",
		Long: `Show, step by step, what the cluster would do with a failover group if nodes failed now. Nothing is
changed.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example:           "  holdfast group plan web --without a",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(without) == 0 {
				return usagef("specify the failed node with --without")
			}
			return o.explainGroup(cmd, args[0], without)
		},
	}
	cmd.Flags().StringSliceVar(&without, "without", nil, "`nodes` that fail")
	o.completeFlag(cmd, "without", nodeNames)
	return cmd
}

func (o *options) explainGroup(cmd *cobra.Command, name string, without []string) error {
	x, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (api.GroupExplanation, error) {
		return c.ExplainGroup(ctx, name, without)
	})
	if err != nil {
		return err
	}
	return o.print(x, func() error {
		if len(without) > 0 {
			fmt.Fprintf(o.out, "group %s without %s:\n", name, list(without))
			for _, step := range x.Then {
				fmt.Fprintln(o.out, "  "+step)
			}
			return nil
		}
		g := &x.Status
		t := &table{}
		t.row(cell{"group", header}, g.Name)
		t.row(cell{"state", header}, groupCells(*g)[1])
		t.row(cell{"node", header}, cmp.Or(g.Node, "nobody"))
		t.row(cell{"problem", header}, cell{g.Problem, bad})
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
		if err := t.print(o.out, o.painter()); err != nil {
			return err
		}
		if len(x.Events) > 0 {
			fmt.Fprintln(o.out, "\nrecent events:")
		}
		for _, e := range x.Events {
			fmt.Fprintln(o.out, "  "+eventText(e))
		}
		return nil
	})
}

func groupNames(s *cluster.State) []string {
	var names []string
	for i := range s.Failover {
		names = append(names, s.Failover[i].Spec.Name)
	}
	return names
}
