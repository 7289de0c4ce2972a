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

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/core"
)

const ms = time.Millisecond

func client(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}) }

// track runs a Tracker after an outage of a second, calls clients with it, and returns its reports.
func track(available func() bool, clients func(t *Tracker)) (all []cluster.Report) {
	var head cluster.Report
	head.Extend(event.PhaseElection, time.Second)
	tracker := NewTracker(head)
	collect := func(report cluster.Report) { all = append(all, report) }

	var running sync.WaitGroup
	running.Go(func() { tracker.Run(context.Background(), available, collect) })
	clients(tracker)
	running.Wait()
	return all
}

func always() bool { return true }

// TestWaits checks which clients count as waiting in an outage of a second.
func TestWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := track(always, func(tr *Tracker) {
			for i, pause := range []time.Duration{20 * ms, 180 * ms, time.Second, 20 * time.Second} {
				time.Sleep(pause)
				tr.NoteReply(Reply{Client: client(i), Asked: time.Now(), AtAddress: true})
				tr.NoteReply(Reply{Client: client(0), Asked: time.Now(), AtAddress: true})
			}
		})

		r := all[len(all)-1]
		const want = "1s [{election 1s} {address 0s} {first reply 20ms}] [{10.0.0.1 1.2s} {10.0.0.0 1.02s}] 2 22.2s"
		if got := fmt.Sprint(r.Outage, r.Phases, r.Clients, r.LateClients, r.LastReturn); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

// TestCrowd lets 10,000 clients reconnect within two seconds, after a late address.
func TestCrowd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		all := track(func() bool { return time.Since(began) >= 3*time.Second }, func(tr *Tracker) {
			time.Sleep(3 * time.Second)
			for i := range 10000 {
				tr.NoteReply(Reply{Client: client(i), Asked: time.Now(), AtAddress: true})
				time.Sleep(ms / 5)
			}
		})

		if !all[0].Unfinished || len(all) > 6 {
			t.Errorf("got %d reports, from %+v; want at most 6, the first unfinished", len(all), all[0])
		}

		last := all[len(all)-1]
		if last.Unfinished || last.Outage != 4*time.Second {
			t.Errorf("the last report is %+v, want a finished outage of 4s", last)
		}
		if last.ClientCount != 10000 || len(last.Clients) != event.MaxClients || last.MedianWait != 5*time.Second {
			t.Errorf("got %d clients, %d of them listed, and a median wait of %v; want 10000, %d and 5s",
				last.ClientCount, len(last.Clients), last.MedianWait, event.MaxClients)
		}
	})
}

// TestRecorder checks that the newest version of each report is sent once the cluster accepts it.
func TestRecorder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var majority atomic.Bool
		sent := make(chan []cluster.Report, 10)
		r := NewRecorder(Config{
			Log: slog.New(slog.DiscardHandler),
			Do: func(_ context.Context, _ string, cmd cluster.Command) (cluster.Result, error) {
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
			t.Errorf("got %d reports, from %+v, and %d more commands; want 100 with ClientCount 2 in one command",
				len(got), got[0], len(sent))
		}
	})
}

func TestDescribe(t *testing.T) {
	note := func(h Handover) string { return h.Encode() }
	for _, tt := range []struct {
		succession core.Succession
		from, want string
	}{
		{core.Succession{From: 1, Gone: true}, "a", "the process on node a ended: 30ms"},
		{core.Succession{From: 1}, "a", "node a stopped responding: 30ms"},
		{core.Succession{From: 2}, "b", "node b lost contact with a majority of the volume's nodes: 30ms"},
		{core.Succession{From: 2, Restarted: true}, "b", "node b stopped responding: 30ms"},
		{core.Succession{}, "", "node b was started while the volume had no leader: at least 30ms"},
		{
			core.Succession{From: 1, HandedOver: true, Resigned: true, DiskHungNS: int64(time.Second)},
			"a",
			"the disk of node a hung: 1.03s",
		},
		{core.Succession{From: 1, HandedOver: true, Note: note(Handover{Cause: "asked"})}, "a", "asked: planned 30ms"},
		{
			core.Succession{From: 1, HandedOver: true, Note: note(Handover{Cause: "no link", Failing: true})},
			"a",
			"no link: at least 30ms",
		},
		{
			core.Succession{
				From:       1,
				HandedOver: true,
				Resigned:   true,
				Note:       note(Handover{Cause: "stuck", Failing: true, Stalled: time.Second}),
			},
			"a",
			"stuck: 1.03s",
		},
	} {
		tt.succession.Campaigned = int64(10 * ms)
		tt.succession.Elected = int64(20 * ms)
		report := Describe(&tt.succession, int64(30*ms), tt.from, "b")

		got := report.Cause + ": "
		if report.Planned {
			got += "planned "
		}
		if report.AtLeast {
			got += "at least "
		}
		got += report.Outage.String()
		if got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}

	var h Handover
	long := note(Handover{Cause: strings.Repeat("<ü", 900), By: "alice"})
	if err := json.Unmarshal([]byte(long), &h); err != nil || len(long) > core.MaxNoteBytes || h.By != "alice" {
		t.Errorf("a long cause: got the note %s (%v), want JSON of at most %d bytes that names alice",
			long, err, core.MaxNoteBytes)
	}
}

// TestReplyElsewhere checks that a reply through a node's own port does not end the outage.
func TestReplyElsewhere(t *testing.T) {
	for _, tt := range []struct {
		atAddress bool
		want      string
	}{
		{false, "21s [{10.0.0.1 1.01s}]"},
		{true, "6s [{10.0.0.2 6s} {10.0.0.1 1.01s}]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			all := track(func() bool { return time.Since(began) >= 20*time.Second }, func(tr *Tracker) {
				time.Sleep(10 * ms)
				tr.NoteReply(Reply{Client: client(1), Asked: time.Now()})
				time.Sleep(4990 * ms)
				tr.NoteReply(Reply{Client: client(2), Asked: time.Now(), AtAddress: tt.atAddress})
			})

			r := all[len(all)-1]
			if got := fmt.Sprint(r.Outage.Truncate(time.Second), r.Clients); got != tt.want {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
}
