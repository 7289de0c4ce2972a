package cluster

import (
	"testing"
	"time"

	"holdfast/internal/cluster/config"
)

// TestTickAndGroupLease checks that no change shortens the wait for a lease that may be running.
func TestTickAndGroupLease(t *testing.T) {
	b := newBench(t)
	founding := b.m.State().Timing
	setTick := func(tick time.Duration) {
		spec := config.Spec{Tick: config.Duration(tick)}
		b.must(Command{ApplySpec: &ApplySpec{Base: b.m.State().Revision, Spec: spec}})
	}
	expect := func(after string, tick, granted, awaited time.Duration) {
		t.Helper()
		state := b.m.State()
		got := [...]time.Duration{
			time.Duration(state.TimingInForce().Tick), state.BaseLease(), state.Lease(&FailoverGroup{}),
		}
		if want := [...]time.Duration{tick, granted, awaited}; got != want {
			t.Errorf("after %s, the tick, the granted and the awaited lease are %v, want %v", after, got, want)
		}
		if state.Timing != founding {
			t.Errorf("after %s, the founding timing is %+v, want %+v", after, state.Timing, founding)
		}
	}
	const short, long = 6 * time.Second, 2 * time.Minute

	setTick(time.Second)
	expect("a longer tick", time.Second, long, long)
	setTick(0)
	expect("a file without a tick", time.Second, long, long)
	setTick(time.Millisecond)
	expect("a shorter tick", time.Millisecond, long, long)

	shorten := Command{SetGroupLease: &SetGroupLease{Revision: 1, Length: short, FormerEnded: true}}
	b.must(shorten)
	b.refused(CodeConflict, shorten)
	expect("the first step", time.Millisecond, short, long)

	shorten.SetGroupLease.Revision++
	b.must(shorten)
	expect("the second step", time.Millisecond, short, short)
}
