// Package rpc implements ONC RPC version 2 (RFC 5531) over TCP: record marking, call and reply
// headers, the AUTH_NONE and AUTH_SYS flavors, TLS (RFC 9289), and connections on which both ends
// may make calls (the NFSv4.1 back channel, RFC 8881 section 2.10.3.1).
package rpc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"holdfast/internal/wire/xdr"
)

// Program numbers (IANA).
const (
	ProgPortmap = 100000
	ProgNFS     = 100003
	ProgMount   = 100005
	ProgRquota  = 100011
	ProgNLM     = 100021
	ProgNSM     = 100024
	ProgNFSACL  = 100227
)

// Authentication flavors (RFC 5531 section 8.2, RFC 9289 section 4.1).
const (
	AuthNone = 0
	AuthSys  = 1
	AuthGSS  = 6
	AuthTLS  = 7
)

// The pseudo flavors of RPCSEC_GSS with Kerberos (RFC 2623 section 4.2): authentication, integrity
// and privacy. They never appear in a call header. Package gss puts them in Auth.Flavor.
const (
	AuthKrb5  = 390003
	AuthKrb5i = 390004
	AuthKrb5p = 390005
)

// NoID is the UID and GID of a Kerberos principal that is not a user.
const NoID = 1<<32 - 1

// anonymousID is the UID and GID of a caller with the flavor AuthNone.
const anonymousID = 65534

// AcceptStat is the status of an accepted call (RFC 5531 section 9).
type AcceptStat uint32

// The values of AcceptStat.
const (
	Success      AcceptStat = 0
	ProgUnavail  AcceptStat = 1
	ProgMismatch AcceptStat = 2
	ProcUnavail  AcceptStat = 3
	GarbageArgs  AcceptStat = 4
	SystemErr    AcceptStat = 5
)

// Message types and reply statuses (RFC 5531 section 9).
const (
	msgCall             = 0
	msgReply            = 1
	replyOK             = 0
	replyDenied         = 1
	rpcMismatch         = 0
	authError           = 1
	rpcVersion          = 2
	maxAuthBytes        = 400 // RFC 5531 section 8.2
	maxMachineNameBytes = 255 // RFC 5531 appendix A
)

// MaxGroups is the number of groups that an AUTH_SYS credential can hold besides the primary group
// (RFC 5531 appendix A). For a user in more groups, the list is incomplete.
const MaxGroups = 16

// Auth is the identity that a caller claims in its credential, or has proved with Kerberos.
type Auth struct {
	Flavor   uint32
	UID, GID uint32
	Groups   []uint32
	Machine  string
	// Principal is set only with Kerberos. The IDs are then those of the user that it maps to.
	Principal string
}

// HasUser reports whether the IDs are those of a user. Otherwise the caller is anonymous.
func (a *Auth) HasUser() bool {
	kerberosUser := a.Principal != "" && a.UID != NoID
	return a.Flavor == AuthSys || kerberosUser
}

// Caller returns two numbers that tell callers apart, for recognizing retries: the UID and GID, or
// with Kerberos a checksum of the principal and 0. They do not depend on the principal's mapping to
// a user, which may differ on the node that gets the retry.
func (a *Auth) Caller() (user, group uint32) {
	if a.Principal == "" {
		return a.UID, a.GID
	}
	return crc32.ChecksumIEEE([]byte(a.Principal)), 0
}

// Call is a decoded RPC call. Args aliases the record.
type Call struct {
	XID              uint32
	Prog, Vers, Proc uint32
	Auth             Auth
	Args             []byte
}

// ErrNotCall is returned by ParseCall for a record that is not an RPC call.
var ErrNotCall = errors.New("rpc: record is not a call")

// RejectError describes a call that must be answered with a rejection (RFC 5531 section 9,
// rejected_reply).
type RejectError struct {
	XID      uint32
	Mismatch bool   // RPC version other than 2; otherwise an authentication error
	AuthStat uint32 // auth_stat when !Mismatch
}

// Error describes why the call is rejected.
func (e *RejectError) Error() string {
	if e.Mismatch {
		return "rpc: caller speaks an RPC version other than 2"
	}
	return fmt.Sprintf("rpc: credentials refused (auth_stat %d)", e.AuthStat)
}

// auth_stat values (RFC 5531 section 9).
const (
	AuthBadCred  = 1
	AuthTooWeak  = 5
	AuthRejected = 2
)

// FlavorOf returns the flavor of the credential of a call, or AuthNone if the record is too short.
func FlavorOf(record []byte) uint32 {
	const flavorOffset = 6 * 4 // after XID, message type, RPC version, program, version, procedure
	if len(record) < flavorOffset+4 {
		return AuthNone
	}
	return binary.BigEndian.Uint32(record[flavorOffset:])
}

// ParseCall decodes the header of one record into call. It rejects flavors other than AUTH_NONE and
// AUTH_SYS, after it has set the fields up to call.Auth.Flavor.
//
// call.Auth may hold the credential of an earlier call. Its machine name and its groups are then
// shared if they are the same, instead of being allocated again. They are never overwritten.
func ParseCall(record []byte, call *Call) error {
	earlier := call.Auth
	call.Auth = Auth{}

	d := xdr.NewDecoder(record)
	call.XID = d.Uint32()
	if kind := d.Uint32(); d.Err() == nil && kind != msgCall {
		return ErrNotCall
	}

	vers := d.Uint32()
	call.Prog = d.Uint32()
	call.Vers = d.Uint32()
	call.Proc = d.Uint32()
	if d.Err() != nil {
		return fmt.Errorf("rpc: call header: %w", d.Err())
	}
	if vers != rpcVersion {
		return &RejectError{XID: call.XID, Mismatch: true}
	}

	flavor := d.Uint32()
	credential := d.Opaque(maxAuthBytes)
	d.Uint32()             // verifier flavor
	d.Opaque(maxAuthBytes) // verifier
	if d.Err() != nil {
		return fmt.Errorf("rpc: call header: %w", d.Err())
	}

	call.Auth.Flavor = flavor
	switch flavor {
	case AuthNone:
		call.Auth.UID = anonymousID
		call.Auth.GID = anonymousID
	case AuthSys:
		if err := parseSys(credential, &call.Auth, &earlier); err != nil {
			return &RejectError{XID: call.XID, AuthStat: AuthBadCred}
		}
	case AuthTLS:
		// A Conn answers the only valid use itself (RFC 9289 section 4.1).
		return &RejectError{XID: call.XID, AuthStat: AuthBadCred}
	default:
		return &RejectError{XID: call.XID, AuthStat: AuthRejected}
	}

	call.Args = d.Rest()
	return nil
}

// parseSys decodes the body of an AUTH_SYS credential (RFC 5531 appendix A) into auth, which shares
// with earlier what they have in common.
func parseSys(body []byte, auth, earlier *Auth) error {
	d := xdr.NewDecoder(body)
	d.Uint32() // stamp
	auth.Machine = earlier.Machine
	if machine := d.Opaque(maxMachineNameBytes); string(machine) != earlier.Machine {
		auth.Machine = string(machine)
	}
	auth.UID = d.Uint32()
	auth.GID = d.Uint32()

	const groupBytes = 4
	var buf [MaxGroups]uint32
	groups := buf[:d.Count(MaxGroups, groupBytes)]
	for i := range groups {
		groups[i] = d.Uint32()
	}

	if slices.Equal(groups, earlier.Groups) {
		auth.Groups = earlier.Groups
	} else if len(groups) > 0 {
		auth.Groups = make([]uint32, len(groups))
		copy(auth.Groups, groups)
	}
	return d.Err()
}

// AppendAccepted appends the header of an accepted reply with an AUTH_NONE verifier. For Success
// the results follow; for ProgMismatch the lowest and highest supported version must follow.
func AppendAccepted(e *xdr.Encoder, xid uint32, stat AcceptStat) {
	AppendVerified(e, xid, AuthNone, nil /* verifier */, stat)
}

// AppendVerified is like AppendAccepted with any verifier.
func AppendVerified(e *xdr.Encoder, xid, flavor uint32, verifier []byte, stat AcceptStat) {
	e.Uint32(xid)
	e.Uint32(msgReply)
	e.Uint32(replyOK)
	e.Uint32(flavor)
	e.Opaque(verifier)
	e.Uint32(uint32(stat))
}

// AppendRejected appends the reply for a RejectError.
func AppendRejected(e *xdr.Encoder, rejection *RejectError) {
	e.Uint32(rejection.XID)
	e.Uint32(msgReply)
	e.Uint32(replyDenied)

	if rejection.Mismatch {
		e.Uint32(rpcMismatch)
		e.Uint32(rpcVersion) // lowest supported version
		e.Uint32(rpcVersion) // highest supported version
		return
	}

	e.Uint32(authError)
	e.Uint32(rejection.AuthStat)
}
