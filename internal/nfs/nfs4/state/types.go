package state

import (
	"encoding/binary"
	"fmt"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume"
)

// KV receives every change to the tables as it happens. It is implemented by volume.Tx.Put and Del
// with the program's prefix. A KV must not retain key or value, which are scratch buffers. It must
// preserve order, because one operation may delete a key and then put it again.
type KV interface {
	// Put sets the value of a key.
	Put(key, value []byte)
	// Del deletes a key.
	Del(key []byte)
}

// ClientID is a clientid4. It is random.
type ClientID uint64

// SessionID is a sessionid4: the client id, then a counter, big-endian.
type SessionID [16]byte

// Client returns the client that the session belongs to or belonged to.
func (s SessionID) Client() ClientID { return ClientID(binary.BigEndian.Uint64(s[:])) }

func (s SessionID) counter() uint64 { return binary.BigEndian.Uint64(s[8:]) }

// String returns the id in hexadecimal.
func (s SessionID) String() string { return fmt.Sprintf("%x", s[:]) }

// StateID is a stateid4. Other is the lower half of the client id, then a counter, big-endian.
type StateID struct {
	Seqid uint32
	Other [12]byte
}

// The special stateids of RFC 8881 section 8.2.3. The caller must resolve CurrentStateID before it
// calls the tables.
var (
	AnonymousStateID = StateID{}
	BypassStateID    = StateID{Seqid: ^uint32(0), Other: [12]byte{255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255}}
	CurrentStateID   = StateID{Seqid: 1}
	// InvalidStateID is returned by CLOSE. No operation accepts it (RFC 8881 section 18.2.4).
	InvalidStateID = StateID{Seqid: ^uint32(0)}
)

// Special reports whether s is the anonymous or READ bypass stateid, which have no associated
// state.
func (s StateID) Special() bool { return s == AnonymousStateID || s == BypassStateID }

// Principal identifies the sender of a request for the purpose of owning a client record (RFC 8881
// section 18.35.4). With AUTH_SYS it is only the UID, because the superuser's groups differ between
// processes on one client.
type Principal struct {
	Flavor uint32
	UID    uint32
	Name   string // of a GSS principal; empty for AUTH_NONE and AUTH_SYS
}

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

// Valid reports whether the type is one of the four.
func (t LockType) Valid() bool { return t >= LockRead && t <= LockWriteW }

func (t LockType) write() bool { return t == LockWrite || t == LockWriteW }

func (t LockType) waits() bool { return t == LockReadW || t == LockWriteW }

// ChannelAttrs are channel_attrs4 without the RDMA part (RFC 8881 section 18.36.1). Sizes are in
// bytes and include the RPC header.
type ChannelAttrs struct {
	HeaderPad   uint32
	MaxRequest  uint32
	MaxResponse uint32
	MaxCached   uint32
	MaxOps      uint32
	MaxRequests uint32 // slots
}

// Flags of CREATE_SESSION (RFC 8881 section 18.36.1).
const (
	SessionPersist  uint32 = 1
	SessionBackChan uint32 = 2
	SessionRDMA     uint32 = 4
)

// Limits bound the state that clients can create. They affect results and are therefore part of the
// state machine: all replicas must use the same limits, and a change needs a new cluster version.
// Each limit results in an error that RFC 8881 section 15.2 allows for the operation and that a
// Linux client can recover from.
type Limits struct {
	Clients              int    // client records; beyond it, EXCHANGE_ID drops the oldest unconfirmed record or returns NFS4ERR_DELAY
	Sessions             int    // in total; beyond it, CREATE_SESSION returns NFS4ERR_NOSPC
	SessionsPerClient    int    // like Sessions, per client
	Slots                uint32 // maximum slots in a session's fore channel
	Opens                int    // open stateids in total; beyond it, OPEN returns NFS4ERR_NOSPC
	OpensPerClient       int    // like Opens, per client
	Locks                int    // lock stateids and, counted separately, ranges; beyond it, LOCK and LOCKU return NFS4ERR_DELAY, as the RFC lists nothing better
	LocksPerClient       int    // like Locks, per client
	Waiters              int    // queued waiters; further waiters are not notified and must poll
	WaitersPerFile       int    // like Waiters, per file
	WaitersPerOwner      int    // like Waiters, per lock owner
	V3Waits              int    // waiting NFSv3 lock requests; further requests are refused
	V3WaitsPerHost       int    // like V3Waits, per address
	Delegations          int    // in total; beyond it, none are granted
	DelegationsPerClient int    // like Delegations, per client
	RecallBackoff        int64  // nanoseconds after a recall during which the file is not delegated
	OwnerBytes           int    // length of client, open and lock owners (NFS4_OPAQUE_LIMIT); beyond it, NFS4ERR_INVAL
	MaxRequest           uint32 // bytes in a request, including the RPC header
	MaxResponse          uint32
	MaxCached            uint32 // bytes of a recorded reply; a longer one is recorded as NFS4ERR_RETRY_UNCACHED_REP
	ReplyBytes           int    // bytes in all recorded replies; exceeding it has the same effect as exceeding MaxCached
	ReplyPerClient       int    // like ReplyBytes, per client
	MaxOps               uint32
	MaxBackRequest       uint32 // bytes of a callback
}

// DefaultLimits are the limits of every volume. Requests and responses hold 1 MiB of data and
// 8 KiB of everything else.
var DefaultLimits = Limits{
	Clients:              16384,
	Sessions:             16384,
	SessionsPerClient:    16,
	Slots:                64,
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
	RecallBackoff:        60e9,
	OwnerBytes:           1024,
	MaxRequest:           1<<20 + 8192,
	MaxResponse:          1<<20 + 8192,
	MaxCached:            64 << 10,
	ReplyBytes:           256 << 20,
	ReplyPerClient:       8 << 20,
	MaxOps:               64,
	MaxBackRequest:       4096,
}

// ExchangeArgs is an EXCHANGE_ID (RFC 8881 section 18.35).
type ExchangeArgs struct {
	Owner     []byte
	Verifier  [8]byte
	Principal Principal
	// Update is EXCHGID4_FLAG_UPD_CONFIRMED_REC_A.
	Update bool
	// Random becomes the id of a new client. It is part of
	// the ids of its sessions, too, and who knows it can do what the client can: it must not be
	// told to others.
	Random uint64
	// Addr and Impl (nii_name) are for display only. They are truncated to 64 and 128 bytes.
	Addr, Impl string
}

// ExchangeResult is the answer to an EXCHANGE_ID.
type ExchangeResult struct {
	Client ClientID
	// Sequence is the csa_sequence that the client's next CREATE_SESSION must carry.
	Sequence uint32
	// Confirmed is EXCHGID4_FLAG_CONFIRMED_R.
	Confirmed bool
	// Dropped is the state of another user's courtesy client that had the same owner.
	Dropped Dropped
}

// CreateSessionArgs is a CREATE_SESSION that BeginCreateSession found to be new (RFC 8881 section
// 18.36).
type CreateSessionArgs struct {
	Client     ClientID
	Principal  Principal
	Flags      uint32
	Fore, Back ChannelAttrs
	CBProgram  uint32
	// CBSec is the callback security that the client offered and the caller chose, opaque to the
	// tables; at most 1024 bytes are kept.
	CBSec []byte
}

// CreateSessionResult describes the new session and the state that it replaced.
type CreateSessionResult struct {
	Session    SessionID
	Flags      uint32
	Fore, Back ChannelAttrs
	// Dropped is the state of the client's previous incarnation, which was dropped when the new one
	// was confirmed.
	Dropped Dropped
	// Replaced describes that incarnation. Its Owner is empty if there was none.
	Replaced Replaced
}

// Replaced describes a client record that was replaced by another with the same owner.
type Replaced struct {
	Owner    string
	Old, New Machine
}

// Machine is one incarnation of a client owner, from its start to its end.
type Machine struct {
	Verifier [8]byte
	Addr     string
}

// Dropped describes the side effects of removing state.
type Dropped struct {
	// Closed lists, in ascending order, the inodes whose last open was removed. They are candidates
	// for Tx.ReleaseOrphan.
	Closed []volume.Ino
	// Notify lists the waiters whose locks may now be granted.
	Notify []Waiter
}

// Waiter is a denied lock request that asked to be notified (RFC 8881 section 20.11).
type Waiter struct {
	ID     uint64 // determines its position in the queue
	Client ClientID
	Ino    volume.Ino
	// Handle is the file handle that the client used, as given in LockArgs.
	Handle string
	Owner  string
	Type   LockType

	// Skipped is true if other waiters may overtake this one until it retries, because it or
	// another waiter for the file failed to claim an offer.
	Skipped bool

	wants   rangelock.Range
	offered bool   // nothing conflicts with the request, and its client is being notified
	since   int64  // entry time at which the offer started
	asked   uint64 // value of the tables' counter at its last request
}

// OpenArgs are the arguments of OPEN once the file is known (RFC 8881 section 18.16).
type OpenArgs struct {
	Client       ClientID
	Owner        []byte
	Ino          volume.Ino
	Access, Deny uint32
	// Reclaim is true for CLAIM_PREVIOUS.
	Reclaim bool
}

// CloseResult is the outcome of a CLOSE.
type CloseResult struct {
	StateID StateID // InvalidStateID
	// LastClose is true if no client has the file open any longer.
	LastClose bool
	Notify    []Waiter
}

// LockArgs is a LOCK (RFC 8881 section 18.10).
type LockArgs struct {
	Client  ClientID
	Ino     volume.Ino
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

// LockResult is the outcome of a LOCK: StateID if it was granted, Denied if the status is
// ErrDenied.
type LockResult struct {
	StateID StateID
	Denied  Denied
	Notify  []Waiter // waiters that have just been offered their locks
}

// Denied describes the conflicting lock (LOCK4denied). Length is all ones for a lock to the end of
// the file.
type Denied struct {
	Offset, Length uint64
	Type           LockType
	Client         ClientID
	Owner          string
	// offered is true if the conflict is with an offer to a waiter rather than with a held lock.
	offered bool
}

// Verdict is the result of BeginMutating.
type Verdict uint8

// The verdicts.
const (
	New    Verdict = iota // execute, then Record
	Replay                // answer with the recorded reply
)
