package activity

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net/netip"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
)

// Request describes an answered request.
type Request struct {
	Client netip.Addr
	User   User
	// Export and File are 0 if the request concerns none.
	Export uint32
	File   uint64
	// Read and Written are bytes of file data.
	Read, Written uint32
	Took          time.Duration
	// Limited means that a rate limit has delayed the request.
	Limited bool
}

// User is a user ID as the client sent it, before any squashing, or Anonymous.
type User int64

// Anonymous is the user of a request without Unix credentials.
const Anonymous User = -1

func (u User) String() string {
	if u == Anonymous {
		return "anonymous"
	}
	return api.UIDPrefix + strconv.FormatInt(int64(u), 10)
}

// FileName returns a file's path, or its number if the path is unknown.
func FileName(file uint64, paths map[uint64]string) string {
	if path, ok := paths[file]; ok {
		return path
	}
	return "inode " + strconv.FormatUint(file, 10)
}

// Names names the exports and files of a volume.
type Names interface {
	// ExportPath returns the path of an export, or "" if it does not exist.
	ExportPath(export uint32) string
	// FilePaths returns the paths that it can find in a fraction of a second.
	FilePaths(ctx context.Context, files []uint64) map[uint64]string
}

// The indexes of the lists of the busiest sources, followed by their number.
const (
	clients = iota
	users
	exports
	files
	listCount
)

// Recorder holds the meters of a node.
type Recorder struct {
	log    *slog.Logger
	budget budget

	querying chan struct{}          // holds a token while a query runs
	sample   atomic.Pointer[sample] // nil if there was no query in this period

	mu     sync.Mutex
	meters []*Meter
	// previousStart and currentStart are the times at which all meters began their previous and
	// their current period.
	previousStart, currentStart time.Time
	slowRequests                int // slow requests in this step
}

// NewRecorder returns a Recorder without meters.
func NewRecorder(log *slog.Logger) *Recorder {
	now := time.Now()
	return &Recorder{log: log, querying: make(chan struct{}, 1), previousStart: now, currentStart: now}
}

// Meter counts the requests of one volume on one node. It is safe for concurrent use.
type Meter struct {
	recorder *Recorder
	id       uint32
	volume   string
	names    Names

	mu                sync.Mutex
	previous, current period
	stepTotals        Counts        // of the finished periods in this step
	latencies         histogram     // of this step
	timeAsLeader      time.Duration // how long this node led in this step, before leaderSince
	leaderSince       time.Time     // zero unless this node is the leader
	closed            bool
}

// period holds the counts of the requests between two calls of Recorder.rotate. Two periods make
// one step of the history.
type period struct {
	total  Counts
	tables [listCount]table
}

// Open returns a meter for a volume. The caller must close it.
func (r *Recorder) Open(id uint32, volume string, names Names) *Meter {
	m := &Meter{recorder: r, id: id, volume: volume, names: names}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.meters = append(r.meters, m)
	return m
}

// Close ends the use of the meter. Its counts still become part of the history.
func (m *Meter) Close() {
	m.SetLeader(false)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.closed = true
}

// SetLeader records whether this node is the volume's leader, and therefore knows its load.
func (m *Meter) SetLeader(leads bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.setLeaderLocked(time.Now(), leads)
}

// setLeaderLocked adds the time since m.leaderSince to m.timeAsLeader if this node was the leader,
// and starts timing again from now if leads is set. The caller must hold m.mu.
func (m *Meter) setLeaderLocked(now time.Time, leads bool) {
	if wasLeader := !m.leaderSince.IsZero(); wasLeader {
		m.timeAsLeader += now.Sub(m.leaderSince)
	}

	m.leaderSince = time.Time{}
	if leads {
		m.leaderSince = now
	}
}

// Count counts a request. It allocates only when a table doubles.
func (m *Meter) Count(request *Request) {
	counts := Counts{
		Ops:     1,
		Read:    uint64(request.Read),
		Written: uint64(request.Written),
		Took:    request.Took,
		Longest: request.Took,
	}
	if request.Limited {
		counts.Limited = 1
	}
	weight := counts.weight()
	budget := &m.recorder.budget

	m.mu.Lock()
	defer m.mu.Unlock()

	m.current.total.add(&counts)
	m.latencies[binOf(request.Took)]++
	tables := &m.current.tables
	tables[clients].add(addrKey(request.Client), &counts, weight, budget)
	tables[users].add(numberKey(uint64(request.User)), &counts, weight, budget)
	if request.Export != 0 {
		tables[exports].add(numberKey(uint64(request.Export)), &counts, weight, budget)
	}
	if request.File != 0 {
		tables[files].add(numberKey(request.File), &counts, weight, budget)
	}
}

func numberKey(number uint64) key { return key{0, number} }

// number is the inverse of numberKey.
func (k key) number() uint64 { return k[1] }

func addrKey(addr netip.Addr) key {
	octets := addr.As16()
	return key{binary.BigEndian.Uint64(octets[:]), binary.BigEndian.Uint64(octets[8:])}
}

// addr is the inverse of addrKey.
func (k key) addr() netip.Addr {
	var octets [16]byte
	binary.BigEndian.PutUint64(octets[:], k[0])
	binary.BigEndian.PutUint64(octets[8:], k[1])
	return netip.AddrFrom16(octets).Unmap()
}

// rotate begins a new period. The current period becomes the previous one, and its totals become
// part of the step.
func (r *Recorder) rotate() {
	// A stale sample would otherwise keep its memory until the next query.
	r.sample.Store(nil)

	r.mu.Lock()
	defer r.mu.Unlock()

	r.previousStart = r.currentStart
	r.currentStart = time.Now()

	for _, meter := range r.meters {
		meter.mu.Lock()
		meter.previous.release(&r.budget)
		meter.stepTotals.add(&meter.current.total)
		meter.previous = meter.current
		meter.current = period{}
		meter.mu.Unlock()
	}
}

func (p *period) release(b *budget) {
	for i := range p.tables {
		p.tables[i].release(b)
	}
}

// endStep ends a step of the history. It returns, by volume ID, the totals of the periods that have
// finished since its last call. It also drops closed meters, and lets slowLines more slow requests
// be logged.
func (r *Recorder) endStep() map[uint32]volumeTotals {
	steps := map[uint32]volumeTotals{}

	r.mu.Lock()
	var open []*Meter
	for _, meter := range r.meters {
		step, closed := meter.endStep(&r.budget)
		active := step.Ops > 0 || step.led > 0
		if active {
			// A volume that was reopened has two meters.
			sum := steps[meter.id]
			sum.merge(&step)
			steps[meter.id] = sum
		}
		if !closed {
			open = append(open, meter)
		}
	}
	r.meters = open

	// MayLogSlow has counted all slow requests, but admitted only the first slowLines.
	omitted := r.slowRequests - slowLines
	r.slowRequests = 0
	r.mu.Unlock()

	if omitted > 0 {
		r.log.Warn("more requests were slow; `holdfast top --sort latency` shows their sources", "omitted", omitted)
	}
	return steps
}

// endStep returns the meter's totals and resets them. A closed meter also returns its tables to
// the budget.
func (m *Meter) endStep(budget *budget) (step volumeTotals, closed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// Bring m.timeAsLeader up to date.
	stillLeads := !m.leaderSince.IsZero()
	m.setLeaderLocked(time.Now(), stillLeads)

	step = volumeTotals{Counts: m.stepTotals, led: m.timeAsLeader, latencies: m.latencies}
	m.latencies = histogram{}
	m.stepTotals = Counts{}
	m.timeAsLeader = 0

	if m.closed {
		m.previous.release(budget)
		m.current.release(budget)
	}
	return step, m.closed
}

const (
	// Slow is the latency from which a request is logged.
	Slow = time.Second
	// slowLines is the number of slow requests that a node logs in one step.
	slowLines = 3
)

// MayLogSlow counts a slow request, and reports whether it may be logged. Only the first slowLines
// of each step may be, over all volumes of the node. The number of the others is logged at the end
// of the step.
func (m *Meter) MayLogSlow() bool {
	r := m.recorder
	r.mu.Lock()
	defer r.mu.Unlock()

	r.slowRequests++
	return r.slowRequests <= slowLines
}
