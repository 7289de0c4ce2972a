package state

import (
	"encoding/binary"
	"fmt"

	"holdfast/internal/nfs/locks"
)

// SessionID is a sessionid4. It consists of the client ID followed by a counter, both big-endian.
type SessionID [16]byte

// Client returns the client that the session belongs to or belonged to.
func (s SessionID) Client() locks.ClientID { return locks.ClientID(binary.BigEndian.Uint64(s[:])) }

func (s SessionID) counter() uint64 { return binary.BigEndian.Uint64(s[8:]) }

// String returns the id in hexadecimal.
func (s SessionID) String() string { return fmt.Sprintf("%x", s[:]) }

// Principal identifies the owner of a client record (RFC 8881 section 18.35.4). With AUTH_SYS only
// the UID is used, because the superuser's groups differ between processes on one client.
type Principal struct {
	Flavor uint32
	UID    uint32
	Name   string // of a GSS principal; empty for AUTH_NONE and AUTH_SYS
}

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

// Limits adds session limits to the lock limits. The same rules apply to both.
type Limits struct {
	locks.Limits
	Sessions          int    // in total; beyond it, CREATE_SESSION returns NFS4ERR_NOSPC
	SessionsPerClient int    // like Sessions, per client
	Slots             uint32 // maximum slots in a session's fore channel
	MaxRequest        uint32 // bytes in a request, including the RPC header
	MaxResponse       uint32
	MaxCached         uint32 // bytes of a recorded reply; a longer one is recorded as NFS4ERR_RETRY_UNCACHED_REP
	ReplyBytes        int    // bytes in all recorded replies; exceeding it has the same effect as exceeding MaxCached
	ReplyPerClient    int    // like ReplyBytes, per client
	MaxOps            uint32
	MaxBackRequest    uint32 // bytes of a callback
}

// DefaultLimits are the limits of every volume. A request or response can hold 1 MiB of data plus 8
// KiB of overhead.
var DefaultLimits = Limits{
	Limits:            locks.DefaultLimits,
	Sessions:          16384,
	SessionsPerClient: 16,
	Slots:             64,
	MaxRequest:        1<<20 + 8192,
	MaxResponse:       1<<20 + 8192,
	MaxCached:         64 << 10,
	ReplyBytes:        256 << 20,
	ReplyPerClient:    8 << 20,
	MaxOps:            64,
	MaxBackRequest:    4096,
}

// ExchangeArgs holds the arguments of EXCHANGE_ID (RFC 8881 section 18.35).
type ExchangeArgs struct {
	Owner     []byte
	Verifier  [8]byte
	Principal Principal
	// Protected is SP4_MACH_CRED: Principal becomes the machine credential of a new client.
	Protected bool
	// Update is EXCHGID4_FLAG_UPD_CONFIRMED_REC_A.
	Update bool
	// Random becomes the ID of a new client, and is also part of its session IDs. It must be kept
	// secret, because it is enough to impersonate the client.
	Random uint64
	// Addr is the client's address, toward whose limits the client counts, and Impl (nii_name) is
	// for display only. They are truncated to 64 and 128 bytes.
	Addr, Impl string
}

// ExchangeResult is the answer to an EXCHANGE_ID.
type ExchangeResult struct {
	Client locks.ClientID
	// Sequence is the csa_sequence that the client's next CREATE_SESSION must carry.
	Sequence uint32
	// Confirmed is EXCHGID4_FLAG_CONFIRMED_R.
	Confirmed bool
	// Protected means that the client has state protection.
	Protected bool
	// Dropped describes the state removed from a courtesy client that had the same client owner but
	// a different principal.
	Dropped locks.DropResult
}

// CreateSessionArgs holds the arguments of a CREATE_SESSION that is not a retry (RFC 8881 section
// 18.36); see BeginCreateSession.
type CreateSessionArgs struct {
	Client     locks.ClientID
	Principal  Principal
	Flags      uint32
	Fore, Back ChannelAttrs
	CBProgram  uint32
	// CBSec holds the callback security parameters that the caller chose from the client's offers.
	// They are opaque to the tables and may be at most 1024 bytes long.
	CBSec []byte
}

// CreateSessionResult describes the new session and the state that it replaced.
type CreateSessionResult struct {
	Session    SessionID
	Flags      uint32
	Fore, Back ChannelAttrs
	// Dropped is the state of the client's previous incarnation, which was dropped when the new one
	// was confirmed.
	Dropped locks.DropResult
	// Replacement describes that incarnation. Its Owner is empty if there was none.
	Replacement Replacement
}

// Replacement describes a client record that was replaced by another with the same owner.
type Replacement struct {
	Owner    string
	Old, New Machine
}

// Machine identifies one incarnation of a client, from one boot to the next.
type Machine struct {
	Verifier [8]byte
	Addr     string
}

// Verdict is the result of BeginMutating or BeginCreateSession.
type Verdict uint8

// The verdicts.
const (
	New    Verdict = iota // execute, then Record
	Replay                // answer with the recorded reply
)
