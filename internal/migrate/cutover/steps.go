package cutover

import (
	"context"
	"errors"
	"slices"
)

// step is a row of the table steps. Both do and undo can be repeated, and undo also works if do has
// not finished, or never began.
type step struct {
	// stage is what the journal says while the step runs. next is written to the journal once the
	// step has succeeded, unless it is stageNone.
	stage, next stage
	// describe returns the line of the plan, or "" if this switch has no need of the step.
	describe func(*Switch) string
	do, undo func(*Switch, context.Context) error
}

// steps is the switch from top to bottom, and its undo from bottom to top. The process may end, and
// the machine may restart, between any two effects. These invariants hold nevertheless:
//
//  1. Two servers never answer at once. A volume gets its files or its address only after the old
//     server was seen to be gone, and that is started only after every volume has given them up.
//
//  2. No acknowledged write is lost. A copy counts as complete only if it was verified while the
//     clients were held, and is verified again if the old server may have had clients since. In
//     the other direction, the volume itself refuses to withdraw once a client has written to it.
//
//  3. The files always have a name. A volume is deleted only while their old names exist.
//
//  4. The journal is ahead of the machine. A stage is written before its first effect, so it says
//     what may have happened, and that all earlier stages are complete:
//
//     stage     the clients        the old server     the volumes
//     (none)    are not held       is untouched       serve no client
//     holding   may be held        is untouched       serve no client
//     held      are recorded       may be stopped     serve no client
//     stopped   may be let in      was stopped        may serve, and have writes
//     served    were let in        was stopped        all serve
//     undoing   may be held        may be started     may be withdrawn or gone
//
// The journal cannot promise that the clients are still held, because a restart opens the gate, and
// may start the old server. So source.prepare looks at the machine before a switch continues.
//
// A failure leaves the clients held, because their programs can wait, but could not recover from a
// server that answers "stale file handle". Only in the stage holding is it safe to let them go.
var steps = []step{
	{
		stage:    stageHolding,
		describe: func(s *Switch) string { return s.oldServer.describeHold() },
		do:       (*Switch).holdClients,
		undo:     (*Switch).releaseClients,
	},
	{
		stage:    stageHolding,
		next:     stageHeld,
		describe: func(s *Switch) string { return s.source.describeCapture() },
		do:       func(s *Switch, ctx context.Context) error { return s.source.capture(ctx) },
		undo:     func(*Switch, context.Context) error { return nil }, // a copy serves the next attempt
	},
	{
		stage:    stageHeld,
		next:     stageStopped,
		describe: (*Switch).describeStop,
		do:       (*Switch).stopOldServer,
		undo:     func(s *Switch, ctx context.Context) error { return s.oldServer.start(ctx) },
	},
	{
		stage:    stageStopped,
		describe: func(s *Switch) string { return s.source.describeHandOver() },
		do:       func(s *Switch, ctx context.Context) error { return s.source.handOver(ctx) },
		undo:     func(s *Switch, ctx context.Context) error { return s.source.takeBack(ctx) },
	},
	{
		stage:    stageStopped,
		next:     stageServed,
		describe: describeIf((*record).keepsMounts, "End the pause."),
		do:       (*Switch).admitClients,
		undo:     (*Switch).withdrawVolumes,
	},
	{
		stage:    stageServed,
		describe: describeIf((*record).adoptsFiles, "Remove the old names of the files."),
		do:       (*Switch).removeOldNames,
		undo:     (*Switch).restoreOldNames,
	},
	{
		stage:    stageServed,
		describe: describeIf((*record).keepsMounts, "Wait for the clients to reclaim their locks."),
		do:       (*Switch).awaitClients,
		undo:     func(s *Switch, ctx context.Context) error { return s.source.checkUndo(ctx) },
	},
}

// describeIf returns a function for step.describe that gives description if needed is true of the
// switch's record. Otherwise that function gives "", which leaves the step out of the plan.
func describeIf(needed func(*record) bool, description string) func(*Switch) string {
	return func(s *Switch) string {
		if !needed(&s.record) {
			return ""
		}
		return description
	}
}

// source is where the volumes get their files.
type source interface {
	// prepare makes the checks, and either plans a record or reconciles the journal's with the
	// machine. It returns the stage whose steps come first.
	prepare(ctx context.Context) (stage, error)
	// preview is like prepare, but changes nothing, and refuses nothing that it can report.
	preview(ctx context.Context, earlier *record) (stage, error)

	// capture takes all that is needed from the old server, while its clients are held.
	capture(ctx context.Context) error
	describeCapture() string
	// awaitStopped waits until the old server is out of the way. failure is the error of the
	// command that was to stop it.
	awaitStopped(ctx context.Context, failure error) error
	// handOver makes the volumes serve the files at their addresses, and takeBack is its inverse.
	handOver(ctx context.Context) error
	describeHandOver() string
	takeBack(ctx context.Context) error

	// checkUndo fails if the clients would lose writes or locks by returning to the old server.
	checkUndo(ctx context.Context) error
	// withdraw enters stageUndoing, and makes all volumes stop answering their clients.
	withdraw(ctx context.Context) error
}

// plan returns the steps that remain from a stage on, and describes them in the report.
func (s *Switch) plan(from stage) []step {
	s.chooseOldServer()

	var plan []step
	for _, step := range steps {
		description := step.describe(s)
		if description != "" && !step.stage.before(from) {
			plan = append(plan, step)
			s.report.Plan = append(s.report.Plan, description)
		}
	}
	return plan
}

// forward executes a plan.
func (s *Switch) forward(ctx context.Context, plan []step) error {
	for _, step := range plan {
		err := step.do(s, ctx)
		if err == nil && step.next != stageNone {
			err = s.writeStage(ctx, step.next)
		}
		if err == nil {
			continue
		}

		// The old server is untouched in stageHolding, so the clients can return to it. But without
		// a gate, only the administrator knows how to lift the block.
		if step.stage == stageHolding && s.record.usesGate() {
			return errors.Join(err, s.releaseClients(ctx))
		}
		return err
	}
	return nil
}

// backward undoes every step that may have begun.
func (s *Switch) backward(ctx context.Context) error {
	reached := s.record.Stage
	if s.record.in(stageStopped, stageUndoing) {
		reached = stageServed // clients can reach a volume before the journal says so
	}

	for _, step := range slices.Backward(steps) {
		if reached.before(step.stage) {
			continue
		}
		if err := step.undo(s, ctx); err != nil {
			return err
		}
	}
	return nil
}
