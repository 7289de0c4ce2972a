package cutover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/grouprunner"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/console"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/network/address"
	"holdfast/internal/wire/predecessor"
)

// drbdTimeout limits the wait for a group's first comparison of its DRBD copies.
const drbdTimeout = time.Minute

// inPlace is the source that turns the old server's own directories into volumes.
type inPlace struct {
	run *Switch
	// comparison is nil if this machine is not in a cluster that the file fits.
	comparison *Comparison
	// clusterVersion is valid if comparison is not nil.
	clusterVersion uint32
	// plannedRecord is the switch from the kernel's server that the checks have found possible, or
	// nil.
	plannedRecord *record
}

// willStopKernel reports whether the checks have planned a switch from the kernel's server.
func (p *inPlace) willStopKernel() bool { return p.plannedRecord != nil }

// preview implements source.
func (p *inPlace) preview(ctx context.Context, earlier *record) (stage, error) {
	if err := p.check(ctx); err != nil {
		return stageNone, err
	}
	// As in resume, a complete switch of the same file stays the current one.
	if earlier.in(stageServed) && !p.isObsolete(earlier) {
		p.run.record = *earlier
	}
	return p.chooseStart(ctx), nil
}

// prepare implements source.
func (p *inPlace) prepare(ctx context.Context) (stage, error) {
	run := p.run
	if err := p.resume(ctx); err != nil {
		return stageNone, err
	}
	if err := p.check(ctx); err != nil {
		return stageNone, err
	}
	if slices.ContainsFunc(run.report.Findings, p.isBlocking) {
		return stageNone, ErrFindings
	}

	for _, finding := range run.report.Findings {
		if finding.ID != findingFiles && finding.Status != api.FindingSkipped {
			run.warnOf(finding)
		}
	}
	return p.chooseStart(ctx), nil
}

// isBlocking reports whether a finding keeps the switch from starting. Force overrides only the
// findings about the machines, not those about the cluster, the files or the mounts.
func (p *inPlace) isBlocking(finding api.Finding) bool {
	if finding.Status != api.FindingProblem && finding.Status != api.FindingPending {
		return false
	}
	binding := slices.Contains([]string{findingCluster, findingFiles, FindingMounts}, finding.ID)
	return binding || !p.run.options.Force
}

// chooseStart makes any planned record the current one, and returns the stage to start with.
func (p *inPlace) chooseStart(ctx context.Context) stage {
	run := p.run
	switch {
	case p.willStopKernel():
		run.record = *p.plannedRecord
		return stageHolding
	case run.record.in(stageHeld):
		return stageHeld
	case run.record.in(stageStopped) && p.oldServerHasReturned(ctx):
		return stageHeld // which stops it again
	}
	// Even after a complete switch, the file may have something to add.
	return stageStopped
}

// oldServerHasReturned reports whether a restart of the machine has undone any part of the stop.
func (p *inPlace) oldServerHasReturned(ctx context.Context) bool {
	run := p.run
	if run.env.Kernel.Running() {
		return true
	}
	for _, name := range run.record.volumeNames() {
		if run.existingSpec.Volume(name) != nil {
			return false // an address on this machine may be the volume's own
		}
	}

	obstacle, err := p.obstacle(ctx)
	return obstacle != "" || err != nil
}

// resume picks up an earlier switch, or discards it if the old server has its clients again.
func (p *inPlace) resume(ctx context.Context) error {
	run := p.run
	if !run.env.Journal.Exists() {
		return nil
	}
	if err := run.openJournal(ctx); err != nil {
		return err
	}

	earlier := &run.record
	gateOpen := earlier.usesGate() && !run.env.Gate.Closed()
	copyAfterStop := earlier.Copy && earlier.in(stageStopped)
	filesUntouched := earlier.in(stageHeld) || copyAfterStop

	switch {
	case earlier.in(stageUndoing):
		return errUndoUnfinished
	case earlier.unfinished() && !earlier.usesGate(): // only the administrator can lift its block
		return earlier.errOtherFile()
	case earlier.in(stageHolding):
		// Nothing has been recorded or stopped yet, so the switch can start over.
		return run.abandon(ctx)
	case filesUntouched && gateOpen && run.env.Kernel.Running():
		// The old server has its files and its clients again, as after a restart of the machine.
		return run.abandon(ctx)
	case earlier.in(stageServed) && p.isObsolete(earlier):
		run.record = record{}
	case p.isForOtherFile(earlier):
		return earlier.errOtherFile()
	case earlier.in(stageHeld, stageStopped) && gateOpen:
		return run.holdAfterRestart(ctx)
	}
	return nil
}

// isForOtherFile reports whether an earlier switch has a volume that this run's file lacks.
func (p *inPlace) isForOtherFile(earlier *record) bool {
	return slices.ContainsFunc(earlier.volumeNames(), func(name string) bool {
		return p.run.options.Spec.Volume(name) == nil
	})
}

// isObsolete reports whether the record of a complete switch is irrelevant to this run, because the
// kernel's server is running again, or because the record is for another configuration file.
func (p *inPlace) isObsolete(complete *record) bool {
	oldServerIsBack := complete.usesGate() && p.run.env.Kernel.Running()
	return oldServerIsBack || p.isForOtherFile(complete)
}

func (p *inPlace) describeCapture() string { return "Record the clients' opens and locks." }

// capture implements source. It stores the clients and their locks in the record. The loop copies
// each volume, but Old is a pointer, so the assignments reach the record.
func (p *inPlace) capture(context.Context) error {
	run := p.run
	for _, volume := range run.record.Volumes {
		volume.Old.Server.State = run.pause.holdings.State(volume.Old.Device)
		volume.Old.Server.Stopped = run.pause.began.UnixNano()
	}
	return nil
}

// awaitStopped implements source. failure, the error of the command that was to stop the old
// server, is returned only if a program or an address of that server remains. The command may have
// failed merely because it ran for the second time.
func (p *inPlace) awaitStopped(ctx context.Context, failure error) error {
	run := p.run
	ctx, cancel := context.WithTimeoutCause(ctx, stopTimeout, errors.New("give a command that ends this with --stop"))
	defer cancel()

	err := run.env.Console.Await(ctx, func(ctx context.Context) (string, bool, error) {
		obstacle, err := p.obstacle(ctx)
		if obstacle != "" {
			return obstacle, false, failure
		}
		return "", true, err
	})
	if err != nil {
		return err
	}

	if failure != nil {
		run.env.Console.Warn(failure.Error() + ", but the old server has stopped")
	}
	return nil
}

// obstacle describes what is left of the old server, or returns "".
func (p *inPlace) obstacle(ctx context.Context) (string, error) {
	run := p.run
	// The list ends with the NFS servers, so those are named before any cluster manager.
	for _, program := range slices.Backward(run.env.Machine.Predecessors(ctx, run.options.Spec)) {
		if program.Found == grouprunner.FoundRunning {
			return program.Name + " is still running", nil
		}
	}

	own, err := run.env.Machine.Addrs(ctx)
	if err != nil {
		return "", err
	}
	for _, volume := range run.record.Volumes {
		for _, mount := range volume.Spec.FloatingMounts() {
			if address.Has(own, mount.Prefix.Addr()) {
				return "this machine still has the address " + mount.Prefix.String(), nil
			}
		}
	}
	return "", nil
}

func (p *inPlace) describeHandOver() string {
	parts := []string{"Apply the file"}
	for _, group := range p.run.options.Spec.Groups {
		if !group.Stopped && !group.Unmanaged {
			parts = append(parts, "start group "+group.Name)
		}
	}
	for _, name := range p.run.report.ToAdopt {
		parts = append(parts, "turn "+p.run.options.Spec.Volume(name).Adopt+" into volume "+name)
	}
	return strings.Join(parts, ", then ") + "."
}

// handOver implements source.
func (p *inPlace) handOver(ctx context.Context) error {
	run := p.run
	if err := p.startGroups(ctx); err != nil {
		return err
	}

	// The journal says that files may move only once the groups run. Until then an undo has no
	// files to put back, and so works even if a group cannot start.
	if run.record.in(stageStopped) {
		run.record.Adopting = true
		if err := run.writeStage(ctx, stageStopped); err != nil {
			return err
		}
	}

	for _, volume := range run.options.Spec.Volumes {
		if volume.Adopt == "" {
			continue
		}
		if err := p.adopt(ctx, &volume); err != nil {
			return fmt.Errorf("volume %s: %w", volume.Name, err)
		}
	}
	return nil
}

// startGroups applies everything but the adoptions, and waits until the groups are running.
func (p *inPlace) startGroups(ctx context.Context) error {
	env := &p.run.env
	spec := p.run.options.Spec.Clone()
	spec.Volumes = slices.DeleteFunc(spec.Volumes, func(v config.VolumeSpec) bool {
		return slices.Contains(p.comparison.Adopted, v.Name)
	})

	// The machines have just been checked, and the checks refuse changes to what is in use.
	request := api.ApplyRequest{Base: p.comparison.Revision, Spec: *spec, Force: true, Confirm: true}
	change, err := console.Change(ctx, env.Console, func(ctx context.Context) (api.Change, error) {
		return env.Cluster.Apply(ctx, request)
	})
	if err != nil {
		return err
	}

	for _, group := range spec.Groups {
		if group.Stopped || group.Unmanaged {
			continue
		}
		status, err := env.group(ctx, group.Name, api.GroupOptions{Wait: api.GroupRunning})
		if err != nil {
			return err
		}
		env.Console.Say("group " + group.Name + " is running on node " + status.Node)
	}

	for _, name := range change.NewAddresses {
		if err := env.awaitServed(ctx, name, "volume "+name+" is configured"); err != nil {
			return err
		}
	}
	return nil
}

// adopt turns a directory into its volume, or finishes an earlier attempt.
func (p *inPlace) adopt(ctx context.Context, volume *config.VolumeSpec) error {
	run := p.run
	exists := run.existingSpec.Volume(volume.Name) != nil
	if volume.Group != "" {
		if err := p.needGroupHere(ctx, volume.Group, exists); err != nil {
			return err
		}
	}

	old := run.record.identity(volume.Name)
	mayBeWithdrawn := exists && old != nil && run.record.in(stageStopped)
	if mayBeWithdrawn {
		if err := p.reinstate(ctx, volume.Name, old); err != nil {
			return err
		}
	}

	dir, err := run.env.Storage.Lock(ctx, volume, old)
	if exists && errors.Is(err, os.ErrNotExist) {
		// Its directory has been removed, or is on another machine.
		return run.env.awaitServed(ctx, volume.Name, "the volume exists")
	}
	if err != nil {
		return err
	}
	defer dir.Unlock()

	if _, err := dir.Settle(ctx); err != nil {
		return err
	}
	// The checks may have run before the file system was mounted.
	if err := dir.Fits(exists, run.options.Force); err != nil {
		return err
	}
	if exists {
		return run.env.awaitServed(ctx, volume.Name, "the volume exists")
	}

	if old != nil {
		run.env.Console.Step("adopting the files in " + volume.Adopt)
	}
	result, err := dir.Adopt(ctx, run.options.Lossy, run.options.Force)
	if result != nil {
		p.reportAdoption(volume.Name, result)
	}
	return err
}

// reinstate makes a volume serve again if an undo has withdrawn it; see turnForward.
func (p *inPlace) reinstate(ctx context.Context, volume string, old *knfsd.Identity) error {
	env := &p.run.env

	// Unlike a request to the volume, the status does not wait for an adoption that is unfinished.
	status, err := env.Cluster.BriefStatus(ctx, false /* local */)
	if err != nil {
		return err
	}
	now := status.Volume(volume)
	withdrawn := now != nil && now.Predecessor != nil && now.Predecessor.Stage == predecessor.Withdrawn
	if !withdrawn {
		return nil
	}

	_, err = console.Ask(ctx, env.Console, func(ctx context.Context) (api.PredecessorStatus, error) {
		return env.Cluster.SetPredecessor(ctx, volume, old.Server.State)
	})
	return err
}

func (p *inPlace) reportAdoption(volume string, result *adopt.Result) {
	run := p.run
	run.report.Adopted = append(run.report.Adopted, volume)
	if run.record.identity(volume) == nil {
		// The volume has no handles of the old server, so no mount is kept.
		run.report.Files[volume] = &result.Survey
		run.env.Console.ShowAdoption(result)
		run.env.Console.Say("clients that have the old server mounted must mount again")
		return
	}

	// The files were counted before the pause, perhaps by an earlier run.
	if survey := run.report.Files[volume]; survey != nil {
		result.Survey = *survey
		run.env.Console.ShowAdoption(result)
	}
}

// needGroupHere moves a failover group to this node, where its files are to be adopted. If the
// volume exists already, the group is not moved, and it is an error if it runs elsewhere.
func (p *inPlace) needGroupHere(ctx context.Context, group string, volumeExists bool) error {
	run := p.run
	if !volumeExists {
		p.awaitDRBD(ctx, group)
	}

	status, err := console.Ask(ctx, run.env.Console, func(ctx context.Context) (api.GroupStatus, error) {
		if volumeExists {
			return run.env.Cluster.Group(ctx, group, api.GroupOptions{})
		}
		return run.env.Cluster.MoveGroup(ctx, group, api.MoveRequest{To: run.report.Node})
	})
	if err != nil {
		return fmt.Errorf("run group %s on this node: %w", group, err)
	}
	if status.Node != run.report.Node {
		return fmt.Errorf("it exists already, but only node %s can tell whether its adoption was finished: "+
			"run this command there", status.Node)
	}
	return nil
}

// awaitDRBD waits until a group can move to this node. If the group first started on another node,
// this node's DRBD copy counts as outdated until that node's next check. Errors are left to the
// move, which explains them.
func (p *inPlace) awaitDRBD(ctx context.Context, group string) {
	run := p.run
	ctx, cancel := context.WithTimeout(ctx, drbdTimeout)
	defer cancel()

	_ = run.env.Console.Await(ctx, func(ctx context.Context) (string, bool, error) {
		status, err := run.env.Cluster.Group(ctx, group, api.GroupOptions{})
		eligible := status.Node == run.report.Node || slices.Contains(status.EligibleNodes, run.report.Node)
		return "waiting until the DRBD copies have been compared", len(status.DRBD) == 0 || eligible, err
	})
}
