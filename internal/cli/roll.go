package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

func newRoll(o *options) *cobra.Command {
	var run string
	var only []string
	var timeout time.Duration

	cmd := &cobra.Command{
		Use:   "roll --run COMMAND",
		Short: "Upgrade or restart all nodes, one at a time",
		Long: `Run COMMAND for each node in turn while clients keep working. Nodes that lead no volume go first.
For each node, roll waits until the volumes can continue without it, puts it into standby, and runs
COMMAND with sh on this machine. Once the node responds and its copies are in sync, roll ends the
standby, unless the node was in standby before. It also waits for failover groups to move away, and for
the node to be able to run them again.

In COMMAND, {node} is the node's name, {host} its host, and {peer} its host:port. Other words in
braces are refused.

If COMMAND fails or the node does not return in time, roll stops, leaving that node in standby and
the remaining nodes untouched. If you interrupt roll, it stops COMMAND and reports the resulting state.

Nodes of different releases work together. You can roll back to the previous release in the same way,
until you run ` + "`holdfast node finalize-upgrade`" + `.

Exit code: 0 if it succeeded for all nodes, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast node roll --run 'ssh {host} apt-get install -y /var/tmp/holdfast_1.2.0_amd64.deb'
  holdfast node roll --run 'ssh {host} systemctl restart holdfast' --only b,c`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if run == "" {
				return usagef("specify the command for each node with --run, " +
					"such as --run 'ssh {host} systemctl restart holdfast'")
			}
			if err := checkPlaceholders(run); err != nil {
				return err
			}

			r := roller{o: o, cmd: cmd, command: run, timeout: timeout, exitGrace: rollGrace, results: []rollResult{}}
			if err := r.all(only); err != nil {
				return err
			}

			return o.print(r.results, func() error {
				// The roll has succeeded even if this hint cannot be given.
				if status, err := ask(cmd, o, o.status); err == nil && status.Upgrade != nil {
					o.sayf("%s", upgradeText(status.Upgrade))
				}
				return nil
			})
		},
	}

	cmd.Flags().StringVar(&run, "run", "", "`command` to run for each node")
	cmd.Flags().StringSliceVar(&only, "only", nil, "roll only these `nodes`")
	durationVar(cmd.Flags(), &timeout, "timeout", 30*time.Minute, time.Second, maxDuration,
		"how long one node may take to return and be in sync")
	o.completeFlag(cmd, "only", nodeNames)
	return cmd
}

// placeholder matches a word in braces, except for the shell's ${word}.
var placeholder = regexp.MustCompile(`(?:^|[^$])(\{[A-Za-z_]+\})`)

// checkPlaceholders rejects unknown placeholders before the command runs for any node.
func checkPlaceholders(command string) error {
	for _, match := range placeholder.FindAllStringSubmatch(command, -1) {
		word := match[1]
		if !slices.Contains([]string{"{node}", "{host}", "{peer}"}, word) {
			return usagef(
				"unknown placeholder %s: use {node}, {host} or {peer}. To pass it to the shell, insert a space: %s",
				word, "{ "+word[1:])
		}
	}
	return nil
}

// rollGrace is how long a command has to exit after SIGTERM.
const rollGrace = 10 * time.Second

// roller runs a command for each node in turn.
type roller struct {
	o         *options
	cmd       *cobra.Command
	command   string
	timeout   time.Duration
	exitGrace time.Duration

	wasInStandby map[string]bool // the nodes that were in standby before the roll, and stay in it
	step         rollStep        // progress of the current node
	results      []rollResult
}

// rollResult is the JSON output of roll for one node.
type rollResult struct {
	Node      string `json:"node"`
	Release   string `json:"release"`
	Was       string `json:"was"`
	Restarted bool   `json:"restarted"`
}

// rollStep is a node's progress through a roll.
type rollStep int

const (
	rollStandby        rollStep = iota // the node is going into standby
	rollCommand                        // its command is running
	rollAwaitingReturn                 // the roll is waiting for it to come back
)

// interruptedState describes the state that a node is left in if the roll is interrupted at step s.
func (s rollStep) interruptedState(node string) string {
	switch s {
	case rollStandby:
		return "it may be in standby, and its command was not run: `holdfast unstandby " + node + "` ends the standby"
	case rollCommand:
		return "it is in standby, and its command was stopped before it finished: check that machine, " +
			"then run `holdfast unstandby " + node + "`"
	default:
		return "its command was run, but it is still in standby: once `holdfast status` shows it in sync, " +
			"run `holdfast unstandby " + node + "`"
	}
}

// interruptionError returns an error that describes the state after an interrupted roll. rest lists
// the nodes after node.
func (r *roller) interruptionError(node string, rest []string) error {
	var done []string
	for _, d := range r.results {
		done = append(done, d.Node)
	}

	text := fmt.Sprintf("interrupted at node %s: %s", node, r.step.interruptedState(node))
	if len(done) > 0 {
		text += "; already done: " + api.List(done)
	}
	if len(rest) > 0 {
		text += "; not touched: " + api.List(rest)
	}
	return withCode(ExitFailed, errors.New(text))
}

// all rolls the nodes named in only, or every node if that is empty. It stops at the first failure.
func (r *roller) all(only []string) error {
	status, err := ask(r.cmd, r.o, r.o.status)
	if err != nil {
		return err
	}

	var names []string
	r.wasInStandby = map[string]bool{}
	for _, n := range status.Nodes {
		names = append(names, n.Name)
		r.wasInStandby[n.Name] = n.Standby
	}
	for _, name := range only {
		if !slices.Contains(names, name) {
			return api.NotFound("node", name, names)
		}
	}

	order := rollOrder(&status, only)
	for i, name := range order {
		r.step = rollStandby
		if err := r.rollNode(name); err != nil {
			if r.cmd.Context().Err() != nil {
				return r.interruptionError(name, order[i+1:])
			}
			return fmt.Errorf("node %s: %w", name, err)
		}
	}
	return nil
}

// rollOrder returns the nodes named in only, or all nodes if that is empty, in the order of the
// roll. To minimize moves, the nodes that lead least come first. Each volume, each failover group
// and the leadership of the cluster count as one.
func rollOrder(status *api.Status, only []string) []string {
	leads := map[string]int{}
	for _, v := range status.Volumes {
		leads[v.Leader]++
	}
	for _, g := range status.Groups {
		leads[g.Node]++
	}
	if status.ClusterLeader != "" {
		leads[status.ClusterLeader]++
	}

	var names []string
	for _, n := range status.Nodes {
		if len(only) == 0 || slices.Contains(only, n.Name) {
			names = append(names, n.Name)
		}
	}
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(leads[a], leads[b]) })
	return names
}

// rollNode puts one node into standby, runs the command for it, waits for it to recover, and
// restores its previous standby setting.
func (r *roller) rollNode(name string) error {
	conn, err := r.o.client()
	if err != nil {
		return err
	}
	defer conn.Close()

	var standby api.Standby
	err = r.persist(r.cmd.Context(), func(ctx context.Context) (err error) {
		standby, err = conn.Standby(ctx, name, api.StandbyRequest{Rolling: true, Timeout: r.timeout})
		return err
	})
	if err != nil {
		return err
	}

	// The timeout starts again here, and covers both the command and the node's return.
	ctx, cancel := context.WithTimeoutCause(r.cmd.Context(), r.timeout, fmt.Errorf("timed out after %v", r.timeout))
	defer cancel()
	before := standby.Node
	r.step = rollCommand
	if err := r.run(ctx, before); err != nil {
		return fmt.Errorf("%w; the node is in standby, and the other nodes were not touched: "+
			"run `holdfast unstandby %s` before you roll again", err, name)
	}

	// Resume waits until the node is in sync and the failover groups are back in the state that
	// standby.Groups has recorded. Only then does it end the standby.
	r.step = rollAwaitingReturn
	var after api.NodeStatus
	err = r.persist(ctx, func(ctx context.Context) (err error) {
		after, err = conn.Resume(ctx, name, api.ResumeRequest{
			Await:         &standby.Groups,
			StayInStandby: r.wasInStandby[name],
		})
		return err
	})
	if err != nil {
		return fmt.Errorf("%w; the node is in standby, and `holdfast status` shows what is missing: "+
			"once it is in sync, run `holdfast unstandby %s`", err, name)
	}

	restarted := !after.Started.Equal(before.Started)
	r.results = append(r.results, rollResult{
		Node:      name,
		Release:   after.Release,
		Was:       before.Release,
		Restarted: restarted,
	})

	switch {
	case !restarted:
		r.o.sayf("node %s: done; it was not restarted, and is running %s", name, after.Release)
	case after.Release == before.Release:
		r.o.sayf("node %s: restarted, and is still running %s", name, after.Release)
	default:
		r.o.sayf("node %s: now running %s (was %s)", name, after.Release, before.Release)
	}
	if r.wasInStandby[name] {
		r.o.sayf("node %s: stays in standby, as it was before; to end that: holdfast unstandby %[1]s", name)
	}
	return nil
}

// persist retries request for up to r.timeout while the node that this command talks to is
// unreachable or unavailable, because that node may be the one that is restarting. Any other error
// from the node is returned at once.
func (r *roller) persist(ctx context.Context, request func(ctx context.Context) error) error {
	attempt := func(ctx context.Context) (any, error) { return nil, request(ctx) }
	deadline := time.Now().Add(r.timeout)
	for {
		_, err := withProgress(ctx, r.o, "waiting for the node to respond", attempt)
		failure, responded := errors.AsType[*api.Error](err)
		refused := responded && failure.Status != http.StatusServiceUnavailable
		if err == nil || refused || time.Now().After(deadline) {
			return err
		}

		if !wait.Pause(ctx, r.o.pollInterval) {
			return context.Cause(ctx)
		}
	}
}

// shellSafe matches names and addresses that a shell takes as one word, and no program as an
// option.
var shellSafe = regexp.MustCompile(`^[\w[][\w.:%\]-]*$`)

// run runs the command for a node.
func (r *roller) run(ctx context.Context, node api.NodeStatus) error {
	// The cluster has validated both values, but check again because they go into a shell command.
	if !shellSafe.MatchString(node.Name) || !shellSafe.MatchString(node.Peer) {
		return fmt.Errorf("refusing to pass the name %q and the address %q to a shell", node.Name, node.Peer)
	}

	host, _, _ := net.SplitHostPort(node.Peer)
	text := strings.NewReplacer("{node}", node.Name, "{host}", host, "{peer}", node.Peer).Replace(r.command)
	r.o.sayf("node %s: %s", node.Name, text)

	shell := platform.Command(ctx, "sh", "-c", text)
	shell.Stdout = r.o.errOut
	shell.Stderr = r.o.errOut

	// With a terminal, the shell and its children must stay in the foreground process group to
	// prompt for passwords, and they receive Ctrl-C directly. Without a terminal, they get their
	// own process group so that they can be signaled together.
	ownGroup := !hasTerminal()
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: ownGroup}
	shell.Cancel = func() error {
		r.o.sayf("node %s: stopping the command", node.Name)
		if ownGroup {
			// A negative process ID stands for the whole group.
			return syscall.Kill(-shell.Process.Pid, syscall.SIGTERM)
		}
		return shell.Process.Signal(syscall.SIGTERM)
	}
	shell.WaitDelay = r.exitGrace

	err := shell.Run()
	if ctx.Err() != nil {
		if ownGroup && shell.Process != nil {
			endGroup(shell.Process.Pid, r.exitGrace)
		}
		return fmt.Errorf("the command was stopped: %w", context.Cause(ctx))
	}
	if err != nil {
		return fmt.Errorf("the command failed: %w", err)
	}
	return nil
}

// endGroup waits for a signaled process group to exit, and kills any processes that remain after
// the grace period.
func endGroup(group int, grace time.Duration) {
	deadline := time.Now().Add(grace)
	for time.Now().Before(deadline) {
		// Signal 0 only tests whether the group still has a process.
		if err := syscall.Kill(-group, 0); errors.Is(err, syscall.ESRCH) {
			return
		}
		time.Sleep(processGroupPoll)
	}
	_ = syscall.Kill(-group, syscall.SIGKILL) // they may have just exited
}

// processGroupPoll is the interval for checking whether a process group has exited. The kernel
// sends no notification.
const processGroupPoll = 20 * time.Millisecond

// hasTerminal reports whether this process has a controlling terminal.
func hasTerminal() bool {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}
	_ = tty.Close() // nothing was read
	return true
}
