// Package gateway routes the NFS requests that arrive at a node. It decides whether a request is
// served as a read under the leader's lease or proposed to the log, tracks which connection waits
// for which reply, and decides when clients must go to another node. It has no goroutines, clock,
// network or disk of its own. Package volumeserver drives it with real connections and a real Raft
// group, and the simulator drives it with simulated ones.
package gateway

import (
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
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/invariants"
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

// ErrNeedsLog is returned by Read when a request must be proposed after all.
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

// protect returns the record to send for a reply. protector may be nil.
func protect(protector Protector, reply []byte) []byte {
	if protector == nil {
		return reply
	}
	return protector.Protect(reply)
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
	// OnDenial, if set, is like volume.Config.OnDenial for the requests that are not logged.
	OnDenial func(*volume.Request)
	// OnAudit, if set, receives the audit records of requests that are not logged.
	OnAudit func([]schema.AuditRecord)
	// RefusedOften, if set, decides volume.Entry.CollectsRefusals. It must be cheap.
	RefusedOften func(client netip.Addr) bool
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
	// Delisted means that the client has used a file handle of an export that does not list it,
	// although another export does.
	Delisted bool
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

// unsupported returns the unsupported protocol that a call requests, or "".
func unsupported(call *rpc.Call) Unsupported {
	if !supportedFlavor(call.Auth.Flavor) {
		return UnsupportedFlavor
	}
	if !supportedVersion(call) {
		return UnsupportedVersion
	}
	return ""
}

func supportedFlavor(flavor uint32) bool {
	switch flavor {
	case rpc.AuthNone, rpc.AuthSys, rpc.AuthTLS, rpc.AuthKrb5, rpc.AuthKrb5i, rpc.AuthKrb5p:
		return true
	}
	return false
}

// supportedVersion returns false for an NFS call or a mount request of a version that is not
// served. Version 0 is exempt because rpcinfo uses it to list the available versions.
func supportedVersion(call *rpc.Call) bool {
	switch {
	case nfs4.UnservedMinor(call):
		return false
	case call.Vers == 0:
		return true
	case call.Prog == rpc.ProgNFS:
		return call.Vers == nfs3.Version || call.Vers == 4
	case call.Prog == rpc.ProgMount:
		return call.Vers == mount.Version || !mount.IsMountCall(call)
	}
	return true
}

// Gateway serves one volume on one node. It is safe for concurrent use.
//
// A request takes one of two paths. Read executes it on this node's state. Propose puts it into the
// log, every replica executes it, and Applied sends the reply. Leadership can end between any two
// steps, and Follow reports that only later. The gateway keeps these invariants all the same:
//
//  1. A read reflects every change that was acknowledged before it began. Read checks the lease
//     before it executes the request, and again afterward, because it may have waited for the disk.
//  2. What a leader keeps in memory (slots, client leases, unlogged opens) decides requests only in
//     its own term. All of it is in a leadership, whose term servingLeadership compares with
//     Raft's.
//  3. An entry holds everything that its outcome depends on, other than the replicated state: the
//     time, a random number, the client's rules and groups, the room on the disks and the leader's
//     notes. Propose collects them, and frame must deliver them unchanged although it overwrites
//     the buffer that the call was decoded from.
//  4. The reply to an entry goes to the request that proposed it, once, and only after it has been
//     applied. Proposal numbers are unique among nodes, and start at random after a restart. A
//     waiter is registered before Raft sees its entry, and is completed by the caller that removes
//     it from the map: takeWaiter or Follow.
//  5. The log space of every waiter is counted in reservedBytes, and is given back once. It is
//     reserved before the waiter is registered, and returned after the waiter is removed. See
//     Budget.
//
// Logging every request would make the first two unnecessary, but reading would then cost a flush
// on a majority, and space on disks that may be full. Even logging only the opens, in the
// background, was rejected for its cost; see "Rejected alternatives" in ../nfs4/DESIGN.md.
//
// invariants.go asserts 3 to 5. The first two concern several nodes, so the simulator checks them.
type Gateway struct {
	cfg     Config
	current atomic.Pointer[leadership] // nil while not leading
	nfs3    *nfs3.Program              // nil if Config.Programs has none

	proposalCounter atomic.Uint64
	mu              sync.Mutex
	waiters         map[uint64]waiter // by proposal number
	reservedBytes   atomic.Int64      // the bytes of entries that are not applied yet; see reserve
	writeDelayedNS  atomic.Int64      // the monotonic time of the last ErrLacksSpace, or 0

	unflushedConns []queuer // connections with unflushed replies; owned by Applied
}

// leadership is the state of one term as leader, created by Lead.
type leadership struct {
	term       uint64
	leader     *nfs4.Leader
	replyAges  nfs3.ReplyAges // owned by Tick
	rejections rejections
}

// waiter holds what must be done when a proposed entry has been applied.
type waiter struct {
	conn          Conn
	done          func(reply []byte) // releases the request's resources; may be nil
	protector     Protector          // may be nil
	release       func()             // that of nfs4.Leader.Prepare; may be nil
	reservedBytes int                // taken by reserve
	costs         *volume.Costs      // receives those of the entry; nil unless the request is metered
}

// New returns a gateway in the follower state.
func New(cfg Config) *Gateway {
	g := &Gateway{cfg: cfg, waiters: make(map[uint64]waiter)}
	g.nfs3, _ = g.program(rpc.ProgNFS, nfs3.Version).(*nfs3.Program)

	// Entries proposed before this node restarted may still be applied, so their numbers must not
	// match new waiters. The counter therefore starts at a random point in the lower half of its
	// range.
	g.proposalCounter.Store((cfg.Clock.Random() & counterMask) / 2)
	return g
}

// counterBits is the width of the counter in a proposal number. The node ID occupies the bits above
// it.
const (
	counterBits = 48
	counterMask = 1<<counterBits - 1
)

// procNull is the procedure that does nothing, in every RPC program.
const procNull = 0

// Request is a decoded call passing through the gateway.
//
// It has one owner at a time, and is filled in this order:
//
//  1. Decode or DecodeVerified resets it, and sets what follows from the call and its connection,
//     such as Call, Client, Rules, Mutates and Bypass. Anything set earlier is lost.
//  2. The owner of the connection (package volumeserver) adds Protector and Domain for a Kerberos
//     call, and Metered under a rate limit.
//  3. Package serving waits for PendingLookup and calls ResolveIDs, until there is no lookup left
//     or it sets LookupsExhausted.
//  4. Read or Propose adds what only the leader knows: Time and the notes (see admit). Each attempt
//     does so again.
//  5. The volume leaves the results of a read, such as NeedsLog, Costs and Audit. A proposed
//     request is executed from its entry instead, and gets back only Costs.
type Request struct {
	volume.Request
	// Mutates is true if the call must go through the log. If Bypass is set too, the caller tries
	// Read first.
	Mutates bool
	// OpensLogged is set with AwaitOpens, and is closed when the request should try again. An
	// NFSv4.0 request also waits in this way for the expiry of its lease to be applied.
	OpensLogged <-chan struct{}
	// PendingLookup, if set, is closed when the pending user or group lookup completes. The caller
	// must then call ResolveIDs.
	PendingLookup <-chan struct{}
	// LookupsExhausted is set by a caller that will wait for no further lookup.
	LookupsExhausted bool
	// Domain is the domain that is appended to the names of users and groups in an NFSv4 reply. The
	// caller may set it after DecodeVerified. If it is empty, the reply has numeric IDs.
	Domain string
	// Postponed is true if Decode asked the client to retry because its access depends on a host
	// name that is not resolved yet.
	Postponed bool
	// Protector, if the caller sets it after Decode, protects the replies that Propose sends.
	Protector Protector
	program   volume.Program
	// Operation identifies the main operation of an NFSv4 compound, for statistics.
	Operation uint32
	// Target is the call's file, for statistics.
	Target volume.Target
	// Inherited means that the call comes from a mount of the volume's predecessor. If the call had
	// one of that server's handles, Call.Args is a translated copy of the arguments. That copy is
	// at the end of translatedBuf, which Propose then uses in place of the caller's buffer.
	Inherited     bool
	translatedBuf []byte
	// mustLog is set if Read cannot answer the request, whatever it is.
	mustLog bool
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

// Decode parses a record into req. If it returns neither a reply nor an error, the request is ready
// to be executed. If the RPC layer can answer the call itself (unknown program, bad credentials),
// Decode returns that reply record. It returns ErrHangUp if no reply is possible. req.Call.Auth may
// hold an earlier call's credential, as for rpc.ParseCall.
func (g *Gateway) Decode(conn Conn, record []byte, req *Request) (reply []byte, err error) {
	earlier := req.Call.Auth
	*req = Request{}
	req.Call.Auth = earlier

	err = rpc.ParseCall(record, &req.Call)
	if err == nil {
		return g.route(conn, req)
	}

	g.reportUnsupported(conn, &req.Call)
	if rejected, ok := errors.AsType[*rpc.RejectError](err); ok {
		return encodeRejection(rejected), nil
	}
	return nil, errors.Join(ErrHangUp, err)
}

// encodeRejection returns the reply record for a rejected call.
func encodeRejection(rejected *rpc.RejectError) []byte {
	var e xdr.Encoder
	rpc.AppendRejected(&e, rejected)
	return e.Bytes()
}

// DecodeVerified is like Decode for a call that package gss has verified, and whose principal has
// been mapped to a user. If that mapping is not known yet (identified is false), the reply asks the
// client to retry.
func (g *Gateway) DecodeVerified(conn Conn, call *rpc.Call, identified bool, req *Request) (reply []byte, err error) {
	*req = Request{}
	req.Call = *call
	reply, err = g.route(conn, req)
	if reply != nil || err != nil {
		return reply, err
	}

	if identified || call.Proc == procNull {
		return nil, nil
	}
	// The renewal of a lease must not depend on the name service.
	_, isV4 := req.program.(*nfs4.Program)
	onlyManagesState := isV4 && !req.compound.UsesFiles()
	if onlyManagesState {
		return nil, nil
	}
	return g.Postpone(req)
}

func (g *Gateway) reportUnsupported(conn Conn, call *rpc.Call) {
	if what := unsupported(call); what != "" {
		g.reportRefusal(Refusal{Client: conn.RemoteAddr(), Unsupported: what})
	}
}

// source returns the address and port by which the client lists judge the request. A privileged
// port shows that root vouches for the caller's IDs. Two kinds of calls count as coming from a
// privileged port, whatever their real port is:
//   - Calls whose IDs Kerberos has proved, if the program goes by the IDs. MOUNT and NLM do not.
//   - Calls of RQUOTA, because quota(1) runs as the user and cannot get such a port.
func (r *Request) source() netip.AddrPort {
	const privilegedPort = 1
	proved := r.Call.Auth.Principal != "" && r.isNFS()
	if proved || r.Call.Prog == rpc.ProgRquota {
		return netip.AddrPortFrom(r.Client.Addr(), privilegedPort)
	}
	return r.Client
}

// isNFS reports whether the call is for NFS itself, or for its companion NFSACL.
func (r *Request) isNFS() bool { return r.Call.Prog == rpc.ProgNFS || r.Call.Prog == rpc.ProgNFSACL }

// route is the part of Decode that follows the parsing of req.Call. It finds the call's program and
// the client's rules, and decides whether the call must go through the log. It returns a reply only
// if the call is refused or postponed.
func (g *Gateway) route(conn Conn, req *Request) (reply []byte, err error) {
	g.reportUnsupported(conn, &req.Call)

	req.Client = conn.RemoteAddr()
	if secure, ok := conn.(secureConn); ok {
		req.Transport = secure.Transport()
	}
	req.program = g.program(req.Call.Prog, req.Call.Vers)
	req.Rules = g.cfg.Rules(req.source())

	// Clients that no export admits are refused below without the cost of decoding their calls.
	var scope volume.Scope
	var scoped bool
	if g.mayBeAdmitted(req) {
		if former := g.cfg.Volume.Predecessor(); former != nil {
			if !g.translate(req, former) {
				return g.Postpone(req)
			}
		}
		scope, scoped = g.summarize(req)
	}

	req.Postponed = g.dependsOnUnresolved(req, scope)
	if req.Postponed {
		return g.Postpone(req)
	}
	admitted := len(req.Rules) > 0 || allowedWithoutExport(&req.Call)
	if !admitted {
		g.reportRefusal(Refusal{Client: req.Client})
		req.Denial.Kind = volume.DeniedEntry
		g.reportDenial(req)
		return encodeRejection(&rpc.RejectError{XID: req.Call.XID, AuthStat: rpc.AuthTooWeak}), nil
	}

	// The rules travel in the log entry, so only those that the call can need are kept.
	if scoped && len(req.Rules) > 1 {
		req.Rules = scope.SelectRules(req.Rules)
	}

	current := g.current.Load()
	if current != nil && req.Call.Proc != procNull {
		current.leader.CountRequest(&req.compound)
	}
	// A client whose lease has expired is reinstated through the log.
	if current != nil && current.leader.FromCourtesyClient(&req.compound) {
		req.requireLog()
	}

	g.ResolveIDs(req)
	return nil, nil
}

// mayBeAdmitted reports whether the request is admitted, or may be once all host names are
// resolved.
func (g *Gateway) mayBeAdmitted(req *Request) bool {
	if len(req.Rules) > 0 || allowedWithoutExport(&req.Call) {
		return true
	}
	return g.cfg.UnresolvedRules != nil && len(g.cfg.UnresolvedRules(req.source())) > 0
}

// summarize decodes the arguments of a call. It sets req.Mutates and req.Target, and for NFSv4 also
// req.Bypass and req.Operation. scope holds the exports of the call's handles, and scoped is true
// if the call can reach no other export.
func (g *Gateway) summarize(req *Request) (scope volume.Scope, scoped bool) {
	switch program := req.program.(type) {
	case nil:
		return volume.Scope{}, false
	case *nfs4.Program:
		summary := &req.compound
		summary.Decode(&req.Request)
		req.Mutates = summary.Mutates
		req.Bypass = summary.Unlogged
		req.Operation = summary.Operation
		req.Target = summary.Target
		return summary.Scope, summary.Scoped
	case volume.Scoped:
		scope, scoped = program.Scope(&req.Request)
	}

	if targeted, ok := req.program.(volume.Targeted); ok {
		req.Target = targeted.Target(&req.Request)
	}
	req.Mutates = req.program.Mutates(&req.Request)
	return scope, scoped
}

// ResolveIDs looks up the numeric IDs of the owners that the request names, and the caller's Unix
// groups. It does not wait for the name service. If an answer is missing, it sets
// req.PendingLookup, and should be called again once that channel is closed.
func (g *Gateway) ResolveIDs(req *Request) {
	req.PendingLookup = nil
	if g.cfg.LookUpOwner != nil && req.compound.UsesOwners() {
		req.compound.Notes.Owners.LookUp = func(owner nfs4.Owner) string { return g.lookUpOwner(req, owner) }
		req.compound.MapOwners()
	}

	// A request waits for one lookup at a time. If there is one already, the next call gets to the
	// groups.
	if req.PendingLookup == nil {
		g.resolveGroups(req)
	}
}

// lookUpOwner implements nfs4.Owners.LookUp. It translates a name (user@domain) to a number or a
// number to a name, and returns "" if it cannot. If the name service has yet to answer, it sets
// req.PendingLookup.
func (g *Gateway) lookUpOwner(req *Request, owner nfs4.Owner) string {
	wantsName := !strings.Contains(owner.Text, "@")
	if wantsName && req.Domain == "" {
		return ""
	}

	other, resolved := g.cfg.LookUpOwner(req.Client.Addr(), owner.Text, owner.Group)
	if resolved != nil {
		req.PendingLookup = resolved
	}

	// The domain is added even if the name has one of its own, because clients remove one.
	if wantsName && other != "" {
		other += "@" + req.Domain
	}
	return other
}

// awaitsNames reports whether the request uses the names of owners and must wait for a lookup.
func (r *Request) awaitsNames() bool {
	return r.compound.Notes.Owners.LookUp != nil && r.PendingLookup != nil && !r.LookupsExhausted
}

// resolveGroups looks up the caller's Unix groups if the call's group list is full and so may be
// truncated. It stores them in req.Groups, or sets req.PendingLookup if the name service has yet to
// answer.
func (g *Gateway) resolveGroups(req *Request) {
	// The groups of a Kerberos principal do not come from the call, and so are not truncated.
	auth := &req.Call.Auth
	mayBeTruncated := len(auth.Groups) >= rpc.MaxGroups && auth.Principal == ""
	if g.cfg.Groups == nil || !mayBeTruncated {
		return
	}
	wantsLookup := func(rule exportfs.Rule) bool { return !rule.NamedGroups }
	if !slices.ContainsFunc(req.Rules, wantsLookup) {
		return
	}

	allGroups, resolved := g.cfg.Groups(req.Client.Addr(), auth.UID)
	req.PendingLookup = resolved
	if allGroups != nil {
		req.Groups = union(allGroups, auth.Groups)
	}
}

// union returns known followed by the groups in named that known does not contain. known must be
// sorted.
func union(known, named []uint32) []uint32 {
	// Clip makes append copy the list instead of writing to the caller's array.
	all := slices.Clip(known)
	for _, group := range named {
		if _, found := slices.BinarySearch(known, group); !found {
			all = append(all, group)
		}
	}
	return all
}

// allowedWithoutExport reports whether a call is answered even if no export admits the client. Such
// clients may learn that the server exists and why they cannot mount. As in the kernel's server,
// all their other calls are refused before they are decoded, logged or cached.
func allowedWithoutExport(call *rpc.Call) bool {
	return call.Proc == procNull || call.Prog == rpc.ProgMount
}

func (g *Gateway) reportDenial(req *Request) {
	// The other programs follow a mount, or ask on behalf of a user who has none.
	if g.cfg.OnDenial != nil && (req.isNFS() || req.Call.Prog == rpc.ProgMount) {
		g.cfg.OnDenial(&req.Request)
	}
}

func (g *Gateway) reportRefusal(refusal Refusal) {
	if g.cfg.OnRefusal != nil {
		g.cfg.OnRefusal(refusal)
	}
}

// program returns the program for a call, or nil if there is none. In that case the volume
// generates the error reply.
func (g *Gateway) program(prog, vers uint32) volume.Program {
	for _, program := range g.cfg.Programs {
		if number, version := program.Number(); number == prog && version == vers {
			return program
		}
	}
	return nil
}

// servingLeadership returns the leadership created by the last call to Lead if the node is still
// serving in that term, and nil otherwise. The node may have lost and regained leadership before
// Follow and Lead report it. Slot and lease state from the earlier term does not reflect what
// clients did under the leaders in between.
func (g *Gateway) servingLeadership() *leadership {
	if current := g.current.Load(); current != nil && g.cfg.Raft.ServingTerm() == current.term {
		return current
	}
	return nil
}

// admit runs the leader's checks on an NFSv4 request (slot order, lease renewal) and fills in the
// fields that only the leader knows. logged is true if the request is about to be proposed, and
// false if it is about to be read. admit returns a reply if there is nothing left to execute.
// Otherwise the caller must call release, unless that is nil, when the request has been executed.
//
// The order of the steps matters:
//
//  1. The lease comes first, because all later steps use the state of the term.
//  2. Owners are named before the slot is used, so that a request which must wait for the name
//     service has changed nothing yet. Propose reserves log space earlier for the same reason.
//  3. Admit checks the slot, and renews the client's lease. A request that it refuses must not
//     affect delegations or opens, and the sequence flags must reflect the renewal.
//  4. Delegations are decided before Prepare, which reads that decision.
//  5. Prepare comes last, because it holds off unlogged opens of the request's files until release
//     is called (../nfs4/DESIGN.md). Only a second check of the lease follows.
func (g *Gateway) admit(conn Conn, req *Request, logged bool) (reply []byte, release func(), err error) {
	current := g.servingLeadership()
	if current == nil {
		return nil, nil, ErrNotServing
	}

	if req.Mutates && req.Domain != "" {
		current.leader.NameOwners(&req.Request, &req.compound)
		if req.awaitsNames() {
			return nil, nil, AwaitIdentities
		}
	}

	req.Time = g.cfg.Clock.WallNS()
	now := g.cfg.Clock.MonotonicNS()
	if reply, done := current.leader.Admit(conn, &req.Request, &req.compound, logged, now); done {
		return reply, nil, nil
	}

	notes := &req.compound.Notes
	notes.SeqFlags = current.leader.SeqFlags(&req.compound)
	// Reading must not add to the log of a full disk.
	notes.Offer = current.leader.MayDelegate(&req.compound, now) && !g.cfg.Budget().Full
	notes.Delegate = notes.Offer && current.leader.ShouldDelegate(&req.compound, now)

	// A request that bypasses the log works on the leader's unlogged opens directly. If it needs
	// the log after all, it is admitted again and prepared then.
	bypassesLog := req.Bypass && !logged
	if bypassesLog {
		return nil, nil, nil
	}

	var previewer volume.Previewer
	if logged {
		previewer, _ = req.program.(volume.Previewer)
	}
	release, req.OpensLogged = current.leader.Prepare(&req.Request, &req.compound, previewer, now)
	needsUnloggedOpens := req.OpensLogged != nil
	if needsUnloggedOpens {
		if err := g.settle(current); err != nil {
			return nil, nil, err
		}
		return nil, nil, AwaitOpens
	}

	// Prepare may have waited for the disk, and what it has decided holds only for its own term.
	if logged && g.servingLeadership() != current {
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
	earlyReply, _, err := g.admit(conn, req, false /* logged */)
	if err != nil {
		return err
	}
	if earlyReply != nil {
		reply.Raw(earlyReply)
		return nil
	}

	if req.LacksSpace && !req.compound.InSession() {
		// There is no slot whose reply must be recorded.
		postponed, err := g.Postpone(req)
		reply.Raw(postponed)
		return err
	}

	if addressed, ok := conn.(addressedConn); ok {
		req.ServerAddr = addressed.LocalAddr().Addr()
	}
	damage := g.cfg.Volume.Read(&req.Request, reply)

	// The data just read is current only if the lease is still held afterward. Also check for
	// failure: an entry that fails partway stops the replica, but readers may see its partial
	// effects first.
	if g.cfg.Volume.Failed() || g.servingLeadership() == nil {
		reply.Truncate(start)
		return ErrNotServing
	}

	if req.NeedsLog {
		reply.Truncate(start)
		req.requireLog()
		return ErrNeedsLog
	}
	if damage != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, damage)
	}

	// Only a read can be repeated after the lookup. For a mutating request, which has had its
	// effect, admit has looked up the names in advance.
	replyLacksNames := !req.Mutates && req.awaitsNames()
	if replyLacksNames {
		reply.Truncate(start)
		return AwaitIdentities
	}

	req.compound.Release()
	g.reportRead(req, reply.Bytes()[start:])
	return nil
}

// requireLog makes a request go through the log.
func (r *Request) requireLog() {
	r.Mutates = true
	r.Bypass = false
	r.LacksSpace = false
	r.mustLog = true
}

// reportRead passes on the audit records of a request that Read has answered, and the reason if the
// client was refused.
func (g *Gateway) reportRead(req *Request, reply []byte) {
	if len(req.Audit) > 0 && g.cfg.OnAudit != nil {
		g.cfg.OnAudit(req.Audit)
	}

	if req.Denial.Kind != 0 || req.RefusingExport != noExport {
		g.reportDenial(req)
	}
	if req.RefusingExport != noExport {
		// If the export lists the client, only the call's flavor or transport is wrong.
		rule, listed := req.ListedRule(req.RefusingExport)
		g.reportRefusal(Refusal{
			Client:      req.Client,
			Delisted:    !listed,
			Unprotected: rule,
			Flavor:      req.Call.Auth.Flavor,
			Transport:   req.Transport,
		})
	}

	if req.Call.Prog == rpc.ProgMount {
		if path, refused := mount.Refused(&req.Request, reply); refused {
			g.reportRefusal(Refusal{Client: req.Client, Path: path, Referral: req.MountsReferral})
		}
	}
}

// Propose submits a mutating request to the log. The reply is sent to conn when the entry is
// applied. done is called once, when the gateway no longer needs the request, regardless of the
// outcome. It receives the reply, which it may read but not retain, or nil if there is no reply.
// buf ends with the call's arguments. The bytes before them are overwritten with the entry's header
// if there are enough of them (see volume.HeadroomBytes). If Propose returns an error, done is not
// called.
func (g *Gateway) Propose(conn Conn, req *Request, buf []byte, done func(reply []byte)) error {
	budget := g.cfg.Budget()
	packed, omitted, err := g.placeWriteData(req, &budget)
	if err != nil {
		return err
	}

	// The entry of a COPY also holds data, which admit adds later.
	copyBytes := req.compound.LimitCopy(len(req.Call.Args), budget.Room.Full)
	size := len(req.Call.Args) - int(omitted.Len) + copyBytes
	if err := g.reserve(&budget, size); err != nil {
		return err
	}

	earlyReply, release, err := g.admit(conn, req, true /* logged */)
	if err != nil {
		g.unreserve(size)
		return err
	}
	if earlyReply != nil {
		g.unreserve(size)
		if done != nil {
			done(earlyReply)
		}
		conn.Reply(protect(req.Protector, earlyReply))
		return nil
	}

	// The call may repeat an executed one under a new XID; see retries.go.
	current := g.current.Load()
	mayBeRetry := current != nil && req.FormerXID == nil && req.tracksRejections()
	if mayBeRetry {
		current.rejections.findRetry(g.nfs3, g.cfg.Volume, &req.Request)
	}

	entry := volume.Entry{
		Kind:      volume.EntryCall,
		Proposal:  g.nextProposal(),
		Call:      req.Call,
		Time:      req.Time,
		Client:    req.Client,
		Transport: req.Transport,
		Rules:     req.Rules,
		Groups:    req.Groups,
		Random:    g.cfg.Clock.Random(),
		Notes:     req.compound.Notes.Encode(),
		FormerXID: req.FormerXID,
		Room:      budget.roomForClients(),
		Bulk:      packed,
		Omitted:   omitted,
	}
	if g.cfg.RefusedOften != nil && g.cfg.RefusedOften(req.Client.Addr().Unmap()) {
		entry.CollectsRefusals = g.cfg.Volume.Version() >= clusterversion.LimitedRefusals
	}
	req.compound.Release()

	waiting := waiter{conn: conn, done: done, release: release, protector: req.Protector, reservedBytes: size}
	if req.Metered {
		waiting.costs = &req.Costs
	}
	argsInCallersBuffer := req.translatedBuf == nil
	if argsInCallersBuffer {
		return g.propose(entry.Proposal, frame(&entry, buf), waiting)
	}

	// The log gets the translated copy and recycles it, so the caller's buffer is recycled here.
	if err := g.propose(entry.Proposal, frame(&entry, req.translatedBuf), waiting); err != nil {
		return err
	}
	buffers.Put(buf)
	return nil
}

// propose registers a waiter and submits its entry. If it returns an error, waiting.done is not
// called.
func (g *Gateway) propose(proposal uint64, entry []byte, waiting waiter) error {
	g.register(proposal, waiting)

	if err := g.cfg.Raft.Propose(entry); err != nil {
		if _, ours := g.takeWaiter(proposal); !ours {
			// A concurrent Follow has dropped all waiters, including this one: done was called, and
			// the connection is being closed.
			return nil
		}
		return errors.Join(ErrNotServing, err)
	}
	return nil
}

// proposeNFS4 proposes a command of nfs4.Program. Unless it returns an error, it calls done when
// the command has been applied or this node has stopped leading.
func (g *Gateway) proposeNFS4(command []byte, done func()) error {
	prog, vers := g.cfg.NFS4.Number()
	entry := volume.Entry{
		Kind:     volume.EntryCommand,
		Proposal: g.nextProposal(),
		Time:     g.cfg.Clock.WallNS(),
		Random:   g.cfg.Clock.Random(),
		Payload:  volume.CommandPayload(prog, vers, command),
	}
	return g.propose(entry.Proposal, entry.Encode(), waiter{done: func([]byte) { done() }})
}

// Settle proposes a command that logs what only the leader's memory holds so far, such as opens
// that have lasted (see nfs4.Leader.Settle). It does nothing unless this node is serving.
func (g *Gateway) Settle() {
	if current := g.servingLeadership(); current != nil {
		_ = g.settle(current) // the next call tries again
	}
}

// settle is like Settle for a given leadership. It fails if there is a command and that leadership
// has ended.
func (g *Gateway) settle(current *leadership) error {
	command, done := current.leader.Settle(g.cfg.Clock.MonotonicNS())
	if command == nil {
		return nil
	}

	if g.servingLeadership() != current {
		done(false /* applied */)
		return ErrNotServing
	}
	onApplied := func() { done(true /* applied */) }
	if err := g.proposeNFS4(command, onApplied); err != nil {
		done(false /* applied */)
		return err
	}
	return nil
}

// LogOpens calls nfs4.Leader.LogOpens if this node is serving the volume.
func (g *Gateway) LogOpens(ctx context.Context) error {
	current := g.servingLeadership()
	if current == nil {
		return nil
	}
	return current.leader.LogOpens(ctx, g.cfg.Clock.MonotonicNS(), func() error { return g.settle(current) })
}

// Conflict returns the delegations that conflict with a mutating request and starts recalling them.
// It returns nil if there is no conflict. If the caller does not wait for the recall, the client is
// told to retry.
func (g *Gateway) Conflict(req *Request) *nfs4.Conflict {
	changer, ok := req.program.(volume.Changer)
	current := g.servingLeadership()
	if !ok || current == nil {
		return nil
	}

	conflict := current.leader.Conflict(&req.Request, &req.compound, changer)
	if conflict == nil {
		return nil
	}

	if conflict.Recall != nil {
		// If the proposal fails, the request itself starts the recall.
		_ = g.CommandNFS4(conflict.Recall)
	}
	for _, command := range conflict.Ahead {
		_ = g.CommandNFS4(command) // It only saves time.
	}
	return conflict
}

// nextProposal returns a new proposal number.
func (g *Gateway) nextProposal() uint64 {
	count := g.proposalCounter.Add(1) & counterMask
	return g.cfg.Node<<counterBits | count
}

// frame encodes entry, whose arguments are at the end of buf. It avoids copying the arguments if
// the header fits in front of them.
func frame(entry *volume.Entry, buf []byte) []byte {
	start := len(buf) - len(entry.Call.Args) - entry.HeaderBytes()

	// Omitted data leaves a gap in the arguments, so they cannot stay in place.
	if start < 0 || entry.Omitted.Len > 0 {
		return entry.Encode()
	}

	if invariants.Enabled {
		header := entry.AppendHeader(make([]byte, 0, entry.HeaderBytes()))
		defer assertFramed(buf[start:], header, entry.Call.Args)
	}
	entry.AppendHeader(buf[start:start])
	return buf[start:]
}

// Command proposes an entry that no client waits for. It returns before the entry is applied.
// client is the address to record in the entry, and may be zero.
func (g *Gateway) Command(kind volume.EntryKind, client netip.AddrPort, payload []byte) error {
	isServing := g.cfg.Raft.ServingTerm() != 0
	if !isServing {
		return ErrNotServing
	}

	entry := volume.Entry{
		Kind:    kind,
		Time:    g.cfg.Clock.WallNS(),
		Client:  client,
		Random:  g.cfg.Clock.Random(),
		Payload: payload,
	}
	deferrable := kind == volume.EntryFold || kind == volume.EntrySeal || kind == volume.EntryAccess
	if !deferrable {
		return g.cfg.Raft.Propose(entry.Encode())
	}

	// Entries of these kinds keep coming, and their work can be done later, so they must fit into
	// the log's budget.
	budget := g.cfg.Budget()
	if budget.Exhausted {
		return AwaitLog
	}
	if err := g.reserve(&budget, len(payload)); err != nil {
		return AwaitLog
	}

	entry.Room = budget.Room
	entry.Proposal = g.nextProposal()
	return g.propose(entry.Proposal, entry.Encode(), waiter{reservedBytes: len(payload)})
}

// RecordConn proposes the entry for a client's new connection. Unless it returns an error, it calls
// done when the entry has been applied or this node has stopped leading.
func (g *Gateway) RecordConn(client netip.AddrPort, done func()) error {
	if g.servingLeadership() == nil {
		return ErrNotServing
	}

	entry := volume.Entry{
		Kind:     volume.EntryClient,
		Proposal: g.nextProposal(),
		Time:     g.cfg.Clock.WallNS(),
		Client:   client,
		Random:   g.cfg.Clock.Random(),
		Payload:  volume.ClientOpened,
	}
	return g.propose(entry.Proposal, entry.Encode(), waiter{done: func([]byte) { done() }})
}

// CommandNFS4 proposes a command of nfs4.Program.
func (g *Gateway) CommandNFS4(command []byte) error {
	prog, vers := g.cfg.NFS4.Number()
	return g.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(prog, vers, command))
}

// RecallDelegations calls nfs4.Leader.RecallAll if this node is serving the volume.
func (g *Gateway) RecallDelegations(ctx context.Context) error {
	current := g.servingLeadership()
	if current == nil {
		return nil
	}
	return current.leader.RecallAll(ctx, g.cfg.Clock.MonotonicNS(), g.CommandNFS4)
}

// register adds the waiter of an entry that is about to be proposed.
func (g *Gateway) register(proposal uint64, waiting waiter) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if invariants.Enabled {
		g.assertNewWaiterLocked(proposal, waiting)
	}
	g.waiters[proposal] = waiting
}

// takeWaiter removes the waiter of an entry that has been applied or never will be. It gives back
// the entry's log space and calls the waiter's release function, but leaves done to the caller. It
// returns false if there is no such waiter, for example because Follow has dropped it.
func (g *Gateway) takeWaiter(proposal uint64) (waiter, bool) {
	g.mu.Lock()
	waiting, ok := g.waiters[proposal]
	delete(g.waiters, proposal)
	g.mu.Unlock()

	g.unreserve(waiting.reservedBytes)
	if waiting.release != nil {
		waiting.release()
	}
	return waiting, ok
}

// Applied sends the reply that the volume computed for an entry to the waiting client, if any. The
// apply worker calls it for each applied entry. If more is true, further calls follow immediately
// and the reply may be batched with theirs.
func (g *Gateway) Applied(entry, reply []byte, more bool) {
	g.answer(entry, reply, more)
	if more {
		return
	}

	for _, conn := range g.unflushedConns {
		conn.Flush()
	}
	clear(g.unflushedConns)
	g.unflushedConns = g.unflushedConns[:0]
}

// answer completes the waiter of an applied entry, if this node has one. It sends the reply, or
// queues it if more is true.
func (g *Gateway) answer(entry, reply []byte, more bool) {
	const proposalStart, proposalEnd = 8, 16 // the place of the proposal number in an encoded entry
	if len(entry) < proposalEnd {
		return
	}
	proposal := binary.BigEndian.Uint64(entry[proposalStart:proposalEnd])
	if proposal>>counterBits != g.cfg.Node {
		return // This node has not proposed the entry, or does not wait for it.
	}

	waiting, ok := g.takeWaiter(proposal)
	if !ok {
		return
	}

	// The costs are set first, because done ends the request.
	if waiting.costs != nil {
		*waiting.costs = slices.Clone(g.cfg.Volume.AppliedCosts())
	}
	if waiting.done != nil {
		waiting.done(reply)
	}

	if reply == nil || waiting.conn == nil {
		return
	}
	reply = protect(waiting.protector, reply)
	conn, canQueue := waiting.conn.(queuer)
	if !canQueue || !more {
		waiting.conn.Reply(reply)
		return
	}
	if err := conn.Queue(reply); err == nil {
		g.unflushedConns = append(g.unflushedConns, conn)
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

	// waiting.release is not called: it only lets opens bypass the log again, in the nfs4.Leader of
	// the term that has ended.
	for _, waiting := range dropped {
		g.unreserve(waiting.reservedBytes)
		if waiting.done != nil {
			waiting.done(nil)
		}
	}
}

// Tick does the leader's periodic work. It proposes entries that expire client leases, drop old
// cached replies, and update the access times of files that were read. It must be called from a
// single goroutine.
func (g *Gateway) Tick() {
	current := g.servingLeadership()
	if current == nil {
		return
	}

	g.Settle()
	current.rejections.expire(g.cfg.Clock.MonotonicNS())
	current.leader.UpdateRereading(g.cfg.Clock.WallNS())

	if g.nfs3 != nil {
		if command := current.replyAges.ExpiryCommand(g.nfs3, g.cfg.Volume, g.cfg.Clock.MonotonicNS()); command != nil {
			payload := volume.CommandPayload(rpc.ProgNFS, nfs3.Version, command)
			// If the proposal fails, the next call returns the command again.
			_ = g.Command(volume.EntryCommand, netip.AddrPort{}, payload)
		}
	}

	if payload := g.cfg.Volume.TakeAtimes(); payload != nil {
		// If the proposal fails, the next read records the access again.
		_ = g.Command(volume.EntryAccess, netip.AddrPort{}, payload)
	}

	for _, command := range current.leader.DueCommands(g.cfg.Clock.MonotonicNS()) {
		// The next leader restarts the leases, even if it is this node.
		if g.servingLeadership() != current {
			return
		}
		// If the proposal fails, the next call returns the command again.
		_ = g.CommandNFS4(command)
	}
}

// Rereading calls nfs4.Leader.Rereading. It returns nil if this node is not the leader.
func (g *Gateway) Rereading() *nfs4.Rereading {
	current := g.current.Load()
	if current == nil {
		return nil
	}
	return current.leader.Rereading()
}

// ConnClosed removes the state of a closed connection.
func (g *Gateway) ConnClosed(conn Conn) {
	if current := g.current.Load(); current != nil {
		current.leader.ConnClosed(conn)
	}
}

// Waiting returns the number of requests that are waiting for their entries to be applied.
func (g *Gateway) Waiting() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.waiters)
}
