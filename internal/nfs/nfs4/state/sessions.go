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
// the client record and checks the sequence number. The verdict has a meaning only if the status is
// OK. If the verdict is Replay, it returns the recorded result. If the verdict is New, the caller
// calls CreateSession and then, for any result except NFS4ERR_DELAY, RecordCreateSession. The
// sequence number advances even if phase 3 or 4 fails, because the RFC does not consider the
// CREATE_SESSION slot part of the client record.
func (t *Tables) BeginCreateSession(id locks.ClientID, seq uint32) (Verdict, []byte, nfsstatus.Status) {
	client := t.clients[id]
	switch {
	case client == nil || client.isV40():
		return New, nil, nfsstatus.ErrStaleClientID
	case seq == client.createSeq && client.createUsed:
		return Replay, client.createResult, nfsstatus.OK
	case seq == client.createSeq+1:
		return New, nil, nfsstatus.OK
	}
	return New, nil, nfsstatus.ErrSeqMisordered
}

// CreateSession performs phases 3 and 4 of CREATE_SESSION: it confirms the client if necessary,
// dropping its previous incarnation, and creates the session. It fails with NFS4ERR_CLID_INUSE for
// a different principal, NFS4ERR_TOOSMALL or NFS4ERR_INVAL for unusable channel attributes, and
// NFS4ERR_NOSPC at the session limit. A failure changes nothing.
func (t *Tables) CreateSession(kv locks.KV, args *CreateSessionArgs) (CreateSessionResult, nfsstatus.Status) {
	client := t.clients[args.Client]
	if client == nil {
		return CreateSessionResult{}, nfsstatus.ErrStaleClientID
	}
	if client.principal != args.Principal {
		return CreateSessionResult{}, nfsstatus.ErrClientInUse
	}

	// The server grants all flags but SessionRDMA.
	flags := args.Flags & (SessionPersist | SessionBackChan)
	fore, status := t.negotiateFore(args.Fore)
	if status != nfsstatus.OK {
		return CreateSessionResult{}, status
	}
	back, status := t.negotiateBack(args.Back)
	if status != nfsstatus.OK {
		return CreateSessionResult{}, status
	}
	if len(args.CBSec) > maxCBSecBytes {
		return CreateSessionResult{}, nfsstatus.ErrInval
	}

	if len(client.sessions) >= t.limits.SessionsPerClient || len(t.sessions) >= t.limits.Sessions {
		t.locks.Budget.RecordLimit(LimitSessions)
		return CreateSessionResult{}, nfsstatus.ErrNoSpace
	}
	if !t.locks.Budget.HasSpace(client.Client, sessionBytes+slotBytes*int(fore.MaxRequests)) {
		return CreateSessionResult{}, nfsstatus.ErrNoSpace
	}

	var dropped locks.DropResult
	var replaced Replacement
	if !client.confirmed {
		if old := t.owners[client.Owner()].confirmed; old != nil {
			replaced = Replacement{Owner: client.Owner(), Old: old.machine(), New: client.machine()}
			dropped = t.drop(kv, old)
		}
		t.confirm(kv, client)
	}

	session := &session{
		client:    client,
		flags:     flags,
		fore:      fore,
		back:      back,
		cbProgram: args.CBProgram,
		cbSec:     slices.Clone(args.CBSec),
	}
	counter := t.nextID(kv)
	binary.BigEndian.PutUint64(session.id[:], uint64(client.ID()))
	binary.BigEndian.PutUint64(session.id[8:], counter)
	t.addSession(session)
	t.putSession(kv, session)

	return CreateSessionResult{
		Session:     session.id,
		Flags:       flags,
		Fore:        fore,
		Back:        back,
		Dropped:     dropped,
		Replacement: replaced,
	}, nfsstatus.OK
}

// negotiateFore reduces the fore channel's attributes to the server's limits (RFC 8881 section
// 18.36.3).
func (t *Tables) negotiateFore(requested ChannelAttrs) (ChannelAttrs, nfsstatus.Status) {
	if requested.MaxRequest < minChannelBytes || requested.MaxResponse < minChannelBytes {
		return requested, nfsstatus.ErrTooSmall
	}
	if requested.MaxRequests == 0 || requested.MaxOps == 0 {
		return requested, nfsstatus.ErrInval
	}

	return ChannelAttrs{
		MaxRequest:  min(requested.MaxRequest, t.limits.MaxRequest),
		MaxResponse: min(requested.MaxResponse, t.limits.MaxResponse),
		MaxCached:   min(requested.MaxCached, t.limits.MaxCached),
		MaxOps:      min(requested.MaxOps, t.limits.MaxOps),
		MaxRequests: min(requested.MaxRequests, t.limits.Slots),
	}, nfsstatus.OK
}

// negotiateBack reduces the back channel's attributes to the server's limits. The channel must
// allow CB_SEQUENCE and one more operation. The attributes are checked even if the client has not
// requested a back channel, because it may bind a connection later.
func (t *Tables) negotiateBack(requested ChannelAttrs) (ChannelAttrs, nfsstatus.Status) {
	holdsSequence := requested.MaxRequest >= minChannelBytes && requested.MaxResponse >= minChannelBytes
	if !holdsSequence || requested.MaxOps < 2 {
		return requested, nfsstatus.ErrTooSmall
	}
	if requested.MaxRequests == 0 {
		return requested, nfsstatus.ErrInval
	}

	return ChannelAttrs{
		MaxRequest:  min(requested.MaxRequest, t.limits.MaxBackRequest),
		MaxResponse: min(requested.MaxResponse, t.limits.MaxBackRequest),
		MaxOps:      min(requested.MaxOps, t.limits.MaxOps),
		MaxRequests: min(requested.MaxRequests, maxBackRequests),
	}, nfsstatus.OK
}

// addSession gives a session its slots, adds it to the indexes and charges it to the budget.
func (t *Tables) addSession(session *session) {
	session.slots = make([]slot, session.fore.MaxRequests)
	session.client.sessions = append(session.client.sessions, session)
	t.locks.Budget.Charge(session.client.Client, sessionBytes+slotBytes*len(session.slots))
	t.sessions[session.id] = session
}

// RecordCreateSession stores a copy of the encoded result for retries and advances the sequence
// number.
func (t *Tables) RecordCreateSession(kv locks.KV, id locks.ClientID, seq uint32, result []byte) {
	client := t.clients[id]
	if client == nil {
		return
	}
	if len(result) > maxCreateResultBytes {
		panic("state: CREATE_SESSION result is too long")
	}

	client.createSeq = seq
	client.createUsed = true
	client.createResult = slices.Clone(result)
	t.putClient(kv, client)
}

// DestroySession removes a session. The client and its opens and locks remain (RFC 8881 section
// 18.37).
func (t *Tables) DestroySession(kv locks.KV, id SessionID) nfsstatus.Status {
	session := t.sessions[id]
	if session == nil {
		return nfsstatus.ErrBadSession
	}

	t.dropSession(kv, session)
	return nfsstatus.OK
}

// dropSession removes a session and the replies recorded in its slots.
func (t *Tables) dropSession(kv locks.KV, dropped *session) {
	client := dropped.client
	client.sessions = slices.DeleteFunc(client.sessions, func(other *session) bool { return other == dropped })

	for i, slot := range dropped.slots {
		if slot.used() {
			t.countReply(client, -len(slot.reply()))
			kv.Del(t.slotKey(dropped.id, uint32(i)))
		}
	}

	t.locks.Budget.Charge(client.Client, -sessionBytes-slotBytes*len(dropped.slots))
	delete(t.sessions, dropped.id)
	kv.Del(t.sessionKey(dropped.id))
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
	session := t.sessions[id]
	if session == nil {
		return SessionInfo{}, nfsstatus.ErrBadSession
	}

	return SessionInfo{
		Client:    session.client.ID(),
		Flags:     session.flags,
		Fore:      session.fore,
		Back:      session.back,
		CBProgram: session.cbProgram,
		CBSec:     session.cbSec,
		CBSeq:     session.cbSeq,
		Principal: session.client.principal,
		Protected: session.client.protected,
	}, nfsstatus.OK
}

// SetBackChannel replaces the callback program and security of a session (BACKCHANNEL_CTL, RFC 8881
// section 18.33).
func (t *Tables) SetBackChannel(kv locks.KV, id SessionID, program uint32, sec []byte) nfsstatus.Status {
	session := t.sessions[id]
	if session == nil {
		return nfsstatus.ErrBadSession
	}
	if len(sec) > maxCBSecBytes {
		return nfsstatus.ErrInval
	}

	session.cbProgram = program
	session.cbSec = slices.Clone(sec)
	t.putSession(kv, session)
	return nfsstatus.OK
}

// SetCallbackSeq records a recent sequence number of the first slot of a session's back channel. A
// new leader starts from this number when it searches for the current one.
func (t *Tables) SetCallbackSeq(kv locks.KV, id SessionID, seq uint32) {
	if session := t.sessions[id]; session != nil {
		session.cbSeq = seq
		t.putSession(kv, session)
	}
}
