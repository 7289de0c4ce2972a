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
		Long: `A failover group is a list of resources that run together on one node: a file system on a disk that
several machines can reach, a service, an address. They start in the order of the list, and stop in
reverse order. If the node is lost, or a resource fails there, the group starts on another node.

Each machine that runs groups needs a second service: ` + "`systemctl enable --now holdfast-groups`" + `.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast group create web --mount '/dev/sdb1 /srv/web ext4' --systemd nginx.service --address 10.0.0.60/24
  holdfast group list
  holdfast group move web --to b`,
	}
	cmd.AddCommand(newGroupCreate(o), newGroupList(o), newGroupShow(o), newGroupSet(o), newGroupMove(o), newGroupPlan(o), newGroupStart(o), newGroupStop(o), newGroupRetry(o), newGroupConfirm(o), newGroupAccept(o), newGroupFencePeer(o), newGroupDelete(o))
	return cmd
}

// groupTimeout is how long commands wait for a group: some services take long to start.
const groupTimeout = 10 * time.Minute

// stuckAfter is how long a group may look as if it could run nowhere: services that have just been
// started are heard of within a moment.
const stuckAfter = 5 * time.Second

func newGroupCreate(o *options) *cobra.Command {
	var flags groupFlags
	var noWait bool
	cmd := &cobra.Command{
		Use:   "create NAME RESOURCE...",
		Short: "Create a failover group",
		Long: `Create a failover group from the resources that the flags name, in the order of the flags, and wait
until it runs. If some of them already run on a node, the group starts on that node, and nothing is
stopped.

A file for ` + "`holdfast apply`" + ` has more settings than there are flags. ` + "`holdfast export-config --example`" + ` shows them.

Exit code: 0 if the group runs, 2 if the command line is wrong, 1 otherwise.`,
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
				return usagef("say what belongs to it, in the order in which it starts: --mount, --lvm, --systemd, --address, --ocf or --exec")
			}
			if _, err := o.do(cmd, cluster.Command{SetGroup: &cluster.SetGroup{New: true, Spec: spec}}); err != nil {
				return err
			}
			if noWait {
				return o.print(spec, func() error { o.sayf("group %s is made", spec.Name); return nil })
			}
			return o.awaitGroup(cmd, spec.Name, "", "is made and")
		},
	}
	flags.register(o, cmd)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the group runs")
	return cmd
}

// awaitGroup waits until a group runs, on a node if one is named, and says so.
func (o *options) awaitGroup(cmd *cobra.Command, name, on, done string) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeoutCause(cmd.Context(), groupTimeout, fmt.Errorf("group %s does not run after %v", name, groupTimeout))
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
			return "", false, fmt.Errorf("group %s was deleted meanwhile", name)
		}
		g = s.Groups[i]
		if g.State == api.GroupRuns && (on == "" || g.Node == on) {
			return "", true, nil
		}
		for _, f := range g.Failures { // a move forgets those from before
			if f.Node == on && g.Node != on {
				return "", false, fmt.Errorf("group %s has failed on node %s: %s; `holdfast group show %s` says where it is now", name, on, f.Why, name)
			}
		}
		if g.Stuck && time.Since(began) > stuckAfter {
			return "", false, fmt.Errorf("group %s does not run: %s", name, cmp.Or(g.Problem, g.Plan))
		}
		return groupProgress(&g), false, nil
	})
	if err != nil {
		return err
	}
	return o.print(g, func() error { o.sayf("group %s %s runs on node %s", name, done, g.Node); return nil })
}

// groupProgress says what a group does that somebody waits for. Its plan is why it is where it is,
// which says nothing while all goes well.
func groupProgress(g *api.GroupStatus) string {
	switch {
	case g.Problem != "" || g.Stuck:
	case g.State == api.GroupStarts:
		return fmt.Sprintf("group %s starts on node %s", g.Name, g.Node)
	case g.State == api.GroupStops:
		return fmt.Sprintf("group %s stops on node %s", g.Name, g.Node)
	case g.State == api.GroupRuns:
		return fmt.Sprintf("group %s still runs on node %s", g.Name, g.Node)
	}
	return fmt.Sprintf("group %s: %s", g.Name, cmp.Or(g.Problem, g.Plan, string(g.State)))
}

func newGroupList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the failover groups",
		Long: `List the failover groups: the state of each, the node that it is on, and what prevents that two
nodes run it at the same time.

Exit code: 0 if the node answered, 1 otherwise.`,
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
			return printList(o, s.Groups, "there is no failover group yet: make one with `holdfast group create`", groupColumns, groupCells)
		},
	}
}

var groupColumns = []string{"GROUP", "STATE", "NODE", "GUARD", "RESOURCES"}

func groupCells(g api.GroupStatus) []any {
	state := cell{string(g.State), warn}
	switch g.State {
	case api.GroupRuns, api.GroupOff:
		state.style = good
	case api.GroupWaits, api.GroupSilent:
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
		Long: `Show the state of a failover group, why it is on its node, what the cluster will do with it next,
and its latest events.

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

Exit code: 0 if the node answered, 1 otherwise.`,
		Example:           "  holdfast group plan web --without a",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(without) == 0 {
				return usagef("say which node is lost, with --without")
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
			fmt.Fprintln(o.out, "\nwhat happened to it:")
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
