package outage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/replica"
)

const ms = time.Millisecond

func client(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}) }

// track runs a Tracker after an outage of a second while clients returns, and returns its reports.
func track(busy Busy, available func() bool, clients func(t *Tracker)) (all []cluster.Report) {
	var head cluster.Report
	head.Extend(event.PhaseElection, time.Second)
	t := NewTracker(head, busy)
	var running sync.WaitGroup
	running.Go(func() { t.Run(context.Background(), available, func(r cluster.Report) { all = append(all, r) }) })
	clients(t)
	running.Wait()
	return all
}

func always() bool { return true }

// TestWaits checks which clients count as waiting in an outage of a second, and how precisely.
func TestWaits(t *testing.T) {
	const never, late = -1, 20 * time.Second
	for _, tt := range []struct {
		name string
		// The client writes at an interval, until it falls silent some time before the outage.
		every, silent time.Duration
		// It returns some time after the outage, and changes a file some time after that.
		returns, changes time.Duration
		want             string
	}{
		{"steady writer", 10 * ms, 0, 20 * ms, 0, "1.02s"},
		{"writer that thinks", 120 * ms, 0, 20 * ms, 0, "at most 1.02s"},
		{"writer that may have paused", 10 * ms, 0, 200 * ms, 0, "at most 1.2s"},
		{"hung writer", 10 * ms, 0, late, 0, "at most 21s"},
		{"hung in a lookup", 10 * ms, 0, late, 5 * ms, "at most 21s"},
		{"copy that ended before", 10 * ms, 200 * ms, late, never, ""},
		{"two copies", 10 * ms, 200 * ms, late, 0, ""},
		{"copy that ended just then", 10 * ms, 0, late, time.Second, ""},
		{"last client of an idle volume", 200 * ms, time.Minute, late, 0, ""},
		{"occasional writer", time.Second, 0, late, 0, ""},
		{"reader", never, 0, 20 * ms, never, "at most 1.02s"},
		{"idle", never, 0, late, 0, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			var w Writers
			// This is long enough to forget idle clients once.
			for began := time.Now(); tt.every != never && time.Since(began) < 15*time.Second; {
				time.Sleep(tt.every)
				w.Applied(client(1), time.Now().UnixNano())
			}
			time.Sleep(tt.silent)
			all := track(w.Take(time.Now()), always, func(tr *Tracker) {
				time.Sleep(tt.returns)
				tr.Replied(Reply{Client: client(1), Asked: time.Now(), AtAddress: true})
				if tt.changes != never {
					time.Sleep(tt.changes)
					tr.Replied(Reply{Client: client(1), Asked: time.Now(), AtAddress: true, Change: true})
				}
			})
			r, got := all[len(all)-1], ""
			for _, c := range r.Clients {
				got += map[bool]string{true: "at most "}[c.AtMost] + c.Waited.String()
				if phases := fmt.Sprint(r.Phases); phases != fmt.Sprintf("[{election 1s} {address 0s} {first reply %v}]", tt.returns) {
					t.Errorf("%s: %s", tt.name, phases)
				}
			}
			if got != tt.want || r.Outage != time.Second {
				t.Errorf("%s: got %q in an outage of %v, want %q", tt.name, got, r.Outage, tt.want)
			}
		})
	}
}

// TestCrowd lets 10,000 clients reconnect within two seconds, after a late address.
func TestCrowd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		all := track(NoneBusy, func() bool { return time.Since(began) >= 3*time.Second }, func(tr *Tracker) {
			time.Sleep(3 * time.Second)
			for i := range 10000 {
				tr.Replied(Reply{Client: client(i), Asked: time.Now(), AtAddress: true})
				time.Sleep(ms / 5)
			}
		})
		r := all[len(all)-1]
		if !all[0].Unfinished || len(all) > 6 || r.Unfinished || r.Outage != 4*time.Second || r.ClientCount != 10000 || len(r.Clients) != event.MaxClients || r.MedianWait != 5*time.Second {
			t.Errorf("%d reports, from %+v to %+v", len(all), all[0], r)
		}
	})
}

// TestRecorder checks that the newest version of each report is sent once the cluster accepts it.
func TestRecorder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var majority atomic.Bool
		sent := make(chan []cluster.Report, 10)
		r := NewRecorder(Config{
			State: func() *cluster.State { return &cluster.State{} }, Changes: wait.NewChanges(), Log: slog.New(slog.DiscardHandler),
			Do: func(_ context.Context, cmd cluster.Command) (cluster.Result, error) {
				if !majority.Load() {
					return cluster.Result{}, errors.New("no leader")
				}
				sent <- cmd.Takeovers.Reports
				return cluster.Result{}, nil
			},
		})
		go r.Run(t.Context())
		for version := range 3 {
			for volume := range uint32(100) {
				r.Record(cluster.Report{VolumeID: volume, Failover: event.Failover{ClientCount: version}})
			}
			time.Sleep(time.Minute)
		}
		majority.Store(true)
		time.Sleep(time.Minute)
		if got := <-sent; len(sent) != 0 || len(got) != 100 || got[0].ClientCount != 2 {
			t.Errorf("%d reports, from %+v, and %d more commands", len(got), got[0], len(sent))
		}
	})
}

func TestDescribe(t *testing.T) {
	note := func(h Handover) string { return h.Note() }
	for _, tt := range []struct {
		s          replica.Succession
		from, want string
	}{
		{replica.Succession{From: 1, Gone: true}, "a", "the process on node a ended: 30ms"},
		{replica.Succession{From: 1}, "a", "node a stopped responding: 30ms"},
		{replica.Succession{From: 2}, "b", "node b lost contact with a majority of the volume's nodes: 30ms"},
		{replica.Succession{}, "", "node b was started while the volume had no leader: at least 30ms"},
		{replica.Succession{From: 1, HandedOver: true, Resigned: true, DiskHungNS: int64(time.Second)}, "a", "the disk of node a hung: 1.03s"},
		{replica.Succession{From: 1, HandedOver: true, Note: note(Handover{Cause: "asked"})}, "a", "asked: planned 30ms"},
		{replica.Succession{From: 1, HandedOver: true, Note: note(Handover{Cause: "no link", Failing: true})}, "a", "no link: at least 30ms"},
		{replica.Succession{From: 1, HandedOver: true, Resigned: true, Note: note(Handover{Cause: "stuck", Failing: true, Stalled: time.Second})}, "a", "stuck: 1.03s"},
	} {
		tt.s.Campaigned, tt.s.Elected = int64(10*ms), int64(20*ms)
		r := Describe(&tt.s, int64(30*ms), tt.from, "b")
		if got := r.Cause + ": " + map[bool]string{true: "planned "}[r.Planned] + map[bool]string{true: "at least "}[r.AtLeast] + r.Outage.String(); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
	var h Handover
	long := note(Handover{Cause: strings.Repeat("<ü", 900), By: "alice"})
	if err := json.Unmarshal([]byte(long), &h); err != nil || len(long) > replica.MaxNoteBytes || h.By != "alice" {
		t.Errorf("%s: %v", long, err)
	}
}

func BenchmarkWriters(b *testing.B) {
	var w Writers
	for i := 0; b.Loop(); i++ {
		w.Applied(client(i%10000), int64(i)*1000)
	}
}

// TestReplyElsewhere checks that a reply through a node's own port does not end the outage.
func TestReplyElsewhere(t *testing.T) {
	for _, tt := range []struct {
		atAddress bool
		want      string
	}{
		{false, "21s [{10.0.0.1 1.01s true}]"},
		{true, "6s [{10.0.0.2 6s true} {10.0.0.1 1.01s true}]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			all := track(NoneBusy, func() bool { return time.Since(began) >= 20*time.Second }, func(tr *Tracker) {
				time.Sleep(10 * ms)
				tr.Replied(Reply{Client: client(1), Asked: time.Now()})
				time.Sleep(4990 * ms)
				tr.Replied(Reply{Client: client(2), Asked: time.Now(), AtAddress: tt.atAddress})
			})
			r := all[len(all)-1]
			if got := fmt.Sprint(r.Outage.Truncate(time.Second), r.Clients); got != tt.want {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
}
