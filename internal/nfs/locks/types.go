package locks

import (
	"time"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
)

// KV receives every change to the tables as it happens. TxKV implements it. A KV must not retain
// key or value, which are scratch buffers. It must preserve order, because one operation may delete
// a key and then put it again.
type KV interface {
	// Put sets the value of a key.
	Put(key, value []byte)
	// Del deletes a key.
	Del(key []byte)
}

// ClientID is a clientid4. It is random, except that NFSv3 clients get theirs from a counter.
type ClientID uint64

// StateID is a stateid4. Other consists of the lower half of the client ID followed by a counter,
// both big-endian, except for an open that began as an unlogged one (OpenID).
type StateID struct {
	Seqid uint32
	Other [12]byte
}

// The special stateids of RFC 8881 section 8.2.3. The caller must resolve CurrentStateID before it
// calls the tables.
var (
	AnonymousStateID = StateID{}
	BypassStateID    = StateID{
		Seqid: ^uint32(0),
		Other: [12]byte{255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255},
	}
	CurrentStateID = StateID{Seqid: 1}
	// InvalidStateID is returned by CLOSE. No operation accepts it (RFC 8881 section 18.2.4).
	InvalidStateID = StateID{Seqid: ^uint32(0)}
)

// Special reports whether s is the anonymous or READ bypass stateid, which have no associated
// state.
func (s StateID) Special() bool { return s == AnonymousStateID || s == BypassStateID }

// Share access and deny bits (RFC 8881 section 18.16.1).
const (
	AccessRead  uint32 = 1
	AccessWrite uint32 = 2
	AccessBoth  uint32 = 3
	DenyRead    uint32 = 1
	DenyWrite   uint32 = 2
	DenyBoth    uint32 = 3
)

// LockType is an nfs_lock_type4 (RFC 8881 section 18.10.1).
type LockType uint32

// The values of LockType. The W forms are blocking: a denied owner is queued and notified with
// CB_NOTIFY_LOCK.
const (
	LockRead   LockType = 1
	LockWrite  LockType = 2
	LockReadW  LockType = 3
	LockWriteW LockType = 4
)

// Valid reports whether t is one of the four defined lock types.
func (t LockType) Valid() bool { return t >= LockRead && t <= LockWriteW }

func (t LockType) write() bool { return t == LockWrite || t == LockWriteW }

func (t LockType) waits() bool { return t == LockReadW || t == LockWriteW }

// Limits bound the state that clients can create. They affect results and are therefore part of the
// state machine: all replicas must use the same limits, and a change needs a new cluster version.
// Each limit results in an error that RFC 8881 section 15.2 allows for the operation and that a
// Linux client can recover from.
type Limits struct {
	// Clients limits the client records. Beyond it, EXCHANGE_ID drops an unconfirmed record or
	// returns NFS4ERR_DELAY.
	Clients        int
	Opens          int // open stateids in total; beyond it, OPEN returns NFS4ERR_NOSPC
	OpensPerClient int // like Opens, per client
	// Locks limits the lock stateids, and separately the locked ranges. Beyond it, LOCK and LOCKU
	// return NFS4ERR_DELAY, because the RFC allows no better error.
	Locks                int
	LocksPerClient       int   // like Locks, per client
	Waiters              int   // queued waiters; further waiters are not notified and must poll
	WaitersPerFile       int   // like Waiters, per file
	WaitersPerOwner      int   // like Waiters, per lock owner
	V3Waits              int   // waiting NFSv3 lock requests; further requests are refused
	V3WaitsPerHost       int   // like V3Waits, per address
	Delegations          int   // in total; beyond it, none are granted
	DelegationsPerClient int   // like Delegations, per client
	RecallBackoff        int64 // nanoseconds after a recall during which the file is not delegated
	OldAge               int64 // nanoseconds without a change or a lock after which a file is old
	OwnerBytes           int   // length of client, open and lock owners (NFS4_OPAQUE_LIMIT); beyond it, NFS4ERR_INVAL
}

// DefaultLimits are the limits of every volume.
var DefaultLimits = Limits{
	Clients:              16384,
	Opens:                1 << 20,
	OpensPerClient:       1 << 17,
	Locks:                1 << 20,
	LocksPerClient:       1 << 17,
	Waiters:              1 << 16,
	WaitersPerFile:       256,
	WaitersPerOwner:      64,
	V3Waits:              1024,
	V3WaitsPerHost:       64,
	Delegations:          1 << 16,
	DelegationsPerClient: 4096,
	RecallBackoff:        int64(time.Minute),
	OldAge:               int64(time.Hour),
	OwnerBytes:           1024,
}

// DropResult describes the side effects of removing state.
type DropResult struct {
	// Closed lists the inodes that are no longer in use (Table.InUse). They are candidates for
	// Tree.ReleaseOrphan.
	Closed []schema.Ino
	// Notify lists the waiters whose locks may now be granted.
	Notify []Waiter
}

// Waiter is a denied lock request that asked to be notified (RFC 8881 section 20.11).
type Waiter struct {
	ID     uint64 // determines its position in the queue
	Client ClientID
	Ino    schema.Ino
	// Handle is the file handle that the client used, as given in LockArgs.
	Handle string
	Owner  string
	Type   LockType

	// Skipped is true if this waiter or another waiter for the file failed to claim an offer. Other
	// waiters may then overtake this waiter until it retries.
	Skipped bool

	byteRange   rangelock.Range
	offered     bool   // nothing conflicts with the request, and its client is being notified
	offeredAt   int64  // entry time at which the offer started
	lastRequest uint64 // the table's counter value at the waiter's last request
}

// OpenArgs are the arguments of OPEN once the file is known (RFC 8881 section 18.16).
type OpenArgs struct {
	Client       ClientID
	Owner        []byte
	Ino          schema.Ino
	Access, Deny uint32
	// Reclaim is true for a CLAIM_PREVIOUS that the caller has found to be permitted.
	Reclaim bool
	// Provisional lets the leader answer the CLOSE of a new open before it is logged.
	Provisional bool
}

// CloseResult is the outcome of a CLOSE.
type CloseResult struct {
	StateID StateID // InvalidStateID
	// LastClose is true if the file is no longer in use (Table.InUse).
	LastClose bool
	Notify    []Waiter
}

// LockArgs holds the arguments of LOCK (RFC 8881 section 18.10).
type LockArgs struct {
	Client  ClientID
	Ino     schema.Ino
	Handle  []byte // kept for CB_NOTIFY_LOCK; at most 128 bytes
	Type    LockType
	Reclaim bool
	Offset  uint64
	Length  uint64
	// NewOwner selects open_to_lock_owner: StateID is then an open stateid and Owner names the lock
	// owner. Otherwise StateID is the lock stateid and Owner is not used.
	NewOwner bool
	StateID  StateID
	Owner    []byte
}

// LockResult is the outcome of a LOCK: StateID if it was granted, LockConflict if the status is
// ErrDenied.
type LockResult struct {
	StateID      StateID
	LockConflict LockConflict
	Notify       []Waiter // waiters that must be told to retry
	Repeated     bool     // the request was a reclaim of a lock that its owner had already
}

// LockConflict describes the conflicting lock (LOCK4denied). Length is all ones for a lock to the
// end of the file.
type LockConflict struct {
	Offset, Length uint64
	Type           LockType
	Client         ClientID
	Owner          string
	// offered is true if the conflict is with an offer to a waiter rather than with a held lock.
	offered bool
}
