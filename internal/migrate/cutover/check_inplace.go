package cutover

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/grouprunner"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/console"
	"holdfast/internal/migrate/knfsd"
)

// groupStartTime is about how long failover groups need to start.
const groupStartTime = 10 * time.Second

// check fills in the report, and changes nothing.
func (p *inPlace) check(ctx context.Context) error {
	run := p.run
	report := &run.report
	inCluster := p.checkCluster(ctx)

	// Only new volumes are checked, because one that exists would find its own address and port in
	// use.
	added := run.options.Spec.Clone()
	added.Volumes = slices.DeleteFunc(added.Volumes, func(v config.VolumeSpec) bool {
		return run.existingSpec.Volume(v.Name) != nil
	})
	for _, volume := range added.Volumes {
		if volume.Adopt != "" {
			report.ToAdopt = append(report.ToAdopt, volume.Name)
		}
	}

	// While clients are waiting, the checks that have already passed are not repeated.
	if run.record.in(stageHeld, stageStopped) {
		report.KeepsMounts = true
		report.Findings = slices.DeleteFunc(report.Findings, func(f api.Finding) bool { return f.ID != findingCluster })
		return ctx.Err()
	}

	err := run.env.Console.Busy(ctx, "checking this machine", func(ctx context.Context) error {
		report.Findings = append(report.Findings, run.env.Machine.Inspect(ctx, added, report.Node, inCluster)...)
		return ctx.Err()
	})
	if err != nil {
		return err
	}

	if run.env.Gate.Closed() {
		report.add(FindingMounts, "clients", api.FindingProblem,
			"They are waiting, because a switch drops their packets.", "Run it again, or run `holdfast switch undo`.")
	} else {
		p.plannedRecord = p.checkKernelServer(ctx)
	}
	report.KeepsMounts = p.willStopKernel() || run.record.in(stageServed)
	if p.willStopKernel() && p.comparison != nil {
		report.checkVersion(p.clusterVersion)
	}

	for _, volume := range added.Volumes {
		report.checkKeys(&volume)
	}
	outage := p.checkFiles(ctx)
	if len(added.Groups) > 0 {
		outage += groupStartTime
	}
	report.OutageSeconds = outage.Round(time.Second).Seconds()
	if len(added.Volumes) > 0 {
		report.Clients = run.env.Machine.Clients()
	}
	return ctx.Err()
}

// checkFiles scans the directories, and returns how long their adoption will take.
func (p *inPlace) checkFiles(ctx context.Context) time.Duration {
	run := p.run
	var total time.Duration
	for _, volume := range run.options.Spec.Volumes {
		if volume.Adopt == "" {
			continue
		}
		check := &FileCheck{
			volume:       &volume,
			options:      &run.options,
			volumeExists: run.existingSpec.Volume(volume.Name) != nil,
			stopsKernel:  p.willStopKernel(),
			report:       &run.report,
		}
		run.env.Storage.Check(ctx, check)
		total += check.estimatedTime
	}
	return total
}

// checkCluster checks the configuration file against this machine's cluster, and asks the other
// nodes about their machines. It sets Switch.existingSpec and p.comparison, as far as the cluster
// answers, and reports whether there is a cluster.
func (p *inPlace) checkCluster(ctx context.Context) bool {
	run := p.run
	limited, cancel := context.WithTimeout(ctx, console.AskTimeout)
	defer cancel()

	var current api.Config
	status, err := run.env.Cluster.BriefStatus(limited, false /* local */) // only the leader knows whether a group runs
	if err == nil {
		current, err = console.Promptly(limited, run.env.Cluster.Config)
	}
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		run.report.add(findingCluster, "cluster", api.FindingPending,
			"No node is running on this machine, so only this machine was checked.",
			"Run this check on the other machines too. "+
				"Form the cluster with `holdfast init` and `holdfast join`, which does not disturb the old server.")
		return false
	}
	if err != nil {
		run.report.add(findingCluster, "cluster", api.FindingProblem, sentence(err.Error()), "")
		return false
	}
	run.existingSpec = &current.Spec
	p.clusterVersion = status.ClusterVersion

	if run.options.Spec.Notify == nil { // an imported file has no channels, and a switch only adds
		run.options.Spec.Notify = current.Spec.Notify
	}
	p.comparison, err = run.env.Compare(ctx)
	if err != nil {
		run.report.add(findingCluster, "cluster", api.FindingProblem, err.Error(), "")
		return true
	}

	run.report.Node = status.Node
	p.checkChanges(&status)
	p.checkMajority(&current)
	return true
}

// checkChanges reports a problem if the configuration file changes what the cluster already
// provides. It also copies to the report the findings on what the nodes lack to apply the file.
func (p *inPlace) checkChanges(status *api.Status) {
	run := p.run
	var touched []string
	for _, change := range p.comparison.Changes {
		if touchesService(run.existingSpec, status, change) {
			touched = append(touched, change.Key)
		}
	}
	if len(touched) > 0 {
		run.report.add(findingCluster, "cluster", api.FindingProblem,
			"The file lacks or changes what the cluster already has: "+api.List(touched)+".",
			"To add a volume, import it under a new name with --volume, "+
				"and append it to the output of `holdfast config show`.")
	}

	for _, finding := range p.comparison.Findings {
		coveredByInspect := finding.Node == status.Node && finding.ID != grouprunner.FindingWatchdog
		if finding.Status == api.FindingSkipped {
			finding.Status = api.FindingPending // the old cluster manager may be running there
		} else if coveredByInspect {
			continue
		}
		run.report.Findings = append(run.report.Findings, finding)
	}
}

// touchesService reports whether a change concerns something that the cluster already provides. A
// switch only adds, so that running an old file again cannot undo later changes. A group without
// volumes may be corrected until it runs, because the switch may have failed to start it.
func touchesService(old *config.Spec, status *api.Status, change config.Change) bool {
	about := func(list, name string) bool { return strings.HasPrefix(change.Key, list+"["+name+"]") }
	for _, volume := range old.Volumes {
		if about("volumes", volume.Name) || about("groups", volume.Group) {
			return true
		}
	}

	notRunning := []api.GroupState{api.GroupWaiting, api.GroupStarting, api.GroupStopping}
	for _, group := range old.Groups {
		if !about("groups", group.Name) {
			continue
		}
		now := status.GroupNamed(group.Name)
		down := now != nil && slices.Contains(notRunning, now.State)
		failsToStart := down && !group.Stopped && !group.Unmanaged
		if !failsToStart {
			return true
		}

		// New resources count as harmful, but they are how such a group is corrected.
		isCorrection := change.Key == "groups["+group.Name+"].resources"
		return change.Danger != "" && !isCorrection
	}
	return change.Op != config.OpAdd
}

// checkMajority warns of a cluster of two nodes in which neither could continue alone.
func (p *inPlace) checkMajority(current *api.Config) {
	if len(current.Members) != 2 {
		return
	}
	fenced := map[string]bool{}
	for _, node := range slices.Concat(current.Spec.Nodes, p.run.options.Spec.Nodes) {
		if !node.Fence.IsZero() {
			fenced[node.Name] = true
		}
	}

	bothFenced := fenced[current.Members[0].Name] && fenced[current.Members[1].Name]
	if !bothFenced {
		p.run.report.add("majority", "cluster", api.FindingWarning,
			"The cluster has two nodes that cannot fence each other, so the loss of either stops the service.",
			"Add a witness with `holdfast node add --role witness`, "+
				"or fencing devices with `holdfast node set --fence`.")
	}
}

// newGroups returns the groups of the file that the cluster lacks.
func (s *Switch) newGroups() []string {
	var names []string
	for _, group := range s.options.Spec.Groups {
		if s.existingSpec.Group(group.Name) == nil {
			names = append(names, group.Name)
		}
	}
	return names
}

// checkKernelServer returns the record of a switch that keeps the mounts of the kernel's server. It
// returns nil if that server exports no files that a volume will adopt, or cannot be examined.
func (p *inPlace) checkKernelServer(ctx context.Context) *record {
	run := p.run
	entries := run.env.Kernel.Exports()
	planned := &record{Groups: run.newGroups()}
	for _, name := range run.report.ToAdopt {
		if err := p.planVolume(ctx, planned, run.options.Spec.Volume(name), entries); err != nil {
			run.report.add(FindingMounts, "mounts of the old server", api.FindingProblem,
				"They cannot be kept: "+sentence(err.Error()),
				"Correct that, or unmount the clients and stop the old server before the switch.")
			return nil
		}
	}
	if !planned.keepsMounts() {
		return nil
	}

	run.checkExports(planned, entries)
	run.checkMounts(ctx, planned)
	p.planStop(planned)
	return planned
}

// planVolume adds a volume to the record if the kernel's server exports its files.
func (p *inPlace) planVolume(
	ctx context.Context, planned *record, volume *config.VolumeSpec, entries []knfsd.Entry,
) error {
	run := p.run
	dir, err := adopt.Resolve(volume.Adopt)
	if err != nil || len(knfsd.Overlapping(entries, dir)) == 0 {
		return nil // checkFiles reports a directory that is missing
	}
	if dir != volume.Adopt {
		run.report.warnLostMounts("volume "+volume.Name,
			volume.Adopt+" is a symbolic link, and the old server exports "+dir+".", "Use that path in the file.")
		return nil
	}

	var old *knfsd.Identity
	err = run.env.Console.Busy(ctx, "asking the old server", func(ctx context.Context) (err error) {
		planned.Gate, err = run.env.Gate.New(ctx)
		if err != nil {
			return err
		}
		old, err = run.env.Kernel.Ask(ctx, entries, dir, volume.StoredPaths())
		return err
	})
	if err != nil {
		return err
	}

	for _, path := range slices.Sorted(maps.Keys(old.Lost)) {
		run.report.warnLostMounts(path, "They cannot be kept: "+old.Lost[path]+".", "")
	}
	planned.Volumes = append(planned.Volumes, volumeRecord{Spec: *volume, Old: old})
	return nil
}

// planStop chooses the command that stops the old server, and drops the findings that it resolves.
func (p *inPlace) planStop(planned *record) {
	run := p.run
	var units []string // any cluster managers, and then the server
	// A finding without a node is about this machine.
	for _, finding := range run.report.Findings {
		if unit := grouprunner.UnitsOf(&finding); unit != "" && finding.Node == "" {
			units = append(units, unit)
		}
	}
	hasManager := len(units) > 1

	planned.Stop = run.options.Stop
	if planned.Stop == "" && len(units) > 0 {
		planned.Stop = "systemctl disable --now " + strings.Join(units, " ")
		if hasManager {
			// The cluster manager starts the server itself.
			units = units[:len(units)-1]
		}
		planned.Start = "systemctl enable --now " + strings.Join(units, " ")
	}
	run.report.Stop = planned.Stop

	// The server alone does not give up an address.
	removesAddress := run.options.Stop != "" || hasManager
	run.report.Findings = findingsAfterStop(run.report.Findings, removesAddress)
}

// findingsAfterStop returns the findings that remain once this machine's old server is stopped.
// removesAddress means that the stop also takes the clients' address from this machine.
func findingsAfterStop(findings []api.Finding, removesAddress bool) []api.Finding {
	remaining := []api.Finding{}
	for _, finding := range findings {
		pendingHere := finding.Node == "" && finding.Status == api.FindingPending
		if !pendingHere {
			remaining = append(remaining, finding)
			continue
		}

		switch {
		case grouprunner.UnitsOf(&finding) != "" || finding.ID == findingPorts:
			continue
		case finding.ID == findingAddress && removesAddress:
			continue
		case finding.ID == findingAddress:
			finding.Advice = "Give --stop a command that stops the old server and removes the address. If it is " +
				"the machine's own address, give the volume `address: {kind: listen}` and `listen: IP:2049` instead."
		}
		remaining = append(remaining, finding)
	}
	return remaining
}
