package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/internal/admin/api"
	"holdfast/internal/cli/adopt"
	"holdfast/internal/cluster/config"
)

func newSwitch(o *options) *cobra.Command {
	var file string
	var dryRun bool
	s := &switchover{options: o}
	cmd := &cobra.Command{
		Use:   "switch -f FILE",
		Short: "Take over from another NFS server or cluster manager",
		Long: `Take over the groups, files and addresses that a file from ` + "`holdfast import`" + ` describes. Run this as
root on the machine that has the files.

Start with --dry-run, on each machine. It changes nothing, needs no cluster, and works while the old
server is serving. It reports what would stop the switch or behave differently afterward, what has to
be stopped first, and how long the outage will be.

Then unmount the export on the clients, stop the old server and cluster manager on all machines, and
run the command without --dry-run. It repeats the checks, starts the failover groups, and turns each
directory that the file names with ` + "`adopt`" + ` into its volume. Nothing is copied. If the command is
interrupted, run it again.

Volumes do not have ACLs. With --lossy, a file that has one gets a mode that gives no user more access
than before. ` + "`holdfast volume release`" + ` is the way back.

Exit code: 0 if everything is running (with --dry-run: if stopping the old server is all that is left),
2 if the file is invalid, 3 if the checks found a problem (with --dry-run: or a warning), 1 otherwise.`,
		Example: `  holdfast import /etc/ha.d/haresources /etc/exports --own-server >cluster.yaml
  holdfast switch -f cluster.yaml --dry-run
  holdfast switch -f cluster.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if o.node != "" {
				return usagef("switch works on this machine's files and services: run it there, without --node")
			}
			if s.file, err = o.readSpec(file); err != nil {
				return err
			}
			if os.Geteuid() != 0 && len(s.file.spec.Groups) > 0 {
				return errors.New("only root can examine the storage and services of failover groups: run this as root")
			}
			s.cmd = cmd
			if dryRun {
				return s.dryRun()
			}
			return s.run()
		},
	}
	cmd.Flags().StringVarP(&file, "file", "f", "", "the `file`, YAML or JSON; - for standard input")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "report what would stop or change, and change nothing")
	cmd.Flags().BoolVar(&s.lossy, "lossy", false, "accept the loss of ACLs and other attributes that a volume does not preserve")
	cmd.Flags().BoolVar(&s.force, "force", false, "proceed although the checks of the machines found problems")
	return cmd
}

// switchover is one run of `switch`.
type switchover struct {
	*options
	cmd          *cobra.Command
	file         specFile
	lossy, force bool

	// node is the name of this machine's node, and plan compares the file with its cluster. Both
	// are zero if the machine is not in a cluster that the file fits.
	node   string
	plan   *plan
	report switchReport
}

func (s *switchover) dryRun() error {
	if err := s.check(); err != nil {
		return err
	}
	if err := s.print(s.report, s.printReport); err != nil {
		return err
	}
	if hasStatus(s.report.Findings, api.FindingProblem, api.FindingWarning) {
		return withCode(ExitAttention, errSilent)
	}
	return nil
}

func (s *switchover) run() error {
	if err := s.check(); err != nil {
		return err
	}
	blocks := func(f api.Finding) bool {
		return (f.Status == api.FindingProblem || f.Status == api.FindingPending) && (!s.force || f.ID == findingCluster || f.ID == findingFiles)
	}
	if slices.ContainsFunc(s.report.Findings, blocks) {
		if err := s.print(s.report, func() error { s.printFindings(); return nil }); err != nil {
			return err
		}
		return withCode(ExitAttention, errors.New("nothing was changed"))
	}
	s.warnOfFindings(slices.DeleteFunc(slices.Clone(s.report.Findings), func(f api.Finding) bool { return f.ID == findingFiles || f.Status == api.FindingSkipped }))
	if err := s.startGroups(); err != nil {
		return err
	}
	results := []*adoptResult{}
	for i := range s.file.spec.Volumes {
		v := &s.file.spec.Volumes[i]
		if v.Adopt == "" {
			continue
		}
		res, err := s.adopt(v)
		if err != nil {
			return fmt.Errorf("volume %s: %w\nRun this command again to continue. Before you start the old server instead, delete the file's groups with `holdfast group delete`", v.Name, err)
		}
		if res != nil {
			results = append(results, res)
		}
	}
	return s.print(results, func() error { s.sayf("the switch is complete"); return nil })
}

// startGroups applies everything but the adoptions, and waits until the groups are running.
func (s *switchover) startGroups() error {
	spec := s.file.spec.Clone()
	spec.Volumes = slices.DeleteFunc(spec.Volumes, func(v config.VolumeSpec) bool { return slices.Contains(s.plan.adopted, v.Name) })
	res, err := s.change(s.cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
		// The machines have just been checked, and check refuses harmful changes.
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
		status, err := ask(s.cmd, s.options, func(ctx context.Context, c *client.Client) (api.GroupStatus, error) {
			return c.Group(ctx, g.Name, api.GroupOptions{Wait: api.GroupRunning})
		})
		if err != nil {
			return fmt.Errorf("%w\nFix that and run this command again, or run `holdfast group delete %s` before you start the old server", err, g.Name)
		}
		if !s.json() {
			s.sayf("group %s is running on node %s", g.Name, status.Node)
		}
	}
	for _, name := range res.NewAddresses {
		if err := s.awaitServed(s.cmd, name, fmt.Sprintf("volume %s is configured", name)); err != nil {
			return err
		}
	}
	return nil
}

// adopt turns a directory into its volume, or finishes an earlier attempt. It returns nil if the
// volume already existed.
func (s *switchover) adopt(v *config.VolumeSpec) (*adoptResult, error) {
	exists := !slices.Contains(s.plan.adopted, v.Name)
	if v.Group != "" && !exists {
		if _, err := ask(s.cmd, s.options, func(ctx context.Context, c *client.Client) (api.GroupStatus, error) {
			return c.MoveGroup(ctx, v.Group, s.node)
		}); err != nil {
			return nil, fmt.Errorf("move group %s to this node: %w", v.Group, err)
		}
	}
	a, err := s.newAdoption(s.cmd, v.Adopt, v.Group, v.Disk)
	if err != nil && exists {
		return nil, s.awaitServed(s.cmd, v.Name, "the volume exists") // it was adopted on another machine
	}
	if err != nil {
		return nil, err
	}
	defer a.c.Close()
	if a.site, err = adopt.Enter(a.files.Data); err != nil {
		return nil, err
	}
	defer a.site.Close()
	if exists {
		_, err := a.resolvePrevious()
		return nil, cmp.Or(err, s.awaitServed(s.cmd, v.Name, "the volume exists"))
	}
	spec := v.Clone()
	a.files.At, spec.Adopt = v.Adopt, ""
	res, err := a.run(&spec, s.lossy, s.force)
	if res != nil && !s.json() {
		a.describe(res)
	}
	return res, err
}
