// Package gateway decides what happens to each NFS request at one node: whether it is only read,
// under the leader's lease, or proposed to the log; who waits for which reply; and when clients
// must go elsewhere. It has no goroutine, clock, network or disk of its own: package node drives it
// with real connections and a real raft group, the simulator with simulated ones.
package gateway

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"holdfast/internal/nfs/mount"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// ErrNotServing is returned when the node does not lead the volume, or its lease has run out.
// Nothing was proposed.
var ErrNotServing = errors.New("gateway: this node does not serve the volume now")

// ErrHangUp is returned for input that deserves no answer; the connection must be closed.
var ErrHangUp = errors.New("gateway: not an RPC call")

// ErrDamaged is returned by Read when this node's own copy could not be read.
var ErrDamaged = errors.New("gateway: this node's copy of the volume is damaged")

// ErrUnheard is returned by Read when somebody may have changed what the request is about and not
// have said so. It is to be read again after Hear.
var ErrUnheard = errors.New("gateway: a client is to be heard first")

// Raft is what the gateway needs of a raft group.
type Raft interface {
	// ServingTerm returns the term in which this node leads, holds the lease now and has applied an
	// entry of its own; 0 if it does not.
	ServingTerm() uint64
	// Propose hands an entry to raft. The entry belongs to raft afterwards. An error means that it
	// will never be applied. It may wait while too much is under way.
	Propose(entry []byte) error
}

// Conn is a client's connection: the key that back channels are bound to, and the way to answer.
// Implementations are comparable.
type Conn interface {
	nfs4.BackChannel
	// Reply sends one RPC record. It takes ownership of the slice.
	Reply(record []byte)
	// RemoteAddr is the client's address.
	RemoteAddr() netip.AddrPort
}

// queuer is a Conn on which replies can leave together, as on an rpc.Conn.
type queuer interface {
	Queue(record []byte) error
	Flush()
}

// Clock gives the leader's stamps.
type Clock interface {
	// WallNS is the time since the epoch in nanoseconds, for file times.
	WallNS() int64
	// MonotonicNS never steps; leases are measured with it.
	MonotonicNS() int64
	// Random is a random number.
	Random() uint64
}

// Config is what New needs.
type Config struct {
	Volume *volume.Volume
	Raft   Raft
	NFS4   *nfs4.Program
	// Programs are all that the volume executes, NFS4 among them.
	Programs []volume.Program
	Clock    Clock
	// Node is this node's id, part of every proposal's number.
	Node uint64
	// Rules returns what a client may do in which export, sorted by export.
	Rules func(client netip.AddrPort) []volume.Rule
	// Doubts, if set, returns what the client may do instead, as far as that follows from host
	// names that are not known yet.
	Doubts func(client netip.AddrPort) []volume.Doubt
	// Unresolvable, if set, reports whether those names have gone unanswered for so long that a new
	// mount is better refused than kept waiting.
	Unresolvable func(client netip.Addr) bool
	// Groups, if set, returns all groups of a client's user as this node knows them, in order; nil
	// if it does not know him. Where it has to ask first, settled is closed when there is an
	// answer.
	Groups func(client netip.Addr, uid uint32) (groups []uint32, settled <-chan struct{})
	// Number, if set, returns the number of a user or a group that a client names. settled is as
	// for Groups.
	Number func(client netip.Addr, name string, group bool) (id uint32, known bool, settled <-chan struct{})
	// Full reports whether growth must be refused, because a replica is below its reserve.
	Full func() bool
	// Refused, if set, is told of each client that was refused a mount, or everything.
	Refused func(Refusal)
}

// Refusal is why a client cannot mount.
type Refusal struct {
	Client netip.AddrPort
	// Path is what an NFSv3 client asked to mount; "" for a client that no export lets in, whatever
	// it asks for.
	Path string
	// Unsupported is what the client asked for if that is the reason; "" otherwise.
	Unsupported Unsupported
}

// Unsupported is a protocol that clients may ask for, and that this server does not speak.
type Unsupported string

// The values of Unsupported.
const (
	UnsupportedVersion  Unsupported = "NFSv2 or another unknown version"
	UnsupportedMinor0   Unsupported = "NFSv4.0"
	UnsupportedKerberos Unsupported = "Kerberos"
	UnsupportedTLS      Unsupported = "TLS"
	UnsupportedFlavor   Unsupported = "an unknown authentication flavor"
)

// Authentication flavors that are rejected, as IANA numbers them.
const (
	authGSS = 6
	authTLS = 7
)

// unsupported returns what a call asks for in vain, or "". Version 0 is how rpcinfo asks which
// versions there are.
func unsupported(c *rpc.Call) Unsupported {
	switch c.Auth.Flavor {
	case rpc.AuthNone, rpc.AuthSys:
	case authGSS:
		return UnsupportedKerberos
	case authTLS:
		return UnsupportedTLS
	default:
		return UnsupportedFlavor
	}
	switch minor, unserved := nfs4.UnservedMinor(c); {
	case unserved && minor == 0:
		return UnsupportedMinor0
	case unserved, c.Prog == rpc.ProgNFS && c.Vers != 0 && c.Vers != nfs3.Version && c.Vers != 4:
		return UnsupportedVersion
	case c.Prog == rpc.ProgMount && c.Vers != 0 && c.Vers != mount.Version && mount.Mounts(c):
		return UnsupportedVersion
	}
	return ""
}

// Gateway serves one volume at one node. Safe for concurrent use.
type Gateway struct {
	cfg Config
	led atomic.Pointer[leadership] // nil while not leading

	counter atomic.Uint64
	mu      sync.Mutex
	waiting map[uint64]waiter // by proposal number

	queued []queuer // have replies that wait; belongs to Applied
}

// leadership is one that Lead told of.
type leadership struct {
	term    uint64
	front   *nfs4.Front
	replies nfs3.Ages // Tick's
}

type waiter struct {
	conn Conn
	done func(reply []byte) // releases what the request held; may be nil
}

// New returns a gateway that does not lead yet.
func New(cfg Config) *Gateway {
	g := &Gateway{cfg: cfg, waiting: make(map[uint64]waiter)}
	// Numbers of a former life of this node must not meet waiters of this one: entries of then may
	// be applied now.
	g.counter.Store(cfg.Clock.Random() & (1<<counterBits - 1) >> 1)
	return g
}

// counterBits is the width of the counter within a proposal number; the node id is above it.
const counterBits = 48

// Request is a decoded call on its way through the gateway.
type Request struct {
	volume.Request
	// Mutates tells that the call must go through the log.
	Mutates bool
	// Unsettled, if set, is closed when it is known which groups the caller is in. Settle has to
	// follow.
	Unsettled <-chan struct{}
	// Doubtful tells that Decode did not find out what the client may do, and asks it to come
	// again.
	Doubtful bool
	program  volume.Program
	// Operation identifies the main operation of an NFSv4 compound, for statistics.
	Operation uint32
	// compound is the zero value unless the call is an NFSv4 compound.
	compound nfs4.Summary
}

// Decode parses a record. If the RPC layer itself has the answer (unknown program, bad
// credentials), it returns that reply record. ErrHangUp: no answer is possible.
func (g *Gateway) Decode(conn Conn, record []byte, req *Request) (reply []byte, err error) {
	*req = Request{}
	err = rpc.ParseCall(record, &req.Call)
	if what := unsupported(&req.Call); what != "" {
		g.refused(Refusal{Client: conn.RemoteAddr(), Unsupported: what})
	}
	if err != nil {
		var rej *rpc.RejectError
		if errors.As(err, &rej) {
			var e xdr.Encoder
			rpc.AppendRejected(&e, rej)
			return e.Bytes(), nil
		}
		return nil, errors.Join(ErrHangUp, err)
	}
	req.Client = conn.RemoteAddr()
	req.program = g.program(req.Call.Prog, req.Call.Vers)
	req.Rules = g.cfg.Rules(req.Client)
	// Clients that no export admits are refused below without the cost of decoding their calls.
	scope, scoped := volume.Scope{}, false
	if len(req.Rules) > 0 || forStrangers(&req.Call) || g.cfg.Doubts != nil && len(g.cfg.Doubts(req.Client)) > 0 {
		scope, scoped = g.summarize(req)
	}
	if req.Doubtful = g.doubtful(req, scope); req.Doubtful {
		return postpone(req)
	}
	if len(req.Rules) == 0 && !forStrangers(&req.Call) {
		g.refused(Refusal{Client: req.Client})
		var e xdr.Encoder
		rpc.AppendRejected(&e, &rpc.RejectError{XID: req.Call.XID, AuthStat: rpc.AuthTooWeak})
		return e.Bytes(), nil
	}
	if scoped && len(req.Rules) > 1 {
		req.Rules = scope.Of(req.Rules)
	}
	if l := g.led.Load(); !req.Mutates && l != nil {
		req.Mutates = l.front.Silent(&req.compound)
	}
	g.Settle(req)
	return nil, nil
}

// summarize decodes the arguments of a call. It sets req.Mutates, and returns the exports that the
// call can reach if those are known in advance.
func (g *Gateway) summarize(req *Request) (scope volume.Scope, scoped bool) {
	switch p := req.program.(type) {
	case nil:
		return scope, false
	case *nfs4.Program:
		s := &req.compound
		s.Decode(&req.Request)
		req.Mutates, req.Operation = s.Mutates, s.Operation
		return s.Scope, s.Scoped
	case volume.Scoped:
		scope, scoped = p.Scope(&req.Request)
	}
	req.Mutates = req.program.Mutates(&req.Request)
	return scope, scoped
}

// Settle finds out whom the request is about: the numbers of those whom it names, and which groups
// the caller is in.
func (g *Gateway) Settle(req *Request) {
	req.Unsettled = nil
	if g.cfg.Number != nil && req.compound.NamesOwners() {
		req.compound.NumberOwners(func(name string, group bool) (uint32, bool) {
			id, known, settled := g.cfg.Number(req.Client.Addr(), name, group)
			if settled != nil {
				req.Unsettled = settled
			}
			return id, known
		})
	}
	if req.Unsettled == nil {
		g.settleGroups(req)
	}
}

// settleGroups finds out which groups the caller is in if the call has no room for all of them, or
// if it just has.
func (g *Gateway) settleGroups(req *Request) {
	a := &req.Call.Auth
	if g.cfg.Groups == nil || len(a.Groups) < rpc.MaxGroups ||
		!slices.ContainsFunc(req.Rules, func(r volume.Rule) bool { return !r.NamedGroups }) {
		return
	}
	var known []uint32
	if known, req.Unsettled = g.cfg.Groups(req.Client.Addr(), a.UID); known != nil {
		req.Groups = union(known, a.Groups)
	}
}

// union returns the groups of known, which are sorted, and those of named that are not among them.
func union(known, named []uint32) []uint32 {
	all := slices.Clip(known)
	for _, g := range named {
		if _, found := slices.BinarySearch(known, g); !found {
			all = append(all, g)
		}
	}
	return all
}

// forStrangers reports whether a call has an answer for clients that no export lets in: whether
// there is a server, and why they cannot mount. All else they are refused, as by the kernel's
// server, before it is decoded, logged or remembered.
func forStrangers(c *rpc.Call) bool { return c.Proc == 0 || c.Prog == rpc.ProgMount }

func (g *Gateway) refused(r Refusal) {
	if g.cfg.Refused != nil {
		g.cfg.Refused(r)
	}
}

// program returns the program for a call; nil if there is none, which the volume answers.
func (g *Gateway) program(prog, vers uint32) volume.Program {
	for _, p := range g.cfg.Programs {
		if n, v := p.Number(); n == prog && v == vers {
			return p
		}
	}
	return nil
}

// serving returns the leadership that Lead told of last, if the node serves in it: not where it has
// lost that and leads again, before Follow and Lead tell. What an earlier leadership saw of slots
// and leases says nothing of what clients did with the leaders in between.
func (g *Gateway) serving() *leadership {
	if l := g.led.Load(); l != nil && g.cfg.Raft.ServingTerm() == l.term {
		return l
	}
	return nil
}

// admit runs the leader's own checks of an NFSv4 request (slot order, lease renewal) and fills in
// what only the leader knows. It returns a reply if there is nothing left to execute.
func (g *Gateway) admit(conn Conn, req *Request) (reply []byte, err error) {
	l := g.serving()
	if l == nil {
		return nil, ErrNotServing
	}
	req.Time = g.cfg.Clock.WallNS()
	now := g.cfg.Clock.MonotonicNS()
	if reply, done := l.front.Admit(conn, &req.Request, &req.compound, req.Mutates, now); done {
		return reply, nil
	}
	req.SeqFlags = l.front.SeqFlags(&req.compound)
	req.Delegate = l.front.Worthwhile(&req.compound, now)
	return nil, nil
}

// Read executes a request that does not mutate and appends the reply record to reply.
// ErrNotServing: nothing of what was appended may be sent; the caller may try again when the node
// serves again. ErrDamaged: the reply is the protocol's I/O error, and may be sent if no other
// replica can take over; where one can, it has the answer. ErrUnheard: the caller has to Hear
// first.
func (g *Gateway) Read(conn Conn, req *Request, reply *xdr.Encoder) error {
	start := reply.Len()
	ready, err := g.admit(conn, req)
	if err != nil {
		return err
	}
	if ready != nil {
		reply.Raw(ready)
		return nil
	}
	damage := g.cfg.Volume.Read(&req.Request, reply)
	// The state that was read was current only if the lease was still held afterwards. An entry
	// that failed half done stops the replica, but not before readers can see it.
	if g.cfg.Volume.Failed() || g.serving() == nil {
		reply.Truncate(start)
		return ErrNotServing
	}
	if damage != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, damage)
	}
	if req.Hearing.Open() {
		reply.Truncate(start)
		return ErrUnheard
	}
	if req.Call.Prog == rpc.ProgMount {
		if path, refused := mount.Refused(&req.Request, reply.Bytes()[start:]); refused {
			g.refused(Refusal{Client: req.Client, Path: path})
		}
	}
	return nil
}

// Propose sends a mutating request on its way through the log; the reply goes to conn when the
// entry is applied, and done is called once when the gateway needs the request no longer, whatever
// became of it: with the reply, which it may look at and not keep, or nil if there is none.
// buf ends with the call's arguments. The bytes before them are overwritten with the entry's header
// if they suffice (see volume.HeadroomBytes). After an error done is not called.
func (g *Gateway) Propose(conn Conn, req *Request, buf []byte, done func(reply []byte)) error {
	ready, err := g.admit(conn, req)
	if err != nil {
		return err
	}
	if ready != nil {
		if done != nil {
			done(ready)
		}
		conn.Reply(ready)
		return nil
	}
	e := volume.Entry{
		Kind: volume.EntryCall, Proposal: g.number(), Call: req.Call,
		Time: req.Time, Client: req.Client, Rules: req.Rules, Groups: req.Groups, SeqFlags: req.SeqFlags, Random: g.cfg.Clock.Random(), Full: g.cfg.Full(), Delegate: req.Delegate,
	}
	entry := frame(&e, buf)
	g.mu.Lock()
	g.waiting[e.Proposal] = waiter{conn, done}
	g.mu.Unlock()
	if err := g.cfg.Raft.Propose(entry); err != nil {
		if _, ours := g.take(e.Proposal); !ours {
			// Follow came in between and has dropped the request with all others: done was called,
			// and the connection is being closed.
			return nil
		}
		return errors.Join(ErrNotServing, err)
	}
	return nil
}

// Conflict returns what is in the way of a request that mutates, after it has begun to have it
// recalled; nil if there is nothing. Whoever does not wait for it has the client told to come
// again.
func (g *Gateway) Conflict(req *Request) *nfs4.Conflict {
	p, ok := req.program.(volume.Changer)
	l := g.serving()
	if !ok || l == nil {
		return nil
	}
	c := l.front.Conflict(&req.Request, &req.compound, p)
	if c != nil && c.Recall != nil {
		// If it is not taken, the request itself begins the recall.
		_ = g.CommandNFS4(c.Recall)
	}
	return c
}

// Hear asks the clients that a request has to do with after ErrUnheard, and returns when they have
// answered, or have taken too long.
func (g *Gateway) Hear(ctx context.Context, req *Request) {
	q := g.Inquire(req)
	if q == nil {
		return
	}
	q.AskAll(ctx)
	applied := make(chan struct{})
	g.Conclude(q, func() { close(applied) })
	q.Wait(ctx, applied)
}

// Inquire begins what Hear does; nil if this node does not serve.
func (g *Gateway) Inquire(req *Request) *nfs4.Inquiry {
	l := g.serving()
	if l == nil {
		return nil
	}
	return l.front.Inquire(&req.Request, &req.compound)
}

// Conclude ends an inquiry after all were asked. then is called once, when what they have said is
// applied, or will not be.
func (g *Gateway) Conclude(q *nfs4.Inquiry, then func()) {
	payload := q.Command()
	if payload == nil {
		then()
		return
	}
	prog, vers := g.cfg.NFS4.Number()
	e := volume.Entry{
		Kind: volume.EntryCommand, Proposal: g.number(), Time: g.cfg.Clock.WallNS(), Random: g.cfg.Clock.Random(),
		Payload: volume.CommandPayload(prog, vers, payload),
	}
	g.mu.Lock()
	g.waiting[e.Proposal] = waiter{done: func([]byte) { then() }}
	g.mu.Unlock()
	if g.cfg.Raft.Propose(e.Encode()) != nil {
		if w, ours := g.take(e.Proposal); ours {
			w.done(nil)
		}
	}
}

// number returns that of a new proposal.
func (g *Gateway) number() uint64 {
	return g.cfg.Node<<counterBits | g.counter.Add(1)&(1<<counterBits-1)
}

// frame encodes e, whose arguments are the end of buf. It avoids copying them if the header fits in
// front.
func frame(e *volume.Entry, buf []byte) []byte {
	start := len(buf) - len(e.Call.Args) - e.HeaderBytes()
	if start < 0 {
		return e.Encode()
	}
	e.AppendHeader(buf[start:start])
	return buf[start:]
}

// Command proposes an entry that no client waits for.
func (g *Gateway) Command(kind volume.EntryKind, client netip.AddrPort, payload []byte) error {
	if g.cfg.Raft.ServingTerm() == 0 {
		return ErrNotServing
	}
	e := volume.Entry{Kind: kind, Time: g.cfg.Clock.WallNS(), Client: client, Random: g.cfg.Clock.Random(), Payload: payload}
	return g.cfg.Raft.Propose(e.Encode())
}

// CommandNFS4 proposes a command of nfs4.Program.
func (g *Gateway) CommandNFS4(command []byte) error {
	prog, vers := g.cfg.NFS4.Number()
	return g.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(prog, vers, command))
}

// RecallDelegations is nfs4.Front.RecallAll if this node serves the volume.
func (g *Gateway) RecallDelegations(ctx context.Context) error {
	l := g.serving()
	if l == nil {
		return nil
	}
	return l.front.RecallAll(ctx, g.cfg.Clock.MonotonicNS(), g.CommandNFS4)
}

func (g *Gateway) take(proposal uint64) (waiter, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	w, ok := g.waiting[proposal]
	if ok {
		delete(g.waiting, proposal)
	}
	return w, ok
}

// Applied is called by the apply worker for each applied entry with the reply that the volume
// computed, and answers whoever waits for it. If more calls follow at once, the reply may leave
// with that of the last.
func (g *Gateway) Applied(entry, reply []byte, more bool) {
	g.answer(entry, reply, more)
	if more {
		return
	}
	for _, conn := range g.queued {
		conn.Flush()
	}
	clear(g.queued)
	g.queued = g.queued[:0]
}

func (g *Gateway) answer(entry, reply []byte, more bool) {
	if len(entry) < 16 {
		return
	}
	proposal := binary.BigEndian.Uint64(entry[8:])
	if proposal>>counterBits != g.cfg.Node {
		return
	}
	w, ok := g.take(proposal)
	if !ok {
		return
	}
	if w.done != nil {
		w.done(reply)
	}
	if reply == nil {
		return
	}
	if conn, ok := w.conn.(queuer); !ok || !more {
		w.conn.Reply(reply)
	} else if conn.Queue(reply) == nil {
		g.queued = append(g.queued, conn)
	}
}

// NewFront makes what a leader needs for version 4, see Lead. It waits for the volume, and so for
// its disk.
func (g *Gateway) NewFront() *nfs4.Front {
	return nfs4.NewFront(g.cfg.NFS4, g.cfg.Volume, g.cfg.Clock.MonotonicNS())
}

// Lead makes the gateway start serving: the node became leader in a term. front was made since
// then: volatile state of an earlier leadership is forgotten. The caller runs its Run while it
// leads.
func (g *Gateway) Lead(term uint64, front *nfs4.Front) {
	g.led.Store(&leadership{term: term, front: front})
}

// Follow makes the gateway stop serving. It forgets all waiters: what they asked for may or may not
// happen; they will ask the next leader. The caller closes the connections.
func (g *Gateway) Follow() {
	g.led.Store(nil)
	g.mu.Lock()
	dropped := g.waiting
	g.waiting = make(map[uint64]waiter)
	g.mu.Unlock()
	for _, w := range dropped {
		if w.done != nil {
			w.done(nil)
		}
	}
}

// Tick does the leader's periodic work: it proposes the expiry of clients whose lease has run out
// and of old recorded replies, and the access times of what was read. It is called by one
// goroutine.
func (g *Gateway) Tick() {
	l := g.serving()
	if l == nil {
		return
	}
	for _, p := range g.cfg.Programs {
		if v3, ok := p.(*nfs3.Program); ok {
			if command := l.replies.Expired(v3, g.cfg.Volume, g.cfg.Clock.MonotonicNS()); command != nil {
				_ = g.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(rpc.ProgNFS, nfs3.Version, command))
			}
		}
	}
	if payload := g.cfg.Volume.Accessed(); payload != nil {
		// What is not taken is noted again with the next read.
		_ = g.Command(volume.EntryAccess, netip.AddrPort{}, payload)
	}
	for _, command := range l.front.Expired(g.cfg.Clock.MonotonicNS()) {
		if g.serving() != l { // the next leader counts afresh, also if it is this node
			return
		}
		// What is not taken is returned by the next call.
		_ = g.CommandNFS4(command)
	}
}

// ConnClosed forgets a connection.
func (g *Gateway) ConnClosed(conn Conn) {
	if l := g.led.Load(); l != nil {
		l.front.ConnClosed(conn)
	}
}

// Waiting returns how many requests wait for their entries.
func (g *Gateway) Waiting() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.waiting)
}
