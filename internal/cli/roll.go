package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
)

func newRoll(o *options) *cobra.Command {
	var run string
	var only []string
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "roll --run COMMAND",
		Short: "Upgrade or restart all nodes, one at a time",
		Long: `Run COMMAND for one node after the other, while clients continue to work. For each node, roll waits
until the volumes can continue without it, and puts it into standby. It runs COMMAND with sh on this
machine, waits until the node answers and its copies are in sync, and ends the standby. Nodes that
lead no volume come first. Failover groups are treated likewise: roll waits until they run
elsewhere, and afterwards until the node could run them again.

In COMMAND, {node} is the name of the node, {host} its host, and {peer} its host:port. Other words
in braces are refused.

If COMMAND fails, or the node does not return in time, roll stops. That node stays in standby, and
the remaining ones are not touched. If you interrupt roll, it ends COMMAND, and says what state it
leaves.

During an upgrade, nodes of both releases work together. When all nodes run the new one, the cluster
version rises automatically.

Exit code: 0 if it succeeded for all nodes, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast roll --run 'ssh {host} apt-get install -y ./holdfast_1.2.0_amd64.deb'
  holdfast roll --run 'ssh {host} systemctl restart holdfast' --only b,c`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if run == "" {
				return usagef("say with --run what to do with each node, such as --run 'ssh {host} systemctl restart holdfast'")
			}
			if err := checkPlaceholders(run); err != nil {
				return err
			}
			r := roller{o: o, cmd: cmd, command: run, timeout: timeout, grace: rollGrace, rolled: []rolled{}}
			if err := r.all(only); err != nil {
				return err
			}
			return o.print(r.rolled, func() error { return nil })
		},
	}
	cmd.Flags().StringVar(&run, "run", "", "`command` to run for each node")
	cmd.Flags().StringSliceVar(&only, "only", nil, "restrict this to these `nodes`")
	spanVar(cmd.Flags(), &timeout, "timeout", 30*time.Minute, time.Second, longest, "how long one node may take to return and be in sync")
	o.completeFlag(cmd, "only", nodeNames)
	return cmd
}

// placeholder is a word in braces that is not the shell's ${word}.
var placeholder = regexp.MustCompile(`(?:^|[^$])(\{[A-Za-z_]+\})`)

// checkPlaceholders refuses one that stands for nothing, before the shell of each node gets it.
func checkPlaceholders(command string) error {
	for _, m := range placeholder.FindAllStringSubmatch(command, -1) {
		if !slices.Contains([]string{"{node}", "{host}", "{peer}"}, m[1]) {
			return usagef("%s stands for nothing: there are {node}, {host} and {peer}. If the shell is to have it, put a space in: %s", m[1], "{ "+m[1][1:])
		}
	}
	return nil
}

// rollGrace is how long a command has to end by itself when it is told to.
const rollGrace = 10 * time.Second

// roller takes nodes through a command, one after the other.
type roller struct {
	o       *options
	cmd     *cobra.Command
	command string
	timeout time.Duration
	grace   time.Duration

	at     rollStep // of the node that is being taken through it
	rolled []rolled
}

// rolled is what roll prints of a node for programs.
type rolled struct {
	Node      string `json:"node"`
	Release   string `json:"release"`
	Was       string `json:"was"`
	Restarted bool   `json:"restarted"`
}

// rollStep is how far a node is.
type rollStep int

const (
	rollBefore rollStep = iota
	rollStandby
	rollCommand
	rollBack
)

// left says what an interruption leaves of a node.
func (s rollStep) left(node string) string {
	switch s {
	case rollStandby:
		return "it may be in standby, and its command was not run: `holdfast unstandby " + node + "` takes it back"
	case rollCommand:
		return "it is in standby, and its command was ended before it was done: see to that machine, then take the node back with `holdfast unstandby " + node + "`"
	case rollBack:
		return "its command was run, but it is in standby still: when `holdfast status` shows it in sync, take it back with `holdfast unstandby " + node + "`"
	default:
		return "it was not touched"
	}
}

// interrupted says what a roll that is interrupted leaves; rest are the nodes after this one.
func (r *roller) interrupted(node string, rest []string) error {
	var done []string
	for _, d := range r.rolled {
		done = append(done, d.Node)
	}
	text := fmt.Sprintf("interrupted at node %s: %s", node, r.at.left(node))
	if len(done) > 0 {
		text += "; done before: " + list(done)
	}
	if len(rest) > 0 {
		text += "; not touched: " + list(rest)
	}
	return withCode(ExitFailed, errors.New(text))
}

func (r *roller) all(only []string) error {
	s, err := ask(r.cmd, r.o, r.o.status)
	if err != nil {
		return err
	}
	var names []string
	for _, n := range s.Nodes {
		names = append(names, n.Name)
	}
	for _, name := range only {
		if !slices.Contains(names, name) {
			return fmt.Errorf("there is no node %q: %s", name, thereAre(names))
		}
	}
	order := rollOrder(&s, only)
	for i, name := range order {
		r.at = rollBefore
		if err := r.one(name); err != nil {
			if r.cmd.Context().Err() != nil {
				return r.interrupted(name, order[i+1:])
			}
			return fmt.Errorf("node %s: %w", name, err)
		}
	}
	return nil
}

// rollOrder is the order in which nodes are taken: those that lead the fewest volumes first, so
// that those move as seldom as can be.
func rollOrder(s *api.Status, only []string) []string {
	leads := map[string]int{}
	for _, v := range s.Volumes {
		leads[v.Leader]++
	}
	for _, g := range s.Groups {
		leads[g.Node]++
	}
	if s.ClusterLeader != "" {
		leads[s.ClusterLeader]++
	}
	var names []string
	for _, n := range s.Nodes {
		if len(only) == 0 || slices.Contains(only, n.Name) {
			names = append(names, n.Name)
		}
	}
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(leads[a], leads[b]) })
	return names
}

// one takes a node through the command.
func (r *roller) one(name string) error {
	ctx, cancel := context.WithTimeoutCause(r.cmd.Context(), r.timeout, fmt.Errorf("it took longer than %v; it is in standby, `holdfast status` says what is missing", r.timeout))
	defer cancel()
	var was api.Status // the status in which the node could be spared
	before, err := r.await(ctx, name, func(s *api.Status, _ *api.NodeStatus) string {
		was = *s
		if hurt := report.HurtByStop(s, name); len(hurt) > 0 {
			text := "waiting until " + list(hurt) + " can go on without node " + name
			if v := report.VolumeOf(s, hurt[0]); v != nil && report.Objections(v) != "" {
				text += ": " + report.Objections(v)
			}
			return text
		}
		return ""
	})
	if err != nil {
		return err
	}
	r.at = rollStandby
	wasStandby := before.Standby
	if err := r.o.markStandby(r.cmd, name); err != nil {
		return err
	}
	if err := r.o.awaitIdle(ctx, &was, name, report.HurtByStop, r.timeout); err != nil {
		return err
	}
	r.at = rollCommand
	if err := r.run(ctx, before); err != nil {
		return fmt.Errorf("%w; the node is in standby, the others were not touched", err)
	}
	r.at = rollBack
	after, err := r.await(ctx, name, func(s *api.Status, n *api.NodeStatus) string {
		return cmp.Or(comesBack(s, n), groupsBack(&was, s, name))
	})
	if err != nil {
		return err
	}
	if !wasStandby {
		off := false
		if _, err := r.o.do(r.cmd, cluster.Command{SetNode: &cluster.SetNode{Name: name, Standby: &off}}); err != nil {
			return err
		}
	}
	r.rolled = append(r.rolled, rolled{Node: name, Release: after.Release, Was: before.Release, Restarted: !after.Started.Equal(before.Started)})
	switch {
	case after.Started.Equal(before.Started):
		r.o.sayf("node %s: done; it was not restarted, and runs %s", name, after.Release)
	case after.Release == before.Release:
		r.o.sayf("node %s: restarted, and runs %s as before", name, after.Release)
	default:
		r.o.sayf("node %s: runs %s now (was %s)", name, after.Release, before.Release)
	}
	return nil
}

// comesBack says what is missing before a node is what it was; empty if nothing is.
func comesBack(s *api.Status, n *api.NodeStatus) string {
	if n.State != api.NodeAnswers && n.State != api.NodeSelf {
		return "waiting until node " + n.Name + " answers"
	}
	for _, v := range s.Volumes {
		for _, c := range v.Replicas {
			if c.Node == n.Name && (!c.Active || !c.InSync) {
				return fmt.Sprintf("waiting until the copy of volume %s on node %s is in sync", v.Name, n.Name)
			}
		}
		if !v.Serving {
			return "waiting until volume " + v.Name + " is served"
		}
	}
	return ""
}

// await looks at the status until look finds nothing to wait for, and returns the node's part of
// it.
func (r *roller) await(ctx context.Context, name string, look func(s *api.Status, n *api.NodeStatus) string) (api.NodeStatus, error) {
	var node api.NodeStatus
	c, err := r.o.client()
	if err != nil {
		return node, err
	}
	defer c.Close()
	return node, r.o.await(ctx, func(ctx context.Context) (string, bool, error) {
		s, err := r.o.status(ctx, c)
		if err != nil {
			// The node that is asked may be the one that is being restarted.
			return "waiting until the node that this command talks to answers: " + err.Error(), false, nil
		}
		at := slices.IndexFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Name == name })
		if at < 0 {
			return "", false, fmt.Errorf("it was removed meanwhile")
		}
		node = s.Nodes[at]
		what := look(&s, &node)
		return what, what == "", nil
	})
}

// run runs the command for a node.
func (r *roller) run(ctx context.Context, n api.NodeStatus) error {
	// The cluster has checked both, but they go into a shell.
	if err := errors.Join(cluster.CheckName("node", n.Name), cluster.CheckPeer(n.Peer)); err != nil {
		return withCode(ExitFailed, err)
	}
	host, _, _ := net.SplitHostPort(n.Peer)
	text := strings.NewReplacer("{node}", n.Name, "{host}", host, "{peer}", n.Peer).Replace(r.command)
	r.o.sayf("node %s: %s", n.Name, text)
	c := exec.CommandContext(ctx, "sh", "-c", text)
	c.Stdout, c.Stderr = r.o.errOut, r.o.errOut
	// With a terminal, what the shell starts gets its Ctrl-C too, and must stay in the foreground
	// to ask for passwords; without one, it is told as a group.
	group := !hasTerminal()
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: group}
	c.Cancel = func() error {
		r.o.sayf("node %s: ending the command", n.Name)
		if group {
			return syscall.Kill(-c.Process.Pid, syscall.SIGTERM)
		}
		return c.Process.Signal(syscall.SIGTERM)
	}
	c.WaitDelay = r.grace
	err := c.Run()
	if ctx.Err() != nil {
		if group && c.Process != nil {
			endGroup(c.Process.Pid, r.grace)
		}
		return fmt.Errorf("the command was ended: %w", context.Cause(ctx))
	}
	if err != nil {
		return fmt.Errorf("the command failed: %w", err)
	}
	return nil
}

// endGroup waits until the processes of a group, which were told to end, are gone, and kills those
// that are there after the grace.
func endGroup(group int, grace time.Duration) {
	for end := time.Now().Add(grace); time.Now().Before(end); time.Sleep(groupPoll) {
		if err := syscall.Kill(-group, 0); errors.Is(err, syscall.ESRCH) {
			return
		}
	}
	_ = syscall.Kill(-group, syscall.SIGKILL) // they may just have ended
}

// groupPoll is how often to look whether a group of processes is gone: the kernel tells nobody.
const groupPoll = 20 * time.Millisecond

// hasTerminal reports whether this process has a controlling terminal.
func hasTerminal() bool {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}
	_ = tty.Close() // nothing was read
	return true
}
