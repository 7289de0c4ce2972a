package cli

import (
	"context"
	"errors"
	"os"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/failover/grouprunner"
	"holdfast/internal/migrate/cutover"
	"holdfast/internal/node/atrest"
)

func newSwitch(host *machine) *cobra.Command {
	var file string
	var dryRun bool
	command := &switchCommand{m: host, o: host.o}
	cmd := &cobra.Command{
		Use:   "switch -f FILE",
		Short: "Take over from another NFS server or cluster manager",
		Long: `Take over the groups, files and addresses that a file from ` + "`holdfast config import`" +
			` describes. For files
that stay in place, run this as root on the machine that has them.

Start with --dry-run, on each machine. It changes nothing, needs no cluster, and works while the old
server is serving. It reports what would stop the switch or behave differently afterward, which
clients cannot stay mounted, how long the others will wait, and the steps that the switch will take.

Then stop the old cluster manager on the idle machines, and run the command without --dry-run while
the kernel's NFS server is still serving. It holds the clients back by dropping their packets, stops
the old server and cluster manager, starts the failover groups, and turns each directory that the
file names with ` + "`adopt`" + ` into its volume. Nothing is copied. The clients stay mounted and reclaim their
locks. If the command is interrupted, they may keep waiting: run it again.

A volume with ` + "`copy_from`" + ` takes over from any server, whose files ` + "`holdfast switch copy`" +
			` has copied. The
command holds the clients back, makes the last pass, verifies it, has the old server stopped, and takes
its address. Run it on the old server if that is the kernel's, if need be with --node and --cert.
Otherwise run it on a node: it tells you what to do when, or runs --block and --stop. Its dry run needs the
cluster and the copy.

In all other cases, the clients must mount again.

Unless it is killed, the command ends by saying whether clients are held back, which server has them,
and what to do next. The way back is ` + "`holdfast switch undo`" + `, but only until a client has written, which
a busy one does within a second.

Exit code: 0 if everything is running, 2 if the file is invalid or the switch was not confirmed, 3 if
the checks found something in the way or a lock was not reclaimed, 1 otherwise. With --dry-run: 0 if the
report lists only steps to do, and 3 if it has a problem, a warning, or something that was not checked.`,
		Example: `  holdfast config import /etc/ha.d/haresources /etc/exports --own-server >cluster.yaml
  holdfast switch -f cluster.yaml --dry-run
  holdfast switch -f cluster.yaml
  holdfast switch -f cluster.yaml --yes ` +
			`--stop 'systemctl disable --now nfs-server rpc-statd; ip address flush dev eth0 to 10.0.0.50'`,
		Args:        cobra.NoArgs,
		Annotations: map[string]string{decidesRemote: "yes"},
		RunE: func(cmd *cobra.Command, _ []string) error {
			refusal := command.readFile(cmd, file)
			if dryRun {
				return command.execute(cmd, refusal, command.dryRun)
			}
			return command.execute(cmd, refusal, command.run)
		},
	}

	cmd.AddCommand(newSwitchCopy(host.o))
	cmd.Flags().StringVarP(&file, "file", "f", "", "the `file`, YAML or JSON; - for standard input")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "report what would stop or change, and change nothing")
	cmd.Flags().BoolVar(&command.options.Lossy, "lossy", false,
		"accept the loss of attributes that a volume does not preserve, such as file capabilities")
	cmd.Flags().BoolVar(&command.options.Force, "force", false,
		"proceed although the checks of the machines found problems, a directory is empty, "+
			"or a copy lacks unreadable files")
	cmd.Flags().StringVar(&command.options.Stop, "stop", "",
		"the shell `command` that stops the old server and its cluster manager permanently, "+
			"and removes its address (default, except for a copy: systemctl disable --now, with their units)")
	cmd.Flags().StringVar(&command.options.Block, "block", "",
		"for a copy, the shell `command` that makes the old server drop the packets of all clients but the nodes; "+
			"it may print their connections as ADDRESS:PORT")
	cmd.Flags().BoolVar(&command.options.Yes, "yes", false, "stop the old server without asking")
	cmd.AddCommand(host.localOnly(newSwitchUndo(host))...)
	return cmd
}

// switchCommand is one run of `switch` or `switch undo`.
type switchCommand struct {
	m       *machine
	o       *options
	file    specFile
	options cutover.Options
	// omitsOutcome omits the closing lines about the clients. It is set for a dry run, unless that
	// fails or finds an unfinished switch.
	omitsOutcome bool
}

// readFile reads the file, and checks that this process is in a position to switch to it.
func (s *switchCommand) readFile(cmd *cobra.Command, name string) error {
	file, err := s.o.readSpec(name)
	if err != nil {
		return err
	}
	s.file = file
	s.options.Spec = file.spec
	if len(cutover.VolumesToCopy(file.spec)) > 0 {
		// A copy is read over NFS, so its switch can use a remote node.
		return nil
	}

	if err := s.m.refuseRemote(cmd); err != nil {
		return err
	}
	if os.Geteuid() != 0 && len(file.spec.Groups) > 0 {
		return errors.New("only root can examine the storage and services of failover groups: run this as root")
	}
	return nil
}

// execute calls action unless there is a refusal. In any case it has the outcome printed, because
// even a mistyped command may be an attempt to continue while clients are waiting.
func (s *switchCommand) execute(
	cmd *cobra.Command, refusal error, action func(context.Context, *cutover.Switch) error,
) error {
	cluster, err := s.o.client()
	if err != nil {
		cluster = client.Local(s.o.dataDir()) // only for the outcome
	}
	defer cluster.Close()

	host := s.host()
	defer host.Node.API.Close()
	console := &switchTerminal{terminal: terminal{s.o}}
	defer console.restoreSignals()

	env := host.Env(console, cluster)
	env.Compare = func(ctx context.Context) (*cutover.Comparison, error) { return s.compare(ctx, cmd, cluster) }
	run := cutover.New(env, s.options)
	defer run.Close()

	if refusal != nil {
		err = refusal
	}
	if err == nil {
		err = action(cmd.Context(), run)
	}
	if !s.omitsOutcome {
		s.o.epilogue = run.Observe(cmd.Context()).String()
	}

	if _, ok := errors.AsType[cutover.AttentionError](err); ok {
		return withCode(ExitAttention, err)
	}
	return err
}

func (s *switchCommand) host() *cutover.Host {
	node := s.m.localNode()
	return &cutover.Host{
		Node:      node,
		Remote:    s.o.remoteNode,
		Inspector: grouprunner.Inspector{FenceAgents: fenceAgentDir, Watchdog: defaultWatchdog},
		Output:    s.o.errOut,
		Encryption: func(dir string) string {
			return atrest.Find("" /* sys */, dir, node.Config.DeclaresEncrypted(dir)).Encryption()
		},
	}
}

// compare implements cutover.Env.Compare.
func (s *switchCommand) compare(
	ctx context.Context, cmd *cobra.Command, cluster *client.Client,
) (*cutover.Comparison, error) {
	diff, err := s.o.planFor(ctx, cluster, s.file)
	if err != nil {
		return nil, err
	}
	if err := diff.inspect(cmd, s.o); err != nil {
		return nil, err
	}

	return &cutover.Comparison{
		Revision: diff.Revision,
		Changes:  diff.Changes,
		Findings: diff.Findings,
		Adopted:  diff.volumesToAdopt,
	}, nil
}

func (s *switchCommand) dryRun(ctx context.Context, run *cutover.Switch) error {
	report, err := run.DryRun(ctx)
	if err != nil {
		return err
	}

	// The report lacks a plan only while an earlier switch is unfinished.
	earlierUnfinished := len(report.Plan) == 0
	s.omitsOutcome = !earlierUnfinished

	err = s.o.print(report, func() error {
		printSwitchFindings(s.o, report)
		if earlierUnfinished {
			// Advice for a new switch, such as to unmount, would be wrong for clients that wait.
			s.o.sayf("An earlier switch or undo is unfinished.")
			return nil
		}

		copies := len(cutover.VolumesToCopy(s.file.spec))
		if copies == 0 {
			printDryRunInPlace(s.o, s.file.spec, report)
		} else if len(report.Copies) == copies {
			// The pause can be estimated only if every copy was compared with the old server.
			printDryRunOfCopies(s.o, report)
		}
		return nil
	})
	if err != nil {
		return err
	}

	if hasStatus(report.Findings, api.FindingProblem, api.FindingWarning, api.FindingSkipped) {
		return withCode(ExitAttention, errSilent)
	}
	return nil
}

func (s *switchCommand) run(ctx context.Context, run *cutover.Switch) error {
	report, failure := run.Run(ctx)
	if report == nil {
		return failure
	}

	err := s.o.print(report, func() error {
		if errors.Is(failure, cutover.ErrFindings) {
			printSwitchFindings(s.o, report)
		}
		if failure != nil {
			return nil
		}

		s.o.sayf("the switch is complete")
		for _, finding := range report.Findings {
			// A volume can be given its keys only now, so that advice is repeated.
			if finding.ID == cutover.FindingKeys {
				s.o.warn([]string{finding.String()})
			}
		}
		s.mentionChecklist(ctx)
		return nil
	})
	if err != nil {
		return err
	}
	return failure
}

// mentionChecklist names the precautions that are missing. It ignores errors, because the switch is
// complete with or without this advice.
func (s *switchCommand) mentionChecklist(ctx context.Context) {
	cluster, err := s.o.client()
	if err != nil {
		return
	}
	defer cluster.Close()

	status, err := s.o.status(ctx, cluster)
	if reminder := checklistReminder(&status); err == nil && reminder != "" {
		s.o.sayf("%s", reminder)
	}
}
