package nfs4

import (
	"net/netip"
	"slices"
	"sync"

	"holdfast/internal/nfs/nfs4/state"
)

// sessionConns holds the remote addresses of the connections that most recently used a session
// under this leader. Only these connections may destroy the session (RFC 8881 section 18.37.3).
type sessionConns struct {
	mu    sync.Mutex
	addrs []netip.AddrPort
}

// maxSessionConns is twice the maximum number of connections that Linux opens for a mount.
const maxSessionConns = 32

// add adds a connection. If the set is full, the oldest one is dropped.
func (u *sessionConns) add(from netip.AddrPort) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !slices.Contains(u.addrs, from) {
		excess := max(0, len(u.addrs)+1-maxSessionConns)
		u.addrs = append(u.addrs[excess:], from)
	}
}

func (u *sessionConns) contains(from netip.AddrPort) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Contains(u.addrs, from)
}

// mayDestroy reports whether a connection is in the set. An empty set matches every connection,
// because an idle client's first action after a failover may be to unmount.
func (u *sessionConns) mayDestroy(from netip.AddrPort) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return len(u.addrs) == 0 || slices.Contains(u.addrs, from)
}

// recordNewSession adds the ID of a new session to its client's pending CREATE_SESSION, so that
// bindCreated can bind that request's connection. It is called in apply.
func (f *Leader) recordNewSession(id state.SessionID) {
	// This may be the first client with a session, for which Settle must enable unlogged opens.
	f.opens.wake()

	f.mu.Lock()
	defer f.mu.Unlock()
	if pending, ok := f.pendingSessions[id.Client()]; ok {
		pending.session = &id
		f.pendingSessions[id.Client()] = pending
	}
}

// bindCreated binds each new, still unused session to the connection that created it, so that its
// client can receive callbacks.
func (f *Leader) bindCreated(nowNS int64) {
	var made []state.SessionID
	f.mu.Lock()
	for _, pending := range f.pendingSessions {
		if pending.session != nil {
			made = append(made, *pending.session)
		}
	}
	f.mu.Unlock()

	// The first lookup of a session binds it.
	for _, id := range made {
		f.session(id, nowNS)
	}
}
