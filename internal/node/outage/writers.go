package outage

import (
	"net/netip"
	"sync"
	"time"
)

// A client is busy if it has sent changes for at least busyFor, without a pause of busyGap, and has
// not been silent since for more than twice its longest pause plus busySlack.
const (
	busyFor   = 500 * time.Millisecond
	busyGap   = 250 * time.Millisecond
	busySlack = 50 * time.Millisecond
)

// Writers tracks which clients are busy, from the entries that a replica applies. A follower thus
// knows the clients of a leader that fails, except for those that only read. The zero value is
// ready to use, and it is safe for concurrent use.
type Writers struct {
	mu sync.Mutex
	activity
}

// activity holds the clients' latest series of changes. Its timestamps are the leader's.
type activity struct {
	// current holds the clients that have sent changes since begun, and former those of the period
	// before. Idle clients are forgotten by dropping a whole map.
	current, former map[netip.Addr]*series
	begun           int64
	newest          int64     // the timestamp of the last entry
	applied         time.Time // when that entry was applied
}

type series struct {
	first, last int64
	pause       time.Duration // the longest between two changes
}

// Busy reports whether a client was busy when an outage began, and if so, its longest pause.
type Busy func(client netip.Addr) (pause time.Duration, busy bool)

// NoneBusy is the Busy of a leader that knows nothing about earlier requests.
func NoneBusy(netip.Addr) (time.Duration, bool) { return 0, false }

// Applied records a client's entry, whose timestamp is in nanoseconds.
func (w *Writers) Applied(client netip.Addr, timestamp int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.current == nil || time.Duration(timestamp-w.begun).Abs() > 10*time.Second {
		w.current, w.former, w.begun = make(map[netip.Addr]*series), w.current, timestamp
	}
	w.newest, w.applied = timestamp, time.Now()
	s := w.current[client]
	if s == nil {
		if len(w.current) >= maxClients {
			return
		}
		if s = w.former[client]; s == nil {
			s = &series{first: timestamp, last: timestamp}
		}
		w.current[client] = s
	}
	if s.pause = max(s.pause, time.Duration(timestamp-s.last).Abs()); s.pause > busyGap {
		s.first, s.pause = timestamp, 0
	}
	s.last = timestamp
}

// Take forgets all clients, and returns those that were busy when an outage began.
func (w *Writers) Take(began time.Time) Busy {
	w.mu.Lock()
	defer w.mu.Unlock()
	a := w.activity
	w.activity = activity{}
	idle := max(began.Sub(a.applied), 0)
	return func(client netip.Addr) (time.Duration, bool) {
		s := a.current[client]
		if s == nil {
			s = a.former[client]
		}
		if s == nil || time.Duration(s.last-s.first) < busyFor {
			return 0, false
		}
		return s.pause, idle+time.Duration(a.newest-s.last).Abs() <= min(2*s.pause+busySlack, busyGap)
	}
}
