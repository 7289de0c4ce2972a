package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
)

func newSwitch(m *machine) *cobra.Command {
	var file string
	var dryRun bool
	s := &switchover{o: m.o}
	cmd := &cobra.Command{
		Use:   "switch -f FILE",
		Short: "Take over from another NFS server or cluster manager",
		Long: `Take over the groups, files and addresses that a file from ` + "`holdfast config import`" + ` describes. For files
that stay in place, run this as root on the machine that has them.

Start with --dry-run, on each machine. It changes nothing, needs no cluster, and works while the old
server is serving. It reports what would stop the switch or behave differently afterward, which
clients cannot stay mounted, and how long the others will wait.

Then stop the old cluster manager on the idle machines, and run the command without --dry-run while
the kernel's NFS server is still serving. It holds the clients back by dropping their packets, stops
the old server and cluster manager, starts the failover groups, and turns each directory that the
file names with ` + "`adopt`" + ` into its volume. Nothing is copied. The clients stay mounted and reclaim their
locks. If the command is interrupted, they keep waiting: run it again.

A volume with ` + "`copy_from`" + ` takes over from any server, whose files ` + "`holdfast switch copy`" + ` has copied. The
command holds the clients back, makes the last pass, verifies it, has the old server stopped, and takes
its address. Run it on the old server if that is the kernel's, if need be with --node and --cert.
Otherwise run it on a node: it tells you what to do when, or runs --block and --stop. Its dry run needs the
cluster and the copy.

In all other cases, the clients must mount again.

The way back is ` + "`holdfast switch undo`" + ` until a client has written, and then ` + "`holdfast volume release`" + `.

Exit code: 0 if everything is running, 2 if the file is invalid or the switch was not confirmed, 3 if
the checks found something in the way or a lock was not reclaimed, 1 otherwise. With --dry-run: 0 if the
report lists only steps to do, and 3 if it has a problem, a warning, or something that was not checked.`,
		Example: `  holdfast config import /etc/ha.d/haresources /etc/exports --own-server >cluster.yaml
  holdfast switch -f cluster.yaml --dry-run
  holdfast switch -f cluster.yaml
  holdfast switch -f cluster.yaml --yes --stop 'systemctl disable --now nfs-server rpc-statd; ip address flush dev eth0 to 10.0.0.50'`,
		Args:        cobra.NoArgs,
		Annotations: map[string]string{decidesRemote: "yes"},
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if s.file, err = m.o.readSpec(file); err != nil {
				return err
			}
			s.cmd = cmd
			defer s.cut.close()
			if len(s.copied()) > 0 {
				return s.switchCopies(dryRun)
			}
			if err := m.refuseRemote(cmd); err != nil {
				return err
			}
			if os.Geteuid() != 0 && len(s.file.spec.Groups) > 0 {
				return errors.New("only root can examine the storage and services of failover groups: run this as root")
			}
			if dryRun {
				return s.dryRun()
			}
			return s.run()
		},
	}
	cmd.AddCommand(newSwitchCopy(m.o))
	cmd.Flags().StringVarP(&file, "file", "f", "", "the `file`, YAML or JSON; - for standard input")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "report what would stop or change, and change nothing")
	cmd.Flags().BoolVar(&s.lossy, "lossy", false, "accept the loss of attributes that a volume does not preserve, such as file capabilities")
	cmd.Flags().BoolVar(&s.force, "force", false, "proceed although the checks of the machines found problems, a directory is empty, or a copy lacks unreadable files")
	cmd.Flags().StringVar(&s.stop, "stop", "", "the shell `command` that stops the old server and its cluster manager permanently, and removes its address (default, except for a copy: systemctl disable --now, with their units)")
	cmd.Flags().StringVar(&s.block, "block", "", "for a copy, the shell `command` that makes the old server drop the packets of all clients but the nodes; it may print their connections as ADDRESS:PORT")
	cmd.Flags().BoolVar(&s.yes, "yes", false, "stop the old server without asking")
	cmd.AddCommand(m.localOnly(newSwitchUndo(m))...)
	return cmd
}

// switchover is one run of `switch`.
type switchover struct {
	o            *options
	cmd          *cobra.Command
	file         specFile
	lossy, force bool
	stop, block  string
	yes          bool

	// node is the name of this machine's node, and plan compares the file with its cluster. Both
	// are zero if the machine is not in a cluster that the file fits.
	node      string
	plan      *plan
	inCluster bool
	existing  *config.Spec // the cluster's configuration before the switch
	report    switchReport
	// planned is the cutover that check has found possible, or nil. cut is the one under way.
	planned *cutover
	cut     cutover
}

func (s *switchover) dryRun() error {
	if err := s.check(); err != nil {
		return err
	}
	if err := s.o.print(s.report, s.printReport); err != nil {
		return err
	}
	if hasStatus(s.report.Findings, api.FindingProblem, api.FindingWarning, api.FindingSkipped) {
		return withCode(ExitAttention, errSilent)
	}
	return nil
}

func (s *switchover) run() error {
	const goOn = "Run this command again to continue, or `holdfast switch undo` to give them back to the old server."
	defer s.warnOfGate(goOn)
	if err := s.resume(); err != nil {
		return err
	}
	if err := s.check(); err != nil {
		return err
	}
	blocks := func(f api.Finding) bool {
		return (f.Status == api.FindingProblem || f.Status == api.FindingPending) && (!s.force || f.ID == findingCluster || f.ID == findingFiles || f.ID == findingMounts)
	}
	if slices.ContainsFunc(s.report.Findings, blocks) {
		if err := s.o.print(s.report, func() error { s.printFindings(); return nil }); err != nil {
			return err
		}
		return withCode(ExitAttention, errors.New("nothing was changed: first resolve any problems, and do what is still to do"))
	}
	s.o.warnOfFindings(slices.DeleteFunc(slices.Clone(s.report.Findings), func(f api.Finding) bool { return f.ID == findingFiles || f.Status == api.FindingSkipped }))
	if s.planned != nil {
		if err := s.begin(); err != nil {
			return err
		}
	}
	kept := !s.cut.in("")
	if kept {
		defer outliveTerminal()()
	}
	err := s.takeOver()
	if err != nil && !kept {
		// An interruption replaces the error's text, so the advice is not part of it.
		fmt.Fprintf(s.o.errOut, "The switch is not complete. Run this command again to continue. To return to the old server instead, first run those of these commands that apply:\n  %s\n", strings.Join(s.wayBack(), "\n  "))
	}
	if err != nil && !s.o.json() {
		return err
	}
	return cmp.Or(s.o.print(s.report, func() error {
		s.o.sayf("the switch is complete")
		s.o.warnOfFindings(slices.DeleteFunc(slices.Clone(s.report.Findings), func(f api.Finding) bool { return f.ID != findingKeys }))
		return nil
	}), err)
}

func (s *switchover) takeOver() error {
	if err := s.cutOver(); err != nil {
		return err
	}
	if err := s.startGroups(); err != nil {
		return err
	}
	if s.cut.in(stageStopped) {
		s.cut.Adopting = true
		if err := s.cut.advance(stageStopped); err != nil {
			return err
		}
	}
	for i := range s.file.spec.Volumes {
		if v := &s.file.spec.Volumes[i]; v.Adopt != "" {
			if err := s.adopt(v); err != nil {
				return fmt.Errorf("volume %s: %w", v.Name, err)
			}
		}
	}
	if s.cut.in("") {
		return nil
	}
	if err := s.admit(); err != nil {
		return err
	}
	return s.awaitClients()
}

// wayBack returns the commands that undo a switch at any stage.
func (s *switchover) wayBack() (commands []string) {
	for i := range s.file.spec.Volumes {
		v := &s.file.spec.Volumes[i]
		if v.Adopt == "" {
			continue
		}
		undo := "holdfast volume adopt " + v.Adopt + " --undo"
		if v.Group != "" {
			undo += " --group " + v.Group
		} else if v.Disk != "" {
			undo += " --disk " + v.Disk
		}
		commands = append(commands, undo, "holdfast volume release "+v.Name+" "+v.Adopt)
	}
	for i := range s.file.spec.Groups {
		commands = append(commands, "holdfast group delete "+s.file.spec.Groups[i].Name)
	}
	return commands
}

// startGroups applies everything but the adoptions, and waits until the groups are running.
func (s *switchover) startGroups() error {
	spec := s.file.spec.Clone()
	spec.Volumes = slices.DeleteFunc(spec.Volumes, func(v config.VolumeSpec) bool { return slices.Contains(s.plan.adopted, v.Name) })
	res, err := s.o.change(s.cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
		// The machines have just been checked, and check refuses changes to what is in use.
		return c.Apply(ctx, api.ApplyRequest{Base: s.plan.Revision, Spec: *spec, Force: true, Confirm: true})
	})
	if err != nil {
		return err
	}
	for i := range spec.Groups {
		g := &spec.Groups[i]
		if g.Stopped || g.Unmanaged {
			continue
		}
		status, err := ask(s.cmd, s.o, func(ctx context.Context, c *client.Client) (api.GroupStatus, error) {
			return c.Group(ctx, g.Name, api.GroupOptions{Wait: api.GroupRunning})
		})
		if err != nil {
			return err
		}
		if !s.o.json() {
			s.o.sayf("group %s is running on node %s", g.Name, status.Node)
		}
	}
	for _, name := range res.NewAddresses {
		if err := s.o.awaitServed(s.cmd, name, fmt.Sprintf("volume %s is configured", name)); err != nil {
			return err
		}
	}
	return nil
}

// copyTimeout limits the wait for a group's first comparison of its DRBD copies.
const copyTimeout = time.Minute

// awaitCopy waits until a group can move to this node. If the group first started on another node,
// this node's DRBD copy counts as outdated until that node's next check. Errors are left to the
// move, which explains them.
func (s *switchover) awaitCopy(group string) {
	c := client.Local(s.o.dataDir())
	defer c.Close()
	ctx, cancel := context.WithTimeout(s.cmd.Context(), copyTimeout)
	defer cancel()
	_ = s.o.await(ctx, func(ctx context.Context) (string, bool, error) {
		g, err := c.Group(ctx, group, api.GroupOptions{})
		return "waiting until the DRBD copies have been compared", len(g.DRBD) == 0 || g.Node == s.node || slices.Contains(g.EligibleNodes, s.node), err
	})
}

// adopt turns a directory into its volume, or finishes an earlier attempt.
func (s *switchover) adopt(v *config.VolumeSpec) error {
	exists := s.existing.Volume(v.Name) != nil
	if v.Group != "" {
		if !exists {
			s.awaitCopy(v.Group)
		}
		g, err := ask(s.cmd, s.o, func(ctx context.Context, c *client.Client) (api.GroupStatus, error) {
			if exists {
				return c.Group(ctx, v.Group, api.GroupOptions{})
			}
			return c.MoveGroup(ctx, v.Group, api.MoveRequest{To: s.node})
		})
		if err != nil {
			return fmt.Errorf("run group %s on this node: %w", v.Group, err)
		}
		if g.Node != s.node {
			return fmt.Errorf("it exists already, but only node %s can tell whether its adoption was finished: run this command there", g.Node)
		}
	}
	a, err := s.o.machine.newAdoption(s.cmd, v.Adopt, v.Group, v.Disk)
	if exists && errors.Is(err, os.ErrNotExist) {
		return s.o.awaitServed(s.cmd, v.Name, "the volume exists") // its directory has been removed, or is on another machine
	}
	if err != nil {
		return err
	}
	defer a.c.Close()
	if a.site, err = adopt.Enter(a.files.Data); err != nil {
		return err
	}
	defer a.site.Close()
	if old := s.cut.old(v.Name); old != nil {
		a.files.Predecessor, a.keep = old, true
	}
	if _, err := a.resolvePrevious(); err != nil {
		return err
	}
	// The checks may have run before the file system was mounted.
	if problem := s.contentProblem(v, &a.files); problem != "" {
		return errors.New(problem)
	}
	if exists {
		return s.o.awaitServed(s.cmd, v.Name, "the volume exists")
	}
	spec := v.Clone()
	a.files.At, spec.Adopt = v.Adopt, ""
	if a.keep {
		s.step("adopting the files in %s", v.Adopt)
	}
	res, err := a.run(&spec, s.lossy, s.force)
	if res == nil {
		return err
	}
	if scanned := s.report.Files[v.Name]; a.keep && scanned != nil {
		res.Survey = *scanned
	} else if a.keep { // an earlier run has scanned them
		s.report.Adopted = append(s.report.Adopted, v.Name)
		return nil
	} else if !s.o.json() {
		defer s.o.sayf("clients that have the old server mounted must mount again")
	}
	s.report.Files[v.Name], s.report.Adopted = &res.Survey, append(s.report.Adopted, v.Name)
	if !s.o.json() {
		a.describe(res)
	}
	return nil
}
