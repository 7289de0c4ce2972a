// Package gateway routes the NFS requests that arrive at a node. It decides whether a request is
// served as a read under the leader's lease or proposed to the log, tracks which connection waits
// for which reply, and decides when clients must go to another node. It has no goroutines, clock,
// network or disk of its own. Package node drives it with real connections and a real Raft group,
// and the simulator drives it with simulated ones.
package gateway

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/buffers"
	"holdfast/internal/base/cause"
	"holdfast/internal/nfs/mount"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// ErrNotServing is returned when the node is not the volume's leader or its lease has expired.
// Nothing was proposed.
var ErrNotServing error = cause.Errorf(cause.Unavailable, "gateway: this node is not serving the volume")

// ErrHangUp is returned for input that gets no reply. The caller must close the connection.
var ErrHangUp = errors.New("gateway: not an RPC call")

// ErrDamaged is returned by Read when this node's own copy could not be read.
var ErrDamaged = errors.New("gateway: this node's copy of the volume is damaged")

// ErrNeedsLog is returned by Read when a request with Bypass set must be proposed after all.
var ErrNeedsLog = errors.New("gateway: the request changes replicated state")

// Raft is the part of a Raft group that the gateway uses.
type Raft interface {
	// ServingTerm returns the current term if this node is the leader, holds the lease and has
	// applied an entry of that term. Otherwise it returns 0.
	ServingTerm() uint64
	// Propose submits an entry to Raft, which takes ownership of it. An error means that the entry
	// will never be applied. Propose may block while too many entries are in flight.
	Propose(entry []byte) error
}

// Conn is a client's connection. It carries replies and serves as the key for back channel
// bindings, so implementations must be comparable.
type Conn interface {
	nfs4.BackChannel
	// Reply sends one RPC record. It takes ownership of the slice.
	Reply(record []byte)
	// RemoteAddr returns the client's address.
	RemoteAddr() netip.AddrPort
}

// secureConn is a Conn that may have TLS.
type secureConn interface {
	Transport() exportfs.Transport
}

// addressedConn is a Conn that knows the address to which the client has connected.
type addressedConn interface {
	LocalAddr() netip.AddrPort
}

// Protector signs or encrypts the reply to one call, as gss.Request does.
type Protector interface {
	// Protect returns the record to send in place of reply.
	Protect(reply []byte) []byte
}

// protect returns the record to send for a reply. p may be nil.
func protect(p Protector, reply []byte) []byte {
	if p == nil {
		return reply
	}
	return p.Protect(reply)
}

// queuer is a Conn that can batch replies, such as rpc.Conn.
type queuer interface {
	Queue(record []byte) error
	Flush()
}

// Clock supplies the leader's timestamps and random numbers.
type Clock interface {
	// WallNS returns the Unix time in nanoseconds, for file timestamps.
	WallNS() int64
	// MonotonicNS returns a monotonic time in nanoseconds, for measuring leases.
	MonotonicNS() int64
	// Random returns a random number.
	Random() uint64
}

// Config configures a Gateway.
type Config struct {
	Volume *volume.Volume
	Raft   Raft
	NFS4   *nfs4.Program
	// Programs lists all RPC programs that the volume executes, including NFS4.
	Programs []volume.Program
	Clock    Clock
	// Node is this node's ID, which is part of every proposal number.
	Node uint64
	// Rules returns a client's access rules, sorted by export.
	Rules func(client netip.AddrPort) []exportfs.Rule
	// UnresolvedRules, if set, returns the rules that may apply to the client instead, depending on
	// host names that are not resolved yet.
	UnresolvedRules func(client netip.AddrPort) []volume.UnresolvedRule
	// Unresolvable, if set, reports whether the host names that affect the client have been
	// unresolved for so long that a new mount should be refused rather than kept waiting.
	Unresolvable func(client netip.Addr) bool
	// Groups, if set, returns the sorted list of all Unix groups of a client's user, or nil if this
	// node does not know the user. If a lookup is needed first, resolved is closed when it
	// completes.
	Groups func(client netip.Addr, uid uint32) (groups []uint32, resolved <-chan struct{})
	// LookUpOwner, if set, returns the number for an owner's name, the name for a number, or "" if
	// there is none. resolved has the same meaning as for Groups.
	LookUpOwner func(client netip.Addr, owner string, group bool) (other string, resolved <-chan struct{})
	// Budget returns what the replicas' disks have room for.
	Budget func() Budget
	// MinPackBytes is the size from which the data of a WRITE goes into a pack, so that it is
	// written only once. The default is DefaultMinPackBytes.
	MinPackBytes uint32
	// OnRefusal, if set, is called for each client that is refused a mount or all access.
	OnRefusal func(Refusal)
	// OnAudit, if set, receives the audit records of requests that are not logged.
	OnAudit func([]schema.AuditRecord)
}

// DefaultMinPackBytes is the default of Config.MinPackBytes. A pack costs a second flush and moves
// the data away from its neighbors, which a shorter write does not repay.
const DefaultMinPackBytes = 256 << 10

// Refusal describes why a client cannot mount.
type Refusal struct {
	Client netip.AddrPort
	// Path is the path that an NFSv3 client tried to mount. It is "" if no export admits the
	// client, regardless of the request.
	Path string
	// Referral means that Path is a referral, which NFSv3 cannot follow.
	Referral bool
	// Unsupported is the unsupported protocol that the client requested, or "" if that is not the
	// reason.
	Unsupported Unsupported
	// Unprotected, if its Export is not 0, is the rule of an export that admits the client, but
	// demands another flavor or transport than those of the call, Flavor and Transport.
	Unprotected exportfs.Rule
	Flavor      uint32
	Transport   exportfs.Transport
}

// Unsupported names a protocol that clients may request but this server does not implement.
type Unsupported string

// The values of Unsupported.
const (
	UnsupportedVersion Unsupported = "NFSv2 or another unknown version"
	UnsupportedFlavor  Unsupported = "an unknown authentication flavor"
)

// unsupported returns the unsupported protocol that a call requests, or "". Version 0 is exempt
// because rpcinfo uses it to list the available versions.
func unsupported(c *rpc.Call) Unsupported {
	switch c.Auth.Flavor {
	case rpc.AuthNone, rpc.AuthSys, rpc.AuthTLS, rpc.AuthKrb5, rpc.AuthKrb5i, rpc.AuthKrb5p:
	default:
		return UnsupportedFlavor
	}
	switch {
	case nfs4.UnservedMinor(c), c.Prog == rpc.ProgNFS && c.Vers != 0 && c.Vers != nfs3.Version && c.Vers != 4:
		return UnsupportedVersion
	case c.Prog == rpc.ProgMount && c.Vers != 0 && c.Vers != mount.Version && mount.Mounts(c):
		return UnsupportedVersion
	}
	return ""
}

// Gateway serves one volume on one node. It is safe for concurrent use.
type Gateway struct {
	cfg     Config
	current atomic.Pointer[leadership] // nil while not leading
	nfs3    *nfs3.Program              // nil if Config.Programs has none

	counter  atomic.Uint64
	mu       sync.Mutex
	waiters  map[uint64]waiter // by proposal number
	admitted atomic.Int64      // the bytes of entries that are not applied yet; see reserve

	queued []queuer // connections with unflushed replies; owned by Applied
}

// leadership is the state of one term as leader, created by Lead.
type leadership struct {
	term       uint64
	leader     *nfs4.Leader
	replies    nfs3.ReplyAges // owned by Tick
	rejections rejections
}

type waiter struct {
	conn      Conn
	done      func(reply []byte) // releases the request's resources; may be nil
	protector Protector          // may be nil
	release   func()             // that of nfs4.Leader.Prepare; may be nil
	bytes     int                // taken by reserve
	costs     *volume.Costs      // receives those of the entry; nil unless the request is metered
}

// New returns a gateway in the follower state.
func New(cfg Config) *Gateway {
	g := &Gateway{cfg: cfg, waiters: make(map[uint64]waiter)}
	g.nfs3, _ = g.program(rpc.ProgNFS, nfs3.Version).(*nfs3.Program)
	// Entries proposed before this node restarted may still be applied, so their numbers must not
	// match new waiters.
	g.counter.Store(cfg.Clock.Random() & (1<<counterBits - 1) >> 1)
	return g
}

// counterBits is the width of the counter in a proposal number. The node ID occupies the bits above
// it.
const counterBits = 48

// Request is a decoded call passing through the gateway.
type Request struct {
	volume.Request
	// Mutates is true if the call must go through the log. If Bypass is set too, the caller tries
	// Read first.
	Mutates bool
	// OpensLogged is set with AwaitOpens.
	OpensLogged <-chan struct{}
	// PendingLookup, if set, is closed when the pending user or group lookup completes. The caller
	// must then call ResolveIDs.
	PendingLookup <-chan struct{}
	// Impatient is set by a caller that will wait for no further lookup.
	Impatient bool
	// Domain, if the caller sets it after DecodeVerified, is that of the owners' names in the
	// reply. Without one, owners are numbers.
	Domain string
	// Postponed is true if Decode could not determine the client's access and asked the client to
	// retry.
	Postponed bool
	// Protector, if the caller sets it after Decode, protects the replies that Propose sends.
	Protector Protector
	program   volume.Program
	// Operation identifies the main operation of an NFSv4 compound, for statistics.
	Operation uint32
	// Target is the call's file, for statistics.
	Target volume.Target
	// Inherited means that the call comes from a mount of the volume's predecessor. If it had one
	// of that server's handles, translated ends with Call.Args, in place of the caller's buffer.
	Inherited  bool
	translated []byte
	// compound has only Notes unless the call is an NFSv4 compound.
	compound nfs4.Summary
}

// Listing reports whether the call lists a directory, and from which cookie on.
func (r *Request) Listing() (cookie uint64, ok bool) {
	if cookie, ok = r.compound.Listing(); ok {
		return cookie, true
	}
	return nfs3.Listing(&r.Call)
}

// Decode parses a record. If the RPC layer can answer the call itself (unknown program, bad
// credentials), Decode returns that reply record. It returns ErrHangUp if no reply is possible.
func (g *Gateway) Decode(conn Conn, record []byte, req *Request) (reply []byte, err error) {
	*req = Request{}
	if err = rpc.ParseCall(record, &req.Call); err == nil {
		return g.route(conn, req)
	}
	g.reportUnsupported(conn, &req.Call)
	if rej, ok := errors.AsType[*rpc.RejectError](err); ok {
		var e xdr.Encoder
		rpc.AppendRejected(&e, rej)
		return e.Bytes(), nil
	}
	return nil, errors.Join(ErrHangUp, err)
}

// DecodeVerified is like Decode for a call that package gss has verified, and whose principal has
// been mapped to a user. If that mapping is not known yet (identified is false), the reply asks the
// client to retry.
func (g *Gateway) DecodeVerified(conn Conn, call *rpc.Call, identified bool, req *Request) (reply []byte, err error) {
	*req = Request{}
	req.Call = *call
	if reply, err = g.route(conn, req); reply != nil || err != nil || identified || call.Proc == 0 {
		return reply, err
	}
	if _, v4 := req.program.(*nfs4.Program); v4 && !req.compound.UsesFiles() {
		return nil, nil // a lease must not depend on the name service
	}
	return g.Postpone(req)
}

func (g *Gateway) reportUnsupported(conn Conn, call *rpc.Call) {
	if what := unsupported(call); what != "" {
		g.reportRefusal(Refusal{Client: conn.RemoteAddr(), Unsupported: what})
	}
}

// source returns the address and port by which the client lists judge the request. A privileged
// port shows that root vouches for the caller's IDs. quota(1) runs as the user, so it has none.
// Kerberos proves the IDs, but MOUNT and NLM do not go by them.
func (r *Request) source() netip.AddrPort {
	proved := r.Call.Auth.Principal != "" && (r.Call.Prog == rpc.ProgNFS || r.Call.Prog == rpc.ProgNFSACL)
	if proved || r.Call.Prog == rpc.ProgRquota {
		return netip.AddrPortFrom(r.Client.Addr(), 1)
	}
	return r.Client
}

// route is the part of Decode that follows the parsing of req.Call.
func (g *Gateway) route(conn Conn, req *Request) (reply []byte, err error) {
	g.reportUnsupported(conn, &req.Call)
	req.Client = conn.RemoteAddr()
	if c, ok := conn.(secureConn); ok {
		req.Transport = c.Transport()
	}
	req.program = g.program(req.Call.Prog, req.Call.Vers)
	req.Rules = g.cfg.Rules(req.source())
	// Clients that no export admits are refused below without the cost of decoding their calls.
	scope, scoped := volume.Scope{}, false
	if len(req.Rules) > 0 || allowedWithoutExport(&req.Call) || (g.cfg.UnresolvedRules != nil && len(g.cfg.UnresolvedRules(req.source())) > 0) {
		if p := g.cfg.Volume.Predecessor(); p != nil && !g.translate(req, p) {
			return g.Postpone(req)
		}
		scope, scoped = g.summarize(req)
	}
	req.Postponed = g.dependsOnUnresolved(req, scope)
	if req.Postponed {
		return g.Postpone(req)
	}
	if len(req.Rules) == 0 && !allowedWithoutExport(&req.Call) {
		g.reportRefusal(Refusal{Client: req.Client})
		var e xdr.Encoder
		rpc.AppendRejected(&e, &rpc.RejectError{XID: req.Call.XID, AuthStat: rpc.AuthTooWeak})
		return e.Bytes(), nil
	}
	if scoped && len(req.Rules) > 1 {
		req.Rules = scope.Of(req.Rules)
	}
	if l := g.current.Load(); l != nil && l.leader.FromCourtesyClient(&req.compound) {
		req.Mutates = true
		req.Bypass = false
	}
	g.ResolveIDs(req)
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
		req.Mutates = s.Mutates
		req.Bypass = s.Unlogged
		req.Operation = s.Operation
		req.Target = s.Target
		return s.Scope, s.Scoped
	case volume.Scoped:
		scope, scoped = p.Scope(&req.Request)
	}
	if p, ok := req.program.(volume.Targeted); ok {
		req.Target = p.Target(&req.Request)
	}
	req.Mutates = req.program.Mutates(&req.Request)
	return scope, scoped
}

// ResolveIDs looks up the numeric IDs of the owners that the request names, and the caller's Unix
// groups.
func (g *Gateway) ResolveIDs(req *Request) {
	req.PendingLookup = nil
	if g.cfg.LookUpOwner != nil && req.compound.UsesOwners() {
		req.compound.Notes.Owners.LookUp = func(o nfs4.Owner) string { return g.lookUpOwner(req, o) }
		req.compound.MapOwners()
	}
	if req.PendingLookup == nil {
		g.resolveGroups(req)
	}
}

// lookUpOwner implements nfs4.Owners.LookUp.
func (g *Gateway) lookUpOwner(req *Request, o nfs4.Owner) string {
	wantsName := !strings.Contains(o.Text, "@")
	if wantsName && req.Domain == "" {
		return ""
	}
	other, resolved := g.cfg.LookUpOwner(req.Client.Addr(), o.Text, o.Group)
	if resolved != nil {
		req.PendingLookup = resolved
	}
	if wantsName && other != "" { // also if the name has a domain of its own, because clients remove one
		other += "@" + req.Domain
	}
	return other
}

func (r *Request) awaitsNames() bool {
	return r.compound.Notes.Owners.LookUp != nil && r.PendingLookup != nil && !r.Impatient
}

// resolveGroups looks up the caller's Unix groups if the call's group list is full and so may be
// truncated.
func (g *Gateway) resolveGroups(req *Request) {
	a := &req.Call.Auth
	if g.cfg.Groups == nil || len(a.Groups) < rpc.MaxGroups || a.Principal != "" ||
		!slices.ContainsFunc(req.Rules, func(r exportfs.Rule) bool { return !r.NamedGroups }) {
		return
	}
	var known []uint32
	known, req.PendingLookup = g.cfg.Groups(req.Client.Addr(), a.UID)
	if known != nil {
		req.Groups = union(known, a.Groups)
	}
}

// union returns known followed by the groups in named that known does not contain. known must be
// sorted.
func union(known, named []uint32) []uint32 {
	all := slices.Clip(known)
	for _, g := range named {
		if _, found := slices.BinarySearch(known, g); !found {
			all = append(all, g)
		}
	}
	return all
}

// allowedWithoutExport reports whether a call is answered even if no export admits the client. Such
// clients may learn that the server exists and why they cannot mount. As in the kernel's server,
// all their other calls are refused before they are decoded, logged or cached.
func allowedWithoutExport(c *rpc.Call) bool { return c.Proc == 0 || c.Prog == rpc.ProgMount }

func (g *Gateway) reportRefusal(r Refusal) {
	if g.cfg.OnRefusal != nil {
		g.cfg.OnRefusal(r)
	}
}

// program returns the program for a call, or nil if there is none. In that case the volume
// generates the error reply.
func (g *Gateway) program(prog, vers uint32) volume.Program {
	for _, p := range g.cfg.Programs {
		if n, v := p.Number(); n == prog && v == vers {
			return p
		}
	}
	return nil
}

// serving returns the leadership created by the last call to Lead if the node is still serving in
// that term, and nil otherwise. The node may have lost and regained leadership before Follow and
// Lead report it. Slot and lease state from the earlier term does not reflect what clients did
// under the leaders in between.
func (g *Gateway) serving() *leadership {
	if l := g.current.Load(); l != nil && g.cfg.Raft.ServingTerm() == l.term {
		return l
	}
	return nil
}

// admit runs the leader's checks on an NFSv4 request (slot order, lease renewal) and fills in the
// fields that only the leader knows. It returns a reply if there is nothing left to execute.
// Otherwise the caller must call release, unless that is nil, when the request has been executed.
func (g *Gateway) admit(conn Conn, req *Request, logged bool) (reply []byte, release func(), err error) {
	l := g.serving()
	if l == nil {
		return nil, nil, ErrNotServing
	}
	if req.Mutates && req.Domain != "" {
		l.leader.NameOwners(&req.Request, &req.compound)
		if req.awaitsNames() {
			return nil, nil, AwaitIdentities
		}
	}
	req.Time = g.cfg.Clock.WallNS()
	now := g.cfg.Clock.MonotonicNS()
	if reply, done := l.leader.Admit(conn, &req.Request, &req.compound, logged, now); done {
		return reply, nil, nil
	}
	req.compound.Notes.SeqFlags = l.leader.SeqFlags(&req.compound)
	// Reading must not add to the log of a full disk.
	req.compound.Notes.Offer = l.leader.MayDelegate(&req.compound, now) && !g.cfg.Budget().Full
	req.compound.Notes.Delegate = req.compound.Notes.Offer && l.leader.ShouldDelegate(&req.compound, now)
	var previewer volume.Previewer
	if logged {
		previewer, _ = req.program.(volume.Previewer)
	} else if req.Bypass {
		return nil, nil, nil
	}
	release, req.OpensLogged = l.leader.Prepare(&req.Request, &req.compound, previewer, now)
	if req.OpensLogged != nil {
		return nil, nil, cmp.Or[error](g.settle(l), AwaitOpens)
	}
	// Prepare may have waited for the disk, and what it has decided holds only for its own term.
	if logged && g.serving() != l {
		if release != nil {
			release()
		}
		return nil, nil, ErrNotServing
	}
	return nil, release, nil
}

// Read executes a read-only request and appends the reply record to reply. It can return these
// errors:
//   - ErrNotServing: nothing that was appended may be sent. The caller may retry when the node is
//     serving again.
//   - ErrDamaged: the reply is the protocol's I/O error. Send it only if no other replica can take
//     over and answer correctly.
//   - a Wait, or ErrNeedsLog.
func (g *Gateway) Read(conn Conn, req *Request, reply *xdr.Encoder) error {
	start := reply.Len()
	ready, _, err := g.admit(conn, req, false)
	if err != nil {
		return err
	}
	if ready != nil {
		reply.Raw(ready)
		return nil
	}
	if c, ok := conn.(addressedConn); ok {
		req.Called = c.LocalAddr().Addr()
	}
	damage := g.cfg.Volume.Read(&req.Request, reply)
	// The data just read is current only if the lease is still held afterward. Also check for
	// failure: an entry that fails partway stops the replica, but readers may see its partial
	// effects first.
	if g.cfg.Volume.Failed() || g.serving() == nil {
		reply.Truncate(start)
		return ErrNotServing
	}
	if req.NeedsLog {
		reply.Truncate(start)
		req.Bypass = false
		return ErrNeedsLog
	}
	if damage != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, damage)
	}
	if !req.Mutates && req.awaitsNames() {
		reply.Truncate(start)
		return AwaitIdentities
	}
	req.compound.Release()
	if len(req.Audit) > 0 && g.cfg.OnAudit != nil {
		g.cfg.OnAudit(req.Audit)
	}
	if req.Unprotected != 0 {
		rule, _ := req.Listed(req.Unprotected)
		g.reportRefusal(Refusal{Client: req.Client, Unprotected: rule, Flavor: req.Call.Auth.Flavor, Transport: req.Transport})
	}
	if req.Call.Prog == rpc.ProgMount {
		if path, refused := mount.Refused(&req.Request, reply.Bytes()[start:]); refused {
			g.reportRefusal(Refusal{Client: req.Client, Path: path, Referral: req.MountsReferral})
		}
	}
	return nil
}

// Propose submits a mutating request to the log. The reply is sent to conn when the entry is
// applied. done is called once, when the gateway no longer needs the request, regardless of the
// outcome. It receives the reply, which it may read but not retain, or nil if there is no reply.
// buf ends with the call's arguments. The bytes before them are overwritten with the entry's header
// if there are enough of them (see volume.HeadroomBytes). If Propose returns an error, done is not
// called.
func (g *Gateway) Propose(conn Conn, req *Request, buf []byte, done func(reply []byte)) error {
	budget := g.cfg.Budget()
	packed, omitted := g.divide(req, budget.Room)
	bytes := len(req.Call.Args) - int(omitted.Len) + req.compound.LimitCopy(len(req.Call.Args), budget.Room.Full)
	if err := g.reserve(&budget, bytes); err != nil {
		return err
	}
	ready, release, err := g.admit(conn, req, true)
	if err != nil || ready != nil {
		g.admitted.Add(-int64(bytes))
	}
	if err != nil {
		return err
	}
	if ready != nil {
		if done != nil {
			done(ready)
		}
		conn.Reply(protect(req.Protector, ready))
		return nil
	}
	if l := g.current.Load(); l != nil && req.FormerXID == nil && req.Transport != exportfs.TransportUDP && !req.compound.InSession() {
		l.rejections.findRetry(g.nfs3, g.cfg.Volume, &req.Request)
	}
	e := volume.Entry{
		Kind: volume.EntryCall, Proposal: g.nextProposal(), Call: req.Call,
		Time: req.Time, Client: req.Client, Transport: req.Transport, Rules: req.Rules, Groups: req.Groups, Random: g.cfg.Clock.Random(),
		Notes: req.compound.Notes.Encode(), FormerXID: req.FormerXID, Room: budget.Room, Bulk: packed, Omitted: omitted,
	}
	req.compound.Release()
	w := waiter{conn: conn, done: done, release: release, protector: req.Protector, bytes: bytes}
	if req.Metered {
		w.costs = &req.Costs
	}
	if req.translated == nil {
		return g.propose(e.Proposal, frame(&e, buf), w)
	}
	if err = g.propose(e.Proposal, frame(&e, req.translated), w); err == nil {
		buffers.Put(buf) // the log recycles the copy
	}
	return err
}

// propose submits an entry for which w waits. If it returns an error, w.done is not called.
func (g *Gateway) propose(proposal uint64, entry []byte, w waiter) error {
	g.mu.Lock()
	g.waiters[proposal] = w
	g.mu.Unlock()
	if err := g.cfg.Raft.Propose(entry); err != nil {
		if _, ours := g.take(proposal); !ours {
			// A concurrent Follow has dropped all waiters, including this one: done was called, and
			// the connection is being closed.
			return nil
		}
		return errors.Join(ErrNotServing, err)
	}
	return nil
}

// proposeNFS4 proposes a command of nfs4.Program. Unless it returns an error, it calls then when
// the command has been applied or this node has stopped leading.
func (g *Gateway) proposeNFS4(command []byte, then func()) error {
	prog, vers := g.cfg.NFS4.Number()
	e := volume.Entry{
		Kind: volume.EntryCommand, Proposal: g.nextProposal(), Time: g.cfg.Clock.WallNS(), Random: g.cfg.Clock.Random(),
		Payload: volume.CommandPayload(prog, vers, command),
	}
	return g.propose(e.Proposal, e.Encode(), waiter{done: func([]byte) { then() }})
}

// Settle proposes the command of nfs4.Leader.Settle, if this node is serving and there is one.
func (g *Gateway) Settle() {
	if l := g.serving(); l != nil {
		_ = g.settle(l) // the next call tries again
	}
}

func (g *Gateway) settle(l *leadership) error {
	command, done := l.leader.Settle(g.cfg.Clock.MonotonicNS())
	if command == nil {
		return nil
	}
	err := ErrNotServing
	if g.serving() == l {
		err = g.proposeNFS4(command, func() { done(true) })
	}
	if err != nil {
		done(false)
	}
	return err
}

// LogOpens calls nfs4.Leader.LogOpens if this node is serving the volume.
func (g *Gateway) LogOpens(ctx context.Context) error {
	l := g.serving()
	if l == nil {
		return nil
	}
	return l.leader.LogOpens(ctx, g.cfg.Clock.MonotonicNS(), func() error { return g.settle(l) })
}

// Conflict returns the delegations that conflict with a mutating request and starts recalling them.
// It returns nil if there is no conflict. If the caller does not wait for the recall, the client is
// told to retry.
func (g *Gateway) Conflict(req *Request) *nfs4.Conflict {
	p, ok := req.program.(volume.Changer)
	l := g.serving()
	if !ok || l == nil {
		return nil
	}
	c := l.leader.Conflict(&req.Request, &req.compound, p)
	if c != nil && c.Recall != nil {
		// If the proposal fails, the request itself starts the recall.
		_ = g.CommandNFS4(c.Recall)
	}
	return c
}

// nextProposal returns a new proposal number.
func (g *Gateway) nextProposal() uint64 {
	return g.cfg.Node<<counterBits | g.counter.Add(1)&(1<<counterBits-1)
}

// frame encodes e, whose arguments are at the end of buf. It avoids copying the arguments if the
// header fits in front of them.
func frame(e *volume.Entry, buf []byte) []byte {
	start := len(buf) - len(e.Call.Args) - e.HeaderBytes()
	if start < 0 || e.Omitted.Len > 0 {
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
	if kind != volume.EntryFold && kind != volume.EntrySeal && kind != volume.EntryAccess {
		return g.cfg.Raft.Propose(e.Encode())
	}
	// There is no end to these, and they can be done later.
	budget := g.cfg.Budget()
	if budget.Exhausted || g.reserve(&budget, len(payload)) != nil {
		return AwaitLog
	}
	e.Room, e.Proposal = budget.Room, g.nextProposal()
	return g.propose(e.Proposal, e.Encode(), waiter{bytes: len(payload)})
}

// CommandNFS4 proposes a command of nfs4.Program.
func (g *Gateway) CommandNFS4(command []byte) error {
	prog, vers := g.cfg.NFS4.Number()
	return g.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(prog, vers, command))
}

// RecallDelegations calls nfs4.Leader.RecallAll if this node is serving the volume.
func (g *Gateway) RecallDelegations(ctx context.Context) error {
	l := g.serving()
	if l == nil {
		return nil
	}
	return l.leader.RecallAll(ctx, g.cfg.Clock.MonotonicNS(), g.CommandNFS4)
}

// take removes the waiter of an entry that has been applied or never will be.
func (g *Gateway) take(proposal uint64) (waiter, bool) {
	g.mu.Lock()
	w, ok := g.waiters[proposal]
	delete(g.waiters, proposal)
	g.mu.Unlock()
	g.admitted.Add(-int64(w.bytes))
	if w.release != nil {
		w.release()
	}
	return w, ok
}

// Applied sends the reply that the volume computed for an entry to the waiting client, if any. The
// apply worker calls it for each applied entry. If more is true, further calls follow immediately
// and the reply may be batched with theirs.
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
	if w.costs != nil {
		*w.costs = slices.Clone(g.cfg.Volume.AppliedCosts())
	}
	if w.done != nil {
		w.done(reply)
	}
	if reply == nil || w.conn == nil {
		return
	}
	reply = protect(w.protector, reply)
	if conn, ok := w.conn.(queuer); !ok || !more {
		w.conn.Reply(reply)
	} else if conn.Queue(reply) == nil {
		g.queued = append(g.queued, conn)
	}
}

// NewLeader creates the NFSv4 leader state to pass to Lead. It waits for the volume and so may
// block on disk I/O.
func (g *Gateway) NewLeader() *nfs4.Leader {
	return nfs4.NewLeader(g.cfg.NFS4, g.cfg.Volume, g.cfg.Clock.MonotonicNS())
}

// Lead starts serving after the node has become leader in term. The leader argument must have been
// created after the election, so that no volatile state survives from an earlier term. The caller
// runs leader.Run for as long as the node leads.
func (g *Gateway) Lead(term uint64, leader *nfs4.Leader) {
	g.current.Store(&leadership{term: term, leader: leader})
}

// Follow stops serving and drops all waiters. Their requests may or may not be applied, and the
// clients will retry with the next leader. The caller closes the connections.
func (g *Gateway) Follow() {
	g.current.Store(nil)
	g.mu.Lock()
	dropped := g.waiters
	g.waiters = make(map[uint64]waiter)
	g.mu.Unlock()
	for _, w := range dropped {
		g.admitted.Add(-int64(w.bytes))
		if w.done != nil {
			w.done(nil)
		}
	}
}

// Tick does the leader's periodic work. It proposes entries that expire client leases, drop old
// cached replies, and update the access times of files that were read. It must be called from a
// single goroutine.
func (g *Gateway) Tick() {
	l := g.serving()
	if l == nil {
		return
	}
	g.Settle()
	l.rejections.expire(g.cfg.Clock.MonotonicNS())
	if g.nfs3 != nil {
		if command := l.replies.Expired(g.nfs3, g.cfg.Volume, g.cfg.Clock.MonotonicNS()); command != nil {
			_ = g.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(rpc.ProgNFS, nfs3.Version, command))
		}
	}
	if payload := g.cfg.Volume.Accessed(); payload != nil {
		// If the proposal fails, the next read records the access again.
		_ = g.Command(volume.EntryAccess, netip.AddrPort{}, payload)
	}
	for _, command := range l.leader.Expired(g.cfg.Clock.MonotonicNS()) {
		if g.serving() != l { // the next leader restarts the leases, even if it is this node
			return
		}
		// If the proposal fails, the next call returns the command again.
		_ = g.CommandNFS4(command)
	}
}

// ConnClosed removes the state of a closed connection.
func (g *Gateway) ConnClosed(conn Conn) {
	if l := g.current.Load(); l != nil {
		l.leader.ConnClosed(conn)
	}
}

// Waiting returns the number of requests that are waiting for their entries to be applied.
func (g *Gateway) Waiting() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.waiters)
}
