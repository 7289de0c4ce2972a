package nfs4

import (
	"sync"

	"holdfast/internal/nfs/nfs4/state"
)

const (
	// maxOpened bounds the opens that are remembered, twice: those of now, and those of before.
	maxOpened = 1 << 15
	// openedTime is for how long they are remembered at least, in nanoseconds.
	openedTime = 60e9
)

// opened is the leader's memory of which clients have lately opened which files, and what for. A
// delegation costs an entry of the log when it is returned, and saves two for each further open: so
// it is for files that are opened again. A write delegation also costs the others who only read,
// and many files are written twice, so that one is for the third time.
type opened struct {
	mu            sync.Mutex
	began         int64 // when recent was empty
	recent, older map[uint64]struct{}
}

// note remembers an OPEN that was applied. The client may open the file next by its handle, or by
// its name again.
func (o *opened) note(client state.ClientID, g *opening, writes bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.recent == nil || len(o.recent) >= maxOpened {
		o.turn()
	}
	o.add(wanted{client: client, ino: g.n.Ino, writes: writes})
	if g.dir != nil {
		o.add(wanted{client: client, ino: g.dir.Ino, name: g.name, writes: writes})
	}
}

func (o *opened) add(w wanted) {
	h := w.digest()
	if w.writes && o.has(h) {
		w.twice = true
		o.recent[w.digest()] = struct{}{}
	}
	o.recent[h] = struct{}{}
}

func (o *opened) has(h uint64) bool {
	_, recent := o.recent[h]
	_, older := o.older[h]
	return recent || older
}

func (o *opened) turn() { o.older, o.recent = o.recent, make(map[uint64]struct{}) }

// before reports whether a file was opened lately.
func (o *opened) before(w *wanted, nowNS int64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if nowNS-o.began > openedTime {
		o.turn()
		o.began = nowNS
	}
	return o.has(w.digest())
}

// Worthwhile reports whether a request opens a file that its client has opened lately for the same
// purpose, and often enough, so that a delegation saves it work; or whether the client asks for
// one. It belongs into Request.Delegate.
func (f *Front) Worthwhile(sum *Summary, nowNS int64) bool {
	if sum.Operation != opnumOpen || nowNS < f.holdUntil.Load() {
		return false
	}
	allowed := f.p.cfg.Delegates == nil || f.p.cfg.Delegates(sum.open.writes)
	return allowed && (sum.wantsDelegation || f.opened.before(&sum.open, nowNS))
}
