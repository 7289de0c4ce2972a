package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
)

// groupOf finds a failover group in a state.
func groupOf(s *cluster.State, name string) (*cluster.FailoverGroup, error) {
	if g := s.FailoverGroup(name); g != nil {
		return g, nil
	}
	return nil, fmt.Errorf("there is no failover group %q: %s", name, thereAre(groupNames(s)))
}

// decideGroup has somebody who knows more than the cluster decide about a group, as that is now.
func (o *options) decideGroup(cmd *cobra.Command, name string, decide func(s *cluster.State, g *cluster.FailoverGroup) (cluster.Command, error)) error {
	_, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (cluster.Result, error) {
		s, err := o.state(ctx, c)
		if err != nil {
			return cluster.Result{}, err
		}
		g, err := groupOf(s, name)
		if err != nil {
			return cluster.Result{}, err
		}
		decision, err := decide(s, g)
		if err != nil {
			return cluster.Result{}, err
		}
		return c.Do(ctx, decision)
	})
	return err
}

// changeGroup reads what is configured of a group, changes that, and sends it back.
func (o *options) changeGroup(cmd *cobra.Command, name string, change func(g *cluster.FailoverGroup) error) error {
	_, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (cluster.Result, error) {
		for try := 1; ; try++ {
			s, err := o.state(ctx, c)
			if err != nil {
				return cluster.Result{}, err
			}
			g, err := groupOf(s, name)
			if err != nil {
				return cluster.Result{}, err
			}
			if err := change(g); err != nil {
				return cluster.Result{}, err
			}
			r, err := c.Do(ctx, cluster.Command{SetGroup: &cluster.SetGroup{Base: s.Revision, Spec: g.Spec}})
			if err == nil || !isConflict(err) || try == maxTries {
				return r, err
			}
		}
	})
	return err
}

// groupOutcome is what commands that change a group print for programs.
type groupOutcome struct {
	Group string `json:"group"`
	Done  string `json:"done"`
}

func (o *options) doneGroup(name, done string) error {
	return o.print(groupOutcome{name, done}, func() error { o.sayf("group %s %s", name, done); return nil })
}

func newGroupSet(o *options) *cobra.Command {
	var flags groupFlags
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change the settings of a group",
		Long: `Change the settings of a failover group. If you name resources, they replace all resources of the
group, and the group is restarted. All other settings change while it runs.

Exit code: 0 if the group was changed, 2 if the command line is wrong, 1 otherwise.`,
		Example:           "  holdfast group set web --prefer a --failback auto\n  holdfast group set web --mount '/dev/sdb1 /srv/web ext4' --systemd apache2.service --address 10.0.0.60/24",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.changeGroup(cmd, args[0], func(g *cluster.FailoverGroup) error { return flags.apply(cmd, &g.Spec) }); err != nil {
				return err
			}
			return o.doneGroup(args[0], "is configured so now")
		},
	}
	flags.register(o, cmd)
	return cmd
}

func newGroupStart(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "start NAME",
		Short: "Start a group that was stopped",
		Long: `Start a failover group that was stopped. The command does not wait until the group runs: ` + "`holdfast group list`" + ` shows its state.

Exit code: 0 if the group will start, 1 otherwise.`,
		Example:           "  holdfast group start web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.changeGroup(cmd, args[0], func(g *cluster.FailoverGroup) error { g.Spec.Stopped = false; return nil }); err != nil {
				return err
			}
			return o.doneGroup(args[0], "starts")
		},
	}
}

func newGroupStop(o *options) *cobra.Command {
	var noWait bool
	cmd := &cobra.Command{
		Use:   "stop NAME",
		Short: "Stop a group on all nodes",
		Long: `Stop a failover group, and wait until it runs on no node. Then you can work on its storage. The
group stays stopped until ` + "`holdfast group start`" + `.

Exit code: 0 if the group has stopped, 1 otherwise.`,
		Example:           "  holdfast group stop web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.changeGroup(cmd, args[0], func(g *cluster.FailoverGroup) error { g.Spec.Stopped = true; return nil }); err != nil {
				return err
			}
			if noWait {
				return o.doneGroup(args[0], "stops, and stays stopped until `holdfast group start`")
			}
			if err := o.awaitGroupEnd(cmd, args[0]); err != nil {
				return err
			}
			return o.doneGroup(args[0], "has stopped, and stays so until `holdfast group start`")
		},
	}
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the group has stopped")
	return cmd
}

// awaitGroupEnd waits until a group that is to be stopped or deleted runs nowhere.
func (o *options) awaitGroupEnd(cmd *cobra.Command, name string) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeoutCause(cmd.Context(), groupTimeout, fmt.Errorf("group %s has not stopped after %v", name, groupTimeout))
	defer cancel()
	began := time.Now()
	return o.await(ctx, func(ctx context.Context) (string, bool, error) {
		s, err := o.status(ctx, c)
		if err != nil {
			return "", false, err
		}
		return groupEnded(s.Groups, name, time.Since(began) > stuckAfter)
	})
}

// groupEnded reports whether a group runs nowhere, and otherwise what that waits for. It is an
// error if that will not change by itself, and there was time to see it.
func groupEnded(groups []api.GroupStatus, name string, settled bool) (waitsFor string, done bool, err error) {
	i := slices.IndexFunc(groups, func(g api.GroupStatus) bool { return g.Name == name })
	if i < 0 || groups[i].State == api.GroupOff {
		return "", true, nil
	}
	g := &groups[i]
	why := cmp.Or(g.Problem, g.Plan, string(g.State))
	if g.Stuck && settled {
		return "", false, fmt.Errorf("group %s may still run: %s", name, why)
	}
	return fmt.Sprintf("group %s: %s", name, why), false, nil
}

func newGroupMove(o *options) *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use:   "move NAME",
		Short: "Move a group to another node",
		Long: `Stop a failover group on its node, and start it on another one: the node that you name, or the best
one. The group stays there, unless it prefers another node and its failback is automatic.

Exit code: 0 if the group runs on the other node, 1 otherwise.`,
		Example:           "  holdfast group move web --to b",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE:              func(cmd *cobra.Command, args []string) error { return o.moveGroup(cmd, args[0], to) },
	}
	cmd.Flags().StringVar(&to, "to", "", "`node` to move to (default: the best one)")
	o.completeFlag(cmd, "to", dataNodeNames)
	return cmd
}

// moveGroup moves a group to a node, or to the best one if none is named, and waits until it runs.
func (o *options) moveGroup(cmd *cobra.Command, name, to string) error {
	if _, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (cluster.Result, error) {
		s, err := o.state(ctx, c)
		if err != nil {
			return cluster.Result{}, err
		}
		g, err := groupOf(s, name)
		if err != nil {
			return cluster.Result{}, err
		}
		if to == "" {
			if to, err = o.bestNode(ctx, c, name); err != nil {
				return cluster.Result{}, err
			}
		}
		n := s.NodeNamed(to)
		if n == nil || !s.MayRun(g, n.Number) {
			return cluster.Result{}, fmt.Errorf("group %s may not run on a node %q", name, to)
		}
		if g.Holder == n.Number {
			return cluster.Result{}, nil
		}
		status, err := o.status(ctx, c)
		if err == nil {
			err = checkTarget(&status, g, n)
		}
		if err != nil {
			return cluster.Result{}, err
		}
		return c.Do(ctx, cluster.Command{EndGroup: &cluster.EndGroup{Name: name, Next: n.Number, Why: "it moves to node " + to}})
	}); err != nil {
		return err
	}
	return o.awaitGroup(cmd, name, to, "has moved and")
}

// checkTarget refuses a move that would only stop a group, and start it again where it was.
func checkTarget(s *api.Status, g *cluster.FailoverGroup, to *cluster.Node) error {
	if slices.ContainsFunc(g.Behind, func(b cluster.CopyBehind) bool { return b.Node == to.Number }) {
		return fmt.Errorf("the data on node %s lacks what was written last, so group %s stays where it is: see `holdfast group show %[2]s`", to.Name, g.Spec.Name)
	}
	if slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Name == to.Name && n.State == api.NodeSilent }) {
		return fmt.Errorf("node %s does not answer, so group %s stays where it is: see `holdfast status`", to.Name, g.Spec.Name)
	}
	return nil
}

// isGroup reports whether a name is that of a failover group.
func (o *options) isGroup(cmd *cobra.Command, name string) (bool, error) {
	s, err := ask(cmd, o, o.state)
	return err == nil && s.FailoverGroup(name) != nil, err
}

// bestNode is the best node for a group but the one that has it.
func (o *options) bestNode(ctx context.Context, c *api.Client, name string) (string, error) {
	s, err := o.status(ctx, c)
	if err != nil {
		return "", err
	}
	if i := slices.IndexFunc(s.Groups, func(g api.GroupStatus) bool { return g.Name == name }); i >= 0 {
		for _, n := range s.Groups[i].Able {
			if n != s.Groups[i].Node && !report.InStandby(&s, n) {
				return n, nil
			}
		}
	}
	return "", fmt.Errorf("no other node is able to run group %s now: `holdfast group plan %s --without NODE` says why", name, name)
}

func newGroupRetry(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "retry NAME",
		Short: "Try failed nodes again now",
		Long: `If a failover group fails on a node, that node is not tried again for ten minutes. This command lets
all nodes of the group try again at once.

Exit code: 0 if the failures were cleared, 1 otherwise.`,
		Example:           "  holdfast group retry web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := o.do(cmd, cluster.Command{ForgiveGroup: &cluster.ForgiveGroup{Name: args[0]}}); err != nil {
				return err
			}
			return o.doneGroup(args[0], "may run on all its nodes again")
		},
	}
}

func newGroupConfirm(o *options) *cobra.Command {
	var off string
	cmd := &cobra.Command{
		Use:   "confirm-stopped NAME --off NODE",
		Short: "Confirm that the machine that had a group is off",
		Long: `Confirm that a machine is off, or was reset, so that its failover group can start on another node.
You need this only if the machine has no watchdog and no fencing device.

GO AND LOOK FIRST. If the machine is still running and only cut off from the network, two machines
use the same storage, and its data is damaged. The command is refused if the node answers.

Exit code: 0 if the group can start elsewhere, 2 if the group was not on that node, 1 otherwise.`,
		Example:           "  holdfast group confirm-stopped web --off a",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.decideGroup(cmd, args[0], func(s *cluster.State, g *cluster.FailoverGroup) (cluster.Command, error) {
				if g.Holder == 0 {
					return cluster.Command{}, fmt.Errorf("no node has group %s: there is nothing to confirm", args[0])
				}
				if holder := s.NodeName(g.Holder); off != holder {
					return cluster.Command{}, usagef("node %s has group %s: if its machine is certainly off, add --off %s", holder, args[0], holder)
				}
				return cluster.Command{GroupEnded: &cluster.GroupEnded{Name: args[0], Epoch: g.Epoch, How: cluster.EndingConfirmed}}, nil
			}); err != nil {
				return err
			}
			return o.doneGroup(args[0], "may start on another node")
		},
	}
	cmd.Flags().StringVar(&off, "off", "", "`node` whose machine is certainly off")
	return cmd
}

func newGroupDelete(o *options) *cobra.Command {
	var noWait bool
	cmd := &cobra.Command{
		Use:     "delete NAME",
		Aliases: []string{"rm", "remove"},
		Short:   "Stop and delete a group",
		Long: `Stop a failover group, wait until it runs on no node, and delete it. The data on its storage stays.

Exit code: 0 if the group was deleted, 1 otherwise.`,
		Example:           "  holdfast group delete web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := o.do(cmd, cluster.Command{RemoveGroup: &cluster.RemoveGroup{Name: args[0]}}); err != nil {
				return err
			}
			if noWait {
				return o.doneGroup(args[0], "stops, and is gone then")
			}
			if err := o.awaitGroupEnd(cmd, args[0]); err != nil {
				return err
			}
			return o.doneGroup(args[0], "has stopped, and is gone")
		},
	}
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the group is deleted")
	return cmd
}
