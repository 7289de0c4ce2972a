package volumeserver

import (
	"cmp"
	"errors"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/buffers"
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
	// escape handles a request that hit damage, and reports whether to retry it (mover.escape).
	escape func(err error) bool

	phases *wait.Changes // signaled when the serving phase changes
	stalls stalls
	aside  tasks // requests that have left their connection's reader
	// applying is the index of the entry whose reply is being sent.
	applying atomic.Uint64
	putOffs  atomic.Int32 // see maxPutOff
}

// request is a request in progress, and its serving.Driver.
type request struct {
	serving.Request
	owner *requests
	conn  *clientConn
	rec   rpc.Record
	stage stage
	pacer uint8 // the index of the pacer that has caused awaitFeature

	// verified is set for a call with RPCSEC_GSS, and identified once its user is known.
	verified   *gss.Request
	identified bool

	limited *throttle.Request // nil unless a rate limit may apply to it
	ticket  *throttle.Ticket  // nil unless a rate limit delays it
	arrived time.Time
	waited  *[waitKinds]time.Duration // nil until the first wait for anything but a read slot

	namesUntil time.Time       // the end of the wait for host names
	answered   <-chan struct{} // closed at the name server's next answer
	began      pendingRequest  // zero until it counts as waiting for this node
}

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
	r := &request{owner: q, conn: connOf(c), rec: rec, arrived: time.Now()}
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
		case next == gateway.Finished:
			return
		case next == gateway.Proceed:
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
func (q *requests) leavesReader(r *request, next gateway.Wait) bool {
	switch {
	case next == awaitPrincipal:
		return true // one user's lookup must not block the client's other users
	case next == awaitLimit:
		return true
	case next == gateway.AwaitSlots && (r.conn.Buffered() > 0 || r.conn.readsSlowly()):
		// A client with many reads in flight is not served one read at a time, and a read from the
		// disk does not hold up those that arrive meanwhile.
		return true
	}
	return q.serving.LeavesReader(&r.Request, next)
}

// await waits for the reason that a step returned. Apart from the back pressure of the log,
// this is the only place where a request waits.
func (q *requests) await(r *request, next gateway.Wait) {
	if next != gateway.AwaitSlots { // every read passes here, and should not pay for the clock
		defer r.recordWait(next, time.Now())
	}
	switch next {
	case awaitOwnName:
		q.access.prepare(r.conn.Conn)
		r.namesUntil = time.Now().Add(nameTimeout)
	case awaitHostNames:
		wait.AtMost(q.ctx, time.Until(r.namesUntil), r.answered)
	case awaitPrincipal, gateway.AwaitIdentities:
		defer q.excuse(r)()
		idmap.Wait(q.ctx, r.PendingLookup)
	case awaitLimit:
		q.awaitLimit(r)
	case awaitFeature:
		q.features.delay(r.Client.Addr().Unmap(), r.pacer)
	case gateway.AwaitDelegations:
		r.Conflict.Wait(q.ctx)
	case gateway.AwaitOpens:
		_ = wait.For(q.ctx, r.OpensLogged)
	case gateway.AwaitSlots:
		q.serving.AcquireSlots(q.ctx, &r.Request)
	case gateway.AwaitRepair:
		r.RepairErr = q.healer.Repair(q.ctx, r.FaultyBlocks())
		if errors.Is(r.RepairErr, filedata.ErrBlockLost) {
			r.RepairErr = cmp.Or(q.checkDisk(), r.RepairErr)
		}
	case gateway.AwaitSource:
		wait.Pause(q.ctx, serving.SourcePause)
	case gateway.AwaitSuccessor:
		r.Stranded = !q.escape(r.Damage) && q.checkDisk() == nil
	case gateway.AwaitRetry:
		wait.Pause(q.ctx, serving.RetryPause)
	case gateway.AwaitLog:
		// All replicas share the limit, so another leader would make the request wait too.
		if !q.space.checkpointHangs() {
			defer q.excuse(r)()
		}
		q.space.awaitLog(q.ctx)
	case gateway.AwaitLease:
		if changed := q.phases.Next(); q.serving.Phase() == serving.Pausing {
			_ = wait.For(q.ctx, changed)
		}
	}
	if q.ctx.Err() != nil {
		r.stage = decoded
		r.Drop()
	}
}

// step performs the next step of a request.
func (q *requests) step(r *request) gateway.Wait {
	switch r.stage {
	case verifying:
		return q.kerberos.verify(r)
	case identifying:
		return q.kerberos.identify(r)
	case decoding, redecoding:
		return q.decode(r)
	case limiting:
		return q.limit(r)
	case puttingOff:
		return q.putOff(r, 0)
	}
	return q.serving.Step(&r.Request, r)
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

// excuse is for a wait that is no reason for a failover. The request does not count as waiting for
// this node until resume is called.
func (q *requests) excuse(r *request) (resume func()) {
	if r.began.at.IsZero() {
		return func() {}
	}
	q.stalls.watch.Suspend(r.began.slot)
	return func() { r.began.slot = q.stalls.watch.Begin() }
}

// decodeCall passes a request to the gateway's Decode, or to DecodeVerified.
func (q *requests) decodeCall(r *request) (reply []byte, err error) {
	if r.verified == nil {
		return q.gate.Decode(r.conn, r.rec.Bytes(), &r.Request.Request)
	}
	reply, err = q.gate.DecodeVerified(r.conn, &r.verified.Call, r.identified, &r.Request.Request)
	r.Protector, r.Domain = r.verified, q.kerberos.domainFor(r.verified.Realm)
	return reply, err
}

// decode decodes a request, and answers it if that needs no state. A request that depends on host
// names is decoded again once they are resolved or the lookup has failed.
func (q *requests) decode(r *request) gateway.Wait {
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
		r.stage = decoded
		if q.limiter.Active() {
			r.stage = limiting
		}
		if pacer, outrun := q.features.outrunBy(r.Client.Addr().Unmap()); outrun {
			r.pacer = pacer
			return awaitFeature
		}
		return gateway.Proceed
	}
	r.rec.Done()
	return gateway.Finished
}

// Conn implements serving.Driver.
func (r *request) Conn() serving.Conn { return r.conn }

// Buffer implements serving.Driver.
func (r *request) Buffer() []byte {
	if r.verified != nil { // a checksum may follow the arguments
		return r.rec.Buf[:r.rec.Off+r.verified.End]
	}
	return r.rec.Buf
}

// IsServing implements serving.Driver.
func (r *request) IsServing() bool { return r.owner.isServing() }

// Begin implements serving.Driver.
func (r *request) Begin() { r.began = r.owner.begin(&r.Request.Request) }

// Done implements serving.Driver. The bytes of the record may have been reused.
func (r *request) Done(reply []byte) {
	if q := r.owner; !r.began.at.IsZero() {
		q.stalls.watch.End(r.began.slot)
		q.count(r, reply)
		q.conns.replied(r, reply)
	}
	if r.limited != nil {
		r.owner.limiter.Settle(r.limited, r.Work(r.limited.Demand, len(reply)))
	}
	if r.ticket != nil {
		r.ticket.Release()
	}
	r.rec.Done()
}

// Answer implements serving.Driver.
func (r *request) Answer(reply []byte, release func([]byte)) {
	r.conn.noteRead(time.Since(r.began.at))
	r.send(reply, release)
}
