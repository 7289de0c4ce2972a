package state

import (
	"encoding/binary"
	"slices"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

// Size limits for CREATE_SESSION.
const (
	// minChannelBytes is the smallest size that holds an RPC header with AUTH_SYS and a SEQUENCE.
	minChannelBytes = 128
	// maxCBSecBytes limits the stored callback security. AUTH_SYS parameters are at most 400 bytes
	// (RFC 5531 section 8.2).
	maxCBSecBytes = 1024
	// maxCreateResultBytes bounds the recorded CREATE_SESSION result, which is about 100 bytes.
	maxCreateResultBytes = 1024
	// maxBackRequests limits the callbacks in flight per session.
	maxBackRequests = 16
)

// session is one session with its fore channel's slots.
type session struct {
	id         SessionID
	client     *client
	flags      uint32
	fore, back ChannelAttrs
	cbProgram  uint32
	cbSec      []byte
	cbSeq      uint32
	slots      []slot
}

// BeginCreateSession performs phases 1 and 2 of CREATE_SESSION (RFC 8881 section 18.36.4): it finds
// the client record and checks the sequence number. If the verdict is Replay, it returns the
// recorded result. If the verdict is New, the caller calls CreateSession and then, for any result
// except NFS4ERR_DELAY, RecordCreateSession. The sequence number advances even if phase 3 or 4
// fails, because the RFC does not consider the CREATE_SESSION slot part of the client record.
func (t *Tables) BeginCreateSession(id locks.ClientID, seq uint32) (Verdict, []byte, nfsstatus.Status) {
	c := t.clients[id]
	switch {
	case c == nil || c.v40 != nil:
		return New, nil, nfsstatus.ErrStaleClientID
	case seq == c.createSeq && c.createUsed:
		return Replay, c.createResult, nfsstatus.OK
	case seq == c.createSeq+1:
		return New, nil, nfsstatus.OK
	}
	return New, nil, nfsstatus.ErrSeqMisordered
}

// CreateSession performs phases 3 and 4 of CREATE_SESSION: it confirms the client if necessary,
// dropping its previous incarnation, and creates the session. It fails with NFS4ERR_CLID_INUSE for
// a different principal, NFS4ERR_TOOSMALL or NFS4ERR_INVAL for unusable channel attributes, and
// NFS4ERR_NOSPC at the session limit. A failure changes nothing.
func (t *Tables) CreateSession(kv locks.KV, a *CreateSessionArgs) (CreateSessionResult, nfsstatus.Status) {
	c := t.clients[a.Client]
	if c == nil {
		return CreateSessionResult{}, nfsstatus.ErrStaleClientID
	}
	if c.principal != a.Principal {
		return CreateSessionResult{}, nfsstatus.ErrClientInUse
	}
	flags := a.Flags & (SessionPersist | SessionBackChan)
	fore, st := t.negotiateFore(a.Fore)
	if st != nfsstatus.OK {
		return CreateSessionResult{}, st
	}
	back, st := t.negotiateBack(a.Back)
	if st != nfsstatus.OK {
		return CreateSessionResult{}, st
	}
	if len(a.CBSec) > maxCBSecBytes {
		return CreateSessionResult{}, nfsstatus.ErrInval
	}
	if len(c.sessions) >= t.limits.SessionsPerClient || len(t.sessions) >= t.limits.Sessions {
		t.locks.Budget.RecordLimit(LimitSessions)
		return CreateSessionResult{}, nfsstatus.ErrNoSpace
	}
	if !t.locks.Budget.HasSpace(c.Client, sessionBytes+slotBytes*int(fore.MaxRequests)) {
		return CreateSessionResult{}, nfsstatus.ErrNoSpace
	}

	var dropped locks.DropResult
	var replaced Replacement
	if !c.confirmed {
		if old := t.owners[c.Owner()].confirmed; old != nil {
			replaced = Replacement{Owner: c.Owner(), Old: Machine{old.verifier, old.Addr()}, New: Machine{c.verifier, c.Addr()}}
			dropped = t.drop(kv, old)
		}
		t.confirm(kv, c)
	}
	s := &session{client: c, flags: flags, fore: fore, back: back, cbProgram: a.CBProgram, cbSec: slices.Clone(a.CBSec)}
	binary.BigEndian.PutUint64(s.id[:], uint64(c.ID()))
	binary.BigEndian.PutUint64(s.id[8:], t.nextID(kv))
	t.addSession(s)
	t.putSession(kv, s)
	return CreateSessionResult{Session: s.id, Flags: flags, Fore: fore, Back: back, Dropped: dropped, Replacement: replaced}, nfsstatus.OK
}

// negotiateFore reduces the fore channel's attributes to the server's limits (RFC 8881 section
// 18.36.3).
func (t *Tables) negotiateFore(a ChannelAttrs) (ChannelAttrs, nfsstatus.Status) {
	if a.MaxRequest < minChannelBytes || a.MaxResponse < minChannelBytes {
		return a, nfsstatus.ErrTooSmall
	}
	if a.MaxRequests == 0 || a.MaxOps == 0 {
		return a, nfsstatus.ErrInval
	}
	return ChannelAttrs{
		MaxRequest:  min(a.MaxRequest, t.limits.MaxRequest),
		MaxResponse: min(a.MaxResponse, t.limits.MaxResponse),
		MaxCached:   min(a.MaxCached, t.limits.MaxCached),
		MaxOps:      min(a.MaxOps, t.limits.MaxOps),
		MaxRequests: min(a.MaxRequests, t.limits.Slots),
	}, nfsstatus.OK
}

// negotiateBack reduces the back channel's attributes to the server's limits. The channel must
// allow CB_SEQUENCE and one more operation. The attributes are checked even if the client has not
// requested a back channel, because it may bind a connection later.
func (t *Tables) negotiateBack(a ChannelAttrs) (ChannelAttrs, nfsstatus.Status) {
	if a.MaxRequest < minChannelBytes || a.MaxResponse < minChannelBytes || a.MaxOps < 2 {
		return a, nfsstatus.ErrTooSmall
	}
	if a.MaxRequests == 0 {
		return a, nfsstatus.ErrInval
	}
	return ChannelAttrs{
		MaxRequest:  min(a.MaxRequest, t.limits.MaxBackRequest),
		MaxResponse: min(a.MaxResponse, t.limits.MaxBackRequest),
		MaxOps:      min(a.MaxOps, t.limits.MaxOps),
		MaxRequests: min(a.MaxRequests, maxBackRequests),
	}, nfsstatus.OK
}

func (t *Tables) addSession(s *session) {
	s.slots = make([]slot, s.fore.MaxRequests)
	s.client.sessions = append(s.client.sessions, s)
	t.locks.Budget.Charge(s.client.Client, sessionBytes+slotBytes*len(s.slots))
	t.sessions[s.id] = s
}

// RecordCreateSession stores a copy of the encoded result for retries and advances the sequence
// number.
func (t *Tables) RecordCreateSession(kv locks.KV, id locks.ClientID, seq uint32, result []byte) {
	c := t.clients[id]
	if c == nil {
		return
	}
	if len(result) > maxCreateResultBytes {
		panic("state: CREATE_SESSION result is too long")
	}
	c.createSeq, c.createUsed, c.createResult = seq, true, slices.Clone(result)
	t.putClient(kv, c)
}

// DestroySession removes a session. The client and its opens and locks remain (RFC 8881 section
// 18.37).
func (t *Tables) DestroySession(kv locks.KV, id SessionID) nfsstatus.Status {
	s := t.sessions[id]
	if s == nil {
		return nfsstatus.ErrBadSession
	}
	t.dropSession(kv, s)
	return nfsstatus.OK
}

func (t *Tables) dropSession(kv locks.KV, s *session) {
	c := s.client
	c.sessions = slices.DeleteFunc(c.sessions, func(o *session) bool { return o == s })
	for i := range s.slots {
		if s.slots[i].used() {
			t.countReply(c, -len(s.slots[i].reply()))
			kv.Del(t.slotKey(s.id, uint32(i)))
		}
	}
	t.locks.Budget.Charge(c.Client, -sessionBytes-slotBytes*len(s.slots))
	delete(t.sessions, s.id)
	kv.Del(t.sessionKey(s.id))
}

// SessionInfo describes a session for SEQUENCE.
type SessionInfo struct {
	Client     locks.ClientID
	Flags      uint32
	Fore, Back ChannelAttrs
	CBProgram  uint32
	CBSec      []byte
	CBSeq      uint32    // see Tables.SetCallbackSeq
	Principal  Principal // of the client
	Protected  bool      // see Tables.MachineCredential
}

// Session returns a session's description, or NFS4ERR_BADSESSION.
func (t *Tables) Session(id SessionID) (SessionInfo, nfsstatus.Status) {
	s := t.sessions[id]
	if s == nil {
		return SessionInfo{}, nfsstatus.ErrBadSession
	}
	return SessionInfo{s.client.ID(), s.flags, s.fore, s.back, s.cbProgram, s.cbSec, s.cbSeq, s.client.principal, s.client.protected}, nfsstatus.OK
}

// BackChannel replaces the callback program and security of a session (BACKCHANNEL_CTL, RFC 8881
// section 18.33).
func (t *Tables) BackChannel(kv locks.KV, id SessionID, program uint32, sec []byte) nfsstatus.Status {
	s := t.sessions[id]
	if s == nil {
		return nfsstatus.ErrBadSession
	}
	if len(sec) > maxCBSecBytes {
		return nfsstatus.ErrInval
	}
	s.cbProgram, s.cbSec = program, slices.Clone(sec)
	t.putSession(kv, s)
	return nfsstatus.OK
}

// SetCallbackSeq records a recent sequence number of the first slot of a session's back channel. A
// new leader starts from this number when it searches for the current one.
func (t *Tables) SetCallbackSeq(kv locks.KV, id SessionID, seq uint32) {
	if s := t.sessions[id]; s != nil {
		s.cbSeq = seq
		t.putSession(kv, s)
	}
}
