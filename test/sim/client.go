package sim

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// simClient is a machine that mounts the export, with its connection and outstanding calls. Like
// the kernel's client with a hard mount, it retries forever, reconnecting from a new source port
// each time.
type simClient struct {
	world *World
	num   int
	v3    bool
	v40   bool // see v40.go
	addr  netip.Addr
	rng   stream
	port  uint16
	xid   uint32
	conn  *simConn
	calls []*call // outstanding, oldest first
	// connecting is set while a connection attempt is in progress.
	connecting bool
	sleeping   bool
	doomedXID  uint32         // the XID of a call whose reply is lost in a brief outage of the client
	session    *clientSession // version 4
	vague      bool           // the last reply was sent without consulting a client that may have newer data
	busy       int            // processes with an operation in progress
	// See delegations.go.
	delegations map[string]*delegation // by file handle
	writes      map[string]ownWrites   // by file handle
	returns     []returned
	returner    *clientProcess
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
	// extraTime is how much longer than usual the client waits for the reply.
	extraTime int64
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

func newClient(world *World, num int, v3 bool) *simClient {
	client := &simClient{
		world: world,
		num:   num,
		v3:    v3,
		addr:  netip.AddrFrom4([4]byte{192, 0, 2, byte(num + 1)}),
		port:  700,
		// Each client has its own range of XIDs.
		xid: uint32(num+1) << 24,
		rng: world.stream("client", uint64(num)),
	}
	client.v40 = !v3 && world.speaks40(num)
	client.delegations = map[string]*delegation{}
	client.writes = map[string]ownWrites{}
	// Delegations are returned on an extra slot, because all the others may be busy.
	client.returner = &clientProcess{client: client, num: slotCount, slot: slotCount}

	client.timeout = client.rng.between(minTimeout, maxTimeout)
	client.watch()
	return client
}

func (c *simClient) station() station { return clientStations + station(c.num) }

// hasSessions reports whether the client uses NFSv4.1 or later.
func (c *simClient) hasSessions() bool { return !c.v3 && !c.v40 }

// send makes a call and passes the results to done exactly once.
func (c *simClient) send(prog, vers, proc uint32, args []byte, done func(results []byte)) {
	c.xid++
	var e xdr.Encoder
	auth := rpc.Auth{Flavor: rpc.AuthSys, Machine: "sim"}
	rpc.AppendCall(&e, c.xid, prog, vers, proc, &auth)
	e.Raw(args)

	pending := &call{xid: c.xid, record: e.Bytes(), sent: c.world.now, last: c.world.now, done: done}
	c.calls = append(c.calls, pending)
	c.world.note("call", uint64(c.num), uint64(pending.xid), digest(pending.record))
	c.transmit(pending)
}

// sendCompound is send for an encoded COMPOUND.
func (c *simClient) sendCompound(args []byte, done func(results []byte)) {
	const version, procCompound = 4, 1
	c.send(rpc.ProgNFS, version, procCompound, args, done)
}

// transmit puts a call on the connection. Without one, the call goes out once there is one.
func (c *simClient) transmit(pending *call) {
	if c.sleeping {
		return
	}
	if c.conn == nil {
		c.connect()
		return
	}

	pending.last = c.world.now
	c.conn.up.put(pending.record)
}

// connect connects to the node that appears to hold the address.
func (c *simClient) connect() {
	if c.connecting || c.conn != nil || c.sleeping {
		return
	}
	c.connecting = true

	world := c.world
	node := world.addressHolder()
	// Clients sometimes try a random node, so that nodes without the address get connections too.
	if node == nil || c.rng.chance(0.1) {
		nodes := world.dataNodes()
		node = pick(c.rng, nodes...)
	}

	// Each attempt comes from another port, and all of them are privileged.
	c.port++
	conn := &simConn{world: world, client: c, addr: netip.AddrPortFrom(c.addr, 700+c.port%300)}
	again := func(d int64) {
		world.after(d, func() {
			c.connecting = false
			if len(c.calls) > 0 {
				c.connect()
			}
		})
	}

	// The handshake takes two message delays.
	world.after(world.net.delay(c.station(), station(node.id)), func() {
		if world.net.blockedEitherWay(c.station(), station(node.id)) || node.pausedUntil > world.now {
			again(c.rng.Int64N(dialTimeout))
			return
		}
		if !node.running() {
			again(redialPause + c.rng.Int64N(redialPause))
			return
		}

		server := node.up
		world.after(world.net.delay(c.station(), station(node.id)), func() {
			if server.ended || c.sleeping {
				again(redialPause)
				return
			}

			c.connecting = false
			c.conn = conn
			world.logf("client %d connects to node %d", c.num, node.id)
			server.accept(conn)
			c.resend()
		})
	})
}

// addressHolder returns the node that acquired the address most recently.
func (w *World) addressHolder() *simNode {
	var holder *simNode
	newest := int64(0)
	for _, node := range w.nodes {
		if node.up != nil && node.up.serve.address > newest {
			holder = node
			newest = node.up.serve.address
		}
	}
	return holder
}

// resend retransmits the outstanding calls on a new connection.
func (c *simClient) resend() {
	for _, pending := range c.calls {
		c.world.stats.Retries++
		pending.last = c.world.now
		if c.conn == nil {
			return
		}
		c.conn.up.put(pending.record)
	}
}

// received handles a reply.
func (c *simClient) received(from *simConn, record []byte) {
	if c.conn != from || c.sleeping {
		return
	}

	xid, results, err := rpc.ParseReply(record)
	if err != nil {
		c.world.fail("client %d gets a reply that is none: %v", c.num, err)
		return
	}

	i := slices.IndexFunc(c.calls, func(k *call) bool { return k.xid == xid })
	c.world.note("reply", uint64(c.num), uint64(xid), digest(record))
	if i < 0 {
		return // duplicate reply to a retransmitted call
	}
	if xid == c.doomedXID {
		// The reply is to be lost. The call stays outstanding, and is sent again after the outage.
		c.doomedXID = 0
		c.sleep(c.rng.between(50*msec, 400*msec))
		return
	}

	pending := c.calls[i]
	c.vague = c.world.vague[xid]

	// A read whose repair has given up fails, or ends before the block, which these clients would
	// take for the end of the file.
	unrepaired := slices.Contains(from.unrepaired, xid)
	ioError := len(results) >= 4 && nfsStatus(binary.BigEndian.Uint32(results)) == stIO
	if unrepaired || (from.serverProcess.rot && ioError) {
		// Retry a request for unreadable data. It succeeds once this node's corruption is detected,
		// or the replica with the intact block answers.
		if unrepaired {
			c.world.stats.Unrepaired++
		} else {
			c.world.stats.Unreadable++
		}
		c.drop()
		return
	}

	c.calls = slices.Delete(c.calls, i, i+1)
	c.world.stats.Calls++
	pending.done(results)
}

// disconnected handles the server closing the connection.
func (c *simClient) disconnected(from *simConn) {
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
func (c *simClient) drop() {
	conn := c.conn
	if conn == nil {
		return
	}

	c.conn = nil
	conn.hungUp = true
	conn.down.closed = true

	// Either the requests in flight are lost, or they get time to arrive before the server sees the
	// close.
	delay := c.world.net.delay(conn.up.from, conn.up.to)
	if c.rng.chance(0.5) {
		conn.up.closed = true
	} else {
		delay += c.rng.Int64N(200 * msec)
	}
	c.world.after(delay, func() {
		server := conn.serverProcess
		server.after(0, func() { server.closed(conn) })
	})

	if len(c.calls) > 0 {
		c.connect()
	}
}

// reboot restarts the client's machine, which forgets its outstanding calls, opens and locks. The
// server learns of the restart from the new verifier (RFC 8881 section 2.4).
func (c *simClient) reboot() {
	session := c.session
	if c.v3 || session.id == "" {
		return // no state to forget, or about to register
	}

	c.world.stats.Faults[faultReboot]++
	calls := c.calls
	c.calls = nil
	c.drop()

	session.id = ""
	session.verifier = c.rng.Uint64()

	// The new generation makes the waiting processes treat their calls as lost, without a reply.
	session.generation++
	for _, pending := range calls {
		pending.done(nil)
	}
}

// sleep makes the client silent.
func (c *simClient) sleep(d int64) {
	c.sleeping = true
	c.drop()
	c.world.after(d, func() {
		c.sleeping = false
		if len(c.calls) > 0 {
			c.connect()
		}
	})
}

// watch abandons connections on which no replies arrive.
func (c *simClient) watch() {
	c.world.after(watchInterval, func() {
		c.watch()
		if c.sleeping {
			return
		}
		if c.conn == nil && len(c.calls) > 0 {
			c.connect()
			return
		}

		for _, pending := range c.calls {
			if c.conn != nil && c.world.now-pending.last > c.timeout+pending.extraTime {
				c.drop()
				return
			}
		}
	})
}

// waitingCalls counts the outstanding calls.
func (w *World) waitingCalls() int {
	count := 0
	for _, client := range w.clients {
		count += len(client.calls)
	}
	return count
}

// minorVersionAt is the offset of the minor version in a COMPOUND with an empty tag.
const minorVersionAt = 4

// compound builds a COMPOUND of version 4.1 (RFC 8881 section 16.2).
type compound struct {
	xdr.Encoder
	client *simClient // nil if it sends no handles
	opsAt  int
	ops    uint32
	// stateOp is its last operation that has a sequence number in NFSv4.0, or 0. stateIndex counts
	// the operations up to that one, and stateAt is the offset of its arguments.
	stateOp, stateIndex uint32
	stateAt             int
}

func newCompound() *compound {
	args := &compound{}
	args.Uint32(0) // tag
	args.Uint32(1) // minor version
	args.opsAt = args.Len()
	args.Uint32(0) // number of operations
	return args
}

// minorVersion overrides the default minor version of 1.
func (c *compound) minorVersion(v uint32) { c.PutUint32(minorVersionAt, v) }

// op begins an operation. The caller appends its arguments.
func (c *compound) op(opcode uint32) *compound {
	c.Uint32(opcode)
	c.ops++
	c.PutUint32(c.opsAt, c.ops)

	// In NFSv4.0, these operations have a sequence number, which clientProcess.number fills in
	// later.
	switch opcode {
	case opOpen, opOpenConfirm, opClose, opLock, opLockU:
		c.stateOp = opcode
		c.stateIndex = c.ops
		c.stateAt = c.Len()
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

// nfsStatus is nfsstat4 or nfsstat3.
type nfsStatus uint32

// The status codes that the simulation handles.
const (
	stOK             nfsStatus = 0
	stNoEnt          nfsStatus = 2
	stIO             nfsStatus = 5
	stExist          nfsStatus = 17
	stNoSpace        nfsStatus = 28
	stStale          nfsStatus = 70
	stDelay          nfsStatus = 10008
	stDenied         nfsStatus = 10010
	stGrace          nfsStatus = 10013
	stBadSession     nfsStatus = 10052
	stStaleClientID  nfsStatus = 10022
	stSeqMisordered  nfsStatus = 10063
	stDeadSession    nfsStatus = 10078
	stOpIllegal      nfsStatus = 10044
	stNoXattr        nfsStatus = 10095
	stLost           nfsStatus = 1 << 30 // simulation only: the session was lost and the outcome is unknown
	stMalformed      nfsStatus = 1<<30 + 1
	statusBroken     nfsStatus = 1<<30 + 2
	maxOpaque                  = 1 << 20
	attrSize                   = 4
	attrFileHandle             = 19
	stateIDBytes               = 16
	sessionIDBytes             = 16
	exchangeNonPNFS            = 0x10000
	anonymousStateID           = "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
)

// Values of arguments (RFC 8881 section 18).
const (
	shareRead         = 1
	shareBoth         = 3
	wantNoDelegation  = 0x400
	writeLock         = 2
	blockingWriteLock = 4
	fileSync          = 2 // in NFSv3 too
	callbackProgram   = 0x40000000
)

// bitmap appends a bitmap with one attribute, whose number is below 32.
func (c *compound) bitmap(attr uint32) {
	c.Uint32(1) // number of words
	c.Uint32(1 << attr)
}

func (c *compound) putFH(fh string) *compound {
	c.op(opPutFH)
	c.String(fh)
	return c
}

// named begins an operation whose first argument is a name.
func (c *compound) named(op uint32, name string) *compound {
	c.op(op)
	c.String(name)
	return c
}

// results iterates over a COMPOUND reply.
type results struct {
	*xdr.Decoder
	all  nfsStatus // of the whole compound
	left int
	last nfsStatus
	// delegation is the stateid of the delegation granted by an OPEN.
	delegation string
}

// parseResults reads the header of a COMPOUND reply.
func parseResults(data []byte) *results {
	reply := &results{Decoder: xdr.NewDecoder(data)}
	reply.all = nfsStatus(reply.Uint32())
	reply.Opaque(1024) // tag

	const maxResults, minResultBytes = 1000, 8
	reply.left = reply.Count(maxResults, minResultBytes)
	return reply
}

// next reads the header of the next operation's result, and returns its status. Once an operation
// has failed, next keeps returning that status, because no results follow it.
func (r *results) next(op uint32) nfsStatus {
	if r.last != stOK {
		return r.last
	}
	if r.left == 0 {
		r.last = stMalformed
		return r.last
	}

	r.left--
	got := r.Uint32()
	status := nfsStatus(r.Uint32())
	if got != op || r.Err() != nil {
		status = stMalformed
	}
	r.last = status
	return status
}

// skip reads the results of operations up to the body of the last, and returns the first failure or
// stOK.
func (r *results) skip(ops ...uint32) nfsStatus {
	for _, op := range ops {
		r.next(op)
	}
	return r.last
}

// getFH reads the result of GETFH. It returns "" if that or an earlier operation has failed.
func (r *results) getFH() string {
	if r.next(opGetFH) != stOK {
		return ""
	}
	return string(r.Opaque(128))
}

// changeInfo skips a change_info4.
func (r *results) changeInfo() {
	r.Bool()   // atomic
	r.Uint64() // before
	r.Uint64() // after
}

func (r *results) skipBitmap() {
	const maxWords, wordBytes = 8, 4
	for range r.Count(maxWords, wordBytes) {
		r.Uint32()
	}
}

// check converts a decoding error to a status. A call whose session was lost has no reply.
func (r *results) check() nfsStatus {
	if r.last != stLost && r.Err() != nil {
		return stMalformed
	}
	return r.last
}

// clientSession is a client's session state. The session may not exist yet.
type clientSession struct {
	client   *simClient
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
	// See renewals.go.
	spares   []spareSlot
	silentAt int64
}

// slotCount is the number of slots, one per client process. An extra slot is used to return
// delegations.
const slotCount = 3

// withinLease reports whether the lease was renewed less than a lease period ago.
func (ss *clientSession) withinLease() bool {
	world := ss.client.world
	return world.now-ss.renewed < int64(world.cfg.Lease)
}

// protects reports whether the client may rely on state that it got in the given generation.
func (ss *clientSession) protects(generation int) bool {
	return ss.generation == generation && ss.id != "" && ss.withinLease()
}

// ready calls fn once a session exists.
func (ss *clientSession) ready(fn func()) {
	if ss.id != "" {
		fn()
		return
	}

	ss.waiting = append(ss.waiting, fn)
	ss.make()
}

// make starts to establish a session, unless that is under way.
func (ss *clientSession) make() {
	if ss.making {
		return
	}

	ss.making = true
	if ss.client.v40 {
		ss.setClientID()
	} else {
		ss.exchange()
	}
}

// exchange gets a client ID, and continues with create.
func (ss *clientSession) exchange() {
	args := newCompound().op(opExchangeID)
	args.Uint64(ss.verifier)
	args.String(ss.client.ownerName())
	args.Uint32(exchangeNonPNFS)
	args.Uint32(0) // SP4_NONE
	args.Uint32(0) // no implementation ID

	ss.client.sendCompound(args.Bytes(), func(data []byte) {
		reply := parseResults(data)
		if status := reply.next(opExchangeID); status != stOK {
			ss.retry("EXCHANGE_ID", status, ss.exchange)
			return
		}

		ss.clientID = reply.Uint64()
		seq := reply.Uint32()
		if status := reply.check(); status != stOK {
			ss.client.world.fail("client %d: EXCHANGE_ID: status %d", ss.client.num, status)
			return
		}
		ss.create(seq)
	})
}

// create creates the session, and continues with complete.
func (ss *clientSession) create(seq uint32) {
	args := newCompound().op(opCreateSession)
	args.Uint64(ss.clientID)
	args.Uint32(seq)
	args.Uint32(2) // CREATE_SESSION4_FLAG_CONN_BACK_CHAN

	for range 2 { // the fore channel and the back channel
		args.Uint32(0)        // header padding
		args.Uint32(64 << 10) // largest request
		args.Uint32(64 << 10) // largest reply
		args.Uint32(8 << 10)  // largest cached reply
		args.Uint32(16)       // operations per request
		args.Uint32(ss.client.sessionSlots())
		args.Uint32(0) // no RDMA
	}

	args.Uint32(callbackProgram)
	args.Uint32(1) // number of security flavors
	args.Uint32(rpc.AuthNone)

	ss.client.sendCompound(args.Bytes(), func(data []byte) {
		reply := parseResults(data)
		if status := reply.next(opCreateSession); status != stOK {
			// The client ID may have expired, or a delayed duplicate EXCHANGE_ID may have replaced
			// it.
			ss.retry("CREATE_SESSION", status, ss.exchange)
			return
		}

		id := string(reply.Fixed(sessionIDBytes))
		if status := reply.check(); status != stOK {
			ss.client.world.fail("client %d: CREATE_SESSION: status %d", ss.client.num, status)
			return
		}
		ss.complete(id)
	})
}

// complete tells the server that nothing will be reclaimed, as the first request on slot 0.
func (ss *clientSession) complete(id string) {
	args := newCompound().op(opSequence)
	args.Fixed([]byte(id))
	args.Uint32(1)         // sequence number
	args.Uint32(0)         // slot
	args.Uint32(slotCount) // highest slot
	args.Bool(cacheReply)

	args.op(opReclaimComplete)
	args.Bool(false) // for all file systems

	began := ss.client.world.now
	ss.client.sendCompound(args.Bytes(), func(data []byte) {
		reply := parseResults(data)
		reply.next(opSequence)
		if reply.last == stBadSession || reply.last == stDelay {
			ss.client.world.after(20*msec, ss.exchange) // it has expired already, or is about to
			return
		}

		reply.Fixed(sessionIDBytes)
		for range 5 { // the rest of SEQUENCE4resok
			reply.Uint32()
		}
		reply.next(opReclaimComplete)
		if status := reply.check(); status != stOK {
			ss.client.world.fail("client %d: RECLAIM_COMPLETE: status %d", ss.client.num, status)
			return
		}

		ss.established(id, began)
	})
}

// established resumes the processes that wait for a session. began is when its lease started.
func (ss *clientSession) established(id string, began int64) {
	ss.id = id
	ss.making = false
	ss.renewed = began
	ss.generation++
	ss.resetSpares()
	ss.client.world.oracle.begins(ss.client)

	waiting := ss.waiting
	ss.waiting = nil
	for _, fn := range waiting {
		fn()
	}
}

// retry schedules fn if the status is transient, and fails the run otherwise.
func (ss *clientSession) retry(what string, status nfsStatus, fn func()) {
	switch status {
	case stDelay, stGrace, stStaleClientID, stSeqMisordered:
		ss.client.world.after(20*msec, fn)
	default:
		ss.client.world.fail("client %d: %s: status %d", ss.client.num, what, status)
	}
}

// lost handles the server no longer recognizing the session. That is legitimate only after a full
// lease period of silence.
func (ss *clientSession) lost(generation int, status nfsStatus) {
	world := ss.client.world
	if generation != ss.generation || ss.id == "" {
		return // another process has noticed first
	}
	if ss.withinLease() {
		world.fail("client %d loses its session (status %d) %d ms after it renewed its lease",
			ss.client.num, status, (world.now-ss.renewed)/msec)
		return
	}

	world.note("session lost", uint64(ss.client.num))
	world.stats.Expired++
	ss.id = ""
}

// clientProcess is a thread on a client that makes one call at a time. It owns a slot of the
// session.
type clientProcess struct {
	client *simClient
	num    int
	slot   uint32
	seq    uint32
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

// These say whether the server must keep the reply to a request for its retransmissions.
const (
	cacheReply = true
	noCache    = false
)

// compound executes a COMPOUND exactly once. done receives the results after SEQUENCE, or results
// with status stLost if the session was lost.
func (p *clientProcess) compound(cache bool, build func(args *compound), done func(reply *results)) {
	p.client.session.ready(func() { p.inSession(cache, build, done) })
}

// stateful is like compound, for requests that use the process's opens and locks. The request is
// not sent if they were lost with the session.
func (p *clientProcess) stateful(cache bool, build func(args *compound), done func(reply *results)) {
	p.client.session.ready(func() {
		if stateLost := p.renew(); stateLost {
			done(&results{last: stLost})
			return
		}
		p.inSession(cache, build, done)
	})
}

// renew resets the process if its client's session has changed, and reports whether it has.
func (p *clientProcess) renew() bool {
	session := p.client.session
	if p.generation == session.generation {
		return false
	}

	p.generation = session.generation
	p.slot = uint32(p.num)
	p.seq = 0
	if p.slot == 0 {
		p.seq = 1 // clientSession.complete has sent the slot's first request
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
	build      func(args *compound)
	cache      bool
	skipped    bool // a prompt has made it skip a sequence number
	done       func(reply *results)
}

// inSession builds and sends a request on the process's slot. The session must exist.
func (p *clientProcess) inSession(cache bool, build func(args *compound), done func(reply *results)) {
	if p.client.v40 {
		p.call40(cache, build, done)
		return
	}

	session := p.client.session
	p.renew()
	p.takeLowestSlot()

	args := newCompound().op(opSequence)
	args.client = p.client
	args.Fixed([]byte(session.id))
	args.Uint32(p.seq + 1)
	args.Uint32(p.slot)
	args.Uint32(slotCount) // highest slot
	args.Bool(cache)
	build(args)

	p.client.world.logf("client %d slot %d seq %d cached %v: the next call", p.client.num, p.slot, p.seq+1, cache)
	p.exchange(&request{
		args:       args.Bytes(),
		generation: session.generation,
		began:      p.client.world.now,
		build:      build,
		cache:      cache,
		done:       done,
	})
}

// exchange sends a request until it has been executed or its session is lost.
func (p *clientProcess) exchange(req *request) {
	session := p.client.session
	session.client.sendCompound(req.args, func(data []byte) {
		if req.generation != session.generation {
			req.done(&results{last: stLost})
			return
		}

		reply := parseResults(data)
		switch status := reply.next(opSequence); status {
		case stOK:
		case stDelay:
			p.client.world.after(20*msec, func() { p.again(req) })
			return
		case stBadSession, stDeadSession:
			session.lost(req.generation, status)
			req.done(&results{last: stLost})
			return
		default:
			if repeated := p.followPrompt(req, status); repeated {
				return
			}
			p.client.world.fail("client %d slot %d: SEQUENCE %d: status %d", p.client.num, p.slot, p.seq+1, status)
			return
		}

		id := string(reply.Fixed(sessionIDBytes))
		seq := reply.Uint32()
		slot := reply.Uint32()
		reply.Uint32() // highest slot
		reply.Uint32() // target highest slot
		flags := reply.Uint32()
		p.seq++

		// Another process may have given the session up while this reply was on its way.
		otherSession := id != session.id && session.id != ""
		if otherSession || seq != p.seq || slot != p.slot {
			p.client.world.fail("client %d slot %d: the answer to request %d is for request %d of slot %d",
				p.client.num, p.slot, p.seq, seq, slot)
			return
		}

		if flags&someStateExpired != 0 {
			// This client starts over rather than test its stateids. A new verifier makes the
			// server drop the rest of its state.
			if session.id != "" {
				session.verifier++
				session.lost(req.generation, stExpired)
			}
			req.done(&results{last: stLost})
			return
		}

		session.noteSilence()
		session.renewed = max(session.renewed, req.began)
		p.client.flagged(flags)
		req.done(reply)
	})
}

// again retries a request that the server was not ready for, unless the session has since been
// lost.
func (p *clientProcess) again(req *request) {
	p.client.session.ready(func() {
		if stateLost := p.renew(); stateLost {
			req.done(&results{last: stLost})
			return
		}

		req.began = p.client.world.now
		p.exchange(req)
	})
}
