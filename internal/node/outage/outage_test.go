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
func track(busy func(netip.Addr) bool, available func() bool, clients func(t *Tracker)) (all []cluster.Report) {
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

func nothingKnown(netip.Addr) bool { return false }

// TestWaits checks that only clients that were busy, or that return at once, count as waiting.
func TestWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const steady, finished, occasional, reader, idle = 1, 2, 3, 4, 5
		var w Writers
		for i := range 1500 { // long enough to forget idle clients once
			w.Applied(client(steady), time.Now().UnixNano())
			if i < 1400 {
				w.Applied(client(finished), time.Now().UnixNano())
			}
			if i%100 == 99 {
				w.Applied(client(occasional), time.Now().UnixNano())
			}
			time.Sleep(10 * ms)
		}
		all := track(w.Take(time.Now()), always, func(tr *Tracker) {
			time.Sleep(20 * ms)
			tr.Replied(client(reader), time.Now())
			time.Sleep(20 * time.Second)
			for _, c := range []int{steady, finished, occasional, reader, idle} {
				tr.Replied(client(c), time.Now())
			}
		})
		r := all[len(all)-1]
		got := fmt.Sprint(len(all), r.Outage, r.Phases, r.ClientCount, r.Clients)
		if want := "2 1s [{election 1s} {address 0s} {first reply 20ms}] 2 [{10.0.0.1 21.02s false} {10.0.0.4 1.02s true}]"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		w.Applied(client(steady), 0)
		w.Applied(client(steady), int64(busyGap))
		w.Applied(client(steady), int64(2*busyGap))
		if w.Take(time.Now().Add(time.Minute))(client(steady)) {
			t.Error("the last client of an idle volume counts as busy")
		}
	})
}

// TestCrowd lets 10,000 clients reconnect within two seconds, after a late address.
func TestCrowd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		all := track(nothingKnown, func() bool { return time.Since(began) >= 3*time.Second }, func(tr *Tracker) {
			time.Sleep(3 * time.Second)
			for i := range 10000 {
				tr.Replied(client(i), time.Now())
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
