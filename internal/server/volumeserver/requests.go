package volumeserver

import (
	"bytes"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/buffers"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/idmap"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/server/heal"
	"holdfast/internal/server/throttle"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/wire/gss"
	"holdfast/internal/wire/rpc"
)

// requests decodes the requests of NFS clients, and drives them through package serving.
type requests struct {
	environment
	platform      platform.Platform
	replica       *Member
	gate          *gateway.Gateway
	serving       *serving.Server
	isServing     func() bool
	healer        *heal.Healer
	space         *space
	inheritance   *inheritance
	features      *featureSet
	meter         *activity.Meter
	volumeMetrics *metrics.Volume
	access        *access
	kerberos      *kerberos
	conns         *connections
	metrics       *metrics.Clients
	namer         *namer
	limiter       *throttle.Limiter
	turnstile     *pace.Turnstile
	hasFastPart   bool
	// escapeDamage handles a request that hit damage, and reports whether to retry it
	// (mover.escapeDamage).
	escapeDamage func(err error) bool

	phases  *wait.Changes // signaled when the serving phase changes
	stalls  stalls
	aside   tasks      // requests that have left their connection's reader
	workers workerPool // for the reads among those
	// replyIndex is the index of the entry whose reply is being sent.
	replyIndex atomic.Uint64
	putOffs    atomic.Int32 // see maxPutOff
}

// request is a request in progress, and its serving.Driver.
type request struct {
	serving.Request
	owner    *requests
	conn     *clientConn
	record   rpc.Record
	stage    stage
	pacer    uint8 // the index of the pacer that has caused awaitFeature
	corked   bool  // it has gone to its connection's readQueue, which flushes the reply
	answered bool  // Answer has been called

	// replyMemory is set aside before a read, and passes to its reply.
	replyMemory rpc.Reservation

	// gssRequest is set for a call with RPCSEC_GSS, and identified once its user is known.
	gssRequest *gss.Request
	identified bool

	limiterRequest *throttle.Request // nil unless a rate limit may apply to it
	ticket         *throttle.Ticket  // nil unless a rate limit delays it
	arrived        time.Time
	queued         time.Duration             // before it arrived; see rpc.Conn.Waited
	waited         *[waitKinds]time.Duration // nil until the first wait for anything but a read slot

	namesUntil time.Time       // the end of the wait for host names
	lookupDone <-chan struct{} // closed at the name server's next answer
	admission  pendingRequest  // zero until it counts as waiting for this node
}

// requestPool holds zeroed requests, which are most of the memory that a read would allocate. Only
// those that were answered as reads return, because the gateway may still refer to any other.
var requestPool = sync.Pool{New: func() any { return new(request) }}

// stage is the next step of a request.
type stage uint8

const (
	decoding  stage = iota
	verifying       // it has RPCSEC_GSS, so this step and the next come first
	identifying
	redecoding // its rights depend on host names
	limiting   // the volume has rate limits
	puttingOff // they have delayed it for too long
	decoded    // package serving takes the remaining steps
)

// These waits precede those of package serving.
const (
	awaitOwnName   = gateway.DriverWaits + iota // the lookup of the client's host name
	awaitHostNames                              // the next answer of the name server
	awaitPrincipal                              // the lookup of the user of a Kerberos principal
	awaitLimit                                  // its turn under a rate limit
	awaitFeature                                // a feature.Pacer that its client has outrun
	waitKinds
)

// Handle takes one NFS record from a connection's reader (rpc.Handler).
func (q *requests) Handle(c *rpc.Conn, rec rpc.Record) {
	defer q.replica.catch()

	q.stalls.waits.Record(c.Waited()) // in case the request is never admitted
	q.stalls.waits.RecordEstimate(c.Backlog())

	req := requestPool.Get().(*request)
	req.owner = q
	req.conn = connOf(c)
	req.record = rec
	req.arrived = time.Now()
	req.queued = c.Waited()
	if rpc.FlavorOf(rec.Bytes()) == rpc.AuthGSS {
		req.stage = verifying
	}
	q.run(req, true /* inReader */)
}

// run steps a request until it is finished. The request stays in its connection's reader, which
// keeps mutating requests in order, until a wait needs another goroutine. inReader says
// whether the caller is that reader.
func (q *requests) run(req *request, inReader bool) {
	for {
		next := q.step(req)
		if next == gateway.Finished {
			req.replyMemory.Release() // empty if the request was answered as a read
			if req.answered {
				*req = request{}
				requestPool.Put(req)
			}
			return
		}
		if next == gateway.Proceed {
			continue
		}

		if inReader && q.leavesReader(req, next) {
			q.handOff(req, next)
			return
		}
		q.await(req, next)
	}
}

// handOff continues a request on another goroutine, starting with the wait next.
func (q *requests) handOff(req *request, next gateway.Wait) {
	if next != gateway.AwaitSlots {
		// Thousands of requests may wait like this for seconds, so they get small new stacks.
		q.aside.Go(func() { q.resume(req, next) })
		return
	}

	req.conn.readsAside.Add(1)
	if req.ReplyBytes() > maxBatchedBytes || req.conn.keepsReadingSlowly() {
		q.workers.start(req)
		return
	}
	req.corked = true
	req.conn.reads.add(req)
}

// resume finishes a request that has left its connection's reader before the wait next.
func (q *requests) resume(req *request, next gateway.Wait) {
	q.await(req, next)
	q.run(req, false /* inReader */)
}

// work implements job for a read.
func (r *request) work() {
	conn := r.conn // resume recycles r
	r.owner.resume(r, gateway.AwaitSlots)
	conn.readsAside.Add(-1)
}

// leavesReader reports whether a request must do its next wait on another goroutine, so that the
// connection's reader can go on to later requests.
func (q *requests) leavesReader(req *request, next gateway.Wait) bool {
	switch next {
	case awaitPrincipal:
		// One user's lookup must not block the client's other users.
		return true
	case awaitLimit:
		// The limiter keeps the delayed requests in order, and the others need not wait.
		return true
	case gateway.AwaitSlots:
		// A client with many reads in flight is not served one read at a time, and a read from the
		// disk does not hold up those that arrive meanwhile.
		if req.MaySeek || req.conn.Buffered() > 0 || req.conn.readsAside.Load() > 0 || req.conn.readsSlowly() {
			return true
		}
		if reserved := req.tryReserveReply(); !reserved {
			return true
		}
	}
	return q.serving.LeavesReader(&req.Request, next)
}

// await waits for the reason that a step returned. Apart from the back pressure of the log,
// this is the only place where a request waits.
func (q *requests) await(req *request, next gateway.Wait) {
	// Every read waits for its slots, and should not pay for the clock.
	if next != gateway.AwaitSlots {
		defer req.recordWait(next, time.Now())
	}

	switch next {
	case awaitOwnName:
		q.access.awaitNames(req.conn.Conn)
		req.namesUntil = time.Now().Add(nameTimeout)
	case awaitHostNames:
		wait.AtMost(q.ctx, time.Until(req.namesUntil), req.lookupDone)
	case awaitPrincipal, gateway.AwaitIdentities:
		resume := q.suspendStallWatch(req)
		defer resume()
		idmap.Wait(q.ctx, req.PendingLookup)
	case awaitLimit:
		q.awaitLimit(req)
	case awaitFeature:
		q.features.delay(req.Client.Addr().Unmap(), req.pacer)
	case gateway.AwaitDelegations:
		resume := q.suspendStallWatch(req)
		defer resume()
		req.Conflict.Wait(q.ctx)
	case gateway.AwaitOpens:
		_ = wait.For(q.ctx, req.OpensLogged)
	case gateway.AwaitSlots:
		// Memory comes first, so that large reads do not wait with the slots that small ones need.
		if err := req.reserveReply(); err != nil {
			req.Drop()
			break
		}
		q.serving.AcquireSlots(q.ctx, &req.Request)
	case gateway.AwaitRepair:
		req.RepairErr = q.healer.Repair(q.ctx, req.FaultyBlocks())
		if errors.Is(req.RepairErr, filedata.ErrBlockLost) {
			// If the whole disk has failed, the client must not be told that its data is lost.
			if err := q.checkDisk(); err != nil {
				req.RepairErr = err
			}
		}
	case gateway.AwaitSource:
		// The source may stay silent for long, and reads of other files need the memory.
		req.replyMemory.Release()
		req.replyMemory = rpc.Reservation{}
		wait.Pause(q.ctx, serving.SourcePause)
		if err := req.reserveReply(); err != nil {
			req.Drop()
		}
	case gateway.AwaitSuccessor:
		req.NoSuccessor = q.stranded(req.Damage)
	case gateway.AwaitRetry:
		wait.Pause(q.ctx, serving.RetryPause)
	case gateway.AwaitLog:
		// The limit on the log's size would make the request wait under any leader, so the wait
		// does not count as a stall, unless this node's own checkpoint hangs.
		if !q.space.checkpointHangs() || q.space.dataWriter.isBusy() {
			resume := q.suspendStallWatch(req)
			defer resume()
		}
		q.space.awaitLog(q.ctx)
	case gateway.AwaitLease:
		// The channel comes first, so that a change right after the test is not missed.
		changed := q.phases.Next()
		if q.serving.Phase() == serving.Pausing {
			_ = wait.For(q.ctx, changed)
		}
	}

	q.awaitTurn(req, next)

	if q.ctx.Err() != nil {
		// The server is stopping. The remaining stages are skipped, so that package serving ends
		// the request.
		req.stage = decoded
		req.Drop()
	}
}

// awaitTurn makes a request pass the turnstile again after the wait that has ended, if its turn in
// the connection's reader does not cover the work ahead.
func (q *requests) awaitTurn(req *request, ended gateway.Wait) {
	switch ended {
	case gateway.AwaitSlots:
		// The reader knew only the size of the call.
		if bytes := req.WorkBytes(); bytes > 0 {
			q.turnstile.Pass(req.Client.Addr(), pace.MessageCost(bytes))
		}
	case gateway.AwaitLease, gateway.AwaitRetry, gateway.AwaitLog, awaitHostNames:
		// These waits end for the requests of all clients at once.
		q.turnstile.Pass(req.Client.Addr(), pace.MessageCost(req.WorkBytes()))
	}
}

// stranded tries to move the volume away from damage that a request has hit. It reports whether the
// client must get the error, because no other node can lead and the disk as a whole still works.
func (q *requests) stranded(damage error) bool {
	// If the whole disk is away, nothing is damaged, and a mark would outlast the outage.
	if err := q.checkDisk(); err != nil {
		return false
	}

	if retry := q.escapeDamage(damage); retry {
		return false
	}
	err := q.checkDisk()
	return err == nil
}

// step performs the next step of a request.
func (q *requests) step(req *request) gateway.Wait {
	switch req.stage {
	case verifying:
		return q.kerberos.verify(req)
	case identifying:
		return q.kerberos.identify(req)
	case decoding, redecoding:
		return q.decode(req)
	case limiting:
		return q.limit(req)
	case puttingOff:
		return q.putOff(req, 0 /* delay */) // it has waited already
	}
	return q.serving.Step(&req.Request, req)
}

// reserveReply waits until a read has memory for its reply. It fails if the connection closes.
func (r *request) reserveReply() (err error) {
	if r.replyMemory.IsEmpty() {
		r.replyMemory, err = r.conn.ReserveReply(r.ReplyBytes())
	}
	return err
}

// tryReserveReply is like reserveReply, but returns false instead of waiting.
func (r *request) tryReserveReply() (ok bool) {
	if !r.replyMemory.IsEmpty() {
		return true
	}
	r.replyMemory, ok = r.conn.TryReserveReply(r.ReplyBytes())
	return ok
}

// send sends a reply, and calls release, unless it is nil, when the reply is no longer needed.
func (r *request) send(reply []byte, release func([]byte)) {
	if r.gssRequest != nil {
		// Protect makes a signed or encrypted copy, which is sent in place of the reply.
		protected := r.gssRequest.Protect(reply)
		if release != nil {
			release(reply)
		}
		reply = protected
		release = buffers.Put
	}

	if reserved := r.replyMemory; !reserved.IsEmpty() {
		r.replyMemory = rpc.Reservation{}
		recycle := release
		release = func(sent []byte) {
			recycle(sent)
			reserved.Release()
		}
	}

	// A failure means that the connection is gone.
	if r.corked {
		_ = r.conn.QueueRelease(reply, release)
	} else {
		_ = r.conn.SendRelease(reply, release)
	}
}

// suspendStallWatch hides a request from the detection of stalls until resume is called. It is for
// waits that a failover would not end.
func (q *requests) suspendStallWatch(req *request) (resume func()) {
	if req.admission.admittedAt.IsZero() {
		return func() {} // the request is not being watched yet
	}
	q.stalls.watch.Suspend(req.admission.slot)
	return func() { req.admission.slot = q.stalls.watch.Begin() }
}

// decodeCall has the gateway decode a request. A call with RPCSEC_GSS is decoded in its verified
// form. reply is not nil if the gateway can answer without the volume's state.
func (q *requests) decodeCall(req *request) (reply []byte, err error) {
	if req.gssRequest == nil {
		req.Call.Auth = req.conn.lastAuth
		reply, err = q.gate.Decode(req.conn, req.record.Bytes(), &req.Request.Request)
		req.conn.lastAuth = req.Call.Auth
		return reply, err
	}

	reply, err = q.gate.DecodeVerified(req.conn, &req.gssRequest.Call, req.identified, &req.Request.Request)
	req.Protector = req.gssRequest
	req.Domain = q.kerberos.domainFor(req.gssRequest.Realm)
	return reply, err
}

// decode decodes a request, and answers it if that needs no state. A request that depends on host
// names is decoded again once they are resolved or the lookup has failed.
func (q *requests) decode(req *request) gateway.Wait {
	// The channel comes first, so that an answer that arrives during the decoding is not missed.
	if req.stage == redecoding {
		req.lookupDone = q.access.exports.NextLookupDone()
	}
	reply, err := q.decodeCall(req)
	retryLater := errors.Is(err, gateway.ErrRetryLater)

	// Postponed means that the client's rights depend on an unresolved name. The first time, the
	// request waits for the lookup. After that, the reply asks the client to try again, unless the
	// protocol has no status for that (retryLater).
	switch {
	case req.Postponed && req.stage == decoding:
		req.stage = redecoding
		return awaitOwnName
	case retryLater && time.Now().Before(req.namesUntil):
		return awaitHostNames
	case req.Postponed:
		q.access.refusals.logUnresolved(q.log, req.Client)
	}

	switch {
	case retryLater:
		req.conn.Close() // this makes the client try again
	case err != nil:
		req.conn.Fail(err)
	case reply != nil:
		req.send(reply, nil /* release */)
	default:
		return q.accept(req)
	}
	req.record.Done()
	return gateway.Finished
}

// accept records a decoded request that needs the volume's state, and chooses its next step.
func (q *requests) accept(req *request) gateway.Wait {
	req.stage = decoded
	req.MaySeek = q.hasFastPart && req.ReadBytes() > 0
	if ended := q.conns.received(req.conn, req.Call.Proc, req.arrived); ended {
		req.Drop()
		return gateway.Proceed
	}

	if q.limiter.Active() {
		req.stage = limiting
	}

	if pacer, outrun := q.features.outrunBy(req.Client.Addr().Unmap()); outrun {
		req.pacer = pacer
		return awaitFeature
	}
	return gateway.Proceed
}

// Conn implements serving.Driver.
func (r *request) Conn() serving.Conn { return r.conn }

// Buffer implements serving.Driver.
func (r *request) Buffer() []byte {
	if r.gssRequest != nil {
		// A checksum may follow the arguments.
		return r.record.Buf[:r.record.Off+r.gssRequest.End]
	}
	return r.record.Buf
}

// IsServing implements serving.Driver.
func (r *request) IsServing() bool { return r.owner.isServing() }

// Begin implements serving.Driver.
func (r *request) Begin() { r.admission = r.owner.begin(&r.Request.Request) }

// Done implements serving.Driver. It counts the request and releases what the request holds. reply
// is nil if the request was dropped. Done must not read the record's bytes, which may have been
// reused.
func (r *request) Done(reply []byte) {
	// A request that was dropped before Begin has never been watched or timed.
	if !r.admission.admittedAt.IsZero() {
		r.owner.stalls.watch.End(r.admission.slot)
		r.owner.count(r, reply)
		r.owner.conns.replied(r, reply)
	}

	if r.limiterRequest != nil {
		r.owner.limiter.Settle(r.limiterRequest, r.ActualCosts(r.limiterRequest.Demand, len(reply)))
	}
	if r.ticket != nil {
		r.ticket.Release()
	}
	r.record.Done()
}

// spacePause delays the reply to a write that must wait for space. Linux sends all of its dirty
// data again after 100 ms, which would fill the network. A much longer pause would hold up the
// client's other requests, which need the same slots.
const spacePause = 250 * time.Millisecond

// Answer implements serving.Driver.
func (r *request) Answer(reply []byte, release func([]byte)) {
	r.answered = true
	r.conn.noteRead(r.admission.took)
	if r.corked {
		r.conn.reads.noteRead(r.admission.took)
	}

	if r.LacksSpace {
		r.owner.replyLater(r, bytes.Clone(reply), spacePause)
		release(reply)
		return
	}
	r.send(reply, release)
}
