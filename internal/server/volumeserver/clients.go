package volumeserver

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/abridge"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

const (
	// pathSearch limits the time spent finding the names of locked files.
	pathSearch = 2 * time.Second
	// maxLockPathBytes limits the paths in a list of locks, where each lock repeats its file's.
	maxLockPathBytes = 4 << 20
	// releaseTimeout is how long the release of a client may take to be applied.
	releaseTimeout = 5 * time.Second
)

// clientsTimeout is how long a status request waits for the client list. Reading the list needs the
// volume's lock, which stays held if the disk hangs while an entry is being applied.
const clientsTimeout = 200 * time.Millisecond

// clientState lists, recalls and releases the state that clients hold on the volume.
type clientState struct {
	environment
	volume  *volume.Volume
	nfs4    *nfs4.Program
	gate    *gateway.Gateway
	changes *wait.Changes
	namer   *namer
	conns   *connections

	mu      sync.Mutex
	reading chan struct{}      // closed when the read in progress finishes; nil if there is none
	cached  []api.ClientStatus // the most recently read list
}

// list lists the clients that hold state. It returns the previous list if the volume's disk is
// hung.
func (cl *clientState) list() []api.ClientStatus {
	cl.mu.Lock()
	reading := cl.reading
	if reading == nil {
		reading = make(chan struct{})
		cl.reading = reading
		cl.host.Run(func(context.Context) { cl.read(reading) })
	}
	cl.mu.Unlock()
	select {
	case <-reading:
	case <-time.After(clientsTimeout):
	}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return cl.cached
}

func (cl *clientState) read(done chan struct{}) {
	defer close(done)
	var list []api.ClientStatus
	silent := cl.conns.silences()
	for _, c := range cl.nfs4.Clients(cl.volume) {
		list = append(list, clientStatus(&c, silent(&c)))
	}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.reading = nil
	cl.cached = list
}

// refused lists the clients that hit a limit, the most recent last.
func (cl *clientState) refused() []api.Refusal {
	var out []api.Refusal
	for _, r := range cl.nfs4.Refusals() {
		setting := api.SettingClientState
		if r.Limit == locks.LimitWaits {
			setting = ""
		}
		out = append(out, api.Refusal{Limit: string(r.Limit), Setting: setting, Address: r.Address.String(), Times: r.Times, Last: r.Last.UTC()})
	}
	for _, r := range cl.conns.server.Refusals() {
		out = append(out, api.Refusal{Limit: string(r.Limit), Setting: api.SettingConnections, Address: r.Address.String(), Times: r.Times, Last: r.Last.UTC()})
	}
	return out
}

func clientStatus(c *state.ClientView, silent time.Time) api.ClientStatus {
	return api.ClientStatus{
		ID: clientID(c.ID), Owner: abridge.Name(c.Owner), Address: c.Addr, Sessions: len(c.Sessions), Opens: c.Opens, Locks: c.Locks, Delegations: c.Delegations, SilentSince: silent, V3: c.V3,
	}
}

func clientID(id locks.ClientID) string { return fmt.Sprintf("%016x", uint64(id)) }

// lockKinds and shareBits are the API's names for locks.Kind and for the bits of a share
// reservation.
var (
	lockKinds = [...]string{locks.KindLock: api.KindLock, locks.KindShare: api.KindShare, locks.KindDelegation: api.KindDelegation}
	shareBits = [...]string{"none", "read", "write", "both"}
)

// locks implements api.OpLocks.
func (cl *clientState) locks(ctx context.Context) ([]api.LockStatus, error) {
	holders := map[locks.ClientID]state.ClientView{}
	for _, c := range cl.nfs4.Clients(cl.volume) {
		c.Owner = abridge.Name(c.Owner)
		holders[c.ID] = c
	}
	views := cl.nfs4.Locks(cl.volume)
	silent := cl.conns.silences()
	var inos []schema.Ino
	for _, l := range views {
		inos = append(inos, l.Ino)
	}
	paths, err := cl.namer.paths(ctx, inos)
	if err != nil {
		return nil, err
	}
	dropCostlyPaths(paths, views)

	out := []api.LockStatus{}
	for _, l := range views {
		c := holders[l.Client]
		lock := api.LockStatus{
			Path: paths[l.Ino], Inode: uint64(l.Ino), Client: clientID(l.Client), Owner: c.Owner, Address: c.Addr, SilentSince: silent(&c), V3: c.V3,
			Write: l.Type == locks.LockWrite, Offset: l.Offset, Length: l.Length, Waits: l.Waits,
			Kind: lockKinds[l.Kind], Recalled: l.Recalled, Omitted: l.Omitted,
		}
		if l.Kind == locks.KindShare {
			lock.Access = shareBits[l.Access]
			lock.Deny = shareBits[l.Deny]
		}
		if l.For != 0 {
			lock.WaitsFor = holders[l.For].Owner
			lock.WaitsForAddress = holders[l.For].Addr
		}
		if l.Length == ^uint64(0) {
			lock.Length = 0
		}
		out = append(out, lock)
	}
	slices.SortStableFunc(out, func(a, b api.LockStatus) int { return cmp.Compare(a.Path, b.Path) })
	return out, nil
}

// dropCostlyPaths deletes the longest paths until the others fit in maxLockPathBytes. Their files
// are then shown by number.
func dropCostlyPaths(paths map[schema.Ino]string, views []locks.LockView) {
	uses := map[schema.Ino]int{}
	for _, l := range views {
		uses[l.Ino]++
	}
	shortestFirst := slices.SortedFunc(maps.Keys(paths), func(a, b schema.Ino) int {
		return cmp.Or(cmp.Compare(len(paths[a]), len(paths[b])), cmp.Compare(a, b))
	})

	room := maxLockPathBytes
	for _, ino := range shortestFirst {
		cost := uses[ino] * abridge.Size(paths[ino])
		if cost > room {
			delete(paths, ino)
			continue
		}
		room -= cost
	}
}

// release expires the clients selected by which (see findClients) and all their state, on behalf of
// an administrator.
func (cl *clientState) release(ctx context.Context, by, which string) ([]api.ClientStatus, error) {
	found, err := findClients(cl.nfs4.Clients(cl.volume), which)
	if err != nil {
		return nil, err
	}
	for _, c := range found {
		if err := cl.gate.CommandNFS4(nfs4.ExpireCommand(c.ID)); err != nil {
			return nil, api.Errorf(http.StatusServiceUnavailable, "the leader of volume %s is changing: try again", cl.name)
		}
	}
	// The locks are gone even if the caller is, so the event must still name the caller.
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	var released []api.ClientStatus
	for _, c := range found {
		if cl.changes.Until(limited, func() bool { return !cl.knows(c.ID) }) != nil {
			return nil, api.Errorf(http.StatusServiceUnavailable, "client %s was not released within %v: check `holdfast status` and try again", which, releaseTimeout)
		}
		note := event.Event{
			Kind: event.Client, Volume: cl.name, Node: cl.node.Name,
			Text: fmt.Sprintf("client %s at %s was released, with %d opens, %d locks and %d delegations", abridge.Name(c.Owner), c.Addr, c.Opens, c.Locks, c.Delegations),
		}
		if _, err := cl.host.Do(limited, by, cluster.Command{Note: &note}); err != nil {
			cl.log.Warn("failed to record the release of a client", "client", c.Owner, "by", by, "err", err)
		}
		released = append(released, clientStatus(&c, cl.conns.silences()(&c)))
	}
	return released, nil
}

// knows reports whether the volume has a client with the given ID.
func (cl *clientState) knows(id locks.ClientID) bool {
	return slices.ContainsFunc(cl.nfs4.Clients(cl.volume), func(c state.ClientView) bool { return c.ID == id })
}

// findClients returns one client by its number, or all clients of a machine by its address or name.
// A machine is a separate client for each NFS version that it mounts.
func findClients(all []state.ClientView, which string) ([]state.ClientView, error) {
	number, err := strconv.ParseUint(which, 16, 64)
	isNumber := err == nil
	ip, _ := netip.ParseAddr(which)
	var found []state.ClientView
	for _, c := range all {
		switch {
		case isNumber && uint64(c.ID) == number:
			return []state.ClientView{c}, nil
		case ip.IsValid() && clientAddr(&c) == ip.Unmap(), c.Owner == which, hostName(c.Owner) == which:
			found = append(found, c)
		}
	}
	if len(found) == 0 {
		return nil, api.Errorf(http.StatusNotFound, "client %q not found: `holdfast clients` lists all clients", which)
	}
	if slices.ContainsFunc(found, func(c state.ClientView) bool { return clientAddr(&c) != clientAddr(&found[0]) }) {
		return nil, api.Errorf(http.StatusConflict, "clients at several addresses are named %q: specify the address, which `holdfast clients` shows", which)
	}
	return found, nil
}

// clientAddr returns a client's IP address, stripping the port that is recorded for NFSv4 clients.
func clientAddr(c *state.ClientView) netip.Addr {
	addr, _ := netip.ParseAddr(c.Addr)
	if at, err := netip.ParseAddrPort(c.Addr); err == nil {
		addr = at.Addr()
	}
	return addr.Unmap().WithZone("")
}

// hostName extracts the host name from a Linux client's owner string, such as "Linux NFSv4.2 ws1",
// "Linux NFSv4.2 IDENTIFIER/ws1" or "Linux NFSv4.0 ws1/SERVER-ADDRESS". Other owner strings are
// returned unchanged.
func hostName(owner string) string {
	if !strings.HasPrefix(owner, "Linux NFSv4.") {
		return owner
	}
	last := owner[strings.LastIndexAny(owner, " /")+1:]
	if rest, v40 := strings.CutPrefix(owner, "Linux NFSv4.0 "); v40 {
		if _, err := netip.ParseAddr(last); err == nil {
			name, _, _ := strings.Cut(rest, "/")
			return name
		}
	}
	return last
}

// duplicateOwners lists the machines that use the same client owner.
func (cl *clientState) duplicateOwners() []api.DuplicateOwners {
	var out []api.DuplicateOwners
	for _, n := range cl.nfs4.DuplicateOwners() {
		same := api.DuplicateOwners{Name: abridge.Name(n.Owner), Reconnects: n.Returns, Last: n.Last.UTC()}
		for _, a := range n.Addresses {
			same.Addresses = append(same.Addresses, a.String())
		}
		out = append(out, same)
	}
	return out
}
