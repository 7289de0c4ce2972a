package state

import (
	"encoding/binary"
	"fmt"

	"holdfast/internal/nfs/locks"
)

// SessionID is a sessionid4: the client id, then a counter, big-endian.
type SessionID [16]byte

// Client returns the client that the session belongs to or belonged to.
func (s SessionID) Client() locks.ClientID { return locks.ClientID(binary.BigEndian.Uint64(s[:])) }

func (s SessionID) counter() uint64 { return binary.BigEndian.Uint64(s[8:]) }

// String returns the id in hexadecimal.
func (s SessionID) String() string { return fmt.Sprintf("%x", s[:]) }

// Principal identifies the sender of a request for the purpose of owning a client record (RFC 8881
// section 18.35.4). With AUTH_SYS it is only the UID, because the superuser's groups differ between
// processes on one client.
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

// Limits adds the limits of sessions to those of locks, and the same rules apply to them.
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

// DefaultLimits are the limits of every volume. Requests and responses hold 1 MiB of data and
// 8 KiB of everything else.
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
	Client locks.ClientID
	// Sequence is the csa_sequence that the client's next CREATE_SESSION must carry.
	Sequence uint32
	// Confirmed is EXCHGID4_FLAG_CONFIRMED_R.
	Confirmed bool
	// Dropped is the state of another user's courtesy client that had the same owner.
	Dropped locks.Dropped
}

// CreateSessionArgs is a CREATE_SESSION that BeginCreateSession found to be new (RFC 8881 section
// 18.36).
type CreateSessionArgs struct {
	Client     locks.ClientID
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
	Dropped locks.Dropped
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

// Verdict is the result of BeginMutating.
type Verdict uint8

// The verdicts.
const (
	New    Verdict = iota // execute, then Record
	Replay                // answer with the recorded reply
)
