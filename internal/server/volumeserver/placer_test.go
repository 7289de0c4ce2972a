package volumeserver

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/placement"
)

// fakeLeader is node a, which leads a volume with a second replica on b until a move succeeds.
type fakeLeader struct {
	*placer
	mu         sync.Mutex
	follows    bool
	term       uint64
	own, other placement.Reasons
	stall      serving.Stall
	fails      error // returned by each move
	looks      int
	moves      []placement.Decision
}

func startPlacer(t *testing.T) *fakeLeader {
	leader := &fakeLeader{term: 1}
	leader.placer = newPlacer(leader, slog.New(slog.DiscardHandler), func() {})

	ctx, cancel := context.WithCancel(t.Context())
	var work sync.WaitGroup
	work.Go(func() { leader.run(ctx) })
	t.Cleanup(func() {
		cancel()
		work.Wait()
	})

	synctest.Wait()
	return leader
}

func (l *fakeLeader) facts() *placement.Facts {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.looks++
	if l.follows {
		return nil
	}
	return &placement.Facts{
		Now: time.Now(), Term: l.term, Stall: l.stall,
		State:  &cluster.State{Nodes: []cluster.Node{{Number: 1, Name: "a"}, {Number: 2, Name: "b"}}},
		Volume: &cluster.Volume{Group: cluster.Group{Members: []uint64{1, 2}}},
		Leader: placement.Member{Node: 1, Reasons: l.own}, Others: []placement.Member{{Node: 2, Reasons: l.other}},
	}
}

func (l *fakeLeader) move(d placement.Decision) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.moves = append(l.moves, d)
	l.follows = l.fails == nil
	return l.fails
}

// after changes the facts, lets time pass, and returns how many moves have been tried so far.
func (l *fakeLeader) after(d time.Duration, change func()) int {
	l.mu.Lock()
	change()
	l.mu.Unlock()

	<-time.After(d)
	synctest.Wait()

	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.moves)
}

var frozen = serving.Stall{Waiting: 1, Oldest: serving.NoProgressTimeout, NoProgress: serving.NoProgressTimeout}

func TestPlacerWaitsForSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startPlacer(t)
		moves := l.after(time.Minute, func() {
			l.own = placement.Standby
			l.other = placement.Damaged
		})
		if moves != 0 {
			t.Fatalf("%d moves to a damaged copy, want 0", moves)
		}
		if why := l.explain(l.facts()); !strings.Contains(why, "the copy on node b is damaged") {
			t.Errorf("the explanation is %q, want it to say that the copy on node b is damaged", why)
		}

		moves = l.after(2*placeInterval, func() { l.other = 0 })
		if moves != 1 {
			t.Fatalf("%d moves after the copy was repaired, want 1", moves)
		}

		l.after(time.Second, func() {})
		l.after(time.Hour, func() { l.looks = 0 })
		if l.looks != 0 {
			t.Errorf("a follower looked at the facts %d times, want 0", l.looks)
		}
	})
}

func TestPlacerActsWhenWoken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startPlacer(t)
		moves := l.after(0, func() {
			l.stall = frozen
			l.wake()
		})

		if moves != 1 {
			t.Fatalf("%d moves right after a stall, want 1", moves)
		}
		if o := l.obstacles(); o != placement.Stalled {
			t.Errorf("obstacles %b after a stall, want %b", o, placement.Stalled)
		}
	})
}

// TestPlacerFailures checks that only attempts that disrupt clients count toward the back-off.
func TestPlacerFailures(t *testing.T) {
	for _, tt := range []struct {
		err          error
		fewest, most int
	}{
		{core.ErrNoSuccessor, 100, 130},
		{core.ErrTransferring, 100, 130},
		{core.ErrNotTakenOver, 4, 6},
		{context.DeadlineExceeded, 4, 6},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := startPlacer(t)
			attempts := l.after(time.Minute, func() {
				l.stall = frozen
				l.fails = tt.err
			})
			if attempts < tt.fewest || attempts > tt.most {
				t.Errorf("%v: %d attempts in a minute, want %d to %d", tt.err, attempts, tt.fewest, tt.most)
			}
		})
	}
}

// TestStranded checks that a request that hit damage fails only if no other replica can take over.
func TestStranded(t *testing.T) {
	for _, tt := range []struct {
		name  string
		other placement.Reasons
		fails error
		want  bool
	}{
		{"a fit copy", 0, nil, false},
		{"a node in standby", placement.Standby, nil, false},
		{"a transfer that fails", 0, core.ErrNotTakenOver, false},
		{"a damaged copy", placement.Damaged, nil, true},
		{"a silent node", placement.Silent, nil, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := startPlacer(t)
			l.after(0, func() {
				l.own = placement.Damaged
				l.other = tt.other
				l.fails = tt.fails
			})

			began := time.Now()
			if got := l.stranded(t.Context()); got != tt.want || time.Since(began) > 0 {
				t.Errorf("%s: stranded is %v after %v, want %v at once", tt.name, got, time.Since(began), tt.want)
			}
		})
	}
}

func TestMoveRequest(t *testing.T) {
	for _, tt := range []struct {
		name         string
		first, later placement.Reasons // later applies after half a second
		to           uint64
		took         time.Duration
	}{
		{"fit", 0, 0, 2, 0},
		{"damaged", placement.Damaged, 0, 0, 0},
		{"a moment behind", placement.Lagging, 0, 2, 10*placeRetry + time.Millisecond},
		{"far behind", placement.Lagging, placement.Lagging, 0, requestTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := startPlacer(t)
			l.after(0, func() { l.other = tt.first })
			news := new(wait.Changes)
			timer := time.AfterFunc(10*placeRetry+time.Millisecond, func() {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.other = tt.later
				news.Signal()
			})
			defer timer.Stop()

			began := time.Now()
			decision, err := l.request(t.Context(), news, 2, 0)
			if err != nil || decision.To != tt.to || time.Since(began) != tt.took {
				t.Errorf("%s: got %+v, %v after %v; want node %d after %v",
					tt.name, decision, err, time.Since(began), tt.to, tt.took)
			}

			l.after(0, func() { l.follows = true })
			if _, err := l.request(t.Context(), news, 2, 0); !errors.Is(err, core.ErrNotLeader) {
				t.Errorf("at a follower: got %v, want %v", err, core.ErrNotLeader)
			}
		})
	}
}
