package cutover

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/wire/predecessor"
)

// observeTimeout limits each question of Observe, which also runs after Ctrl-C.
const observeTimeout = 5 * time.Second

// Outcome says where a command has left the clients.
type Outcome struct {
	Hold    Hold
	Volumes []Service
	// Groups says where each failover group is, if the switch has no volumes.
	Groups []string
	Next   Advice
	// Commands belong to Next.
	Commands []string
}

// Hold says whether the clients are held back.
type Hold string

// The kinds of Hold.
const (
	NotHeld    Hold = "The switch is not holding any clients back."
	Held       Hold = "CLIENTS ARE WAITING, because this machine drops their packets."
	HeldPassed Hold = "This machine still drops NFS packets, but the clients' address has moved to the cluster."
	MaybeHeld  Hold = "CLIENTS MAY BE WAITING: it is unknown whether your block is in effect. " +
		"Check the packet filter in front of the old server."
	NotHeldHere    Hold = "This machine is not holding any clients back. The cluster could not be asked about others."
	HeldElsewhere  Hold = "CLIENTS MAY BE WAITING: the cluster knows of an unfinished switch whose record is not here."
	BlockMayRemain Hold = "The switch has ended, but it is unknown whether your block has been lifted. " +
		"Check the packet filter in front of the old server."
	HoldUnknown Hold = "It is unknown whether clients are held back, because the record of the switch cannot be " +
		"read. Check with `holdfast status`, and as root with `ip xfrm policy`."
)

// Service says which server has the clients of a volume.
type Service struct {
	Volume string
	Server Server
	// final means that the volume has writes, or has retired the old handles.
	final bool
}

// Server is the server that answers some clients.
type Server string

// The kinds of Server.
const (
	ByHoldfast Server = "Holdfast serves the clients."
	ByOld      Server = "The old server serves the clients."
	ByNone     Server = "No server answers the clients."
	ByOldIfAny Server = "Holdfast does not serve the clients, and it is unknown whether the old server does. " +
		"Check with `stat -f` on a client's mount."
	ByUnknown Server = "It is unknown which server has the clients. " +
		"Check with `holdfast status`, and with `stat -f` on a client's mount."
)

// Advice says what to do next.
type Advice string

// keepUsing begins the advice for a switch that is final.
const keepUsing = "Keep using Holdfast; it is too late for an undo. When all clients have mounted again, " +
	"run `holdfast switch retire VOLUME`, unless that is done. "

// The kinds of Advice.
const (
	NextSwitch       Advice = "To switch, fix the cause of any error above, and run `holdfast switch -f FILE`."
	NextResumeOrUndo Advice = "On this machine, run `holdfast switch -f FILE` again to continue, " +
		"or `holdfast switch undo` to give the clients back to the old server."
	NextResume Advice = "On this machine, run `holdfast switch -f FILE` again to finish the switch."
	NextUndo   Advice = "On this machine, run `holdfast switch undo` again to finish the undo."
	NextRetire Advice = "When all clients have mounted again, run `holdfast switch retire VOLUME`. " +
		"Until a client writes, `holdfast switch undo` returns to the old server."
	NextKeepOrRelease Advice = keepUsing + "To return to the old server " +
		"anyway, unmount the clients, and use `holdfast volume release`."
	NextKeepOrCopyBack Advice = keepUsing + "To return to the old server " +
		"anyway, unmount the clients, and copy the files back from a mount of the volume " +
		`(see "Go back after a write" in the manual).`
	NextStatus         Advice = "See `holdfast status` for the volumes and failover groups, and their addresses."
	NextResumeOrRemove Advice = "The switch is not complete. Run this command again to continue. " +
		"To return to the old server instead, first run those of these commands that apply:"
	NextWait       Advice = "Wait for the other `holdfast switch` on this machine to finish."
	NextElsewhere  Advice = "Finish or undo that switch on the machine that `holdfast status` names, with its --data."
	NextAsRoot     Advice = "Run this command as root, which can read the record of any switch."
	NextFindRecord Advice = "Run this command as root, with --data as the switch had it. If its record is lost, " +
		"start a server, and let any waiting clients through with " + openGateByHand + "."
)

// String returns the outcome as lines for the administrator.
func (o Outcome) String() string {
	lines := []string{string(o.Hold)}
	for _, service := range o.Volumes {
		lines = append(lines, "Volume "+service.Volume+": "+string(service.Server))
	}
	lines = append(lines, o.Groups...)
	if len(o.Volumes) == 0 && len(o.Groups) == 0 {
		lines = append(lines, string(ByUnknown))
	}

	lines = append(lines, "Next: "+string(o.Next))
	for _, command := range o.Commands {
		lines = append(lines, "  "+command)
	}
	return strings.Join(lines, "\n") + "\n"
}

// Observe looks at the stored journal, the gate, the old server and the cluster. It does not go by
// what this run has tried, because an effect that failed may have happened all the same. It changes
// nothing, and also works after ctx has ended.
func (s *Switch) Observe(ctx context.Context) Outcome {
	ctx = context.WithoutCancel(ctx)
	seen := &observation{run: s, gateClosed: s.env.Gate.Closed()}
	if err := s.env.Journal.Peek(&seen.storedRecord); err != nil {
		seen.journalUnreadable = true
		seen.needsRoot = errors.Is(err, fs.ErrPermission)
	}
	seen.chooseSubject()
	seen.askCluster(ctx)
	for _, volume := range seen.subject.Volumes {
		seen.services = append(seen.services, seen.service(ctx, &volume.Spec))
	}

	outcome := Outcome{Hold: seen.hold(), Volumes: seen.services, Next: seen.advice()}
	if len(outcome.Volumes) == 0 {
		outcome.Groups = seen.groups()
	}
	if outcome.Next == NextResumeOrRemove {
		outcome.Commands = removalCommands(s.options.Spec)
	}
	return outcome
}

// observation is what Observe has seen.
type observation struct {
	run               *Switch
	storedRecord      record
	journalUnreadable bool
	needsRoot         bool
	gateClosed        bool
	// subject is the switch that the outcome is about. Only a stored one has a stage.
	subject record
	// spec is nil if the cluster has not answered.
	spec      *config.Spec
	status    api.Status
	hasStatus bool
	services  []Service
}

// chooseSubject picks the switch that the outcome is about. That is the stored one if it is
// unfinished, or complete and not superseded by another file. Otherwise it is the switch of this
// run's file or, without a file, the one that this run has undone.
func (o *observation) chooseSubject() {
	file := o.run.options.Spec
	noFile := len(file.Volumes) == 0 && len(file.Groups) == 0
	fromFile := record{Copy: len(VolumesToCopy(file)) > 0}
	for _, volume := range file.Volumes {
		if volume.Adopt != "" || volume.CopyFrom != "" {
			fromFile.Volumes = append(fromFile.Volumes, volumeRecord{Spec: volume})
		}
	}
	sameFile := slices.Equal(fromFile.volumeNames(), o.storedRecord.volumeNames())
	superseded := !noFile && !sameFile
	alreadyServed := o.storedRecord.in(stageServed) && !superseded

	switch {
	case o.storedRecord.unfinished() || alreadyServed:
		o.subject = o.storedRecord
	case noFile:
		o.subject = o.run.endedRecord
		o.subject.Stage = stageNone
	default:
		o.subject = fromFile
	}
}

// askCluster fetches the configuration and the status, as far as the cluster answers.
func (o *observation) askCluster(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()

	current, err := o.run.env.Cluster.Config(ctx)
	if err != nil {
		return
	}
	o.spec = &current.Spec

	o.status, err = o.run.env.Cluster.BriefStatus(ctx, false /* local */)
	o.hasStatus = err == nil
}

// groups returns a line for each group of the file, if the cluster has answered.
func (o *observation) groups() []string {
	if !o.hasStatus {
		return nil
	}

	var lines []string
	for _, group := range o.run.options.Spec.Groups {
		where := "Holdfast does not run it."
		if status := o.status.GroupNamed(group.Name); status != nil && status.Node != "" {
			where = "Holdfast has placed it on node " + status.Node + "."
		}
		lines = append(lines, "Group "+group.Name+": "+where)
	}
	return lines
}

// heldElsewhere reports whether a switch with another journal may be holding the subject's clients.
// Without a subject, any clients count.
func (o *observation) heldElsewhere() bool {
	if o.storedRecord.unfinished() {
		return false
	}

	names := o.subject.volumeNames()
	concernsSubject := func(volume string) bool { return len(names) == 0 || slices.Contains(names, volume) }
	for _, hold := range o.status.Holds {
		// About this run's own hold, the journal knows better.
		isOwn := o.run.journal.isOpen && hold.Machine == machineName()
		if !isOwn && slices.ContainsFunc(hold.Volumes, concernsSubject) {
			return true
		}
	}
	return false
}

// blockMayRemain reports whether this run has left it to the administrator to lift a block.
func (o *observation) blockMayRemain() bool {
	return o.run.endedRecord.keepsMounts() && !o.run.endedRecord.usesGate()
}

// service finds out which server answers the clients of a volume.
func (o *observation) service(ctx context.Context, volume *config.VolumeSpec) Service {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()

	if o.spec != nil {
		if existing := o.spec.Volume(volume.Name); existing != nil && !existing.Parked() {
			return o.askVolume(ctx, existing)
		}
		return Service{Volume: volume.Name, Server: o.askOldServer(ctx, volume)}
	}

	// Without the cluster, only the journal or the kernel can rule out that the volume serves.
	server := o.askOldServer(ctx, volume)
	kernelServes := server == ByOld && o.isLocal()
	beforeHandOver := o.subject.in(stageHolding, stageHeld)
	if kernelServes || beforeHandOver {
		return Service{Volume: volume.Name, Server: server}
	}
	return Service{Volume: volume.Name, Server: ByUnknown}
}

// askVolume examines a volume that has the clients' address.
func (o *observation) askVolume(ctx context.Context, volume *config.VolumeSpec) Service {
	name := volume.Name
	service := Service{Volume: name, Server: ByUnknown}
	switched, err := o.run.env.Cluster.Predecessor(ctx, name)
	if err != nil && api.HTTPStatus(err) != http.StatusNotFound { // not every volume has one
		return service
	}
	service.final = isFinal(&switched)

	status := o.status.Volume(name)
	if status == nil {
		return service
	}

	obstacle, _ := status.Unreachable(volume)
	// The gate drops packets by port, so it also blocks a volume that this machine serves.
	behindGate := o.gateClosed && o.run.env.Remote == "" && status.Leader == o.status.Node
	switch {
	case switched.Stage == predecessor.Withdrawn || behindGate:
		service.Server = ByNone
	case status.Serving && obstacle == "":
		service.Server = ByHoldfast
	}
	return service
}

// isLocal reports whether the old server is known to be on this machine.
func (o *observation) isLocal() bool { return o.subject.usesGate() || !o.subject.Copy }

// askOldServer examines the old server of a volume that does not have the clients' address.
func (o *observation) askOldServer(ctx context.Context, volume *config.VolumeSpec) Server {
	env := &o.run.env
	if !o.isLocal() {
		// A block lets the nodes through, so an answer proves nothing while there may be one.
		mayBeBlocked := o.storedRecord.unfinished() || o.hold() != NotHeld
		if !mayBeBlocked && env.Machine.Reaches(ctx, net.JoinHostPort(splitServer(volume.CopyFrom))) {
			return ByOld
		}
		return ByOldIfAny
	}

	exported := o.subject.Copy || len(knfsd.Overlapping(env.Kernel.Exports(), volume.Adopt)) > 0
	switch {
	case o.gateClosed:
		return ByNone
	case exported && !o.journalUnreadable && o.run.kernelIsReady(ctx, &o.subject):
		return ByOld
	}
	return ByOldIfAny // it may be another program, or run on another machine
}

func (o *observation) allServedBy(server Server) bool {
	return len(o.services) > 0 && !slices.ContainsFunc(o.services, func(s Service) bool { return s.Server != server })
}

// hold tells whether clients are held back. Only the gate can be seen. The administrator's own
// block, which a record without a gate relies on, can only be suspected. The first case that
// applies wins: what is seen comes before what is suspected, and NotHeld requires that no doubt is
// left.
func (o *observation) hold() Hold {
	switch {
	case o.gateClosed && o.allServedBy(ByHoldfast):
		return HeldPassed
	case o.gateClosed:
		return Held
	case o.journalUnreadable:
		return HoldUnknown
	case o.storedRecord.unfinished() && !o.storedRecord.usesGate():
		return MaybeHeld
	case o.heldElsewhere():
		return HeldElsewhere
	case o.blockMayRemain():
		return BlockMayRemain
	case !o.hasStatus && o.subject.in(stageNone):
		return NotHeldHere
	}
	return NotHeld
}

// advice chooses what the administrator should do next. The first case that applies wins. Obstacles
// to using the journal come first, then an unfinished switch or undo, whose clients may be waiting,
// then a complete switch, and last a switch that has no record.
func (o *observation) advice() Advice {
	final := slices.ContainsFunc(o.services, func(s Service) bool { return s.final })
	gateLacksRecord := o.gateClosed && !o.storedRecord.unfinished()
	switch {
	case o.run.journal.lockedByOther:
		return NextWait
	case o.needsRoot:
		return NextAsRoot
	case o.journalUnreadable || gateLacksRecord:
		return NextFindRecord
	case o.heldElsewhere():
		return NextElsewhere
	case o.storedRecord.in(stageUndoing):
		return NextUndo
	case o.storedRecord.unfinished() && final:
		return NextResume
	case o.storedRecord.unfinished():
		return NextResumeOrUndo
	}

	// The journal still says served after the volumes have been released or deleted.
	givenUp := o.allServedBy(ByOld) || o.allServedBy(ByOldIfAny)
	if o.subject.in(stageServed) && !givenUp {
		switch {
		case o.run.stepFailed:
			return NextResume
		case !final:
			return NextRetire
		case o.subject.Copy:
			return NextKeepOrCopyBack
		}
		return NextKeepOrRelease
	}

	// These are the switches in which no client stays mounted.
	withoutJournal := !o.run.record.keepsMounts() && !o.run.endedRecord.keepsMounts()
	switch {
	case withoutJournal && o.run.stepFailed:
		return NextResumeOrRemove
	case o.allServedBy(ByHoldfast) || len(o.services) == 0:
		return NextStatus
	}
	return NextSwitch
}

// removalCommands returns the commands that undo a switch without a journal, at any stage.
func removalCommands(file *config.Spec) []string {
	var commands []string
	for _, volume := range file.Volumes {
		if volume.Adopt == "" {
			continue
		}
		undo := "holdfast volume adopt " + volume.Adopt + " --undo"
		if volume.Group != "" {
			undo += " --group " + volume.Group
		} else if volume.Disk != "" {
			undo += " --disk " + volume.Disk
		}
		commands = append(commands, undo, "holdfast volume release "+volume.Name+" "+volume.Adopt)
	}

	for _, group := range file.Groups {
		commands = append(commands, "holdfast group remove "+group.Name)
	}
	return commands
}
