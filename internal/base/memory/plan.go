// Package memory divides the memory of a node among its volumes, clients and jobs.
//
// The sizes of caches and queues are declared where they are used, and suit a node with at least
// Ample bytes. A Plan reduces them on a smaller one. Whatever grows with the load comes from one of
// the Plan's pools, which all volumes share, so that more load means waiting instead of more
// memory.
//
// Each use has its own pool, because one waits for another: a request for its reply, and a leader's
// requests for the appends of other nodes. Together they may exceed the heap by a little, since no
// load fills all of them.
//
// The Plan travels in the context, as the platform does.
package memory

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/dustin/go-humanize"

	"holdfast/internal/base/resources"
)

// Ample is the memory, in bytes, from which no size is reduced.
const Ample = 3 << 30

// The least memory with which a node works under load.
const (
	dataNodeBytes      = 128 << 20
	dataVolumeBytes    = 6 << 20
	witnessBytes       = 48 << 20
	witnessVolumeBytes = 1 << 20
)

// Each use may take the limit divided by one of these.
const (
	cacheDivisor      = 8
	largeCacheDivisor = 32
	connsDivisor      = 6 // of which one volume gets three quarters
	requestsDivisor   = 12
	callsDivisor      = 32
	repliesDivisor    = 16
	delayedDivisor    = 32
	appendsDivisor    = 24
	jobsDivisor       = 6
	transfersDivisor  = 12
	perVolumeDivisor  = 144
	stagingDivisor    = 32
	socketsDivisor    = 32
	raftWindowDivisor = 32
)

// ConnBytes is the memory of an idle connection: its buffer, its goroutine and its kernel state.
const ConnBytes = 24 << 10

// MinConns is the number of connections that a volume may have however small the limit is.
const MinConns = 1024

// Settings holds what an administrator has chosen, which a Plan does not override. Zero is unset.
type Settings struct {
	GoLimit       int // GOMEMLIMIT, in bytes
	InflightBytes int // for each volume
	Conns         int // for each volume
}

// Plan is the division of one node's memory. It is safe for concurrent use. All sizes are in bytes.
// The zero Plan has no limits.
type Plan struct {
	// Conns is for the connections of clients.
	Conns *Pool
	// Calls is for small requests and Requests for large ones, until they are answered. Small ones
	// thus never wait for a stream of writes.
	Calls, Requests *Pool
	// Replies is for large replies, from before they are built until they are sent.
	Replies *Pool
	// Delayed is for requests that are held back by a rate limit, or forwarded to another node.
	Delayed *Pool
	// Appends is for the entries that followers have received and not yet written.
	Appends *Pool

	limit           int
	inCgroup        bool // the limit is that of a cgroup
	jobs, transfers *Pool
	bulk, extras    *Pool
	lastGroup       atomic.Uint32
	sockets         atomic.Int64
	outputBytes     atomic.Int64
}

// NewPlan divides the lowest of the limits. If none is known, it assumes Ample.
func NewPlan(available resources.Memory, settings Settings) *Plan {
	limit := int(min(cmp.Or(available.Limit(), Ample), math.MaxInt))
	if settings.GoLimit > 0 {
		limit = min(limit, settings.GoLimit)
	}
	plan := &Plan{limit: limit, inCgroup: available.Max != 0 || available.High != 0}

	// forVolume returns the size of a pool in which one volume can get the given bytes.
	forVolume := func(bytes int) int { return bytes + bytes/groupFactor }
	plan.Requests = NewPool(max(plan.part(requestsDivisor), forVolume(settings.InflightBytes)))
	plan.Replies = NewPool(plan.part(repliesDivisor))
	plan.bulk = newJobPool(min(plan.part(transfersDivisor), Ample/transfersDivisor))
	plan.extras = newJobPool(plan.part(transfersDivisor))
	if settings.Conns == 0 {
		plan.Conns = NewPool(max(plan.part(connsDivisor), forVolume(MinConns*ConnBytes)))
	}

	// With ample memory, the limits of each volume and job suffice for these.
	if plan.isSmall() {
		plan.Calls = NewPool(plan.part(callsDivisor))
		plan.Delayed = NewPool(max(plan.part(delayedDivisor), settings.InflightBytes))
		plan.Appends = NewPool(plan.part(appendsDivisor))
		plan.jobs = newJobPool(plan.part(jobsDivisor))
		plan.transfers = newJobPool(plan.part(transfersDivisor))
	}
	return plan
}

type contextKey struct{}

// With returns a context that carries a Plan.
func With(ctx context.Context, plan *Plan) context.Context {
	return context.WithValue(ctx, contextKey{}, plan)
}

// From returns the context's Plan, or a zero Plan if it has none.
func From(ctx context.Context) *Plan {
	if plan, ok := ctx.Value(contextKey{}).(*Plan); ok {
		return plan
	}
	return new(Plan)
}

// Check returns an error if limit bytes are too few for a node with the given number of volumes.
func Check(limit uint64, witness bool, volumes int) error {
	needed := uint64(dataNodeBytes + volumes*dataVolumeBytes)
	if witness {
		needed = uint64(witnessBytes + volumes*witnessVolumeBytes)
	}
	if limit >= needed {
		return nil
	}
	return fmt.Errorf("the node may use %s of memory, but needs at least %s",
		humanize.IBytes(limit), humanize.IBytes(needed))
}

// HeapLimit returns the limit for the garbage collector of a process that may use limit bytes. The
// rest is for the program's code, staging buffers, sockets and dirty pages.
func HeapLimit(limit uint64) int64 {
	const codeBytes = 32 << 20
	return max(int64(limit/16*13)-codeBytes, int64(limit/2))
}

// Limit returns the memory that the Plan divides.
func (p *Plan) Limit() int { return p.limit }

// OpenGroup returns a new Owner.Group, for the server of a volume.
func (p *Plan) OpenGroup() uint32 { return p.lastGroup.Add(1) }

// CloseGroup takes back the memory of the requests that a server has left unfinished, as it can
// when it fails. The pools outlive the server.
func (p *Plan) CloseGroup(group uint32) {
	for _, pool := range []*Pool{p.Calls, p.Requests, p.Replies, p.Delayed} {
		pool.releaseGroup(group)
	}
}

// KeepsClientsWaiting reports whether requests are waiting for a pool of a node that has less than
// Ample bytes.
func (p *Plan) KeepsClientsWaiting() bool {
	return p.isSmall() && (p.Calls.HasWaiters() || p.Requests.HasWaiters() || p.Replies.HasWaiters())
}

func (p *Plan) isSmall() bool { return p.limit != 0 && p.limit < Ample }

// part returns a fraction of the limit. Below the minimum, smaller parts would only stop the node.
func (p *Plan) part(divisor int) int { return max(p.limit, dataNodeBytes) / divisor }

// atMost returns usual, or on a small node the lower of that and bound.
func (p *Plan) atMost(usual, bound int) int {
	if !p.isSmall() {
		return usual
	}
	return min(usual, bound)
}

// Scale reduces a size in proportion to the limit.
func (p *Plan) Scale(usual int) int {
	const mib = 1 << 20
	return p.atMost(usual, usual*p.part(mib)/(Ample/mib))
}

// Cache returns the size of the cache that the volumes share. Unlike the other sizes, it also grows
// beyond usual, but slowly: the garbage collector doubles it, and file contents need the page
// cache.
func (p *Plan) Cache(usual int) int {
	const maxBytes = 4 << 30
	grown := min(p.limit/largeCacheDivisor, maxBytes)
	return p.atMost(max(usual, grown), p.part(cacheDivisor))
}

// PerVolume reduces the size of something that each of the volumes has to itself: a memtable, or a
// batch of entries to apply. A volume keeps that size while more volumes are added, so the first
// few leave room for those.
func (p *Plan) PerVolume(usual, volumes int) int {
	const minBytes, minVolumes = 256 << 10, 2
	return p.atMost(usual, max(p.part(perVolumeDivisor)/max(volumes, minVolumes), minBytes))
}

// RetainedLog reduces the size of the log that each of the volumes keeps on disk for members that
// lag. The index of a log with small entries takes a sixteenth of its size in memory.
func (p *Plan) RetainedLog(usual, volumes int) int {
	const minBytes = 32 << 20
	return p.atMost(usual, max(p.part(max(volumes, 1)), minBytes))
}

// CatchUpEntries returns how many entries each of the volumes may keep in its log for a member that
// is catching up. Their index takes an eighth of the memory. That is divided among only a few
// volumes, because a volume must be both large and busy to reach its share.
func (p *Plan) CatchUpEntries(volumes int) int {
	const indexDivisor, bytesPerEntry, maxShares = 8, 16, 4
	shares := min(max(volumes, 1), maxShares)
	return p.part(indexDivisor) / shares / bytesPerEntry
}

// RaftWindow reduces the size of the entries that one leader has in flight.
func (p *Plan) RaftWindow(usual int) int { return p.atMost(usual, p.part(raftWindowDivisor)) }

// PeerQueue reduces the size of the entries that wait to be sent to one node. It has room for all
// requests, whose memory those entries share unless the node lags.
func (p *Plan) PeerQueue(usual int) int {
	return p.atMost(usual, p.part(requestsDivisor)+p.part(callsDivisor))
}

// Output reduces the size of the unsent replies at which a volume disconnects clients that do not
// read. One client may have a quarter of it, which must exceed its share of Replies.
func (p *Plan) Output(usual int) int { return p.atMost(usual, 6*p.part(repliesDivisor)) }

// AddOutput counts replies of any size that are queued for clients, or no longer if bytes is
// negative.
func (p *Plan) AddOutput(bytes int) {
	if p.isSmall() {
		p.outputBytes.Add(int64(bytes))
	}
}

// OutputIsFull reports whether clients must read their replies before they may ask for more.
func (p *Plan) OutputIsFull() bool { return p.outputBytes.Load() > int64(p.part(repliesDivisor)) }

// Staging returns the memory for the buffers of direct I/O, which are outside the heap.
func (p *Plan) Staging() int { return p.part(stagingDivisor) }

// OpenSocket counts a client's socket until CloseSocket. It returns the size for each of its
// buffers, or 0 to leave that to the kernel. The kernel sizes them for the whole machine, but
// charges them to the cgroup, and a client that has to wait keeps them full.
func (p *Plan) OpenSocket() (bufferBytes int) {
	open := int(p.sockets.Add(1))

	// A fixed size costs throughput over long distances, because net.core.rmem_max caps it.
	const enoughForAutotuning = 1 << 30
	if !p.inCgroup || p.limit >= enoughForAutotuning {
		return 0
	}

	// The kernel doubles the size. Below minBytes, it would drop what its first window has invited.
	const minBytes, minSockets = 64 << 10, 16
	return max(p.part(socketsDivisor)/2/max(open, minSockets), minBytes)
}

// CloseSocket undoes OpenSocket.
func (p *Plan) CloseSocket() { p.sockets.Add(-1) }

// Job is a kind of background work. A job waits only while another of its kind is running.
type Job uint32

// The values of Job.
const (
	Backup Job = iota
	Restore
	Verification
	MirrorSender
	Copier

	// The remaining kinds have a pool of their own, so that backups do not slow down a rebuild.

	MirrorReceiver
	BlockFetch
	BlockSupply

	// BulkSupply has large buffers for each volume, so its pool is limited on any node.
	BulkSupply
)

// Reserve waits until there are bytes for a job, and returns a function that releases them. It
// fails only if ctx ends.
func (p *Plan) Reserve(ctx context.Context, job Job, bytes int) (release func(), err error) {
	pool := p.jobs
	if job == BulkSupply {
		pool = p.bulk
	} else if job >= MirrorReceiver {
		pool = p.transfers
	}
	return pool.reserve(ctx, Owner{Group: uint32(job)}, bytes)
}

// TryExtra limits the buffers that only make a job faster, on a node of any size. It reports
// whether the job may use that many bytes for them, and never waits. The caller must call release
// in either case.
func (p *Plan) TryExtra(job Job, bytes int) (release func(), ok bool) {
	owner := Owner{Group: uint32(job)}
	if !p.extras.TryAcquire(owner, bytes) {
		return func() {}, false
	}
	return func() { p.extras.Release(owner, bytes) }, true
}
