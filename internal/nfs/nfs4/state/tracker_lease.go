package state

import (
	"cmp"
	"slices"

	"holdfast/internal/nfs/locks"
)

// Flags of SEQUENCE's sr_status_flags that SessionTracker sets (RFC 8881 section 18.46.3).
const (
	StatusCBPathDown        uint32 = 0x00000001
	StatusCBPathDownSession uint32 = 0x00000200
)

// Expiry is the action to propose for a client whose lease has expired.
type Expiry struct {
	Client locks.ClientID
	// Lapse makes the client a courtesy client (Tables.Lapse). If it is false, the client is
	// dropped (ExpireClient).
	Lapse bool
}

// Expired returns the clients, by ID, whose leases have expired, meaning that they have not renewed
// for one and a half lease periods, counted from when this tracker first saw them. The extra half
// allows for requests in flight and for clock differences. These clients become courtesy clients.
// Expired also returns the courtesy clients that have been silent for too long (see
// TrackerConfig.Courtesy; a new leader restarts the count), and forgets sessions and clients that
// are no longer in the tables. The caller holds the volume's lock shared and proposes the result.
//
// The lease of a returned client is never renewed. Until the entry is applied, the client is asked
// to retry and each call returns it again. If its lease were reported as renewed, it would rely on
// its locks for a lease period (RFC 8881 section 8.3), although they could be released a moment
// later.
//
// Call Expired every few seconds. A gap of half a lease period or more means that this process was
// suspended and clients could not reach it, so all leases restart.
func (f *SessionTracker[C]) Expired(tables *Tables, now int64) []Expiry {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.prune(tables)
	suspended := now-f.lastSweep >= f.leaseNS/2
	f.lastSweep = now

	var expiries []Expiry
	for id := range tables.clients {
		client := f.client(id, now)
		if suspended {
			_ = f.renew(client, now, false /* logged */) // A lease that has expired stays so.
		}

		silence := now - client.renewedAt
		promised := now < client.promisedUntil
		switch {
		case client.phase == renewable && silence > f.leaseWithMargin():
			f.setPhase(client, lapsing)
		case client.phase == courtesy && silence > f.courtesyTimeout && !promised:
			f.setPhase(client, ending)
		}

		if client.phase == lapsing || client.phase == ending {
			expiries = append(expiries, Expiry{Client: id, Lapse: client.phase == lapsing})
		}
	}

	slices.SortFunc(expiries, func(a, b Expiry) int { return cmp.Compare(a.Client, b.Client) })
	return expiries
}

// prune forgets the sessions and clients that are no longer in the tables. f.mu is held.
func (f *SessionTracker[C]) prune(tables *Tables) {
	for id, session := range f.sessions {
		if tables.sessions[id] == nil {
			f.forget(id, session)
		}
	}

	for id, client := range f.clients {
		if tables.clients[id] == nil {
			// This takes a courtesy client out of courtesyCount.
			f.setPhase(client, renewable)
			delete(f.clients, id)
		}
	}
}

// setPhase changes the phase of a client's lease and updates courtesyCount. f.mu is held.
func (f *SessionTracker[C]) setPhase(client *trackedClient, to leasePhase) {
	if client.phase == courtesy {
		f.courtesyCount.Add(-1)
	}
	if to == courtesy {
		f.courtesyCount.Add(1)
	}
	client.phase = to
}

// MarkLapsed records that a client has become a courtesy client, or already was one when this
// tracker was created. A caller without a monotonic clock passes 0 for now, and the time of the
// last call to Expired is used instead.
func (f *SessionTracker[C]) MarkLapsed(id locks.ClientID, now int64) {
	f.mu.Lock()
	defer f.mu.Unlock()

	client := f.client(id, now)
	f.setPhase(client, courtesy)
	client.renewedAt = max(now, f.lastSweep)
}

// MarkReinstated records that a courtesy client is an ordinary client again. It is called in apply,
// which has no monotonic clock, so the lease counts from the last call to Expired.
func (f *SessionTracker[C]) MarkReinstated(id locks.ClientID) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if client := f.clients[id]; client != nil && client.phase == courtesy {
		f.setPhase(client, renewable)
		client.renewedAt = f.lastSweep
	}
}

// AnyCourtesy reports whether there are courtesy clients.
func (f *SessionTracker[C]) AnyCourtesy() bool { return f.courtesyCount.Load() != 0 }

// IsCourtesy reports whether a client is a courtesy client, whose requests must all go through
// the log.
func (f *SessionTracker[C]) IsCourtesy(id locks.ClientID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	client := f.clients[id]
	return client != nil && client.phase == courtesy
}

// forget removes a session's entry. f.mu is held.
func (f *SessionTracker[C]) forget(id SessionID, session *trackedSession[C]) {
	for _, conn := range session.conns {
		f.unlink(conn, id)
	}
	session.client.sessions = slices.DeleteFunc(session.client.sessions, func(other SessionID) bool {
		return other == id
	})
	delete(f.sessions, id)
}

// unlink removes id from a connection's sessions. f.mu is held.
func (f *SessionTracker[C]) unlink(conn C, id SessionID) {
	remaining := slices.DeleteFunc(f.conns[conn], func(other SessionID) bool { return other == id })
	if len(remaining) == 0 {
		delete(f.conns, conn)
		return
	}
	f.conns[conn] = remaining
}

// Bind records that conn also carries the session's back channel (CREATE_SESSION with
// CONN_BACK_CHAN, BIND_CONN_TO_SESSION), and renews the client's lease. The 16 most recent
// connections of a session are kept.
func (f *SessionTracker[C]) Bind(id SessionID, conn C, now int64) {
	f.mu.Lock()
	defer f.mu.Unlock()

	session := f.session(id, now)
	_ = f.renew(session.client, now, false /* logged */) // A lease that has expired stays so.

	// A connection that is bound already becomes the most recent one.
	if i := slices.Index(session.conns, conn); i >= 0 {
		session.conns = slices.Delete(session.conns, i, i+1)
		session.conns = append(session.conns, conn)
		return
	}

	if len(session.conns) == maxBackConns {
		f.unlink(session.conns[0], id)
		session.conns = slices.Delete(session.conns, 0, 1)
	}
	session.conns = append(session.conns, conn)
	f.conns[conn] = append(f.conns[conn], id)
}

// Unbind removes a closed connection.
func (f *SessionTracker[C]) Unbind(conn C) {
	f.mu.Lock()
	defer f.mu.Unlock()

	for _, id := range f.conns[conn] {
		if session := f.sessions[id]; session != nil {
			session.conns = slices.DeleteFunc(session.conns, func(c C) bool { return c == conn })
		}
	}
	delete(f.conns, conn)
}

// backChannel returns the connection most recently bound to the session's back channel. f.mu is
// held.
func (f *SessionTracker[C]) backChannel(id SessionID) (conn C, ok bool) {
	if session := f.sessions[id]; session != nil && len(session.conns) > 0 {
		return session.conns[len(session.conns)-1], true
	}
	return conn, false
}

// BackChannelOf returns a connection on which one of the client's sessions can be called back.
func (f *SessionTracker[C]) BackChannelOf(id locks.ClientID) (session SessionID, conn C, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	client := f.clients[id]
	if client == nil {
		return SessionID{}, conn, false
	}

	for _, session := range client.sessions {
		if conn, ok := f.backChannel(session); ok {
			return session, conn, true
		}
	}
	return SessionID{}, conn, false
}

// StatusFlags returns the callback path flags for a SEQUENCE reply: StatusCBPathDownSession if the
// session has no back channel, and StatusCBPathDown if none of the client's sessions has one.
// wantsBack is true if the session was created with a back channel. If it is false, no flags are
// set.
func (f *SessionTracker[C]) StatusFlags(id SessionID, wantsBack bool) uint32 {
	if !wantsBack {
		return 0
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	if _, ok := f.backChannel(id); ok {
		return 0
	}
	if client := f.clients[id.Client()]; client != nil {
		for _, other := range client.sessions {
			if _, ok := f.backChannel(other); ok {
				return StatusCBPathDownSession
			}
		}
	}
	return StatusCBPathDown | StatusCBPathDownSession
}
