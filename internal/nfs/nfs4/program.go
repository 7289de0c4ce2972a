package nfs4

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"

	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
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

// stateKey is this program's number for Tx.Put and Tx.Del.
const stateKey byte = 4

// DefaultLease is short enough that the locks of a client that died come free soon, and long enough
// that a client survives any failover with time to spare. Program.leaseOf says what they are told.
const DefaultLease = 60 * time.Second

// Config is what a Program needs to know of its volume. All of it must be the same on every replica
// and never change while clients are there.
type Config struct {
	// Lease is how long clients keep their state without a word; zero means DefaultLease.
	Lease time.Duration
	// Courtesy is how long a client keeps its state after its lease has run out, if nobody wants
	// it; zero means a day. Only the leader looks at it.
	Courtesy time.Duration
	// Limits bound the protocol state; the zero value means state.DefaultLimits.
	Limits state.Limits
	// Delegates, if set, reports whether write delegations are given, or else read delegations.
	// Only the leader asks it, so replicas may differ.
	Delegates func(writes bool) bool
	// Rules, if set, returns what a client may do now. Only the leader asks it, too.
	Rules func(client netip.AddrPort) []volume.Rule
}

// Program is NFS version 4, a volume.Program.
type Program struct {
	cfg    Config
	tables *state.Tables
	// front hears of what happens in apply while this replica leads; otherwise it is nil.
	front atomic.Pointer[Front]
	// granted hears when somebody got a lock who waited for it by NFSv3; see OnGrant.
	granted func()
	// delegated: clients may have delegations.
	delegated atomic.Bool
	// losses are the revocations that this node has applied as the leader and not yet reported.
	losses losses
}

// New returns the program with empty protocol state; Load fills it.
func New(cfg Config) *Program {
	if cfg.Lease == 0 {
		cfg.Lease = DefaultLease
	}
	if cfg.Limits == (state.Limits{}) {
		cfg.Limits = state.DefaultLimits
	}
	p := &Program{cfg: cfg, tables: state.NewTables(cfg.Limits), granted: func() {}}
	return p
}

// Number returns program 100003, version 4.
func (p *Program) Number() (prog, vers uint32) { return progNFS, versNFS }

// Execute runs NULL or COMPOUND.
func (p *Program) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	switch req.Call.Proc {
	case procNull:
		return rpc.Success
	case procCompound:
	default:
		return rpc.ProcUnavail
	}
	c := newCompound(p, tx, req, reply)
	defer c.release()
	if tx.ReadOnly() {
		return c.run()
	}
	p.tables.At(tx.Now())
	defer p.refuse(req.Client.Addr(), tx.Now())
	defer p.tellGranted()
	defer p.tellDelegations()
	return c.run()
}

// Load rebuilds the protocol state.
func (p *Program) Load(tx *volume.Tx) error {
	p.tables = state.NewTables(p.cfg.Limits)
	err := p.tables.Load(func(fn func(key, value []byte) error) error { return tx.ScanState(stateKey, fn) })
	if err != nil {
		return fmt.Errorf("nfs4: load protocol state: %w", err)
	}
	p.delegated.Store(p.tables.HasDelegations())
	return nil
}

// InUse reports whether any client has ino open.
func (p *Program) InUse(ino volume.Ino) bool { return p.tables.InUse(ino) }

// Kinds of Command; part of the log's format.
const (
	commandExpire   = 1  // u64 client id: its lease ran out
	commandLapse    = 4  // u64 client id: its lease ran out, and it keeps its state for now
	commandBudget   = 5  // u64: how many bytes clients can make the volume hold
	commandPassOver = 6  // u64 waiter, bool: he may have the lock, and does not come for it; he was told
	commandOverdue  = 7  // u64 delegation: it was not returned in time
	commandForget   = 8  // u64 delegation: its client has had the time to hear that it was revoked
	commandRecall   = 9  // u64 client id, u64 inodes: the client is about to change them; see Conflict
	commandHeard    = 10 // u64 client id, u64 n, n u64 delegations, u64 m, m u64 delegations, u64 inodes; see Inquiry
	commandCalled   = 11 // pairs of a session and a u32: its callbacks have come to that number
	commandReturn   = 12 // u64 delegations: they are recalled although no request conflicts with them
)

func clientCommand(kind byte, id state.ClientID) []byte {
	return numberCommand(kind, uint64(id))
}

func numberCommand(kind byte, n uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{kind}, n)
}

// ExpireCommand is the Command payload that drops a client with all that it holds.
func ExpireCommand(id state.ClientID) []byte { return clientCommand(commandExpire, id) }

// BudgetCommand is the Command payload that sets how many bytes clients can make a volume hold.
func BudgetCommand(bytes uint64) []byte {
	return numberCommand(commandBudget, bytes)
}

// Command executes what Front.Expired made. A client that is gone already is no
// error.
func (p *Program) Command(tx *volume.Tx, payload []byte) error {
	kv := &txKV{tx}
	d := xdr.NewDecoder(payload)
	kind := byte(0)
	if len(payload) > 0 {
		kind = payload[0]
		d.Reset(payload[1:])
	}
	p.tables.At(tx.Now())
	var dropped state.Dropped
	switch kind {
	case commandExpire:
		id := state.ClientID(d.Uint64())
		if d.Err() == nil {
			dropped, _ = p.tables.ExpireClient(kv, id)
		}
	case commandLapse:
		id := state.ClientID(d.Uint64())
		if d.Err() != nil {
			break
		}
		p.tables.Lapse(kv, id, tx.Now())
		if f := p.front.Load(); f != nil {
			f.leases.Lapsed(id, 0)
		}
	case commandBudget:
		if budget := d.Uint64(); d.Err() == nil {
			p.tables.SetBudget(kv, budget)
		}
	case commandPassOver:
		if id, told := d.Uint64(), d.Bool(); d.Err() == nil {
			dropped = p.tables.PassOver(kv, id, told)
		}
	case commandOverdue, commandForget:
		id := d.Uint64()
		switch {
		case d.Err() != nil:
		case kind == commandOverdue:
			p.tables.MarkOverdue(kv, id)
		default:
			p.tables.ForgetRevoked(kv, id)
		}
	case commandRecall:
		tx.SetClient(d.Uint64())
		for d.Err() == nil && d.Remaining() > 0 {
			p.Disturb(tx, volume.Ino(d.Uint64()))
		}
	case commandReturn:
		for d.Err() == nil && d.Remaining() > 0 {
			p.tables.Recall(kv, d.Uint64())
		}
	case commandHeard:
		p.heard(tx, d)
	case commandCalled:
		for d.Err() == nil && d.Remaining() > 0 {
			if id, seq := d.Fixed(len(state.SessionID{})), d.Uint32(); d.Err() == nil {
				p.tables.Called(kv, state.SessionID(id), seq)
			}
		}
	default:
		return fmt.Errorf("nfs4: command of unknown kind %d", kind)
	}
	if d.Err() != nil {
		return fmt.Errorf("nfs4: command of kind %d: %w", kind, d.Err())
	}
	for _, ino := range dropped.Closed {
		tx.ReleaseOrphan(ino)
	}
	p.notifyWaiters(dropped.Notify)
	p.tellGranted()
	p.tellDelegations()
	return nil
}

func (p *Program) notifyWaiters(w []state.Waiter) {
	if f := p.front.Load(); f != nil && len(w) > 0 {
		f.beginTurns(w)
	}
}
