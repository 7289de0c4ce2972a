// Package gss is the server's side of RPCSEC_GSS version 1 (RFC 2203) with Kerberos. It establishes
// contexts, verifies and decrypts calls, and protects their replies. The rest of the server sees a
// plain call with a principal.
//
// Contexts exist only in the memory of the node that established them, so no session key is ever
// stored or replicated. After a failover, a client's next call is rejected with
// RPCSEC_GSS_CREDPROBLEM, and the client establishes a new context with the ticket that it has.
// Handles are random and are covered by each call's checksum, so a call that is replayed to another
// node, or after a restart, is rejected too.
package gss

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/wire/krb5"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// The fields of a credential (RFC 2203 section 5).
const (
	version = 1

	procData         = 0
	procInit         = 1
	procContinueInit = 2
	procDestroy      = 3

	serviceNone      = 1
	serviceIntegrity = 2
	servicePrivacy   = 3

	maxSeq = 0x80000000
	// maxAuthBytes limits a credential and a verifier (RFC 5531 section 8.2).
	maxAuthBytes = 400
)

// The auth_stat values of RPCSEC_GSS (RFC 2203 section 5.3.3.3).
const (
	CredProblem    = 13
	ContextProblem = 14
)

// GSS-API major status codes (RFC 2203 appendix A).
const (
	majorComplete       = 0
	majorDuplicateToken = 1 << 1
	majorNoCred         = 7 << 16
	majorNoContext      = 8 << 16
	majorDefectiveToken = 9 << 16
	majorExpired        = 11 << 16
	majorFailure        = 13 << 16
)

const (
	// maxContexts limits the memory of a server's contexts to about 200 MiB. A client whose context
	// is evicted establishes another.
	maxContexts = 1 << 15
	// evictionSample is the number of contexts among which the least recently used one is evicted.
	evictionSample = 16
	// maxTokenBytes is large enough for the tickets of Active Directory, which list groups.
	maxTokenBytes = 64 << 10
)

// Errors in Outcome.Err, besides those of krb5.Keytab.Establish.
var (
	ErrNoKeytab     = errors.New("the volume has no keytab")
	ErrReplay       = errors.New("the request is a replay, or was delayed for too long")
	ErrBadChecksum  = errors.New("the request has a wrong checksum")
	ErrBadRequest   = errors.New("the request is malformed")
	errTokenReplays = fmt.Errorf("%w: its Kerberos token has been used before", ErrReplay)
)

type handle [16]byte

// context is an established context.
type context struct {
	*krb5.Session
	lastUse atomic.Int64 // Unix time in seconds
	window  window
}

// Server holds the contexts of one service. The zero value has no keytab. It is safe for concurrent
// use.
type Server struct {
	mu             sync.RWMutex
	keytab         *krb5.Keytab
	contexts       map[handle]*context
	authenticators map[[32]byte]bool // Session.Authenticator of each context, to detect replays
	clientAhead    time.Duration
}

// SetKeytab replaces the keytab, which may be nil, and ends all contexts.
func (s *Server) SetKeytab(keytab *krb5.Keytab) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.keytab = keytab
	s.contexts = map[handle]*context{}
	s.authenticators = map[[32]byte]bool{}
}

// ClientAhead returns how far the clock of the last client with a genuine ticket was ahead.
func (s *Server) ClientAhead() time.Duration {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.clientAhead
}

// Outcome is the result of Server.Open. If neither Request nor Reply is set, the call gets no
// reply, and the caller should close the connection so that a genuine client sends it again.
type Outcome struct {
	// Request is the verified call, which the caller executes.
	Request *Request
	// Reply is the record to send for a call that needs no execution or is refused.
	Reply []byte
	// Established is the context that the call has established, if any.
	Established *krb5.Session
	// Err is the reason for a refusal, for the log. It is nil if the context is unknown or has run
	// out of sequence numbers, which is routine.
	Err error
	// Stale means that the client will send the call again with a new context, and perhaps with
	// another XID than this one.
	Stale bool
	XID   uint32
}

// credential is rpc_gss_cred_t.
type credential struct {
	version, proc, seq, service uint32
	handle                      []byte
}

// message is a call whose credential has the flavor rpc.AuthGSS.
type message struct {
	call           rpc.Call
	cred           credential
	record         []byte
	header         []byte // the part of the record that the verifier covers
	verifierFlavor uint32
	verifier       []byte
	argsOffset     int // the offset of the arguments
}

// parse decodes the header of a call, and reports whether it is well-formed.
func (m *message) parse(record []byte) (ok bool) {
	d := xdr.NewDecoder(record)
	m.record = record
	m.call.XID = d.Uint32()
	d.Uint64() // the message type and the version of RPC
	m.call.Prog = d.Uint32()
	m.call.Vers = d.Uint32()
	m.call.Proc = d.Uint32()
	d.Uint32() // the flavor
	cred := xdr.NewDecoder(d.Opaque(maxAuthBytes))
	m.header = record[:d.Offset()]

	m.verifierFlavor = d.Uint32()
	m.verifier = d.Opaque(maxAuthBytes)
	m.argsOffset = d.Offset()

	m.cred.version = cred.Uint32()
	m.cred.proc = cred.Uint32()
	m.cred.seq = cred.Uint32()
	m.cred.service = cred.Uint32()
	m.cred.handle = cred.Opaque(maxAuthBytes)
	validCred := cred.Err() == nil && cred.Remaining() == 0 && m.cred.version == version
	return d.Err() == nil && validCred
}

// reject returns the outcome of a call that is denied with the given auth_stat. why is the reason
// for the log, or nil if the denial is routine.
func (m *message) reject(stat uint32, why error) Outcome {
	var e xdr.Encoder
	rpc.AppendRejected(&e, &rpc.RejectError{XID: m.call.XID, AuthStat: stat})

	// A call with a wrong checksum may be forged, so no client can be expected to repeat it.
	needsNewContext := stat == CredProblem || stat == ContextProblem
	return Outcome{Reply: e.Bytes(), Err: why, XID: m.call.XID, Stale: needsNewContext && why != ErrBadChecksum}
}

// Open handles a call for which rpc.FlavorOf returns rpc.AuthGSS. It decrypts the record in place.
func (s *Server) Open(record []byte, now time.Time) Outcome {
	var msg message
	if ok := msg.parse(record); !ok {
		return msg.reject(rpc.AuthBadCred, ErrBadRequest)
	}

	// Control messages must be sent to the NULL procedure.
	misdirected := msg.cred.proc != procData && msg.call.Proc != 0
	switch {
	case msg.cred.proc > procDestroy || misdirected:
		return msg.reject(rpc.AuthBadCred, ErrBadRequest)
	case msg.cred.proc == procInit || msg.cred.proc == procContinueInit:
		return s.establish(&msg, now)
	case msg.cred.service < serviceNone || msg.cred.service > servicePrivacy:
		return msg.reject(rpc.AuthBadCred, ErrBadRequest)
	}

	secContext := s.find(msg.cred.handle)
	switch {
	case secContext == nil:
		// This is normal after a failover or an eviction. The client establishes a new context.
		return msg.reject(CredProblem, nil)
	case msg.verifierFlavor != rpc.AuthGSS || secContext.VerifyMIC(msg.verifier, msg.header) != nil:
		return msg.reject(CredProblem, ErrBadChecksum)
	case now.After(secContext.Expires):
		return msg.reject(ContextProblem, fmt.Errorf("%w: that of %s", krb5.ErrExpired, secContext.Client))
	case msg.cred.seq >= maxSeq:
		return msg.reject(ContextProblem, nil)
	}
	if fresh := secContext.window.admit(msg.cred.seq); !fresh {
		// A replay gets no reply (RFC 2203 section 5.3.3.1).
		return Outcome{Err: ErrReplay}
	}
	secContext.lastUse.Store(now.Unix())

	req := &Request{
		Call:    msg.call,
		Realm:   secContext.Realm,
		context: secContext.Context,
		seq:     msg.cred.seq,
		service: msg.cred.service,
	}
	// The pseudo flavors krb5, krb5i and krb5p are numbered in the order of the services.
	pseudoFlavor := rpc.AuthKrb5 + msg.cred.service - serviceNone
	req.Call.Auth = rpc.Auth{Flavor: pseudoFlavor, UID: rpc.NoID, GID: rpc.NoID, Principal: secContext.Client}

	if msg.cred.proc == procDestroy {
		s.mu.Lock()
		s.removeLocked(handle(msg.cred.handle))
		s.mu.Unlock()
		return Outcome{Reply: req.appendHeader(nil, rpc.Success)}
	}
	if err := req.unwrap(record, msg.argsOffset); err != nil {
		return Outcome{Reply: req.appendHeader(nil, rpc.GarbageArgs), Err: err}
	}
	return Outcome{Request: req}
}

// find returns the context with a handle, or nil.
func (s *Server) find(h []byte) *context {
	if len(h) != len(handle{}) {
		return nil
	}

	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.contexts[handle(h)]
}

// establish answers a context creation request (RFC 2203 section 5.2.3).
func (s *Server) establish(msg *message, now time.Time) Outcome {
	s.mu.RLock()
	keytab := s.keytab
	s.mu.RUnlock()
	if keytab == nil {
		return msg.reject(rpc.AuthRejected, ErrNoKeytab)
	}
	if msg.cred.proc == procContinueInit { // Kerberos needs only one request
		return msg.failInit(majorNoContext, ErrBadRequest)
	}

	token := xdr.NewDecoder(msg.record[msg.argsOffset:]).Opaque(maxTokenBytes)
	session, err := keytab.Establish(token, now)
	skew, skewed := errors.AsType[*krb5.SkewError](err)
	switch {
	case skewed:
		s.mu.Lock()
		s.clientAhead = skew.Ahead
		s.mu.Unlock()
		return msg.failInit(majorFailure, err)
	case errors.Is(err, krb5.ErrNoKey):
		return msg.failInit(majorNoCred, err)
	case errors.Is(err, krb5.ErrExpired):
		return msg.failInit(majorExpired, err)
	case err != nil:
		return msg.failInit(majorDefectiveToken, err)
	}

	id, ok := s.add(keytab, session, now)
	if !ok {
		return msg.failInit(majorFailure|majorDuplicateToken, errTokenReplays)
	}

	// The verifier is the checksum of the window's size (RFC 2203 section 5.2.3.1).
	verifier := make([]byte, session.MICBytes())
	session.PutMIC(verifier, binary.BigEndian.AppendUint32(nil, windowSize))
	var e xdr.Encoder
	rpc.AppendVerified(&e, msg.call.XID, rpc.AuthGSS, verifier, rpc.Success)
	appendInitResult(&e, id[:], majorComplete, session.Reply)
	return Outcome{Reply: e.Bytes(), Established: session}
}

// failInit returns the outcome of a context creation request that has failed. The RPC itself
// succeeds, and its results carry the GSS-API status major.
func (m *message) failInit(major uint32, why error) Outcome {
	var e xdr.Encoder
	rpc.AppendAccepted(&e, m.call.XID, rpc.Success)
	appendInitResult(&e, nil /* handle */, major, nil /* token */)
	return Outcome{Reply: e.Bytes(), Err: why}
}

// appendInitResult appends rpc_gss_init_res.
func appendInitResult(e *xdr.Encoder, handle []byte, major uint32, token []byte) {
	e.Opaque(handle)
	e.Uint32(major)
	e.Uint32(0) // gss_minor
	e.Uint32(windowSize)
	e.Opaque(token)
}

// add stores a context that keytab has accepted, and returns its new handle. It returns false if an
// existing context was established with the same token, which makes this one a replay.
func (s *Server) add(keytab *krb5.Keytab, session *krb5.Session, now time.Time) (id handle, ok bool) {
	_, _ = rand.Read(id[:]) // never fails
	secContext := &context{Session: session}
	secContext.lastUse.Store(now.Unix())

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.authenticators[session.Authenticator] {
		return id, false
	}
	if s.keytab != keytab {
		// SetKeytab has ended all contexts in the meantime, so this one is not stored. The client's
		// first call with the handle is rejected, and the client establishes another context.
		return id, true
	}

	s.evictLocked(now)
	s.contexts[id] = secContext
	s.authenticators[session.Authenticator] = true
	s.clientAhead = session.Ahead
	return id, true
}

// evictLocked removes the expired contexts of a sample, which the order of the map makes random. If
// there is still no room for another context, it removes the sample's least recently used one.
func (s *Server) evictLocked(now time.Time) {
	var oldest handle
	oldestUse := now.Unix() + 1 // later than any use
	seen := 0
	for id, secContext := range s.contexts {
		lastUse := secContext.lastUse.Load()
		if now.After(secContext.Expires) {
			s.removeLocked(id)
		} else if lastUse < oldestUse || seen == 0 {
			oldest = id
			oldestUse = lastUse
		}
		seen++
		if seen == evictionSample {
			break
		}
	}

	if len(s.contexts) >= maxContexts {
		s.removeLocked(oldest)
	}
}

func (s *Server) removeLocked(h handle) {
	if c := s.contexts[h]; c != nil {
		delete(s.authenticators, c.Authenticator)
		delete(s.contexts, h)
	}
}
