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

// decideGroup executes an administrator's decision about a group, based on the group's current
// state. It is for cases where the administrator knows more than the cluster.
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

// changeGroup reads a group's configuration, modifies it and writes it back.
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

// groupOutcome is the JSON output of commands that change a group.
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
		Long: `Change the settings of a failover group. Resource flags replace all of the group's resources and
restart it. Other settings change without a restart.

Exit code: 0 if the group was changed, 2 if the command line is wrong, 1 otherwise.`,
		Example:           "  holdfast group set web --prefer a --failback auto\n  holdfast group set web --mount '/dev/sdb1 /srv/web ext4' --systemd apache2.service --address 10.0.0.60/24",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.changeGroup(cmd, args[0], func(g *cluster.FailoverGroup) error { return flags.apply(cmd, &g.Spec) }); err != nil {
				return err
			}
			return o.doneGroup(args[0], "was updated")
		},
	}
	flags.register(o, cmd)
	return cmd
}

func newGroupStart(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "start NAME",
		Short: "Start a group that was stopped",
		Long: `Start a stopped failover group. The command does not wait until the group is running: ` + "`holdfast group list`" + ` shows its state.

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
		Long: `Stop a failover group and wait until it is not running on any node, so that you can work on its
storage. It stays stopped until ` + "`holdfast group start`" + `.

Exit code: 0 if the group has stopped, 1 otherwise.`,
		Example:           "  holdfast group stop web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.changeGroup(cmd, args[0], func(g *cluster.FailoverGroup) error { g.Spec.Stopped = true; return nil }); err != nil {
				return err
			}
			if noWait {
				return o.doneGroup(args[0], "is stopping, and stays stopped until `holdfast group start`")
			}
			if err := o.awaitGroupEnd(cmd, args[0]); err != nil {
				return err
			}
			return o.doneGroup(args[0], "has stopped, and stays stopped until `holdfast group start`")
		},
	}
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the group has stopped")
	return cmd
}

// awaitGroupEnd waits until a group that is being stopped or deleted is not running on any node.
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

// groupEnded reports whether a group has stopped everywhere, and otherwise what it is waiting for.
// It returns an error if the group is stuck and its status has had time to settle.
func groupEnded(groups []api.GroupStatus, name string, settled bool) (waitsFor string, done bool, err error) {
	i := slices.IndexFunc(groups, func(g api.GroupStatus) bool { return g.Name == name })
	if i < 0 || groups[i].State == api.GroupOff {
		return "", true, nil
	}
	g := &groups[i]
	why := cmp.Or(g.Problem, g.Plan, string(g.State))
	if g.Stuck && settled {
		return "", false, fmt.Errorf("group %s may still be running: %s", name, why)
	}
	return fmt.Sprintf("group %s: %s", name, why), false, nil
}

func newGroupMove(o *options) *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use:   "move NAME",
		Short: "Move a group to another node",
		Long: `Stop a failover group and start it on the given node, or by default on the best one. The group stays
there unless it prefers another node and has automatic failback.

Exit code: 0 if the group is running on the other node, 1 otherwise.`,
		Example:           "  holdfast group move web --to b",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE:              func(cmd *cobra.Command, args []string) error { return o.moveGroup(cmd, args[0], to) },
	}
	cmd.Flags().StringVar(&to, "to", "", "`node` to move to (default: the best one)")
	o.completeFlag(cmd, "to", dataNodeNames)
	return cmd
}

// moveGroup moves a group to the given node, or to the best node if to is empty, and waits until it
// is running.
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
			return cluster.Result{}, fmt.Errorf("group %s may not run on node %q", name, to)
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
		return c.Do(ctx, cluster.Command{EndGroup: &cluster.EndGroup{Name: name, Next: n.Number, Why: "it is moving to node " + to}})
	}); err != nil {
		return err
	}
	return o.awaitGroup(cmd, name, to, "has moved and")
}

// checkTarget refuses a move that would only stop the group and restart it on the same node.
func checkTarget(s *api.Status, g *cluster.FailoverGroup, to *cluster.Node) error {
	if slices.ContainsFunc(g.Behind, func(b cluster.CopyBehind) bool { return b.Node == to.Number }) {
		return fmt.Errorf("the data on node %s is missing the latest writes, so group %s stays where it is: see `holdfast group show %[2]s`", to.Name, g.Spec.Name)
	}
	if slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Name == to.Name && n.State == api.NodeSilent }) {
		return fmt.Errorf("node %s is not responding, so group %s stays where it is: see `holdfast status`", to.Name, g.Spec.Name)
	}
	return nil
}

// isGroup reports whether name is a failover group.
func (o *options) isGroup(cmd *cobra.Command, name string) (bool, error) {
	s, err := ask(cmd, o, o.state)
	return err == nil && s.FailoverGroup(name) != nil, err
}

// bestNode returns the best node for a group other than its current node.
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
	return "", fmt.Errorf("no other node is able to run group %s now: `holdfast group plan %s --without NODE` explains why", name, name)
}

func newGroupRetry(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "retry NAME",
		Short: "Retry failed nodes immediately",
		Long: `A node on which a failover group has failed is not tried again for ten minutes. This command makes
all of the group's nodes eligible again immediately.

Exit code: 0 if the failures were cleared, 1 otherwise.`,
		Example:           "  holdfast group retry web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := o.do(cmd, cluster.Command{ClearGroupFailures: &cluster.ClearGroupFailures{Name: args[0]}}); err != nil {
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
		Short: "Confirm that the machine that ran a group is off",
		Long: `Confirm that a machine is off or was reset, so that its failover group can start on another node.
This is needed only if the machine has neither a watchdog nor a fencing device.

Check the machine first. If it is still running and only disconnected, two machines will use the
same storage and corrupt its data. The command is refused if the node responds.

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
					return cluster.Command{}, usagef("node %s has group %s: if you are sure that its machine is off, add --off %s", holder, args[0], holder)
				}
				return cluster.Command{GroupEnded: &cluster.GroupEnded{Name: args[0], Epoch: g.Epoch, How: cluster.EndingConfirmed}}, nil
			}); err != nil {
				return err
			}
			return o.doneGroup(args[0], "may start on another node")
		},
	}
	cmd.Flags().StringVar(&off, "off", "", "`node` whose machine you know to be off")
	return cmd
}

func newGroupDelete(o *options) *cobra.Command {
	var noWait bool
	cmd := &cobra.Command{
		Use:     "delete NAME",
		Aliases: []string{"rm", "remove"},
		Short:   "Stop and delete a group",
		Long: `Stop a failover group, wait until it is not running on any node, and delete it. The data on its
storage is kept.

Exit code: 0 if the group was deleted, 1 otherwise.`,
		Example:           "  holdfast group delete web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := o.do(cmd, cluster.Command{RemoveGroup: &cluster.RemoveGroup{Name: args[0]}}); err != nil {
				return err
			}
			if noWait {
				return o.doneGroup(args[0], "is stopping, and will then be deleted")
			}
			if err := o.awaitGroupEnd(cmd, args[0]); err != nil {
				return err
			}
			return o.doneGroup(args[0], "was stopped and deleted")
		},
	}
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the group is deleted")
	return cmd
}
