package nfs4

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// The numbers of the program and its procedures (RFC 8881 section 16).
const (
	progNFS      = rpc.ProgNFS
	versNFS      = 4
	procNull     = 0
	procCompound = 1
)

// DefaultLease is short enough that a dead client's locks are released soon, and long enough that a
// client survives any failover with time to spare. See Program.leaseOf for the value advertised to
// clients.
const DefaultLease = 60 * time.Second

// Config configures a Program. Except where noted, it must be the same on every replica and must
// not change while there are clients.
type Config struct {
	// Lease is how long a client keeps its state without renewing it. Zero means DefaultLease.
	Lease time.Duration
	// Courtesy is how long a client keeps uncontested state after its lease has expired. Zero means
	// one day. Only the leader uses it.
	Courtesy time.Duration
	// Limits bound the protocol state; the zero value means state.DefaultLimits.
	Limits state.Limits
	// Replies is the cache that makes NFSv4.0 requests execute once. It is required.
	Replies ReplyCache
	// Delegates, if set, reports whether an export has delegations enabled; export 0 stands for
	// all. Unwritable, if set, reports whether no client may write to an export. Only the leader
	// calls them, so they may differ between replicas.
	Delegates, Unwritable func(export uint32) bool
	// DelegatesOld, if set, reports whether Linux clients get delegations of the old files
	// (locks.Delegations.IsOld) of an export for which Delegates is false. Only the leader calls
	// it.
	DelegatesOld func(export uint32) bool
	// CouldDelegateOld, if set, reports whether an export has no delegations, but DelegatesOld
	// would give it some; see Leader.Rereading. Only the leader calls it.
	CouldDelegateOld func(export uint32) bool
	// Rule, if set, returns a client's rule for an export, and false if the export does not admit
	// it. Only the leader calls it.
	Rule func(client netip.AddrPort, export uint32) (exportfs.Rule, bool)
	// HoldsRenewals says that the node passes replies to Leader.HoldRenewal. Only the leader uses
	// it.
	HoldsRenewals bool
	// Backlogged, if set, reports whether requests are waiting for this node for seconds. A silent
	// client is then not taken for dead. Only the leader calls it.
	Backlogged func() bool
	// Neighborhood is how many inode numbers on each side of an opened file the leader offers
	// delegations for. Zero means 256.
	Neighborhood schema.Ino
}

// Program implements NFS version 4 as a volume.Program.
type Program struct {
	cfg      Config
	locks    *locks.Manager
	table    *locks.Table // the lock manager's table
	sessions *state.Tables
	// leader is notified of events in apply while this replica is the leader. Otherwise it is nil.
	leader atomic.Pointer[Leader]
	// delegated is true if clients may hold delegations.
	delegated atomic.Bool
	// losses are the revocations that this node has applied as the leader and not yet reported.
	losses losses
}

// New returns the program with empty protocol state; Load fills it.
func New(cfg Config) *Program {
	cfg.Lease = cmp.Or(cfg.Lease, DefaultLease)
	cfg.Neighborhood = cmp.Or(cfg.Neighborhood, defaultNeighborhood)
	if cfg.Limits == (state.Limits{}) {
		cfg.Limits = state.DefaultLimits
	}

	p := &Program{cfg: cfg}
	p.locks = locks.NewManager(cfg.Limits.Limits, observer{program: p})
	p.table = p.locks.Table
	p.sessions = state.NewTables(cfg.Limits, p.table)
	return p
}

// LockManager returns the manager of the volume's locks, for the other protocols to share.
func (p *Program) LockManager() *locks.Manager { return p.locks }

// observer passes changes of the lock table on to the leader.
type observer struct{ program *Program }

// DelegationsChanged implements locks.Observer.
func (o observer) DelegationsChanged() { o.program.signalDelegations() }

// Offered implements locks.Observer.
func (o observer) Offered(waiters []locks.Waiter) { o.program.notifyWaiters(waiters) }

// LimitHit implements locks.Observer.
func (o observer) LimitHit(client netip.Addr, now int64) { o.program.recordLimitHit(client, now) }

// Number returns program 100003, version 4.
func (p *Program) Number() (prog, vers uint32) { return progNFS, versNFS }

// Execute runs NULL or COMPOUND.
func (p *Program) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	if req.Call.Proc == procNull {
		return rpc.Success
	}
	if req.Call.Proc != procCompound {
		return rpc.ProcUnavail
	}

	c := newCompound(p, tx, req, reply)
	defer c.release()
	if tx.ReadOnly() {
		return c.run()
	}

	if !c.notes.decode(tx.Notes()) {
		return rpc.SystemErr
	}
	p.table.BeginEntry(tx)
	defer p.recordLimitHit(req.Client.Addr(), tx.Now())
	defer p.locks.Signal()

	// The unlogged CLOSEs come first, so that the client never meets an open that it has closed.
	p.applyCloses(&c.kv, &c.notes.closes)
	return c.run()
}

// Load rebuilds the protocol state.
func (p *Program) Load(tx *volume.Tx) error {
	kv := locks.TxKV{Tx: tx}
	if err := p.table.Load(kv.Scan); err != nil {
		return fmt.Errorf("nfs4: load protocol state: %w", err)
	}
	if err := p.sessions.Load(kv.Scan); err != nil {
		return fmt.Errorf("nfs4: load protocol state: %w", err)
	}

	p.delegated.Store(p.table.Delegations.HasDelegations())
	return nil
}

// InUse reports whether any client has ino open.
func (p *Program) InUse(ino schema.Ino) bool { return p.table.InUse(ino) }

// Command kinds. The values are part of the log format.
const (
	commandExpire      = 1  // u64 client ID: its lease expired
	commandLapse       = 4  // u64 client ID: its lease expired, and it becomes a courtesy client
	commandBudget      = 5  // u64: the memory budget for client state, in bytes
	commandSkipWaiter  = 6  // u64 waiter, bool notified: the waiter has not claimed an offered lock
	commandOverdue     = 7  // u64 delegation: it was not returned in time
	commandForget      = 8  // u64 delegation: its client has had time to learn of the revocation
	commandRecall      = 9  // u64 client ID, u64 inodes: the client is about to change these files; see Conflict
	commandCallbackSeq = 11 // pairs of session ID and u32 callback sequence number
	commandReturn      = 12 // u64 delegations: recall them, although no request conflicts with them
	commandSettle      = 13 // see settlement

	// These need clusterversion.PromptRevocation.
	commandSilent    = 14 // u64 client ID: it has shown no sign of life since a recall
	commandLostGrant = 15 // u64 delegation: its client has never received it
	commandHeard     = 16 // u64 client ID: it has answered a recall after commandSilent
)

func clientCommand(kind byte, id locks.ClientID) []byte {
	return numberCommand(kind, uint64(id))
}

func numberCommand(kind byte, n uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{kind}, n)
}

// ExpireCommand returns the Command payload that drops a client and all its state.
func ExpireCommand(id locks.ClientID) []byte { return clientCommand(commandExpire, id) }

// BudgetCommand returns the Command payload that sets a volume's memory budget for client state.
func BudgetCommand(bytes uint64) []byte {
	return numberCommand(commandBudget, bytes)
}

// Command applies a command, such as those of Leader.DueCommands and Leader.Settle. It is not an
// error if the client or the state that it names no longer exists.
func (p *Program) Command(tx *volume.Tx, payload []byte) error {
	kv := &locks.TxKV{Tx: tx}
	d := xdr.NewDecoder(payload)
	kind := byte(0)
	if len(payload) > 0 {
		kind = payload[0]
		d.Reset(payload[1:])
	}

	p.table.BeginEntry(tx)
	var dropped locks.DropResult
	switch kind {
	case commandExpire:
		id := locks.ClientID(d.Uint64())
		if d.Err() == nil {
			dropped, _ = p.table.ExpireClient(kv, id)
		}
	case commandLapse:
		id := locks.ClientID(d.Uint64())
		if d.Err() != nil {
			break
		}
		p.sessions.Lapse(kv, id, tx.Now())
		if leader := p.leader.Load(); leader != nil {
			// Apply has no monotonic time, so the tracker uses that of its last sweep.
			leader.leases.MarkLapsed(id, 0 /* now */)
			leader.leasesEnded.Signal()
			leader.delegationsEnded.Signal() // Writers need not wait for it any longer.
		}
	case commandBudget:
		budget := d.Uint64()
		if d.Err() == nil {
			p.table.Budget.Set(kv, budget)
		}
	case commandSkipWaiter:
		id := d.Uint64()
		notified := d.Bool()
		if d.Err() == nil {
			dropped = p.table.Queue.SkipWaiter(kv, id, notified)
		}
	case commandOverdue:
		id := d.Uint64()
		if d.Err() == nil {
			p.table.Delegations.MarkOverdue(kv, id)
		}
	case commandSilent:
		id := locks.ClientID(d.Uint64())
		if d.Err() == nil {
			p.table.Delegations.MarkSilent(kv, id)
		}
	case commandHeard:
		id := locks.ClientID(d.Uint64())
		if d.Err() == nil {
			p.table.Delegations.MarkHeard(kv, id)
		}
	case commandLostGrant:
		id := d.Uint64()
		if d.Err() == nil {
			dropped = p.table.Delegations.DropLostGrant(kv, id)
		}
	case commandForget:
		id := d.Uint64()
		if d.Err() == nil {
			p.table.Delegations.ForgetRevoked(kv, id)
		}
	case commandRecall:
		// The client that the command names keeps its own delegations.
		tx.SetClient(d.Uint64())
		for d.Err() == nil && d.Remaining() > 0 {
			// The command only starts the recall, so it does not matter that delegations remain.
			_ = p.BreakDelegations(tx, schema.Ino(d.Uint64()))
		}
	case commandReturn:
		for d.Err() == nil && d.Remaining() > 0 {
			p.table.Delegations.Recall(kv, d.Uint64())
		}
	case commandSettle:
		p.applySettlement(tx, d)
	case commandCallbackSeq:
		for d.Err() == nil && d.Remaining() > 0 {
			id := d.Fixed(len(state.SessionID{}))
			seq := d.Uint32()
			if d.Err() == nil {
				p.sessions.SetCallbackSeq(kv, state.SessionID(id), seq)
			}
		}
	default:
		return fmt.Errorf("nfs4: unknown command kind %d", kind)
	}
	if d.Err() != nil {
		return fmt.Errorf("nfs4: command of kind %d: %w", kind, d.Err())
	}

	for _, ino := range dropped.Closed {
		tx.Tree.ReleaseOrphan(ino)
	}
	p.notifyWaiters(dropped.Notify)
	p.locks.Signal()
	return nil
}

// notifyWaiters has the leader tell waiters that their locks are free. A follower does nothing.
func (p *Program) notifyWaiters(waiters []locks.Waiter) {
	if leader := p.leader.Load(); leader != nil && len(waiters) > 0 {
		leader.startLockOffers(waiters)
	}
}
