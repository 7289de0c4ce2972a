package volumeserver

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/replica"
)

func TestDelays(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		mutates   bool
		admission time.Duration
		waited    *[waitKinds]time.Duration
		stages    *replica.Stages
		want      string
	}{
		{want: "disk read 2s"},
		{
			admission: 1500 * ms,
			waited:    &[waitKinds]time.Duration{awaitOwnName: 100 * ms, awaitHostNames: 200 * ms},
			want:      "earlier reads 1.2s, disk read 500ms, DNS 300ms",
		},
		{waited: &[waitKinds]time.Duration{gateway.AwaitRepair: 1999 * ms}, want: "repair 1.999s"},
		{
			mutates: true,
			waited:  &[waitKinds]time.Duration{gateway.AwaitLease: 300 * ms},
			want:    "commit 1.7s, leadership 300ms",
		},
		{
			mutates: true,
			stages:  &replica.Stages{Flush: 100 * ms, Replication: 300 * ms, Apply: 200 * ms},
			want:    "queue 1.4s, replication 300ms, apply 200ms, disk flush 100ms",
		},
		{
			mutates: true,
			waited:  &[waitKinds]time.Duration{gateway.AwaitDelegations: 2000 * ms},
			stages:  &replica.Stages{Flush: time.Second},
			want:    "delegations 2s",
		},
	} {
		r := request{arrived: time.Now(), waited: tt.waited}
		r.Mutates = tt.mutates
		r.admission.admittedAt = r.arrived.Add(tt.admission)
		if got := delaysText(r.delays(2*time.Second, tt.stages)); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}

	for reason := gateway.Proceed + 1; reason < waitKinds; reason++ {
		if reason != awaitFeature && waitNames[reason] == "" {
			t.Errorf("wait %d has no name", reason)
		}
	}
}

func TestSearchBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var budget searchBudget
		var spent time.Duration
		for began := time.Now(); time.Since(began) < 1000*time.Second; time.Sleep(time.Second) {
			for budget.reserve() {
				budget.settle(searchSlice)
				spent += searchSlice
			}
		}
		if spent.Round(time.Second) != 10*time.Second {
			t.Errorf("searches took %v of 1000 s, want 10 s", spent)
		}

		time.Sleep(time.Minute)
		running := 0
		for range 100 {
			if budget.reserve() {
				running++
			}
		}
		if running != 1 {
			t.Fatalf("%d searches began at once, want 1", running)
		}

		budget.settle(time.Millisecond)
		for range 10 {
			if !budget.reserve() {
				t.Fatal("a search was refused after short ones, want them charged only for their time")
			}
			budget.settle(time.Millisecond)
		}

		budget.reserve()
		time.Sleep(time.Minute)
		budget.settle(time.Minute)
		time.Sleep(20 * time.Second)
		if !budget.reserve() {
			t.Error("searches do not resume after a disk has hung")
		}
	})
}
