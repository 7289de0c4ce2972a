package sim

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// client is a machine that mounts the export, with its connection and outstanding calls. Like the
// kernel's client with a hard mount, it retries forever, reconnecting from a new source port each
// time.
type client struct {
	w     *World
	num   int
	v3    bool
	v40   bool // see v40.go
	addr  netip.Addr
	rng   stream
	port  uint16
	xid   uint32
	conn  *conn
	calls []*call // outstanding, oldest first
	// connecting is set while a connection attempt is in progress.
	connecting bool
	sleeping   bool
	doomed     uint32   // the XID of a call whose reply is lost in a brief outage of the client
	session    *session // version 4
	vague      bool     // the last reply was sent without consulting a client that may have newer data
	busy       int      // processes with an operation in progress
	// See delegations.go.
	delegations map[string]*delegation // by file handle
	writes      map[string]ownWrites   // by file handle
	returns     []returned
	returner    *process
	returning   bool
	binding     bool
	// timeout is how long the client waits for a reply before it tries another connection.
	timeout int64
}

// call is an outstanding RPC.
type call struct {
	xid    uint32
	record []byte
	sent   int64 // time of the first transmission
	last   int64 // time of the latest transmission
	done   func(results []byte)
}

// Client timeouts, in simulated time. With the kernel's one-minute timeouts, little would happen in
// a run.
const (
	minTimeout    = 100 * msec
	maxTimeout    = 2 * sec
	redialPause   = 20 * msec
	dialTimeout   = 100 * msec // at most
	watchInterval = 100 * msec
)

func newClient(w *World, num int, v3 bool) *client {
	c := &client{w: w, num: num, v3: v3, addr: netip.AddrFrom4([4]byte{192, 0, 2, byte(num + 1)}), port: 700, xid: uint32(num+1) << 24, rng: w.stream("client", uint64(num))}
	c.v40 = !v3 && w.speaks40(num)
	c.delegations = map[string]*delegation{}
	c.writes = map[string]ownWrites{}
	c.returner = &process{c: c, num: slotCount, slot: slotCount}
	c.timeout = c.rng.between(minTimeout, maxTimeout)
	c.watch()
	return c
}

func (c *client) station() station { return clientStations + station(c.num) }

// send makes a call and passes the results to done exactly once.
func (c *client) send(prog, vers, proc uint32, args []byte, done func(results []byte)) {
	c.xid++
	var e xdr.Encoder
	auth := rpc.Auth{Flavor: rpc.AuthSys, Machine: "sim"}
	rpc.AppendCall(&e, c.xid, prog, vers, proc, &auth)
	e.Raw(args)
	k := &call{xid: c.xid, record: e.Bytes(), sent: c.w.now, last: c.w.now, done: done}
	c.calls = append(c.calls, k)
	c.w.note("call", uint64(c.num), uint64(k.xid), digest(k.record))
	c.transmit(k)
}

func (c *client) transmit(k *call) {
	if c.sleeping {
		return
	}
	if c.conn == nil {
		c.connect()
		return
	}
	k.last = c.w.now
	c.conn.up.put(k.record)
}

// connect connects to the node that appears to hold the address.
func (c *client) connect() {
	if c.connecting || c.conn != nil || c.sleeping {
		return
	}
	c.connecting = true
	w := c.w
	n := w.addressHolder()
	if n == nil || c.rng.chance(0.1) {
		nodes := w.dataNodes()
		n = nodes[c.rng.IntN(len(nodes))]
	}
	c.port++
	k := &conn{w: w, client: c, addr: netip.AddrPortFrom(c.addr, 700+c.port%300)}
	again := func(d int64) {
		w.after(d, func() {
			c.connecting = false
			if len(c.calls) > 0 {
				c.connect()
			}
		})
	}
	w.after(w.net.delay(c.station(), station(n.id)), func() {
		if w.net.blocked(c.station(), station(n.id)) || w.net.blocked(station(n.id), c.station()) || n.pausedUntil > w.now {
			again(c.rng.Int64N(dialTimeout))
			return
		}
		if n.up == nil || n.up.failed != nil {
			again(redialPause + c.rng.Int64N(redialPause))
			return
		}
		l := n.up
		w.after(w.net.delay(c.station(), station(n.id)), func() {
			if l.ended || c.sleeping {
				again(redialPause)
				return
			}
			c.connecting = false
			c.conn = k
			w.logf("client %d connects to node %d", c.num, n.id)
			l.accept(k)
			c.resend()
		})
	})
}

// addressHolder returns the node that acquired the address most recently.
func (w *World) addressHolder() *node {
	var holder *node
	newest := int64(0)
	for _, n := range w.nodes {
		if n.up != nil && n.up.serve.address > newest {
			holder, newest = n, n.up.serve.address
		}
	}
	return holder
}

// resend retransmits the outstanding calls on a new connection.
func (c *client) resend() {
	for _, k := range c.calls {
		c.w.stats.Retries++
		k.last = c.w.now
		if c.conn == nil {
			return
		}
		c.conn.up.put(k.record)
	}
}

// received handles a reply.
func (c *client) received(from *conn, record []byte) {
	if c.conn != from || c.sleeping {
		return
	}
	xid, results, err := rpc.ParseReply(record)
	if err != nil {
		c.w.fail("client %d gets a reply that is none: %v", c.num, err)
		return
	}
	i := slices.IndexFunc(c.calls, func(k *call) bool { return k.xid == xid })
	c.w.note("reply", uint64(c.num), uint64(xid), digest(record))
	if i < 0 {
		return // duplicate reply to a retransmitted call
	}
	if xid == c.doomed {
		c.doomed = 0
		c.sleep(c.rng.between(50*msec, 400*msec))
		return
	}
	k := c.calls[i]
	c.vague = c.w.vague[xid]
	// Such a read fails, or ends before the block, which these clients would take for the end.
	unrepaired := slices.Contains(from.unrepaired, xid)
	if unrepaired || (from.serverProcess.rot && len(results) >= 4 && status(binary.BigEndian.Uint32(results)) == stIO) {
		// Retry a request for unreadable data. It succeeds once this node's corruption is detected,
		// or the replica with the intact block answers.
		if unrepaired {
			c.w.stats.Unrepaired++
		} else {
			c.w.stats.Unreadable++
		}
		c.drop()
		return
	}
	c.calls = slices.Delete(c.calls, i, i+1)
	c.w.stats.Calls++
	k.done(results)
}

// disconnected handles the server closing the connection.
func (c *client) disconnected(from *conn) {
	from.hungUp = true
	if c.conn != from {
		return
	}
	c.conn = nil
	if len(c.calls) > 0 {
		c.connect()
	}
}

// drop closes the connection. Requests in flight may still reach the server.
func (c *client) drop() {
	k := c.conn
	if k == nil {
		return
	}
	c.conn = nil
	k.hungUp = true
	k.down.closed = true
	d := c.w.net.delay(k.up.from, k.up.to)
	if c.rng.chance(0.5) {
		k.up.closed = true
	} else {
		d += c.rng.Int64N(200 * msec)
	}
	c.w.after(d, func() { k.serverProcess.after(0, func() { k.serverProcess.closed(k) }) })
	if len(c.calls) > 0 {
		c.connect()
	}
}

// reboot restarts the client's machine, which forgets its outstanding calls, opens and locks. The
// server learns of the restart from the new verifier (RFC 8881 section 2.4).
func (c *client) reboot() {
	ss := c.session
	if c.v3 || ss.id == "" {
		return // no state to forget, or about to register
	}
	c.w.stats.Faults[faultReboot]++
	calls := c.calls
	c.calls = nil
	c.drop()
	ss.id, ss.verifier = "", c.rng.Uint64()
	ss.generation++
	for _, k := range calls {
		k.done(nil)
	}
}

// sleep makes the client silent.
func (c *client) sleep(d int64) {
	c.sleeping = true
	c.drop()
	c.w.after(d, func() {
		c.sleeping = false
		if len(c.calls) > 0 {
			c.connect()
		}
	})
}

// watch abandons connections on which no replies arrive.
func (c *client) watch() {
	c.w.after(watchInterval, func() {
		c.watch()
		if c.sleeping {
			return
		}
		if c.conn == nil && len(c.calls) > 0 {
			c.connect()
			return
		}
		for _, k := range c.calls {
			if c.conn != nil && c.w.now-k.last > c.timeout {
				c.drop()
				return
			}
		}
	})
}

// waitingCalls counts the outstanding calls.
func (w *World) waitingCalls() int {
	n := 0
	for _, c := range w.clients {
		n += len(c.calls)
	}
	return n
}

// minorVersionAt is the offset of the minor version in a COMPOUND with an empty tag.
const minorVersionAt = 4

// compound builds a COMPOUND of version 4.1 (RFC 8881 section 16.2).
type compound struct {
	xdr.Encoder
	client *client // nil if it sends no handles
	opsAt  int
	ops    uint32
	// stateOp is its last operation that has a sequence number in NFSv4.0, or 0. stateIndex counts
	// the operations up to that one, and stateAt is the offset of its arguments.
	stateOp, stateIndex uint32
	stateAt             int
}

func newCompound() *compound {
	c := &compound{}
	c.Uint32(0) // tag
	c.Uint32(1) // minor version
	c.opsAt = c.Len()
	c.Uint32(0)
	return c
}

// minorVersion overrides the default minor version of 1.
func (c *compound) minorVersion(v uint32) { c.PutUint32(minorVersionAt, v) }

func (c *compound) op(n uint32) *compound {
	c.Uint32(n)
	c.ops++
	c.PutUint32(c.opsAt, c.ops)
	switch n {
	case opOpen, opOpenConfirm, opClose, opLock, opLockU:
		c.stateOp, c.stateIndex, c.stateAt = n, c.ops, c.Len()
	}
	return c
}

// Operations of version 4 (RFC 8881 section 16.2.1, RFC 7862 section 15, RFC 8276).
const (
	opClose           = 4
	opCreate          = 6
	opGetFH           = 10
	opLink            = 11
	opLock            = 12
	opLockU           = 14
	opLookup          = 15
	opOpen            = 18
	opPutFH           = 22
	opPutRootFH       = 24
	opRead            = 25
	opReadDir         = 26
	opRemove          = 28
	opRename          = 29
	opSaveFH          = 32
	opSetAttr         = 34
	opWrite           = 38
	opExchangeID      = 42
	opCreateSession   = 43
	opSequence        = 53
	opReclaimComplete = 58
	opDeallocate      = 62
	opGetXattr        = 72
	opSetXattr        = 73
	opRemoveXattr     = 75
)

// status is nfsstat4 or nfsstat3.
type status uint32

// The status codes that the simulation handles.
const (
	stOK             status = 0
	stNoEnt          status = 2
	stIO             status = 5
	stExist          status = 17
	stNoSpace        status = 28
	stStale          status = 70
	stDelay          status = 10008
	stDenied         status = 10010
	stGrace          status = 10013
	stBadSession     status = 10052
	stStaleClientID  status = 10022
	stSeqMisordered  status = 10063
	stDeadSession    status = 10078
	stOpIllegal      status = 10044
	stNoXattr        status = 10095
	stLost           status = 1 << 30 // simulation only: the session was lost and the outcome is unknown
	stMalformed      status = 1<<30 + 1
	statusBroken     status = 1<<30 + 2
	maxOpaque               = 1 << 20
	attrSize                = 4
	attrFileHandle          = 19
	stateIDBytes            = 16
	sessionIDBytes          = 16
	exchangeNonPNFS         = 0x10000
	anonymousStateID        = "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
)

func (c *compound) putFH(fh string) *compound {
	c.op(opPutFH)
	c.String(fh)
	return c
}

func (c *compound) named(op uint32, name string) *compound {
	c.op(op)
	c.String(name)
	return c
}

// results iterates over a COMPOUND reply.
type results struct {
	*xdr.Decoder
	all  status // of the whole compound
	left int
	last status
	// delegation is the stateid of the delegation granted by an OPEN.
	delegation string
}

func parseResults(b []byte) *results {
	r := &results{Decoder: xdr.NewDecoder(b)}
	r.all = status(r.Uint32())
	r.Opaque(1024)
	r.left = r.Count(1000, 8)
	return r
}

// next reads the header of the next operation's result.
func (r *results) next(op uint32) status {
	if r.last != stOK {
		return r.last
	}
	if r.left == 0 {
		r.last = stMalformed
		return r.last
	}
	r.left--
	got, st := r.Uint32(), status(r.Uint32())
	if got != op || r.Err() != nil {
		st = stMalformed
	}
	r.last = st
	return st
}

// skip reads results without a body.
func (r *results) skip(ops ...uint32) status {
	for _, op := range ops {
		r.next(op)
	}
	return r.last
}

func (r *results) getFH() string {
	if r.next(opGetFH) != stOK {
		return ""
	}
	return string(r.Opaque(128))
}

func (r *results) changeInfo() {
	r.Bool()
	r.Uint64()
	r.Uint64()
}

// check converts a decoding error to a status. A call whose session was lost has no reply.
func (r *results) check() status {
	if r.last != stLost && r.Err() != nil {
		return stMalformed
	}
	return r.last
}

// session is a client's session state. The session may not exist yet.
type session struct {
	c        *client
	id       string // "" while there is none
	clientID uint64
	// generation counts sessions.
	generation int
	making     bool
	verifier   uint64
	waiting    []func()
	// renewed is the send time of the last call that the server answered. The client may rely on
	// its state for one lease period from then.
	renewed int64
}

// slotCount is the number of slots, one per client process. An extra slot is used to return
// delegations.
const slotCount = 3

// ready calls fn once a session exists.
func (ss *session) ready(fn func()) {
	if ss.id != "" {
		fn()
		return
	}
	ss.waiting = append(ss.waiting, fn)
	ss.make()
}

func (ss *session) make() {
	if ss.making {
		return
	}
	ss.making = true
	if ss.c.v40 {
		ss.setClientID()
	} else {
		ss.exchange()
	}
}

func (ss *session) exchange() {
	c := newCompound().op(opExchangeID)
	c.Uint64(ss.verifier)
	c.String(fmt.Sprintf("client %d", ss.c.num))
	c.Uint32(exchangeNonPNFS)
	c.Uint32(0)
	c.Uint32(0)
	ss.c.send(rpc.ProgNFS, 4, 1, c.Bytes(), func(b []byte) {
		r := parseResults(b)
		if st := r.next(opExchangeID); st != stOK {
			ss.retry("EXCHANGE_ID", st, ss.exchange)
			return
		}
		ss.clientID = r.Uint64()
		seq := r.Uint32()
		if st := r.check(); st != stOK {
			ss.c.w.fail("client %d: EXCHANGE_ID: status %d", ss.c.num, st)
			return
		}
		ss.create(seq)
	})
}

func (ss *session) create(seq uint32) {
	c := newCompound().op(opCreateSession)
	c.Uint64(ss.clientID)
	c.Uint32(seq)
	c.Uint32(2) // CREATE_SESSION4_FLAG_CONN_BACK_CHAN
	for range 2 {
		for _, v := range []uint32{0, 64 << 10, 64 << 10, 8 << 10, 16, slotCount + 1, 0} {
			c.Uint32(v)
		}
	}
	c.Uint32(0x40000000)
	c.Uint32(1)
	c.Uint32(rpc.AuthNone)
	ss.c.send(rpc.ProgNFS, 4, 1, c.Bytes(), func(b []byte) {
		r := parseResults(b)
		if st := r.next(opCreateSession); st != stOK {
			// The client ID may have expired, or a delayed duplicate EXCHANGE_ID may have replaced
			// it.
			ss.retry("CREATE_SESSION", st, ss.exchange)
			return
		}
		id := string(r.Fixed(sessionIDBytes))
		if st := r.check(); st != stOK {
			ss.c.w.fail("client %d: CREATE_SESSION: status %d", ss.c.num, st)
			return
		}
		ss.complete(id)
	})
}

// complete tells the server that nothing will be reclaimed, as the first request on slot 0.
func (ss *session) complete(id string) {
	c := newCompound().op(opSequence)
	c.Fixed([]byte(id))
	for _, v := range []uint32{1, 0, slotCount, 1} {
		c.Uint32(v)
	}
	c.op(opReclaimComplete)
	c.Bool(false)
	began := ss.c.w.now
	ss.c.send(rpc.ProgNFS, 4, 1, c.Bytes(), func(b []byte) {
		r := parseResults(b)
		r.next(opSequence)
		if r.last == stBadSession || r.last == stDelay {
			ss.c.w.after(20*msec, ss.exchange) // it has expired already, or is about to
			return
		}
		r.Fixed(sessionIDBytes)
		for range 5 {
			r.Uint32()
		}
		r.next(opReclaimComplete)
		if st := r.check(); st != stOK {
			ss.c.w.fail("client %d: RECLAIM_COMPLETE: status %d", ss.c.num, st)
			return
		}
		ss.established(id, began)
	})
}

// established resumes the processes that wait for a session. began is when its lease started.
func (ss *session) established(id string, began int64) {
	ss.id = id
	ss.making = false
	ss.renewed = began
	ss.generation++
	ss.c.w.oracle.begins(ss.c)
	waiting := ss.waiting
	ss.waiting = nil
	for _, fn := range waiting {
		fn()
	}
}

func (ss *session) retry(what string, st status, fn func()) {
	switch st {
	case stDelay, stGrace, stStaleClientID, stSeqMisordered:
		ss.c.w.after(20*msec, fn)
	default:
		ss.c.w.fail("client %d: %s: status %d", ss.c.num, what, st)
	}
}

// lost handles the server no longer recognizing the session. That is legitimate only after a full
// lease period of silence.
func (ss *session) lost(generation int, st status) {
	w := ss.c.w
	if generation != ss.generation || ss.id == "" {
		return
	}
	if w.now-ss.renewed < int64(w.cfg.Lease) {
		w.fail("client %d loses its session (status %d) %d ms after it renewed its lease", ss.c.num, st, (w.now-ss.renewed)/msec)
		return
	}
	w.note("session lost", uint64(ss.c.num))
	w.stats.Expired++
	ss.id = ""
}

// process is a thread on a client that makes one call at a time. It owns a slot of the session.
type process struct {
	c    *client
	num  int
	slot uint32
	seq  uint32
	// generation identifies the session to which seq and the state below belong.
	generation int
	opens      map[string]string // file handle -> stateid
	locks      map[string]string // file handle -> lock stateid
	owners     owners40
	reclaiming bool
	id         int    // in histories
	operations int    // number started
	rng        stream // for the current operation
}

// compound executes a COMPOUND exactly once. done receives the results after SEQUENCE, or results
// with status stLost if the session was lost.
func (p *process) compound(cache bool, build func(c *compound), done func(r *results)) {
	p.c.session.ready(func() { p.inSession(cache, build, done) })
}

// stateful is like compound, for requests that use the process's opens and locks. The request is
// not sent if they were lost with the session.
func (p *process) stateful(cache bool, build func(c *compound), done func(r *results)) {
	p.c.session.ready(func() {
		if p.renew() {
			done(&results{last: stLost})
			return
		}
		p.inSession(cache, build, done)
	})
}

// renew resets the process if its client's session has changed.
func (p *process) renew() bool {
	ss := p.c.session
	if p.generation == ss.generation {
		return false
	}
	p.generation = ss.generation
	p.seq = 0
	if p.slot == 0 {
		p.seq = 1 // RECLAIM_COMPLETE
	}
	p.opens = map[string]string{}
	p.locks = map[string]string{}
	p.owners = owners40{}
	return true
}

// request is a COMPOUND in a session. A retransmission must be identical byte for byte, or the
// server may treat it as a different request that reuses a sequence number.
type request struct {
	args       []byte
	generation int // of the session
	began      int64
	build      func(c *compound)
	cache      bool
	done       func(r *results)
}

func (p *process) inSession(cache bool, build func(c *compound), done func(r *results)) {
	if p.c.v40 {
		p.call40(cache, build, done)
		return
	}
	ss := p.c.session
	p.renew()
	c := newCompound().op(opSequence)
	c.client = p.c
	c.Fixed([]byte(ss.id))
	c.Uint32(p.seq + 1)
	c.Uint32(p.slot)
	c.Uint32(slotCount)
	c.Bool(cache)
	build(c)
	p.c.w.logf("client %d slot %d seq %d cached %v: the next call", p.c.num, p.slot, p.seq+1, cache)
	p.exchange(&request{args: c.Bytes(), generation: ss.generation, began: p.c.w.now, build: build, cache: cache, done: done})
}

// exchange sends a request until it has been executed or its session is lost.
func (p *process) exchange(q *request) {
	ss := p.c.session
	ss.c.send(rpc.ProgNFS, 4, 1, q.args, func(b []byte) {
		if q.generation != ss.generation {
			q.done(&results{last: stLost})
			return
		}
		r := parseResults(b)
		switch st := r.next(opSequence); st {
		case stOK:
		case stDelay:
			p.c.w.after(20*msec, func() { p.again(q) })
			return
		case stBadSession, stDeadSession:
			ss.lost(q.generation, st)
			q.done(&results{last: stLost})
			return
		default:
			p.c.w.fail("client %d slot %d: SEQUENCE %d: status %d", p.c.num, p.slot, p.seq+1, st)
			return
		}
		id := string(r.Fixed(sessionIDBytes))
		seq, slot := r.Uint32(), r.Uint32()
		r.Uint32()
		r.Uint32()
		flags := r.Uint32()
		p.seq++
		// Another process may have given the session up while this reply was on its way.
		if (id != ss.id && ss.id != "") || seq != p.seq || slot != p.slot {
			p.c.w.fail("client %d slot %d: the answer to request %d is for request %d of slot %d", p.c.num, p.slot, p.seq, seq, slot)
			return
		}
		if flags&someStateExpired != 0 && ss.id != "" { // this client starts over rather than test its stateids
			ss.verifier++
			ss.lost(q.generation, stExpired)
		}
		if flags&someStateExpired != 0 {
			q.done(&results{last: stLost})
			return
		}
		ss.renewed = max(ss.renewed, q.began)
		p.c.flagged(flags)
		q.done(r)
	})
}

// again retries a request that the server was not ready for, unless the session has since been
// lost.
func (p *process) again(q *request) {
	p.c.session.ready(func() {
		if p.renew() {
			q.done(&results{last: stLost})
			return
		}
		q.began = p.c.w.now
		p.exchange(q)
	})
}
