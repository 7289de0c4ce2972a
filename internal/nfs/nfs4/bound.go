package nfs4

import (
	"net/netip"
	"slices"
	"sync"

	"holdfast/internal/nfs/nfs4/state"
)

// sessionUsers are the latest connections on which this leader has seen a session used, by the
// client's ends of them. Only these may destroy it (RFC 8881 section 18.37.3).
type sessionUsers struct {
	mu   sync.Mutex
	from []netip.AddrPort
}

// maxSessionUsers is twice the connections that Linux makes for a mount at most.
const maxSessionUsers = 32

func (u *sessionUsers) add(from netip.AddrPort) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !slices.Contains(u.from, from) {
		u.from = append(u.from[max(0, len(u.from)+1-maxSessionUsers):], from)
	}
}

// has reports whether a connection is among them. While there are none, any is: after a failover,
// the first thing that an idle client does may be to unmount.
func (u *sessionUsers) has(from netip.AddrPort) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return len(u.from) == 0 || slices.Contains(u.from, from)
}

// created notes what has come of a CREATE_SESSION. It is called in apply.
func (f *Front) created(id state.SessionID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if c, ok := f.creating[id.Client()]; ok {
		c.made = &id
		f.creating[id.Client()] = c
	}
}

// bindCreated binds the connections of new sessions that were not used yet, so that their clients
// can be called back.
func (f *Front) bindCreated(nowNS int64) {
	var made []state.SessionID
	f.mu.Lock()
	for _, c := range f.creating {
		if c.made != nil {
			made = append(made, *c.made)
		}
	}
	f.mu.Unlock()
	for _, id := range made {
		f.session(id, nowNS)
	}
}
