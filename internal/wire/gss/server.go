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

	procData, procInit, procContinueInit, procDestroy = 0, 1, 2, 3
	serviceNone, serviceIntegrity, servicePrivacy     = 1, 2, 3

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
	authenticators map[[32]byte]bool // of the contexts
	clientAhead    time.Duration
}

// SetKeytab replaces the keytab, which may be nil, and ends all contexts.
func (s *Server) SetKeytab(k *krb5.Keytab) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keytab, s.contexts, s.authenticators = k, map[handle]*context{}, map[[32]byte]bool{}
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
	// Err is the reason for a refusal, for the log. It is nil for those that clients recover from.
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
	body           int // the offset of the arguments
}

func (m *message) parse(record []byte) (ok bool) {
	d := xdr.NewDecoder(record)
	m.record, m.call.XID = record, d.Uint32()
	d.Uint64() // the message type and the version of RPC
	m.call.Prog, m.call.Vers, m.call.Proc = d.Uint32(), d.Uint32(), d.Uint32()
	d.Uint32() // the flavor
	cred := xdr.NewDecoder(d.Opaque(maxAuthBytes))
	m.header = record[:d.Offset()]
	m.verifierFlavor, m.verifier, m.body = d.Uint32(), d.Opaque(maxAuthBytes), d.Offset()
	m.cred = credential{cred.Uint32(), cred.Uint32(), cred.Uint32(), cred.Uint32(), cred.Opaque(maxAuthBytes)}
	return d.Err() == nil && cred.Err() == nil && cred.Remaining() == 0 && m.cred.version == version
}

func (m *message) reject(stat uint32, why error) Outcome {
	var e xdr.Encoder
	rpc.AppendRejected(&e, &rpc.RejectError{XID: m.call.XID, AuthStat: stat})
	return Outcome{Reply: e.Bytes(), Err: why, XID: m.call.XID, Stale: (stat == CredProblem || stat == ContextProblem) && why != ErrBadChecksum}
}

// Open handles a call for which rpc.FlavorOf returns rpc.AuthGSS. It decrypts the record in place.
func (s *Server) Open(record []byte, now time.Time) Outcome {
	var m message
	switch ok := m.parse(record); {
	case !ok, m.cred.proc > procDestroy, m.cred.proc != procData && m.call.Proc != 0:
		return m.reject(rpc.AuthBadCred, ErrBadRequest)
	case m.cred.proc == procInit || m.cred.proc == procContinueInit:
		return s.establish(&m, now)
	case m.cred.service < serviceNone || m.cred.service > servicePrivacy:
		return m.reject(rpc.AuthBadCred, ErrBadRequest)
	}
	c := s.find(m.cred.handle)
	switch {
	case c == nil:
		return m.reject(CredProblem, nil)
	case m.verifierFlavor != rpc.AuthGSS || c.VerifyMIC(m.verifier, m.header) != nil:
		return m.reject(CredProblem, ErrBadChecksum)
	case now.After(c.Expires):
		return m.reject(ContextProblem, fmt.Errorf("%w: that of %s", krb5.ErrExpired, c.Client))
	case m.cred.seq >= maxSeq:
		return m.reject(ContextProblem, nil)
	case !c.window.admit(m.cred.seq):
		return Outcome{Err: ErrReplay}
	}
	c.lastUse.Store(now.Unix())
	r := &Request{Call: m.call, Realm: c.Realm, context: c.Context, seq: m.cred.seq, service: m.cred.service}
	r.Call.Auth = rpc.Auth{Flavor: rpc.AuthKrb5 + m.cred.service - serviceNone, UID: rpc.NoID, GID: rpc.NoID, Principal: c.Client}
	if m.cred.proc == procDestroy {
		s.mu.Lock()
		s.removeLocked(handle(m.cred.handle))
		s.mu.Unlock()
		return Outcome{Reply: r.appendHeader(nil, rpc.Success)}
	}
	if err := r.unwrap(record, m.body); err != nil {
		return Outcome{Reply: r.appendHeader(nil, rpc.GarbageArgs), Err: err}
	}
	return Outcome{Request: r}
}

func (s *Server) find(h []byte) *context {
	if len(h) != len(handle{}) {
		return nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.contexts[handle(h)]
}

// establish answers a context creation request (RFC 2203 section 5.2.3).
func (s *Server) establish(m *message, now time.Time) Outcome {
	s.mu.RLock()
	keytab := s.keytab
	s.mu.RUnlock()
	if keytab == nil {
		return m.reject(rpc.AuthRejected, ErrNoKeytab)
	}
	if m.cred.proc == procContinueInit { // Kerberos needs only one request
		return m.refuse(majorNoContext, ErrBadRequest)
	}
	session, err := keytab.Establish(xdr.NewDecoder(m.record[m.body:]).Opaque(maxTokenBytes), now)
	switch skew, skewed := errors.AsType[*krb5.SkewError](err); {
	case skewed:
		s.mu.Lock()
		s.clientAhead = skew.Ahead
		s.mu.Unlock()
		return m.refuse(majorFailure, err)
	case errors.Is(err, krb5.ErrNoKey):
		return m.refuse(majorNoCred, err)
	case errors.Is(err, krb5.ErrExpired):
		return m.refuse(majorExpired, err)
	case err != nil:
		return m.refuse(majorDefectiveToken, err)
	}
	h, ok := s.add(keytab, session, now)
	if !ok {
		return m.refuse(majorFailure|majorDuplicateToken, errTokenReplays)
	}
	verifier := make([]byte, session.MICBytes())
	session.PutMIC(verifier, binary.BigEndian.AppendUint32(nil, windowSize))
	var e xdr.Encoder
	rpc.AppendVerified(&e, m.call.XID, rpc.AuthGSS, verifier, rpc.Success)
	appendInitResult(&e, h[:], 0, session.Reply)
	return Outcome{Reply: e.Bytes()}
}

// refuse returns the outcome of a context creation request that has failed.
func (m *message) refuse(major uint32, why error) Outcome {
	var e xdr.Encoder
	rpc.AppendAccepted(&e, m.call.XID, rpc.Success)
	appendInitResult(&e, nil, major, nil)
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

// add stores a context that keytab has accepted. It returns false if its token is a replay.
func (s *Server) add(keytab *krb5.Keytab, session *krb5.Session, now time.Time) (h handle, ok bool) {
	_, _ = rand.Read(h[:]) // never fails
	c := &context{Session: session}
	c.lastUse.Store(now.Unix())
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.authenticators[session.Authenticator] {
		return h, false
	}
	if s.keytab == keytab { // otherwise the context has ended already
		s.evictLocked(now)
		s.contexts[h], s.authenticators[session.Authenticator], s.clientAhead = c, true, session.Ahead
	}
	return h, true
}

// evictLocked removes the expired contexts of a random sample, and makes room for another context.
func (s *Server) evictLocked(now time.Time) {
	var oldest handle
	seen, oldestUse := 0, now.Unix()+1
	for h, c := range s.contexts {
		if use := c.lastUse.Load(); now.After(c.Expires) {
			s.removeLocked(h)
		} else if use < oldestUse || seen == 0 {
			oldest, oldestUse = h, use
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
