package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/console"
	"holdfast/internal/wire/predecessor"
)

const (
	// maxCatchUps limits the passes before the pause. They end once one reads less than
	// smallPassBytes.
	maxCatchUps    = 3
	smallPassBytes = 256 << 20
)

// purpose is why a pass is made, in the words of the progress line.
type purpose string

const (
	copying   purpose = "copying"
	verifying purpose = "verifying"
)

// copies is the source for volumes that are copies of the old server's exports. That server keeps
// answering the nodes until the last pass has been verified. A volume is parked until then: it is
// served, but not at the clients' address.
type copies struct{ run *Switch }

// prepare implements source.
func (c *copies) prepare(ctx context.Context) (stage, error) {
	run := c.run
	planned, err := c.checkSpec(ctx)
	if err != nil {
		return stageNone, err
	}
	if err := run.openJournal(ctx); err != nil {
		return stageNone, fmt.Errorf("open the record of the switch in the data directory: %w", err)
	}

	if run.record.in(stageUndoing) {
		return stageNone, errUndoUnfinished
	}
	if run.record.unfinished() {
		return c.resume(ctx, planned)
	}

	if c.allHaveAddresses(planned) {
		// The switch is complete. Its gate is kept for checkDisabled.
		planned.Gate = run.record.Gate
		run.record = *planned
		return stageServed, nil // only the report is left
	}
	run.record = *planned
	return stageHolding, c.prepareNew(ctx)
}

// resume returns the stage at which the unfinished switch in the journal continues. It fails unless
// that switch copies the same volumes as planned, which describes this run's file.
func (c *copies) resume(ctx context.Context, planned *record) (stage, error) {
	run := c.run
	sameFile := run.record.Copy && slices.Equal(run.record.volumeNames(), planned.volumeNames())
	switch {
	case !sameFile:
		return stageNone, run.record.errOtherFile()
	case run.record.in(stageHolding):
		// Nothing has been verified yet, so the steps simply start over.
		return stageHolding, nil
	}

	for _, name := range run.record.volumeNames() {
		if !c.isParked(name) {
			return c.recheckRest(ctx)
		}
	}
	err := c.recheck(ctx)
	return run.record.Stage, err
}

func (c *copies) allHaveAddresses(planned *record) bool {
	for _, name := range planned.volumeNames() {
		if c.run.existingSpec.Volume(name) == nil || c.isParked(name) {
			return false
		}
	}
	return true
}

// isParked reports whether a volume existed before this run, but without the clients' address.
func (c *copies) isParked(name string) bool {
	volume := c.run.existingSpec.Volume(name)
	return volume != nil && volume.Parked()
}

// prepareNew brings the copies up to date, so that the pause is short, and makes the checks.
func (c *copies) prepareNew(ctx context.Context) error {
	run := c.run
	for i := range run.record.Volumes {
		if err := c.catchUp(ctx, &run.record.Volumes[i]); err != nil {
			return err
		}
	}

	c.check(ctx)
	run.warnOf(run.report.Findings...)
	for _, finding := range run.report.Findings {
		if finding.Status == api.FindingProblem {
			return AttentionError("the clients were not disturbed: first resolve the problems")
		}
	}

	canHold := run.record.usesGate() || run.options.Block != ""
	canRunUnattended := canHold && run.options.Stop != ""
	if run.options.Yes && !canRunUnattended {
		return console.Usagef("--yes needs --stop, and on another machine than the old server --block; " +
			"without --yes, you are told when to do these by hand")
	}
	return nil
}

// catchUp makes passes until one has little to read, so that the last pass will be short too.
func (c *copies) catchUp(ctx context.Context, volume *volumeRecord) error {
	run := c.run
	if err := run.env.parkForCopy(ctx, run.options.Spec, &volume.Spec); err != nil {
		return err
	}

	run.env.Console.Step("bringing volume " + volume.Spec.Name + " up to date")
	for range maxCatchUps {
		result, err := c.pass(ctx, volume, copying)
		if err != nil {
			return err
		}
		if result.ReadBytes < smallPassBytes {
			break
		}
	}
	return nil
}

// pass makes a pass for a volume. It fails if something is lost that has not been accepted. Force
// accepts unread files, but only those that were known before the clients were held back.
func (c *copies) pass(ctx context.Context, volume *volumeRecord, doing purpose) (*api.CopyResult, error) {
	run := c.run

	// A second attempt at a verification would not count the changes that the first has copied.
	// And a gate lets only the former leader through, so the clients would wait in vain.
	makePass := run.env.pass
	if doing == verifying || run.record.usesGate() {
		makePass = run.env.passOnce
	}

	result, err := makePass(ctx, &volume.Spec, string(doing), api.CopyRequest{Strict: true})
	if err != nil {
		return nil, err
	}
	run.report.Copies[volume.Spec.Name] = result
	if !run.record.in(stageHolding) {
		// The clients are not held yet. The passes during the pause are compared with this count.
		volume.Unread = result.Unread()
	}

	var refusal AttentionError
	switch {
	case result.Unread() > volume.Unread:
		refusal = "files have become unreadable since the clients were held back: the nodes must keep their access"
	case result.Unread() > 0 && !run.options.Force:
		refusal = "the data of some files would be lost: remove the causes, or accept that with --force and --lossy"
	case len(result.Problems) > 0 && !run.options.Lossy:
		refusal = "not everything can be carried over: remove the causes, or accept them with --lossy"
	default:
		return result, nil
	}
	run.env.Console.ShowProblems(result)
	return nil, refusal
}

// recheck resumes a switch whose copies were verified by an earlier run. If the old server still
// answers, it may have had clients since, so the journal goes back to before the last pass.
func (c *copies) recheck(ctx context.Context) error {
	run := c.run
	if run.record.in(stageStopped) {
		// A volume whose grace period has begun accepts no pass.
		if err := run.env.withdraw(ctx, run.record.Volumes); err != nil {
			return err
		}
		if err := run.writeStage(ctx, stageHeld); err != nil {
			return err
		}
	}

	// If the gate is open and the kernel's server is ready, clients can reach that server even if
	// the nodes cannot.
	gateOpen := run.record.usesGate() && !run.env.Gate.Closed()
	if gateOpen && run.kernelIsReady(ctx, &run.record) {
		return run.writeStage(ctx, stageHolding)
	}

	for _, volume := range run.record.Volumes {
		_, err := run.env.pass(ctx, &volume.Spec, "asking the old server", api.CopyRequest{DryRun: true, Strict: true})
		if err == nil {
			return run.writeStage(ctx, stageHolding)
		}
		// A server that has been stopped is unreachable, or no longer offers its exports.
		status := api.HTTPStatus(err)
		looksStopped := status == http.StatusBadGateway || status == http.StatusConflict
		if !looksStopped {
			return err
		}

		age := time.Since(time.Unix(0, volume.State.Stopped))
		if !c.trustsVerification() {
			return fmt.Errorf("the copy was verified %v ago, and the old server cannot be asked again (%v). "+
				"If no client has used it since, add --force. Otherwise start it, so that its changes are copied",
				age.Round(time.Second), err)
		}
	}
	return nil
}

// recheckRest resumes a switch in which a volume has its clients already, and returns the stage to
// start with. The old server must stay away from that volume's address, so no pass can verify the
// other copies again.
func (c *copies) recheckRest(ctx context.Context) (stage, error) {
	run := c.run
	for _, volume := range run.record.Volumes {
		name := volume.Spec.Name
		age := time.Since(time.Unix(0, volume.State.Stopped))
		if c.isParked(name) && !c.trustsVerification() {
			return stageNone, fmt.Errorf("volume %s was verified %v ago, and the old server may have run since. "+
				"To continue, make sure that it has stopped, and add --force. If clients have written to "+
				"it, the volume lacks those writes: copy them through a mount afterward, "+
				"or try `holdfast switch undo` first", name, age.Round(time.Second))
		}
	}

	returned, err := c.oldServerHasReturned(ctx)
	if err != nil || !returned {
		return run.record.Stage, err
	}

	// On another machine, the stop command may reach the old server by an address or a name that
	// now leads to a volume's leader.
	if !run.record.usesGate() {
		return stageNone, errors.New("a volume cannot get its address, so the old server seems to be back. " +
			"The command that stops it could reach a Holdfast node by now, so stop that server yourself, " +
			"and run this command again")
	}
	return stageHeld, run.holdAfterRestart(ctx)
}

// oldServerHasReturned reports whether the old server is seen to run, or to have an address that a
// volume is waiting for.
func (c *copies) oldServerHasReturned(ctx context.Context) (bool, error) {
	run := c.run
	if run.record.usesGate() && run.env.Kernel.Running() {
		return true, nil
	}

	for _, volume := range run.record.Volumes {
		if !c.isParked(volume.Spec.Name) {
			continue
		}
		obstacle, err := console.Ask(ctx, run.env.Console, func(ctx context.Context) (string, error) {
			return c.addressObstacle(ctx, &volume)
		})
		if obstacle != "" || err != nil {
			return obstacle != "", err
		}
	}
	return false, nil
}

// trustsVerification reports whether a copy counts as complete without another pass.
func (c *copies) trustsVerification() bool {
	// However briefly the clients have got through, the old server may have acknowledged a write.
	// The administrator's own block cannot be seen from here.
	run := c.run
	return run.options.Force || (run.record.usesGate() && run.env.Gate.Closed())
}

func (c *copies) describeCapture() string {
	return "Make the last pass, and another that must find no change."
}

// capture implements source. The volumes are verified only after all have had their last pass.
func (c *copies) capture(ctx context.Context) error {
	run := c.run
	for i := range run.record.Volumes {
		volume := &run.record.Volumes[i]
		run.env.Console.Step("making the last pass for volume " + volume.Spec.Name)
		result, err := c.pass(ctx, volume, copying)
		if err != nil {
			return err
		}
		run.env.Console.Step(fmt.Sprintf("%d of %s had changed", result.Changed, count(result.Files, "file", "files")))
	}

	for i := range run.record.Volumes {
		if err := c.verify(ctx, &run.record.Volumes[i]); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// verify shows that nothing writes to the old server any more, and records what its clients hold.
func (c *copies) verify(ctx context.Context, volume *volumeRecord) error {
	run := c.run
	run.env.Console.Step("verifying volume " + volume.Spec.Name)
	result, err := c.pass(ctx, volume, verifying)
	if err != nil {
		return err
	}
	if changed := result.Changed + result.Changing; changed > 0 {
		return fmt.Errorf("the old server is still in use: %s changed after the last pass, such as %s. "+
			"Stop the programs on that machine too",
			count(changed, "file has", "files have"), api.Printable(result.Example))
	}

	var state predecessor.State
	if run.pause.holdings != nil {
		state, err = run.pause.holdings.StateOf(volume.Spec.StoredPaths())
		if err != nil {
			return err
		}
	} else {
		// The locks of another machine's server cannot be read, so its clients get a whole lease
		// period to reclaim them.
		state.LeaseSeconds = uint32(min(result.Lease, time.Hour) / time.Second)
		state.GraceSeconds = state.LeaseSeconds
		state.Clients = listedClients(run.pause.blockOutput, &volume.Spec, result)
	}
	state.Stopped = run.pause.began.UnixNano()
	volume.State = &state
	return nil
}

// listedClients returns the machines that a server on another machine has named, and those whose
// connections are in the output of Options.Block. The server's own list is pass.Mounts.
func listedClients(output string, volume *config.VolumeSpec, pass *api.CopyResult) []predecessor.Client {
	var clients []predecessor.Client
	add := func(addr netip.Addr, ports ...uint16) {
		// The node that has made the pass and the server itself are not clients.
		if addr == pass.Source || addr.IsUnspecified() || takesAddress(volume, addr) {
			return
		}
		i := slices.IndexFunc(clients, func(c predecessor.Client) bool { return c.Addr == addr })
		if i >= 0 {
			clients[i].Ports = append(clients[i].Ports, ports...)
		} else if len(clients) < predecessor.MaxClients {
			clients = append(clients, predecessor.Client{Addr: addr, Ports: ports})
		}
	}

	for word := range strings.FieldsSeq(output) {
		// An address with the NFS port is the server's end of a connection.
		if at, err := netip.ParseAddrPort(word); err == nil && at.Port() != config.DefaultNFSPort {
			add(at.Addr().Unmap(), at.Port())
		}
	}
	for _, addr := range pass.Mounts {
		add(addr)
	}
	return clients
}

// awaitStopped implements source. failure is the error of the command that was to stop the old
// server, and is ignored only with Options.Force.
func (c *copies) awaitStopped(ctx context.Context, failure error) error {
	if failure != nil && !c.run.options.Force {
		return fmt.Errorf("%w. If the old server has stopped nevertheless, add --force", failure)
	}
	if failure != nil {
		c.run.env.Console.Warn(failure.Error() + ": make sure that the old server has stopped")
	}
	return c.awaitAddresses(ctx)
}

// awaitAddresses waits until no other machine has the volumes' addresses.
func (c *copies) awaitAddresses(ctx context.Context) error {
	run := c.run
	ctx, cancel := context.WithTimeoutCause(ctx, stopTimeout, errors.New("the volume cannot get its address"))
	defer cancel()

	for _, volume := range run.record.Volumes {
		err := run.env.Console.Await(ctx, func(ctx context.Context) (string, bool, error) {
			obstacle, err := c.addressObstacle(ctx, &volume)
			return obstacle, obstacle == "", err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// addressObstacle describes what keeps a volume from getting its address, or returns "".
func (c *copies) addressObstacle(ctx context.Context, volume *volumeRecord) (string, error) {
	// The cluster refuses even a dry run with a conflict while the address is in use.
	request := api.VolumeRequest{Spec: volume.unparked(), DryRun: true}
	_, err := c.run.env.Cluster.UpdateVolume(ctx, volume.Spec.Name, request)
	if api.HTTPStatus(err) == http.StatusConflict {
		return cmp.Or(cause.Of(err).Fields.Obstacle, err.Error()), nil
	}
	return "", err
}

// unparked returns the settings of a volume that has taken over.
func (v *volumeRecord) unparked() config.VolumeSpec {
	spec := v.Spec.Clone()
	spec.CopyFrom = ""
	return spec
}

func (c *copies) describeHandOver() string {
	var parts []string
	for _, volume := range c.run.record.Volumes {
		parts = append(parts, fmt.Sprintf("volume %s at %s", volume.Spec.Name, volume.Spec.MountAddr()))
	}
	return "Serve " + api.List(parts) + "."
}

// handOver implements source.
func (c *copies) handOver(ctx context.Context) error {
	run := c.run
	for _, volume := range run.record.Volumes {
		name := volume.Spec.Name
		run.env.Console.Step("giving volume " + name + " its address")
		_, err := console.Change(ctx, run.env.Console, func(ctx context.Context) (api.Change, error) {
			// The grace period must be in effect before the first client arrives.
			if _, err := run.env.Cluster.SetPredecessor(ctx, name, *volume.State); err != nil {
				return api.Change{}, err
			}
			// Force skips the check of the address, which awaitAddresses has made already.
			return run.env.Cluster.UpdateVolume(ctx, name, api.VolumeRequest{Spec: volume.unparked(), Force: true})
		})
		if err != nil {
			return err
		}

		if err := run.env.awaitServed(ctx, name, "volume "+name+" has its address"); err != nil {
			return err
		}
	}
	return nil
}

// checkUndo implements source. If it is too late to undo one volume (see isFinal), that is reported
// rather than any NFSv3 locks, because releasing those would not help.
func (c *copies) checkUndo(ctx context.Context) error {
	run := c.run
	var refusal error
	for _, name := range run.record.volumeNames() {
		status, err := run.env.predecessor(ctx, name)
		if err != nil {
			return err
		}

		if isFinal(&status) {
			refusal = errFinal(name, &status)
		} else if refusal == nil && status.Stage != predecessor.Withdrawn {
			refusal = run.refuseV3Locks(ctx, name)
		}
	}

	// An undo that has begun and cannot finish must not leave the clients waiting.
	if refusal != nil && run.record.in(stageUndoing) {
		return errors.Join(refusal, run.giveUpUndo(ctx))
	}
	return refusal
}

// withdraw implements source.
func (c *copies) withdraw(ctx context.Context) error {
	run := c.run
	if err := run.writeStage(ctx, stageUndoing); err != nil {
		return err
	}
	err := run.env.withdraw(ctx, run.record.Volumes)
	if err == nil {
		return nil
	}

	// No gate is in front of the volumes, so a client may have written since the first check.
	if refusal := c.checkUndo(ctx); refusal != nil {
		return refusal
	}
	return err
}

// takeBack parks the volumes, and so keeps the copies for the next attempt.
func (c *copies) takeBack(ctx context.Context) error {
	run := c.run
	for _, volume := range run.record.Volumes {
		name := volume.Spec.Name
		run.env.Console.Step("taking its address from volume " + name)
		current, err := run.env.config(ctx)
		if err != nil {
			return err
		}
		existing := current.Spec.Volume(name)
		if existing == nil {
			return cause.Missing("volume", name, "volume %s has been deleted", name)
		}

		spec := existing.Clone() // with any changes since the switch
		spec.CopyFrom = volume.Spec.CopyFrom
		if err := run.env.park(ctx, &current, &spec); err != nil {
			return err
		}
	}
	return nil
}
