package volumeserver

import (
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/buffers"
	"holdfast/internal/base/limit"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/idmap"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/node/heal"
	"holdfast/internal/volume"
	"holdfast/internal/wire/gss"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// replyBufferBytes is the size of a pooled reply buffer. Most replies are far smaller. A READ's
// buffer grows once and then stays in the pool.
const replyBufferBytes = 4 << 10

// maxLookups is the maximum number of name service lookups that a request waits for: one each for
// the owner, the group, and the caller's groups. The names in an ACL are looked up together.
const maxLookups = 3

var replyPool = sync.Pool{New: func() any { b := make([]byte, 0, replyBufferBytes); return &b }}

func putReply(b []byte) { replyPool.Put(&b) }

// requests takes the requests of NFS clients to the log or answers them from the local state.
type requests struct {
	*instance
	access   *access
	kerberos *kerberos
	conns    *connections
	metrics  *metrics.Clients
	namer    *namer
	// escape handles a request that hit damage, and reports whether to retry it (mover.escape).
	escape func(err error) bool

	phases *wait.Changes     // signaled when the serving phase changes
	slots  *limit.Semaphores // see newReadSlots
	stalls stalls
	aside  tasks // requests that have left their connection's reader
	// applying is the index of the entry whose reply is being sent.
	applying atomic.Uint64
}

// request is a request in progress.
type request struct {
	serving.Request
	conn  *clientConn
	rec   rpc.Record
	stage stage

	// verified is set for a call with RPCSEC_GSS, and identified once its user is known.
	verified   *gss.Request
	identified bool

	arrived time.Time
	waited  *[outcomes]time.Duration // nil until the first wait for anything but a read slot

	namesUntil time.Time       // the end of the wait for host names
	answered   <-chan struct{} // closed at the name server's next answer
	lookups    int             // waits for users and groups so far
	conflict   *nfs4.Conflict
	slots      int            // the read slots that it holds
	began      pendingRequest // zero until it counts as waiting for this node
	reply      xdr.Encoder    // has a pooled buffer once it is being read
	damage     error
	repairs    int // of blocks, so far
}

// stage is the next step of a request.
type stage uint8

const (
	decoding  stage = iota
	verifying       // it has RPCSEC_GSS, so this step and the next come first
	identifying
	redecoding // its rights depend on host names
	admitting
	proposing
	reading
	replying
	dropping
)

// outcome is the result of a step: the request is finished, can proceed, or waits for something.
type outcome uint8

const (
	finished outcome = iota
	proceed
	awaitOwnName     // the lookup of the client's host name
	awaitHostNames   // the next answer of the name server
	awaitIdentities  // the lookup of users and groups
	awaitPrincipal   // the lookup of the user of a Kerberos principal
	awaitDelegations // the return of conflicting delegations
	awaitOpens       // the logging of opens
	awaitSlot        // a read slot
	awaitCallbacks   // the answers of delegation holders
	awaitRepair      // blocks from another replica
	awaitSuccessor   // the transfer of leadership from a damaged replica
	awaitRetry       // serving.RetryPause
	awaitLease       // the end of the phase serving.Pausing
	outcomes
)

// Handle takes one NFS record from a connection's reader (rpc.Handler).
func (q *requests) Handle(c *rpc.Conn, rec rpc.Record) {
	defer q.catch()
	r := &request{conn: connOf(c), rec: rec, arrived: time.Now()}
	if rpc.FlavorOf(rec.Bytes()) == rpc.AuthGSS {
		r.stage = verifying
	}
	q.run(r, true)
}

// run steps a request until it is finished. The request stays in its connection's reader, which
// keeps mutating requests in order, until a wait needs a goroutine of its own.
func (q *requests) run(r *request, inReader bool) {
	for {
		switch next := q.step(r); {
		case next == finished:
			return
		case next == proceed:
		case inReader && q.leavesReader(r, next):
			q.aside.Go(func() {
				q.await(r, next)
				q.run(r, false)
			})
			return
		default:
			q.await(r, next)
		}
	}
}

// leavesReader reports whether the connection's reader must continue while a request waits.
func (q *requests) leavesReader(r *request, next outcome) bool {
	switch next {
	case awaitIdentities, awaitPrincipal:
		return true // wait in a goroutine, so that one user's lookup does not block the client's other users
	case awaitRepair, awaitOpens:
		return true // the client's other requests need not wait for another node
	case awaitDelegations, awaitCallbacks:
		return true // the awaited messages may arrive on the same connection
	case awaitSlot:
		// A client with many reads in flight is not served one read at a time, and a read from the
		// disk does not hold up those that arrive meanwhile.
		return r.conn.Buffered() > 0 || r.conn.readsSlowly() || !q.slots.Available(r.conn.RemoteAddr().Addr(), r.weight())
	}
	return false
}

// await waits for the reason that a step returned. Apart from the back pressure of the log,
// this is the only place where a request waits.
func (q *requests) await(r *request, next outcome) {
	if next != awaitSlot { // every read passes here, and should not pay for the clock
		defer r.recordWait(next, time.Now())
	}
	switch next {
	case awaitOwnName:
		q.access.prepare(r.conn.Conn)
		r.namesUntil = time.Now().Add(nameTimeout)
	case awaitHostNames:
		select {
		case <-r.answered:
		case <-time.After(time.Until(r.namesUntil)):
		case <-q.ctx.Done():
		}
	case awaitIdentities:
		idmap.Wait(q.ctx, r.PendingLookup)
		q.gate.ResolveIDs(&r.Request.Request)
	case awaitPrincipal:
		idmap.Wait(q.ctx, r.PendingLookup)
	case awaitDelegations:
		r.conflict.Wait(q.ctx)
	case awaitOpens:
		select {
		case <-r.OpensLogged:
		case <-q.ctx.Done():
		}
	case awaitSlot:
		if n := r.weight(); q.slots.Acquire(q.ctx, r.conn.RemoteAddr().Addr(), n) {
			r.slots = n
		}
	case awaitCallbacks:
		q.gate.RunCallbacks(q.ctx, &r.Request.Request)
	case awaitRepair:
		q.repair(r)
	case awaitSuccessor:
		if !q.escape(r.damage) {
			r.stage = replying // the reply reports the error
			break
		}
		fallthrough
	case awaitRetry:
		wait.Pause(q.ctx, serving.RetryPause)
	case awaitLease:
		if changed := q.phases.Next(); q.serving.Phase() == serving.Pausing {
			select {
			case <-changed:
			case <-q.ctx.Done():
			}
		}
	}
	if q.ctx.Err() != nil {
		r.stage = dropping
	}
}

// step performs the next step of a request.
func (q *requests) step(r *request) outcome {
	switch r.stage {
	case verifying:
		return q.kerberos.verify(r)
	case identifying:
		return q.kerberos.identify(r)
	case decoding, redecoding:
		return q.decode(r)
	case admitting:
		return q.admit(r)
	case proposing:
		return q.propose(r)
	case reading:
		return q.read(r)
	case replying:
		q.done(r, r.reply.Bytes())
		r.send(r.reply.Bytes(), putReply)
	case dropping:
		q.done(r, nil)
	}
	q.releaseSlot(r)
	return finished
}

// send sends a reply, and calls release, unless it is nil, when the reply is no longer needed.
func (r *request) send(reply []byte, release func([]byte)) {
	if r.verified != nil {
		protected := r.verified.Protect(reply)
		if release != nil {
			release(reply)
		}
		reply, release = protected, buffers.Put
	}
	_ = r.conn.SendRelease(reply, release) // a failure means that the connection is gone
}

// decodeCall passes a request to the gateway's Decode, or to DecodeVerified.
func (q *requests) decodeCall(r *request) (reply []byte, err error) {
	if r.verified == nil {
		return q.gate.Decode(r.conn, r.rec.Bytes(), &r.Request.Request)
	}
	reply, err = q.gate.DecodeVerified(r.conn, &r.verified.Call, r.identified, &r.Request.Request)
	r.Protector = r.verified
	return reply, err
}

// decode decodes a request, and answers it if that needs no state. A request that depends on host
// names is decoded again once they are resolved or the lookup has failed.
func (q *requests) decode(r *request) outcome {
	if r.stage == redecoding {
		r.answered = q.access.exports.NextLookupDone()
	}
	reply, err := q.decodeCall(r)
	later := errors.Is(err, gateway.ErrRetryLater)
	switch {
	case r.Postponed && r.stage == decoding:
		r.stage = redecoding
		return awaitOwnName
	case later && time.Now().Before(r.namesUntil):
		return awaitHostNames
	case r.Postponed:
		q.access.refusals.logUnresolved(q.log, r.Client)
	}
	switch {
	case later:
		r.conn.Close()
	case err != nil:
		r.conn.Fail(err)
	case reply != nil:
		r.send(reply, nil)
	default:
		q.conns.received(r.conn, r.Call.Proc, r.arrived)
		r.stage = admitting
		return proceed
	}
	r.rec.Done()
	return finished
}

// admit resolves a request's users and groups, and directs it to the log or to the local state.
func (q *requests) admit(r *request) outcome {
	if r.PendingLookup != nil && r.lookups < maxLookups {
		r.lookups++
		return awaitIdentities
	}
	if !r.Mutates || r.Bypass {
		r.stage = reading
		return awaitSlot
	}
	if r.stage = proposing; r.began.at.IsZero() {
		r.began = q.begin(&r.Request.Request)
	}
	if r.conflict = q.gate.Conflict(&r.Request.Request); r.conflict != nil {
		return awaitDelegations
	}
	return proceed
}

// propose tries to send a mutating request to the log, which then owns the record's buffer.
func (q *requests) propose(r *request) outcome {
	buf := r.rec.Buf
	if r.verified != nil { // a checksum may follow the arguments
		buf = buf[:r.rec.Off+r.verified.End]
	}
	next := q.serving.Propose(r.conn, &r.Request, buf, func(reply []byte) { q.done(r, reply) })
	switch next {
	case serving.Answered:
		return finished
	case serving.Reset:
		r.conn.Reset()
	}
	return r.postpone(next)
}

// read tries to answer a request from the local state.
func (q *requests) read(r *request) outcome {
	if r.began.at.IsZero() {
		// Time spent behind other requests from the same address does not count as waiting for this
		// node.
		r.began = q.begin(&r.Request.Request)
		r.reply.Reset(*replyPool.Get().(*[]byte))
	}
	r.reply.Reset(r.reply.Bytes()[:0])
	next, err := q.serving.Read(r.conn, &r.Request, &r.reply)
	switch next {
	case serving.Answered:
		r.conn.noteRead(time.Since(r.began.at))
		r.stage = replying
		return proceed
	case serving.HandOver:
		r.damage = err
		if _, blocks := errors.AsType[*volume.BlockError](err); blocks && r.repairs < maxRepairs {
			q.releaseSlot(r)
			return awaitRepair
		}
		return awaitSuccessor
	case serving.Log:
		q.releaseSlot(r)
		putReply(r.reply.Bytes())
		r.reply.Reset(nil)
		r.stage = admitting
		return proceed
	case serving.RunCallbacks:
		q.releaseSlot(r)
		return awaitCallbacks
	}
	return r.postpone(next)
}

const (
	// maxRepairs is the number of repairs after which a request's failure is blamed on the whole
	// replica, because its disk does not keep what is written.
	maxRepairs = 8
	// unavailablePause is the delay before a request asks again for blocks that only a silent node
	// has.
	unavailablePause = 500 * time.Millisecond
)

// repair obtains the blocks that a read could not deliver, or decides to send its error.
func (q *requests) repair(r *request) {
	e, _ := errors.AsType[*volume.BlockError](r.damage)
	switch err := q.healer.Repair(q.ctx, e); {
	case err == nil:
		r.repairs++
	case errors.Is(err, heal.ErrLost) && q.IsServing():
		r.stage = replying
	default:
		wait.Pause(q.ctx, unavailablePause)
	}
}

// postpone handles a request that this node cannot serve now.
func (r *request) postpone(next serving.Next) outcome {
	switch next {
	case serving.Pause:
		return awaitRetry
	case serving.Wait:
		return awaitLease
	case serving.AwaitOpens:
		return awaitOpens
	}
	r.stage = dropping
	return proceed
}

func (q *requests) releaseSlot(r *request) {
	if r.slots > 0 {
		q.slots.Release(r.conn.RemoteAddr().Addr(), r.slots)
		r.slots = 0
	}
}

// done records that a request was answered, or dropped if reply is nil. The bytes of its record may
// have been reused.
func (q *requests) done(r *request, reply []byte) {
	if !r.began.at.IsZero() {
		q.stalls.watch.End(r.began.slot)
		q.count(r, reply)
		q.conns.replied(r, reply)
	}
	r.rec.Done()
}

// A request takes read slots according to the processor time that it needs.
const (
	bytesPerSlot = 128 << 10 // of file data; every request takes at least one slot
	// shortListing is for the first part of a listing, which is all of most directories.
	shortListing = 8
	// longListing is for any further part, and stands for a whole processor.
	longListing = 32
)

// newReadSlots limits the concurrent read requests of each address. An address gets many small
// reads, because those mostly wait for the disk, which serves them in parallel. Its listings leave
// one processor free: while all are busy, the runtime polls the network only every 10 ms, which
// other clients and the leader's heartbeats would wait at each step.
func newReadSlots() *limit.Semaphores {
	return limit.NewSemaphores(longListing*max(2, runtime.GOMAXPROCS(0)) - 1)
}

// weight returns the number of read slots that a request needs.
func (r *request) weight() int {
	switch cookie, lists := r.Listing(); {
	case !lists:
		return min(1+int(r.Target.Reads/bytesPerSlot), longListing)
	case cookie == 0:
		return shortListing
	}
	return longListing
}
