package cutover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
)

// setup is a kind of switch.
type setup struct {
	name    string
	copy    bool
	kernel  bool // the old server is this machine's
	group   bool
	volumes int
	options Options

	localPrograms []string // which write to the old server's files
	locks         []api.LockStatus
	holds         []api.Hold // of other machines
	version       uint32     // of the cluster, or 0 for the newest
	// listingTime is how long a client goes on listing a directory of a volume.
	listingTime map[string]time.Duration
	// oldServerIsBack means that the world has two servers before the command begins. The
	// invariants then apply from the moment at which the old one is gone.
	oldServerIsBack bool

	t      *testing.T
	dir    string
	file   *config.Spec
	stages map[string]stage // by journal, because decoding is slow
}

var (
	withCommands = Options{Yes: true, Stop: "stop", Start: "start"}
	withBlock    = Options{Yes: true, Block: "block", Stop: "stop", Start: "start"}

	inPlaceOnGroup = setup{name: "in place on a group", kernel: true, group: true, volumes: 1, options: withCommands}
	copyOfKernel   = setup{name: "copy of the kernel", copy: true, kernel: true, volumes: 1, options: withCommands}
	copyByCommands = setup{name: "copy by commands", copy: true, volumes: 1, options: withBlock}

	setups = []setup{
		inPlaceOnGroup,
		copyOfKernel,
		copyByCommands,
		{name: "copy by prompts", copy: true, volumes: 1},
		{name: "copy of the kernel by prompts", copy: true, kernel: true, volumes: 1},
		{name: "two volumes in place", kernel: true, volumes: 2, options: withCommands},
		{name: "two copies", copy: true, volumes: 2, options: withBlock},
	}
)

// start returns a copy of the setup with its file, and the world before the switch.
func (s setup) start(t *testing.T) (*setup, world) {
	dir, err := adopt.Resolve(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	s.t = t
	s.dir = dir
	s.stages = map[string]stage{}

	text := "volumes:\n"
	before := world{oldRuns: true, oldHasAddress: true}
	for i := range s.volumes {
		path := filepath.Join(dir, fmt.Sprint(i))
		if err := os.Mkdir(path, 0o700); err != nil {
			t.Fatal(err)
		}
		from := "adopt: " + path
		if s.copy {
			from = "copy_from: 10.0.0.50"
			before.volumes[i].exists = true
		}
		text += fmt.Sprintf("- {name: v%d, %s, address: {kind: ip, ip: 10.0.0.5%[1]d/24}, "+
			"exports: [{path: %[3]s, clients: [{match: 10.0.0.0/24}]}]}\n", i, from, path)
	}

	s.file, err = config.ParseSpec("cluster.yaml", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	if s.group {
		s.file.Groups = []config.GroupSpec{config.NewGroup("storage")}
		s.file.Volumes[0].Group = "storage"
	}
	s.useOldServer(&before)
	return &s, before
}

func (s *setup) stage(w *world) stage {
	if _, ok := s.stages[w.journal]; !ok {
		s.stages[w.journal] = w.stage()
	}
	return s.stages[w.journal]
}

// useOldServer has the clients write and lock whenever the old server answers them.
func (s *setup) useOldServer(w *world) {
	if w.oldAnswers() || len(s.localPrograms) > 0 {
		w.locksChanged = true
		for i := range s.volumes {
			w.volumes[i].behind = s.copy && !s.oldServerIsBack // --force vouches for that
		}
	}
}

// server returns the server that answers the clients of a volume.
func (s *setup) server(w *world, volume int) Server {
	behindGate := w.gateClosed && !s.copy // a copy is served by other machines
	switch {
	case w.volumes[volume].active() && !behindGate:
		return ByHoldfast
	case w.oldAnswers():
		return ByOld
	}
	return ByNone
}

// violation returns the invariant of the table of steps that a world breaks, or "".
func (s *setup) violation(w *world) string {
	stage := s.stage(w)
	oldIsWhole := w.oldRuns && w.oldHasAddress
	oldIsGone := !w.oldRuns && !w.oldHasAddress
	disturbed := w.gateClosed || w.blocked || w.delegationsOff
	switch {
	case s.oldServerIsBack && !oldIsGone:
		return ""
	case stage == stageNone && disturbed, stage == stageServed && w.gateClosed:
		return "the journal does not say that the clients are held"
	case stage.before(stageHeld) && !oldIsWhole:
		return "the journal does not say that the old server may be stopped"
	case w.groupRuns && !oldIsGone:
		return "the group and the old server both have the storage"
	}

	for _, volume := range w.volumes[:s.volumes] {
		tookOver := volume.hasAddress || volume.filesMoved
		switch {
		case tookOver && !oldIsGone:
			return "two servers have the address or the files"
		case volume.active() && volume.behind:
			return "the volume lacks a write that the old server has acknowledged"
		case volume.written && !volume.active():
			return "a write that the volume has acknowledged is out of reach"
		case volume.stripped && !volume.exists:
			return "the files have no name"
		case tookOver && stage.before(stageStopped):
			return "the journal does not say that the volume may serve"
		case stage == stageServed && !volume.active():
			return "the journal says that a volume serves, which does not"
		}
	}
	return ""
}

// falsehood returns what is wrong with an outcome, or "". Unless the observation was disturbed, it
// must not say "unknown" about what can be known.
func (s *setup) falsehood(w *world, outcome Outcome, disturbed bool) string {
	stage := s.stage(w)
	mayBeBlocked := !s.kernel && stage != stageNone && stage != stageServed
	allSwitched := s.allServedBy(w, ByHoldfast)
	holdIsTrue := map[Hold]bool{
		NotHeld:        !w.gateClosed && (!w.blocked || allSwitched),
		Held:           w.gateClosed && (!allSwitched || disturbed),
		HeldPassed:     w.gateClosed && allSwitched,
		MaybeHeld:      mayBeBlocked,
		HoldUnknown:    disturbed,
		NotHeldHere:    disturbed && !w.gateClosed,
		HeldElsewhere:  len(s.holds) > 0,
		BlockMayRemain: !s.kernel && stage == stageNone,
	}
	if !holdIsTrue[outcome.Hold] {
		return "it is wrong about the hold"
	}

	if outcome.Hold == HeldElsewhere || outcome.Hold == BlockMayRemain {
		mayBeBlocked = true
	}
	for i, service := range outcome.Volumes {
		truth := s.server(w, i)
		isTrue := service.Server == truth
		switch service.Server {
		case ByOldIfAny:
			isTrue = truth == ByNone || (truth == ByOld && (mayBeBlocked || disturbed))
		case ByUnknown:
			isTrue = disturbed
		}
		if !isTrue {
			return "the truth is: " + string(truth)
		}
	}
	return ""
}

func (s *setup) allServedBy(w *world, server Server) bool {
	for i := range s.volumes {
		if s.server(w, i) != server {
			return false
		}
	}
	return true
}

type command string

const (
	doSwitch command = "switch"
	doUndo   command = "undo"
	doDryRun command = "dry run"
)

// state is a world, and one way to get there.
type state struct {
	world
	history string
}

// result is how a command has ended.
type result struct {
	state
	err      error
	report   *Report
	outcome  Outcome
	effects  []string
	warnings string
	// points counts the chances to interfere, and crashes has what a crash at each would leave.
	points  int
	crashes []state
}

// moment is a point in a run at which a fault can strike.
type moment struct {
	number int
	name   string
	world  *world
	cancel func()
}

// run runs a command, checks the invariants at every point, and checks its outcome.
func (s *setup) run(from state, command command, fault func(moment) error) result {
	var end result
	end.history = from.history + "\n  " + string(command)

	// Each command starts at the same virtual time, which keeps the number of journals finite.
	synctest.Test(s.t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(platform.With(t.Context(), platform.OS))
		defer cancel()

		m := &machine{world: from.world, setup: s, began: time.Now(), listingsEnded: map[string]bool{}}
		last := from.world
		disturbed := false
		m.interfere = func(point string) error {
			if m.world != last {
				last = m.world
				end.crashes = append(end.crashes, state{last, end.history + ", killed " + point})
				if broken := s.violation(&last) + m.harm; broken != "" {
					t.Fatalf("%s, %s:%s", point, broken, end.history)
				}
			}

			end.points++
			if fault == nil {
				return nil
			}
			err := fault(moment{end.points, point, &m.world, cancel})
			disturbed = disturbed || err != nil
			return err
		}

		options := s.options
		if command != doUndo && options.Spec == nil {
			options.Spec = s.file
		}
		run := New(m.env(), options)
		defer run.Close()
		switch command {
		case doSwitch:
			end.report, end.err = run.Run(ctx)
		case doDryRun:
			end.report, end.err = run.DryRun(ctx)
		case doUndo:
			end.err = run.Undo(ctx)
		}

		disturbed = false
		end.outcome = run.Observe(ctx)
		end.world = m.world
		end.warnings = m.warnings
		end.effects = slices.Compact(m.effects)
		if wrong := s.falsehood(&m.world, end.outcome, disturbed) + m.harm; wrong != "" {
			t.Fatalf("%s:%s\nerror: %v\n%s", wrong, end.history, end.err, end.outcome)
		}
	})

	goal, hasGoal := map[string]Server{"switch": ByHoldfast, "undo": ByOld}[string(command)]
	if hasGoal && end.err == nil && !s.allServedBy(&end.world, goal) {
		s.t.Fatalf("the command has succeeded, but this is false: %s%s", goal, end.history)
	}
	return end
}

// TestCrashes visits every world that any number of crashes, reboots and writes can lead to, and
// both resumes and undoes the switch in each. In each situation, it also makes every call fail, and
// interrupts the command at every point.
func TestCrashes(t *testing.T) {
	for _, kind := range setups {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			s, before := kind.start(t)
			search := &search{setup: s, seen: map[world]bool{}, faulted: map[string]bool{}}
			search.add(state{world: before})
			for i := 0; i < len(search.queue); i++ {
				search.visit(search.queue[i])
			}
			t.Logf("%d worlds, %d runs with a fault", len(search.queue), search.faults)
		})
	}
}

type search struct {
	*setup
	queue   []state
	seen    map[world]bool
	faulted map[string]bool // by situation
	faults  int
}

func (s *search) add(states ...state) {
	for _, next := range states {
		if !s.seen[next.world] {
			s.seen[next.world] = true
			s.queue = append(s.queue, next)
		}
	}
}

func (s *search) visit(from state) {
	s.addEvents(from)
	for _, command := range []command{doSwitch, doUndo} {
		end := s.run(from, command, nil)
		s.add(end.crashes...)
		s.add(end.state)
		s.checkProgress(from, command, end)

		situation := fmt.Sprint(command, s.stage(&from.world), from.oldAnswers())
		if !s.faulted[situation] {
			s.faulted[situation] = true
			for point := 1; point <= end.points; point++ {
				s.addFaults(from, command, point)
			}
		}
	}
}

// addEvents adds what can happen between two commands.
func (s *search) addEvents(from state) {
	happen := func(event string, change func(*world)) {
		next := state{from.world, from.history + "\n  " + event}
		change(&next.world)
		s.useOldServer(&next.world)
		s.add(next)
	}
	reboot := func(w *world) {
		w.gateClosed = false
		w.delegationsOff = false
		w.blocked = false
	}
	happen("reboot", reboot)

	// Later, no command could keep such a server from competing with the volumes.
	tookOver := func(v modelVolume) bool { return v.hasAddress || v.filesMoved }
	if !from.groupRuns && !slices.ContainsFunc(from.volumes[:], tookOver) {
		happen("reboot that starts the old server", func(w *world) {
			reboot(w)
			w.oldRuns = true
			w.oldHasAddress = true
		})
	}

	if s.reliesOnGate(&from.world) && from.oldAnswers() {
		happen("the old server is stopped by hand", func(w *world) {
			w.oldRuns = false
			w.oldHasAddress = false
		})
	}

	for i := range s.volumes {
		happen(fmt.Sprint("write to volume ", i), func(w *world) { s.write(w, i) })
	}
}

// reliesOnGate reports whether only the gate keeps a verified copy from falling behind.
func (s *setup) reliesOnGate(w *world) bool {
	verified := s.stage(w) == stageHeld || s.stage(w) == stageStopped
	return s.copy && s.kernel && verified && !w.volumes[0].hasAddress
}

func (s *setup) write(w *world, volume int) {
	if s.server(w, volume) == ByHoldfast {
		w.volumes[volume].written = true
	}
}

var errInjected = errors.New("injected failure")

// addFaults runs a command once for each fault that can strike at a point.
func (s *search) addFaults(from state, command command, point int) {
	for _, kind := range []string{"one failure", "lasting failures", "Ctrl-C", "a write"} {
		history := fmt.Sprintf("%s\n  with %s at point %d:", from.history, kind, point)
		end := s.run(state{from.world, history}, command, func(now moment) error {
			switch {
			case kind == "lasting failures" && now.number >= point:
				return errInjected
			case now.number != point:
			case kind == "one failure" && now.name == "before pass" && s.kernel:
				// With another server, it is up to the administrator to keep the block.
				return errNoAnswer
			case kind == "one failure":
				return errInjected
			case kind == "Ctrl-C":
				now.cancel()
			default:
				s.write(now.world, s.volumes-1)
			}
			return nil
		})

		s.faults++
		s.add(end.crashes...)
		s.add(end.state)
	}
}

// force repeats a switch that has asked for --force.
func (s *search) force(refused result) result {
	s.options.Force = true
	defer func() { s.options.Force = false }()
	return s.run(refused.state, doSwitch, nil)
}

// checkProgress checks that an undisturbed command fails only for a good reason, and that its
// advice then gets the clients a server.
func (s *search) checkProgress(from state, command command, end result) {
	stage := s.stage(&from.world)

	// Only the administrator knows whether a block has held since the verification.
	verified := stage == stageHeld || stage == stageStopped
	staysParked := slices.ContainsFunc(from.volumes[:s.volumes], func(v modelVolume) bool { return !v.hasAddress })
	mayAskOld := from.oldRuns && from.oldHasAddress && !from.volumes[0].hasAddress
	if s.copy && !s.kernel && command == doSwitch && verified && staysParked && !mayAskOld {
		if !strings.Contains(fmt.Sprint(end.err), "add --force") {
			s.t.Fatalf("got the error %v, want a request for --force%s", end.err, end.history)
		}
		end = s.force(end)
	}

	written := slices.ContainsFunc(from.volumes[:], func(v modelVolume) bool { return v.written })
	unverifiable := s.reliesOnGate(&from.world) && !from.gateClosed && !from.oldAnswers()
	mustFail := stage == stageUndoing || unverifiable
	if command == doUndo {
		mustFail = stage == stageNone || written
	}
	if (end.err != nil) != mustFail {
		s.t.Fatalf("got the error %v, want a failure: %t%s", end.err, mustFail, end.history)
	}

	if end.outcome.Next == NextUndo || (unverifiable && end.outcome.Next == NextResumeOrUndo) {
		end = s.run(end.state, doUndo, nil)
	}
	if end.outcome.Next == NextResume {
		end = s.run(end.state, doSwitch, nil)
		if !s.kernel && strings.Contains(fmt.Sprint(end.err), "add --force") {
			end = s.force(end)
		}
	}

	var want []Advice
	switch {
	case s.allServedBy(&end.world, ByOld):
		want = []Advice{NextSwitch, NextStatus}
	case !s.allServedBy(&end.world, ByHoldfast):
		s.t.Fatalf("the advice leaves clients without a server:%s\nerror: %v\n%s", end.history, end.err, end.outcome)
	case !written:
		want = []Advice{NextRetire}
	case s.copy:
		want = []Advice{NextKeepOrCopyBack}
	default:
		want = []Advice{NextKeepOrRelease}
	}
	if !slices.Contains(want, end.outcome.Next) {
		s.t.Fatalf("got the advice %q, want one of %q:%s", end.outcome.Next, want, end.history)
	}
}
