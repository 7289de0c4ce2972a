package replicas

import (
	"iter"
	"testing"
)

// allFacts yields every combination of facts that can be observed, and many that cannot.
func allFacts() iter.Seq[facts] {
	setters := []struct {
		values int
		set    func(*facts, int)
	}{
		{int(halted) + 1, func(f *facts, v int) { f.state = state(v) }},
		{int(unassigned) + 1, func(f *facts, v int) { f.assignment = assignment(v) }},
		{int(unconfigured) + 1, func(f *facts, v int) { f.disk = access(v) }},
		{int(unconfigured) + 2, func(f *facts, v int) { f.hasLeftover, f.leftover = v > 0, access(max(v-1, 0)) }},
		{int(moveOutdated) + 1, func(f *facts, v int) { f.move = moveProgress(v) }},
		{int(fatal) + 1, func(f *facts, v int) { f.failure = failure(v) }},
		{2, func(f *facts, v int) { f.target = []access{ready, occupied}[v] }},
		{2, func(f *facts, v int) { f.leftoverIsStuck = v == 1 }},
		{2, func(f *facts, v int) { f.saved = v == 1 }},
		{2, func(f *facts, v int) { f.awaitsFormer = v == 1 }},
		{2, func(f *facts, v int) { f.working = v == 1 }},
		{2, func(f *facts, v int) { f.hasData = v == 1 }},
		{2, func(f *facts, v int) { f.outOfSpace = v == 1 }},
		{3, func(f *facts, v int) { f.filesClosed, f.closeOverdue = v == 1, v == 2 }},
		{3, func(f *facts, v int) { f.paused, f.holdsStill = v == 1, v == 2 }},
	}

	return func(yield func(facts) bool) {
		var f facts
		var fill func(from int) bool
		fill = func(from int) bool {
			if from == len(setters) {
				return yield(f)
			}
			for value := range setters[from].values {
				setters[from].set(&f, value)
				if !fill(from + 1) {
					return false
				}
			}
			return true
		}
		fill(0)
	}
}

// TestPreconditions checks the rules on which the safety of the data rests, for all facts.
func TestPreconditions(t *testing.T) {
	noFileIsOpen := func(f facts) bool { return f.state == closed || f.state == yielded }
	mayGo := func(f facts) bool { return noFileIsOpen(f) && f.assignment == unassigned && f.saved }
	leftoverIsSettled := func(f facts) bool {
		return !f.hasLeftover || f.leftover == unavailable || (f.leftoverIsStuck && f.leftover != occupied)
	}

	preconditions := map[step]func(facts) bool{
		stepDiscard: func(f facts) bool { return mayGo(f) && f.disk == ready && leftoverIsSettled(f) },
		stepForget:  func(f facts) bool { return mayGo(f) && f.disk == unconfigured && leftoverIsSettled(f) },
		stepDropLeftover: func(f facts) bool {
			proven := f.state == open && f.failure == healthy && f.hasData && f.move < moveCopying
			return f.hasLeftover && f.leftover != occupied && (proven || mayGo(f))
		},
		stepOpen: func(f facts) bool {
			held := f.awaitsFormer || f.paused || f.holdsStill || f.move == movePrepared
			return (f.state == closed || f.state == absent) && f.assignment == assigned && f.disk == ready && !held
		},
		stepYield:     func(f facts) bool { return f.state == closed && f.assignment == inherited },
		stepStartMove: func(f facts) bool { return f.disk == ready && f.target == ready },
		stepCommitMove: func(f facts) bool {
			return f.move == movePrepared && f.state != stopping && f.state != halted
		},
		stepEnd: func(f facts) bool { return f.state == absent && f.assignment == unassigned && !f.working },
	}

	taken := map[step]bool{}
	for f := range allFacts() {
		chosen := next(f)
		taken[chosen] = true
		if holds := preconditions[chosen]; holds != nil && !holds(f) {
			t.Fatalf("step %d is chosen without its precondition: %+v", chosen, f)
		}

		// Whatever its disks do, a replica that the cluster has taken away stops serving.
		mustClose := f.state == open && f.failure == healthy && f.assignment == unassigned
		if mustClose && chosen != stepClose && chosen != stepCancelMove {
			t.Fatalf("got step %d, want the replica closed: %+v", chosen, f)
		}
	}

	for chosen := range stepCancelMove + 1 {
		if !taken[chosen] {
			t.Errorf("step %d is never chosen", chosen)
		}
	}
}

// A step that has failed is not repeated at full speed.
func TestFailedStepWaits(t *testing.T) {
	for want, f := range map[step]facts{
		stepOpen:         {state: closed, assignment: assigned},
		stepDiscard:      {state: closed, assignment: unassigned, saved: true},
		stepForget:       {state: closed, assignment: unassigned, saved: true, disk: unconfigured},
		stepDropLeftover: {state: open, assignment: assigned, hasData: true, hasLeftover: true},
	} {
		if got := next(f); got != want {
			t.Errorf("%+v: got step %d, want %d", f, got, want)
		}
		f.tried = f.tried.with(want)
		if got := next(f); got != stepIdle {
			t.Errorf("%+v: got step %d, want none", f, got)
		}
	}
}
