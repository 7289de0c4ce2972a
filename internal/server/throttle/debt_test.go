package throttle

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
)

func costIn(export string, bytes int) volume.Cost {
	return volume.Cost{Export: exportfs.ID(export), Ops: 1, Bytes: bytes}
}

func newRequest(client netip.Addr, export string, bytes int) *Request {
	r := &Request{Client: client, RecordBytes: bytes}
	r.Demand.Cost = costIn(export, bytes)
	if bytes > 0 {
		r.Demand.Class = volume.ClassData
	}
	return r
}

// serve takes a request through the limiter, and checks how long it waits.
func (r *rig) serve(t *testing.T, want time.Duration, request *Request, work ...volume.Cost) {
	t.Helper()
	began := time.Now()
	if ticket, _ := r.Enter(request); ticket != nil {
		ticket.Wait(r.gone)
		ticket.Release()
	}

	if waited := time.Since(began).Round(time.Millisecond); !request.passed || waited != want {
		t.Errorf("the request waited %v, want %v; passed: %v", waited, want, request.passed)
	}

	r.Settle(request, work)
}

func TestDebtDelaysOnlyTheDebtor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(config.RateLimit{Bytes: mib})
		r.serve(t, 0, newRequest(ann, "/slow", mib), costIn("/slow", 21*mib))

		// Bob gets half of the rate, and together they get no more than all of it.
		r.serve(t, 0, newRequest(bob, "/slow", mib/8), costIn("/slow", mib/8))
		r.serve(t, time.Second/4, newRequest(bob, "/slow", mib/8), costIn("/slow", mib/8))
		r.serve(t, 20*time.Second, newRequest(ann, "/slow", mib))
	})
}

func TestRefundEndsTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(config.RateLimit{Bytes: 64 << 10})
		first := newRequest(ann, "/slow", mib)
		r.Enter(first)
		r.send("second", 1, ann, "/slow", mib)

		time.Sleep(time.Millisecond)
		r.Settle(first, volume.Costs{costIn("/slow", 4)})
		r.wantLast(t, "second", 1, time.Millisecond)
	})
}

func TestWorkCountsWhereItIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(config.RateLimit{Bytes: mib})
		for _, wait := range []time.Duration{0, 0, time.Second, time.Second} {
			walk := newRequest(ann, "/fast", mib)
			walk.Demand.Crosses = true
			r.serve(t, wait, walk, costIn("/fast", 0), costIn("/slow", mib))
			r.Sweep()
		}
		if r.Covers(ann, newRequest(ann, "/fast", mib).Demand) {
			t.Error("a request that stays in /fast is limited")
		}

		time.Sleep(2 * forgetAfter)
		r.Sweep()
		if len(r.lanes)+len(r.buckets) != 0 {
			t.Errorf("the sweep left the lanes %v and the buckets %v, want none", r.lanes, r.buckets)
		}
	})
}

func TestNewAddressesDoNotOutrunTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(config.RateLimit{Ops: 1})
		client := ann
		passed := 0
		for range 2 * maxDebtors {
			client = client.Next()
			if ticket, retryIn := r.Enter(newRequest(client, "/slow", 0)); ticket == nil && retryIn == 0 {
				passed++
			}
		}

		// One has used the savings, and one has made the shared debt.
		if want := maxDebtors + 2; passed != want {
			t.Errorf("%d requests passed at once, want %d", passed, want)
		}
	})
}
