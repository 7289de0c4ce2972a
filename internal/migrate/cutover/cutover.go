// Package cutover moves the clients of another NFS server to Holdfast while they stay mounted, and
// back. It is the logic of `holdfast switch`. It cannot be part of the node, which is unprivileged
// and may run on another machine.
//
// Start with steps.go, which has the invariants, the one table of steps, and the two loops that run
// it forward and backward. The steps leave two things open:
//
//   - A source is where the volumes get their files: inPlace adopts the old server's directories,
//     and copies reads them over NFS.
//   - An oldServer is how that server is controlled: kernelServer is this machine's own, and
//     otherServer is left to the administrator's shell commands, or to prompts.
//
// Every effect goes through the interfaces of an Env, so that the tests can end the process before
// and after each one. However a command ends, Switch.Observe tells where that leaves the clients.
package cutover

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/console"
)

// Options are the administrator's choices.
type Options struct {
	// Spec describes the groups and volumes that take over. Undo needs none.
	Spec *config.Spec
	// Lossy accepts the loss of attributes that a volume does not preserve.
	Lossy bool
	// Force accepts problems of the machines, empty directories and unreadable files.
	Force bool
	// Yes replaces the confirmation of the plan.
	Yes bool
	// Block is the shell command that holds the old server's clients back, or "".
	Block string
	// Stop is the shell command that stops the old server, or "".
	Stop string
	// Start is the shell command that starts the old server in an undo, or "".
	Start string
}

// Report is what the checks and the steps have found. It is the JSON output of the command.
type Report struct {
	Findings []api.Finding `json:"findings"`
	// Files describes the directories that are mounted on this machine, by volume name.
	Files map[string]*adopt.Survey `json:"files"`
	// Copies describes the last pass of each volume that is a copy.
	Copies map[string]*api.CopyResult `json:"copies,omitempty"`
	// Clients lists the machines that are connected to the old server.
	Clients []netip.Addr `json:"clients,omitempty"`
	// OutageSeconds estimates how long the command takes. It omits directories that are not in
	// Files.
	OutageSeconds float64 `json:"outage_seconds"`
	// Adopted lists the volumes that this run has created.
	Adopted []string `json:"adopted,omitempty"`
	// KeepsMounts means that clients stay mounted, except those that a finding names.
	KeepsMounts bool `json:"keeps_mounts"`
	// Switched describes the clients and locks that each volume has taken over.
	Switched map[string]*api.PredecessorStatus `json:"switched,omitempty"`
	// Plan describes the steps in their order. A dry run has none while an earlier switch is
	// unfinished, because where that continues depends on what the old server does until then.
	Plan []string `json:"plan,omitempty"`

	// Node is the name of this machine's node, if the checks have found one.
	Node string `json:"-"`
	// ToAdopt lists the volumes that have yet to be made of existing files.
	ToAdopt []string `json:"-"`
	// Stop is the command that will stop the kernel's server, in a switch in place.
	Stop string `json:"-"`
}

// Outage returns OutageSeconds as a duration.
func (r *Report) Outage() time.Duration { return time.Duration(r.OutageSeconds) * time.Second }

// AttentionError is a refusal by the checks, or a flaw of a switch that is complete otherwise.
type AttentionError string

// Error returns the message.
func (e AttentionError) Error() string { return string(e) }

// ErrFindings means that the findings of the report have kept a switch in place from starting.
const ErrFindings AttentionError = "nothing was changed: first resolve any problems, and do what is still to do"

var errUndoUnfinished = errors.New("an earlier `holdfast switch undo` was interrupted: run it again")

// Switch is one run of a command. Call one of DryRun, Run and Undo, then Observe, and then Close.
type Switch struct {
	env       Env
	options   Options
	source    source
	oldServer oldServer
	journal   journal

	// record is the switch that is under way, or planned if its stage is stageNone.
	record record
	// endedRecord is the last record that this run has cleared, so that Observe knows where to
	// look.
	endedRecord record
	// existingSpec is the cluster's configuration before this run.
	existingSpec *config.Spec
	// pause is what holdClients has found, for source.capture to record.
	pause  pause
	report Report
	// adoptedVolumes lists the adopted volumes that exist, once an undo has checked them.
	adoptedVolumes []volumeRecord
	// stepFailed means that a step of Run has failed with an error other than an AttentionError.
	stepFailed bool
}

// New returns a Switch. It changes nothing.
func New(env Env, options Options) *Switch {
	if options.Spec == nil {
		options.Spec = &config.Spec{}
	}
	run := &Switch{
		env:          env,
		options:      options,
		existingSpec: &config.Spec{},
		report: Report{
			Findings: []api.Finding{},
			Files:    map[string]*adopt.Survey{},
			Copies:   map[string]*api.CopyResult{},
		},
	}
	run.chooseSource(len(VolumesToCopy(options.Spec)) > 0)
	return run
}

func (s *Switch) chooseSource(copied bool) {
	if copied {
		s.source = &copies{run: s}
	} else {
		s.source = &inPlace{run: s}
	}
}

// DryRun makes the checks and the plan, and changes nothing.
func (s *Switch) DryRun(ctx context.Context) (*Report, error) {
	var earlier record
	_ = s.env.Journal.Peek(&earlier) // a dry run needs neither root nor a data directory

	from, err := s.source.preview(ctx, &earlier)
	if err != nil {
		return nil, err
	}
	if !earlier.unfinished() {
		s.plan(from)
	}
	return &s.report, nil
}

// Run switches, or continues a switch that was interrupted. It also returns a report with an error,
// unless there is nothing to report yet.
func (s *Switch) Run(ctx context.Context) (*Report, error) {
	from, err := s.source.prepare(ctx)
	if err != nil {
		return s.reportOfRefusal(err), err
	}

	plan := s.plan(from)
	// Only a new switch that will hold clients back needs a confirmation and a journal.
	if s.record.in(stageNone) && from == stageHolding {
		if err := s.begin(ctx); err != nil {
			return s.reportOfRefusal(err), err
		}
	}
	if s.record.keepsMounts() {
		s.env.Console.OutliveTerminal()
	}

	err = s.forward(ctx, plan)
	_, flawed := errors.AsType[AttentionError](err)
	s.stepFailed = err != nil && !flawed
	return &s.report, err
}

// reportOfRefusal returns the report if it may explain why no step was taken.
func (s *Switch) reportOfRefusal(err error) *Report {
	if errors.Is(err, ErrFindings) || len(VolumesToCopy(s.options.Spec)) > 0 {
		return &s.report
	}
	return nil
}

// begin has the plan confirmed, and starts the journal.
func (s *Switch) begin(ctx context.Context) error {
	if !s.options.Yes {
		if err := s.env.Console.ConfirmPlan(ctx, &s.report); err != nil {
			return err
		}
	}

	// Opening the journal replaces s.record with the stored one, so the plan is set aside.
	if !s.journal.isOpen {
		planned := s.record
		if err := s.openJournal(ctx); err != nil {
			return err
		}
		if !s.record.in(stageNone) {
			return errors.New("another `holdfast switch` has run in the meantime: run this command again")
		}
		s.record = planned
	}
	return s.writeStage(ctx, stageHolding)
}

// Undo gives the clients back to the old server, whether the switch is complete or not.
func (s *Switch) Undo(ctx context.Context) error {
	if s.env.Journal.Exists() {
		if err := s.openJournal(ctx); err != nil {
			return err
		}
	}
	switch {
	case s.env.Remote != "" && !s.record.Copy:
		return console.Usagef("`holdfast switch undo` works on the machine that it runs on: " +
			"run it there, without --node and --cert")
	case s.record.in(stageNone) && s.env.Gate.Closed():
		return errors.New("a switch holds the clients back, but its record is missing")
	case s.record.in(stageNone):
		return errors.New("this machine has no switch to undo: " +
			"run this as root where `holdfast switch` has stopped the old server")
	}

	if s.options.Start != "" {
		s.record.Start = s.options.Start
	}
	s.chooseSource(s.record.Copy)
	s.chooseOldServer()
	s.env.Console.OutliveTerminal()

	if err := s.oldServer.canStart(ctx); err != nil {
		return err
	}
	return s.backward(ctx)
}

// Close lets other commands use the journal.
func (s *Switch) Close() {
	if s.journal.isOpen {
		s.env.Journal.Close()
	}
}

// VolumesToCopy returns the volumes of a file that have an old server to copy from.
func VolumesToCopy(spec *config.Spec) []config.VolumeSpec {
	return slices.DeleteFunc(slices.Clone(spec.Volumes), func(v config.VolumeSpec) bool { return v.CopyFrom == "" })
}

// count formats a number with the singular or plural noun.
func count[N int | uint64](n N, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}
