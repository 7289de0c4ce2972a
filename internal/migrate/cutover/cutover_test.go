package cutover

import (
	"context"
	"fmt"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/predecessor"
)

// TestOrderOfEffects pins where the journal is written among the effects. That order is the meaning
// of the stages, on which other releases rely.
func TestOrderOfEffects(t *testing.T) {
	for _, tt := range []struct {
		setup             setup
		forward, backward string
	}{
		{
			inPlaceOnGroup,
			"journal=holding, stop delegations, close gate, journal=held, stop, journal=stopped, apply, " +
				"journal=stopped, move files, create, open gate, journal=served, strip",
			"relink, journal=undoing, close gate, withdraw, delete volume, put files back, journal=undoing, " +
				"delete group, start, open gate, journal=",
		},
		{
			copyOfKernel,
			"park, pass, journal=holding, stop delegations, close gate, pass, journal=held, stop, " +
				"journal=stopped, start grace, give address, open gate, journal=served",
			"journal=undoing, withdraw, park, journal=undoing, close gate, start, open gate, journal=",
		},
		{
			copyByCommands,
			"park, pass, journal=holding, block, pass, journal=held, stop, journal=stopped, start grace, " +
				"give address, journal=served",
			"journal=undoing, withdraw, park, journal=undoing, start, journal=",
		},
	} {
		s, before := tt.setup.start(t)
		switched := s.run(state{world: before}, doSwitch, nil)
		if got := strings.Join(switched.effects, ", "); got != tt.forward {
			t.Errorf("%s, switch:\n got %s\nwant %s", s.name, got, tt.forward)
		}

		undone := s.run(switched.state, doUndo, nil)
		if got := strings.Join(undone.effects, ", "); got != tt.backward {
			t.Errorf("%s, undo:\n got %s\nwant %s", s.name, got, tt.backward)
		}
	}
}

func TestDryRunShowsWhatRuns(t *testing.T) {
	var executed []string
	original := slices.Clone(steps)
	defer copy(steps, original)
	for i, step := range original {
		steps[i].do = func(s *Switch, ctx context.Context) error {
			executed = append(executed, step.describe(s))
			return step.do(s, ctx)
		}
	}

	for _, kind := range setups {
		s, before := kind.start(t)
		now := state{world: before}
		for range 2 { // the second run finds the switch complete
			executed = nil
			dry := s.run(now, doDryRun, nil)
			if dry.err != nil || len(dry.effects) > 0 {
				t.Fatalf("%s: the dry run has the effects %q and the error %v, want none", s.name, dry.effects, dry.err)
			}

			now = s.run(now, doSwitch, nil).state
			if len(executed) == 0 || !slices.Equal(dry.report.Plan, executed) {
				t.Errorf("%s: the plan is\n%q\nbut the steps were\n%q", s.name, dry.report.Plan, executed)
			}
		}
	}
}

// wantFailure checks the error and the outcome of a command with one volume.
func wantFailure(t *testing.T, end result, text string, hold Hold, server Server, next Advice) {
	t.Helper()
	want := Outcome{Hold: hold, Volumes: []Service{{Volume: "v0", Server: server}}, Next: next}
	if !strings.Contains(fmt.Sprint(end.err), text) || end.outcome.String() != want.String() {
		t.Errorf("got the error %v and\n%s\nwant %q and\n%s", end.err, end.outcome, text, want)
	}
}

func interruptAt(point string) func(moment) error {
	return func(now moment) error {
		if now.name == point {
			now.cancel()
		}
		return nil
	}
}

func TestInterruption(t *testing.T) {
	for _, tt := range []struct {
		setup  setup
		point  string
		hold   Hold
		server Server
		next   Advice
	}{
		{copyOfKernel, "after close gate", NotHeld, ByOld, NextSwitch},
		{copyOfKernel, "after give address", HeldPassed, ByHoldfast, NextResumeOrUndo},
		{copyByCommands, "after block", MaybeHeld, ByOldIfAny, NextResumeOrUndo},
		{inPlaceOnGroup, "after close gate", NotHeld, ByOld, NextSwitch},
		{inPlaceOnGroup, "after move files", Held, ByNone, NextResumeOrUndo},
		{inPlaceOnGroup, "before strip", NotHeld, ByHoldfast, NextResume},
	} {
		s, before := tt.setup.start(t)
		end := s.run(state{world: before}, doSwitch, interruptAt(tt.point))
		wantFailure(t, end, "canceled", tt.hold, tt.server, tt.next)
	}
}

func TestCommandsThatDoNothing(t *testing.T) {
	for _, kind := range []setup{inPlaceOnGroup, copyOfKernel} {
		s, before := kind.start(t)
		s.options.Stop = "true"
		end := s.run(state{world: before}, doSwitch, nil)
		wantFailure(t, end, "", Held, ByNone, NextResumeOrUndo)

		s.options.Stop = "stop"
		s.options.Start = "true"
		end = s.run(end.state, doSwitch, interruptAt("after journal=stopped"))
		end.oldRuns = true // but without its address
		wantFailure(t, s.run(end.state, doUndo, nil), "lacks one of its exports", Held, ByNone, NextUndo)
	}
}

// A cluster at the version of release 1.0 cannot tell the old server's listings from its own.
func TestSwitchNeedsFinalUpgrade(t *testing.T) {
	asksToFinalize := func(finding api.Finding) bool {
		return finding.Status == api.FindingProblem && strings.Contains(finding.Advice, "finalize-upgrade")
	}
	for _, kind := range setups {
		s, before := kind.start(t)
		s.version = clusterversion.Oldest
		s.options.Force = true

		for _, command := range []command{doDryRun, doSwitch} {
			end := s.run(state{world: before}, command, nil)
			if !slices.ContainsFunc(end.report.Findings, asksToFinalize) || !s.allServedBy(&end.world, ByOld) {
				t.Errorf("%s, %s: got the findings %+v and the effects %q, want a refusal that says to finalize",
					s.name, command, end.report.Findings, end.effects)
			}
		}

		s.version = clusterversion.ForeignCookies
		if err := s.run(state{world: before}, doSwitch, nil).err; err != nil {
			t.Errorf("%s: got %v, want a switch at the version of release 1.1", s.name, err)
		}
	}
}

func TestLocalWriter(t *testing.T) {
	s, before := copyOfKernel.start(t)
	s.localPrograms = []string{"smbd (process 7)"}

	findings := s.run(state{world: before}, doDryRun, nil).report.Findings
	if len(findings) != 1 || !strings.Contains(findings[0].Found, "smbd") || findings[0].Status != api.FindingPending {
		t.Errorf("the dry run has found %+v, want the step of stopping smbd", findings)
	}
	wantFailure(t, s.run(state{world: before}, doSwitch, nil), "still in use", NotHeld, ByOld, NextSwitch)
}

func TestLeaderChangesInPass(t *testing.T) {
	s, before := copyByCommands.start(t)
	switchWith := func(changes int) result {
		return s.run(state{world: before}, doSwitch, func(now moment) error {
			if now.name != "before pass" || !now.world.blocked || changes == 0 {
				return nil
			}
			changes--
			return api.Errorf(http.StatusServiceUnavailable, "not served")
		})
	}

	if err := switchWith(passAttempts - 1).err; err != nil {
		t.Errorf("got %v, want the next leader to continue the pass", err)
	}
	wantFailure(t, switchWith(passAttempts), "keeps losing its leader", MaybeHeld, ByOldIfAny, NextResumeOrUndo)
}

func TestPassesThatAreNotRepeated(t *testing.T) {
	const lastPass, verification = 2, 3 // the first pass comes before the pause
	loseLeaderIn := func(kind setup, pass int) result {
		s, before := kind.start(t)
		passes := 0
		return s.run(state{world: before}, doSwitch, func(now moment) error {
			if now.name != "after pass" {
				return nil
			}
			passes++
			if passes != pass {
				return nil
			}
			return api.Errorf(http.StatusServiceUnavailable, "not served")
		})
	}

	wantFailure(t, loseLeaderIn(copyOfKernel, lastPass), "interrupted", NotHeld, ByOld, NextSwitch)
	wantFailure(t, loseLeaderIn(copyByCommands, verification), "interrupted", MaybeHeld, ByOldIfAny, NextResumeOrUndo)
}

func TestRefusedUndo(t *testing.T) {
	for _, tt := range []struct {
		setup   setup
		wayBack Advice
	}{{inPlaceOnGroup, NextKeepOrRelease}, {copyOfKernel, NextKeepOrCopyBack}} {
		s, before := tt.setup.start(t)
		switched := s.run(state{world: before}, doSwitch, nil).state

		written := switched
		s.write(&written.world, 0)
		wantFailure(t, s.run(written, doUndo, nil), "-newerct", NotHeld, ByHoldfast, tt.wayBack)

		retired := switched
		retired.volumes[0].stage = predecessor.Retired
		wantFailure(t, s.run(retired, doUndo, nil), "has retired", NotHeld, ByHoldfast, tt.wayBack)

		s.locks = []api.LockStatus{{V3: true}}
		wantFailure(t, s.run(switched, doUndo, nil), "NFSv3 clients", NotHeld, ByHoldfast, NextRetire)
	}
}

func TestUndoLetsListingsEnd(t *testing.T) {
	for _, kind := range setups {
		s, before := kind.start(t)
		switched := s.run(state{world: before}, doSwitch, nil).state
		lastVolume := s.file.Volumes[s.volumes-1].Name

		s.listingTime = map[string]time.Duration{lastVolume: time.Minute}
		if err := s.run(switched, doUndo, nil).err; err != nil {
			t.Errorf("%s: got %v, want the undo to wait for a short listing", s.name, err)
		}

		s.listingTime[lastVolume] = time.Hour
		refused := s.run(switched, doUndo, nil)
		unchanged := refused.stage() == stageServed && refused.volumes == switched.volumes && !refused.gateClosed
		if !strings.Contains(fmt.Sprint(refused.err), "stop the backups") || !unchanged {
			t.Errorf("%s: got the error %v and the effects %q, want a refusal that leaves all as it was",
				s.name, refused.err, refused.effects)
		}
	}
}

func TestUndoWithEarlierRelease(t *testing.T) {
	s, before := copyByCommands.start(t)
	switched := s.run(state{world: before}, doSwitch, nil).state

	undone := s.run(switched, doUndo, func(now moment) error {
		if now.name == "before hold listings" {
			return errNotFound
		}
		return nil
	})
	if undone.err != nil || !strings.Contains(undone.warnings, "may lack names") {
		t.Errorf("got the error %v and the warnings %q, want an undo that warns", undone.err, undone.warnings)
	}
}

func TestOtherFileKeepsJournal(t *testing.T) {
	s, before := copyByCommands.start(t)
	blocked := s.run(state{world: before}, doSwitch, interruptAt("after block")).state

	other, _ := inPlaceOnGroup.start(t)
	s.options.Spec = other.file
	end := s.run(blocked, doSwitch, nil)
	if end.err == nil || end.journal != blocked.journal {
		t.Errorf("got the error %v and the journal %s, want a refusal that changes nothing", end.err, end.journal)
	}
}

func TestOpenGateVoidsVerification(t *testing.T) {
	s, before := copyOfKernel.start(t)
	rebooted := s.run(state{world: before}, doSwitch, interruptAt("after journal=stopped")).state
	rebooted.gateClosed = false

	used := rebooted
	used.volumes[0].behind = true
	wantFailure(t, s.run(used, doSwitch, nil), "add --force", NotHeld, ByOldIfAny, NextResumeOrUndo)

	s.options.Force = true
	if err := s.run(rebooted, doSwitch, nil).err; err != nil {
		t.Errorf("got %v, want --force to accept the earlier verification", err)
	}
}

func TestOpenGateVoidsVerificationOfRemainingCopies(t *testing.T) {
	kind := copyOfKernel
	kind.volumes = 2
	s, before := kind.start(t)
	halfway := s.run(state{world: before}, doSwitch, interruptAt("after give address")).state
	if err := s.run(halfway, doSwitch, nil).err; err != nil {
		t.Errorf("got %v, want the switch to continue behind the closed gate", err)
	}

	rebooted := halfway
	rebooted.gateClosed = false

	// The old server has started at boot, and taken a write before it was stopped again.
	used := rebooted
	used.volumes[1].behind = true
	refused := s.run(used, doSwitch, nil)
	if !strings.Contains(fmt.Sprint(refused.err), "volume v1 was verified") {
		t.Errorf("got %v, want a refusal to serve volume v1", refused.err)
	}
	if err := s.run(refused.state, doUndo, nil).err; err != nil {
		t.Errorf("got %v, want the undo that the refusal suggests to succeed", err)
	}

	s.options.Force = true
	if err := s.run(rebooted, doSwitch, nil).err; err != nil {
		t.Errorf("got %v, want --force to accept the earlier verification", err)
	}
}

func TestOldServerReturnsHalfway(t *testing.T) {
	const handOver = "journal=stopped, start grace, give address, start grace, give address, "
	const behindGate = "journal=stopped, close gate, stop, " + handOver + "open gate, journal=served"
	for _, tt := range []struct {
		setup      setup
		hasAddress bool
		want       string
	}{
		{copyOfKernel, true, behindGate},
		{copyOfKernel, false, behindGate},
	} {
		tt.setup.volumes = 2
		s, before := tt.setup.start(t)
		rebooted := s.run(state{world: before}, doSwitch, interruptAt("after give address")).state
		rebooted.gateClosed = false
		rebooted.blocked = false
		rebooted.oldRuns = true
		rebooted.oldHasAddress = tt.hasAddress

		s.oldServerIsBack = true
		s.options.Force = true
		end := s.run(rebooted, doSwitch, nil)
		if got := strings.Join(end.effects, ", "); got != tt.want || end.err != nil {
			t.Errorf("%s, old server with its address: %t:\n got %s, %v\nwant %s",
				s.name, tt.hasAddress, got, end.err, tt.want)
		}
	}
}

// The command that stops the old server may reach it by an address that a volume has by now.
func TestStoppedServerIsNotStoppedAgain(t *testing.T) {
	kind := copyByCommands
	kind.volumes = 2
	s, before := kind.start(t)
	halfway := s.run(state{world: before}, doSwitch, interruptAt("after give address")).state

	s.options.Force = true
	if end := s.run(halfway, doSwitch, nil); end.err != nil || slices.Contains(end.effects, "stop") {
		t.Errorf("got the effects %q and the error %v, want a switch without a second stop", end.effects, end.err)
	}
}

// A server that has returned on another machine is left to the administrator for the same reason.
func TestRemoteServerReturnsHalfway(t *testing.T) {
	kind := copyByCommands
	kind.volumes = 2
	s, before := kind.start(t)
	rebooted := s.run(state{world: before}, doSwitch, interruptAt("after give address")).state
	rebooted.oldRuns = true
	rebooted.oldHasAddress = true

	s.oldServerIsBack = true
	s.options.Force = true
	refused := s.run(rebooted, doSwitch, nil)
	if refused.err == nil || len(refused.effects) > 0 {
		t.Fatalf("got the effects %q and the error %v, want only a refusal", refused.effects, refused.err)
	}

	stopped := refused.state
	stopped.oldRuns = false
	stopped.oldHasAddress = false
	if end := s.run(stopped, doSwitch, nil); end.err != nil {
		t.Errorf("once the server has been stopped: got %v, want a complete switch", end.err)
	}
}

// wantOutcome checks that the outcome of a command says all the texts.
func wantOutcome(t *testing.T, outcome Outcome, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(outcome.String(), text) {
			t.Errorf("got\n%swant %q in it", outcome, text)
		}
	}
}

func TestOutcomeOnAnotherMachine(t *testing.T) {
	s, before := copyByCommands.start(t)
	s.holds = []api.Hold{{Machine: "another machine", Volumes: []string{"v0"}}}
	before.blocked = true

	wantOutcome(t, s.run(state{world: before}, doDryRun, nil).outcome, "MAY BE WAITING", string(ByOldIfAny))
	wantOutcome(t, s.run(state{world: before}, doUndo, nil).outcome, "MAY BE WAITING", "undo that switch")
}

func TestUndoCannotSeeBlock(t *testing.T) {
	s, before := copyByCommands.start(t)
	switched := s.run(state{world: before}, doSwitch, nil).state
	wantOutcome(t, s.run(switched, doUndo, nil).outcome, "whether your block", string(ByOldIfAny))
}

func TestOutcomeWithoutRoot(t *testing.T) {
	s, before := copyOfKernel.start(t)
	end := s.run(state{world: before}, doSwitch, func(moment) error { return fs.ErrPermission })
	wantOutcome(t, end.outcome, string(NextAsRoot))
}

func TestOutcomeOfGroups(t *testing.T) {
	s, _ := inPlaceOnGroup.start(t)
	s.options.Spec = &config.Spec{Groups: s.file.Groups}

	got := s.run(state{world: world{groupRuns: true}}, doDryRun, nil).outcome.String()
	if !strings.Contains(got, "on node a") || strings.Contains(got, "unknown") {
		t.Errorf("got\n%swant the group's node, and nothing unknown", got)
	}
}

func TestWriteOvertakesUndo(t *testing.T) {
	kind := copyByCommands
	kind.volumes = 2
	s, before := kind.start(t)
	switched := s.run(state{world: before}, doSwitch, nil).state

	refused := s.run(switched, doUndo, func(now moment) error {
		if now.name == "after withdraw" {
			s.write(now.world, 1)
		}
		return nil
	})
	if !strings.Contains(refused.warnings, "lose their locks") {
		t.Errorf("got the warnings %q, want one about locks", refused.warnings)
	}
	wantOutcome(t, s.run(refused.state, doSwitch, nil).outcome, "too late for an undo", "holdfast switch retire")
}
