package nfs4

import (
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
)

// Where old files are not delegated, the leader estimates what delegating them would save. It
// keeps imaginary delegations, which begin and end as real ones would, and counts the requests that
// their holders would not have sent. "Estimating the gain" in DESIGN.md has the reasons.

const (
	// returnPeriod is how often Linux returns the delegations that it has not used since the last
	// time. It does so with its renewals, which come 13 s after a request, and at times sooner.
	returnPeriod = 12 * time.Second
	// requestsPerDelegation is what a delegation costs: its DELEGRETURN.
	requestsPerDelegation = 1

	// rereadingHours is how far back the estimate looks. A whole day includes the nightly jobs.
	rereadingHours = 24
	// minAvoidablePerHour, ten requests a second, must be reached in one of those hours. Below it,
	// the gain is not worth an administrator's attention.
	minAvoidablePerHour = 36_000
	// Rereading is reported from one share of the requests on, until it falls below a lower one.
	reportFromPercent, reportUntilPercent = 50, 40
)

// Rereading says how many requests delegations of old files would have saved.
type Rereading struct {
	// Requests counts the calls of all protocols except NULL, and Avoidable those that clients
	// would not have sent, less those that the delegations would have caused.
	Requests, Avoidable int64
	// Hours is the length of the period, which has ended within the last hour.
	Hours int
}

// rereading is the leader's estimate. Its mutex may be taken under any other lock. It never has
// more delegations than locks.Limits allows for real ones, and nothing in it affects a reply.
type rereading struct {
	requests atomic.Int64              // in the current hour
	report   atomic.Pointer[Rereading] // nil unless most requests are avoidable

	mu sync.Mutex
	// used has the delegations whose files were opened since returnedAt, and unused the others.
	used, unused imaginarySet
	// avoidable is by export, for the current hour. It is nil until the first delegation.
	avoidable map[uint32]int64
	hours     []rereadingHour // the complete ones, oldest first
	// hourBegan and returnedAt are Unix times in nanoseconds.
	hourBegan, returnedAt int64
}

// imaginaryDelegation is a delegation that a client would have.
type imaginaryDelegation struct {
	export   uint32
	reopened bool // the latest OPEN was avoidable, and so is its CLOSE
}

// imaginarySet is a set of delegations. The zero value is empty.
type imaginarySet struct {
	byFile    map[clientFile]imaginaryDelegation
	perClient map[locks.ClientID]int // the number of delegations
}

// add adds a delegation that the set does not have.
func (s *imaginarySet) add(key clientFile, delegation imaginaryDelegation) {
	if s.byFile == nil {
		s.byFile = make(map[clientFile]imaginaryDelegation)
		s.perClient = make(map[locks.ClientID]int)
	}
	s.byFile[key] = delegation
	s.perClient[key.client]++
}

// remove removes a delegation, and reports whether the set had it.
func (s *imaginarySet) remove(key clientFile) bool {
	_, found := s.byFile[key]
	if found {
		delete(s.byFile, key)
		s.perClient[key.client]--
	}
	return found
}

// rereadingHour holds the counts of one hour.
type rereadingHour struct {
	requests  int64
	avoidable map[uint32]int64 // by export
}

// CountRequest adds a call of any protocol to the estimate of Rereading.
func (f *Leader) CountRequest(sum *Summary) {
	f.rereading.requests.Add(1)
	if sum.Operation == opnumClose {
		f.rereading.noteClose(clientFile{client: sum.client(), ino: sum.Target.Ino})
	}
}

// Rereading returns the estimate if delegations of old files would save most of the requests of a
// busy volume, and nil otherwise. The caller must not change it.
func (f *Leader) Rereading() *Rereading { return f.rereading.report.Load() }

// UpdateRereading does the periodic work for Rereading. wallNS is the Unix time in nanoseconds,
// because that is also what the age of files and locks goes by.
func (f *Leader) UpdateRereading(wallNS int64) {
	r := &f.rereading
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.avoidable == nil {
		return // The estimate has not begun.
	}

	// A clock that is set back must not suspend the estimate.
	r.hourBegan = min(r.hourBegan, wallNS)
	r.returnedAt = min(r.returnedAt, wallNS)

	if wallNS-r.hourBegan >= int64(time.Hour) {
		r.hourBegan = wallNS
		r.endHour()
	}
	if wallNS-r.returnedAt >= int64(returnPeriod) {
		r.returnedAt = wallNS
		r.unused = r.used
		r.used = imaginarySet{}
		r.report.Store(r.judge(f.program.cfg.CouldDelegateOld))
	}
}

// imagineDelegation adds a successful OPEN to the estimate, if Config.DelegatesOld would have let
// it get a delegation.
func (g *opener) imagineDelegation(leader *Leader) {
	c := g.c
	if !c.notes.couldDelegateOld || !g.mayDelegate() || !g.mayDelegateAsOld() {
		return
	}

	delegations := c.program.table.Delegations
	if delegations.MayOffer(c.client, g.inode.Ino) && !delegations.Penalized(c.client, c.tx.Now()) {
		leader.rereading.noteOpen(c.client, g.fh.handle, &c.program.cfg.Limits.Limits, c.tx.Now())
	}
}

// noteOpen counts an OPEN of a file that could be delegated.
func (r *rereading) noteOpen(client locks.ClientID, handle schema.Handle, limits *locks.Limits, wallNS int64) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.avoidable == nil {
		r.begin(wallNS)
	}

	key := clientFile{client: client, ino: handle.Ino}
	clientHas := r.used.perClient[client] + r.unused.perClient[client]
	volumeHas := len(r.used.byFile) + len(r.unused.byFile)
	held := r.used.remove(key) || r.unused.remove(key)

	switch {
	case held:
		r.avoidable[handle.Export]++
	case clientHas < limits.DelegationsPerClient && volumeHas < limits.Delegations:
		r.avoidable[handle.Export] -= requestsPerDelegation
	default:
		return
	}
	r.used.add(key, imaginaryDelegation{export: handle.Export, reopened: held})
}

// begin starts the first hour, with the first OPEN that could get a delegation. By the end of that
// hour, the server knows which files get locked, even if it has only just taken over from another
// server or from release 1.0.
func (r *rereading) begin(wallNS int64) {
	r.requests.Store(1) // that OPEN
	r.avoidable = make(map[uint32]int64)
	r.hourBegan = wallNS
	r.returnedAt = wallNS
}

// noteClose counts a CLOSE if it belongs to an avoidable OPEN. Several OPENs may share one CLOSE.
func (r *rereading) noteClose(key clientFile) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, set := range [...]*imaginarySet{&r.used, &r.unused} {
		if delegation := set.byFile[key]; delegation.reopened {
			delegation.reopened = false
			set.byFile[key] = delegation
			r.avoidable[delegation.export]++
		}
	}
}

// endHour moves the counts of the current hour to the complete ones.
func (r *rereading) endHour() {
	if len(r.hours) == rereadingHours {
		r.hours = r.hours[1:]
	}
	r.hours = append(r.hours, rereadingHour{requests: r.requests.Swap(0), avoidable: r.avoidable})
	r.avoidable = make(map[uint32]int64)
}

// judge returns the sum of the complete hours if it is worth reporting, and nil otherwise. Only the
// exports for which stillApplies is true count as avoidable, because settings may have changed.
func (r *rereading) judge(stillApplies func(export uint32) bool) *Rereading {
	total := Rereading{Hours: len(r.hours)}
	busy := false
	for _, hour := range r.hours {
		var avoidable int64
		for export, count := range hour.avoidable {
			if stillApplies(export) {
				avoidable += count
			}
		}

		total.Requests += hour.requests
		total.Avoidable += avoidable
		busy = busy || avoidable >= minAvoidablePerHour
	}

	percent := int64(reportFromPercent)
	if r.report.Load() != nil {
		percent = reportUntilPercent
	}
	if !busy || total.Avoidable*100 < total.Requests*percent {
		return nil
	}
	return &total
}
