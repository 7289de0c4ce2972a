package volumeserver

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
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
	// pathSearchTimeout limits the time spent finding the names of locked files.
	pathSearchTimeout = 2 * time.Second
	// maxLockPathBytes limits the paths in a list of locks, where each lock repeats its file's.
	maxLockPathBytes = 4 << 20
	// releaseTimeout is how long the release of a client may take to be applied.
	releaseTimeout = 5 * time.Second
)

// clientsTimeout is how long a status request waits for the clients. Reading them needs the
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

	sharedCount sharedRead[int]
	sharedList  sharedRead[[]api.ClientStatus]
}

// sharedRead lets callers share one read of the volume, so that a hung disk holds up only one
// goroutine.
type sharedRead[T any] struct {
	mu   sync.Mutex
	done chan struct{} // closed when the read in progress finishes; nil if there is none
	last T
}

// get returns the result of read, or the previous result after clientsTimeout.
func (r *sharedRead[T]) get(host Host, read func() T) T {
	r.mu.Lock()
	if r.done == nil {
		r.done = make(chan struct{})
		host.Run(func(context.Context) { r.finish(read()) })
	}
	done := r.done
	r.mu.Unlock()

	select {
	case <-done:
	case <-time.After(clientsTimeout):
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last
}

func (r *sharedRead[T]) finish(result T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last = result
	close(r.done)
	r.done = nil
}

// count returns the number of clients that hold state.
func (cl *clientState) count() int { return cl.nfs4.ClientCount(cl.volume) }

// list lists the clients that hold state.
func (cl *clientState) list() []api.ClientStatus {
	var list []api.ClientStatus
	silentSince := cl.conns.silenceLookup()
	for _, client := range cl.nfs4.Clients(cl.volume) {
		list = append(list, clientStatus(&client, silentSince(&client)))
	}
	return list
}

// limitRefusals lists the clients that have hit a limit on client state, followed by those that
// have hit a limit on connections. Within each part, the most recent comes last.
func (cl *clientState) limitRefusals() []api.Refusal {
	var out []api.Refusal
	for _, r := range cl.nfs4.Refusals() {
		setting := api.SettingClientState
		if r.Limit == locks.LimitWaits {
			setting = "" // no setting raises this limit
		}
		out = append(out, api.Refusal{
			Limit:   string(r.Limit),
			Setting: setting,
			Address: r.Address.String(),
			Times:   r.Times,
			Last:    r.Last.UTC(),
		})
	}

	for _, r := range cl.conns.server.Refusals() {
		out = append(out, api.Refusal{
			Limit:   string(r.Limit),
			Setting: api.SettingConnections,
			Address: r.Address.String(),
			Times:   r.Times,
			Last:    r.Last.UTC(),
		})
	}
	return out
}

func clientStatus(client *state.ClientView, silentSince time.Time) api.ClientStatus {
	return api.ClientStatus{
		ID:          clientID(client.ID),
		Owner:       abridge.Name(client.Owner),
		Address:     client.Addr,
		Sessions:    len(client.Sessions),
		Opens:       client.Opens,
		Locks:       client.Locks,
		Delegations: client.Delegations,
		SilentSince: silentSince,
		V3:          client.V3,
	}
}

func clientID(id locks.ClientID) string { return fmt.Sprintf("%016x", uint64(id)) }

// lockKinds and shareBits are the API's names for locks.Kind and for the bits of a share
// reservation.
var (
	lockKinds = [...]string{
		locks.KindLock:       api.KindLock,
		locks.KindShare:      api.KindShare,
		locks.KindDelegation: api.KindDelegation,
	}
	shareBits = [...]string{"none", "read", "write", "both"}
)

// locks implements api.OpLocks.
func (cl *clientState) locks(ctx context.Context) ([]api.LockStatus, error) {
	holders := map[locks.ClientID]state.ClientView{}
	for _, client := range cl.nfs4.Clients(cl.volume) {
		client.Owner = abridge.Name(client.Owner)
		holders[client.ID] = client
	}
	views := cl.nfs4.Locks(cl.volume)
	silentSince := cl.conns.silenceLookup()

	var inos []schema.Ino
	for _, view := range views {
		inos = append(inos, view.Ino)
	}
	paths, err := cl.namer.paths(ctx, inos)
	if err != nil {
		return nil, err
	}
	dropCostlyPaths(paths, views)

	out := []api.LockStatus{}
	for _, view := range views {
		client := holders[view.Client]

		lock := api.LockStatus{
			Path:        paths[view.Ino],
			Inode:       uint64(view.Ino),
			Client:      clientID(view.Client),
			Owner:       client.Owner,
			Address:     client.Addr,
			SilentSince: silentSince(&client),
			V3:          client.V3,
			Write:       view.Type == locks.LockWrite,
			Offset:      view.Offset,
			Length:      view.Length,
			Waits:       view.Waits,
			Kind:        lockKinds[view.Kind],
			Recalled:    view.Recalled,
			Omitted:     view.Omitted,
		}

		if view.Kind == locks.KindShare {
			lock.Access = shareBits[view.Access]
			lock.Deny = shareBits[view.Deny]
		}
		if view.BlockedBy != 0 {
			lock.WaitsFor = holders[view.BlockedBy].Owner
			lock.WaitsForAddress = holders[view.BlockedBy].Addr
		}
		if view.Length == math.MaxUint64 {
			lock.Length = 0 // the API's value for "to the end of the file"
		}
		out = append(out, lock)
	}

	slices.SortStableFunc(out, func(a, b api.LockStatus) int { return cmp.Compare(a.Path, b.Path) })
	return out, nil
}

// dropCostlyPaths deletes the longest paths until the others fit in maxLockPathBytes. Their files
// are then shown by number. A path counts once for each of its file's locks in views, because the
// response repeats it.
func dropCostlyPaths(paths map[schema.Ino]string, views []locks.LockView) {
	uses := map[schema.Ino]int{}
	for _, view := range views {
		uses[view.Ino]++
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
func (cl *clientState) release(ctx context.Context, caller, which string) ([]api.ClientStatus, error) {
	found, err := findClients(cl.nfs4.Clients(cl.volume), which)
	if err != nil {
		return nil, err
	}

	for _, client := range found {
		if err := cl.gate.CommandNFS4(nfs4.ExpireCommand(client.ID)); err != nil {
			return nil, api.Errorf(http.StatusServiceUnavailable, "the leader of volume %s is changing: try again",
				cl.name)
		}
	}

	// The release takes effect even if the caller disconnects now. The cancellation of ctx is
	// therefore ignored, so that the event that names the caller is still recorded.
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()

	var released []api.ClientStatus
	for _, client := range found {
		gone := func() bool { return !cl.knows(client.ID) }
		if err := cl.changes.Until(limited, gone); err != nil {
			return nil, api.Errorf(http.StatusServiceUnavailable,
				"client %s was not released within %v: check `holdfast status` and try again", which, releaseTimeout)
		}

		note := event.Event{
			Kind: event.Client, Volume: cl.name, Node: cl.node.Name,
			Text: fmt.Sprintf("client %s at %s was released, with %d opens, %d locks and %d delegations",
				abridge.Name(client.Owner), client.Addr, client.Opens, client.Locks, client.Delegations),
		}
		if _, err := cl.host.Do(limited, caller, cluster.Command{Note: &note}); err != nil {
			cl.log.Warn("failed to record the release of a client", "client", client.Owner, "by", caller, "err", err)
		}

		silentSince := cl.conns.silenceLookup()
		released = append(released, clientStatus(&client, silentSince(&client)))
	}
	return released, nil
}

// knows reports whether the volume has a client with the given ID.
func (cl *clientState) knows(id locks.ClientID) bool {
	return slices.ContainsFunc(cl.nfs4.Clients(cl.volume), func(client state.ClientView) bool {
		return client.ID == id
	})
}

// findClients returns one client by its number, or all clients of a machine by its address or name.
// A machine is a separate client for each NFS version that it mounts.
func findClients(all []state.ClientView, which string) ([]state.ClientView, error) {
	number, err := strconv.ParseUint(which, 16, 64)
	isNumber := err == nil
	ip, _ := netip.ParseAddr(which)

	var found []state.ClientView
	for _, client := range all {
		if isNumber && uint64(client.ID) == number {
			return []state.ClientView{client}, nil
		}

		hasAddress := ip.IsValid() && clientAddr(&client) == ip.Unmap()
		hasName := client.Owner == which || hostName(client.Owner) == which
		if hasAddress || hasName {
			found = append(found, client)
		}
	}

	if len(found) == 0 {
		return nil, api.Errorf(http.StatusNotFound, "client %q not found: `holdfast clients` lists all clients", which)
	}
	elsewhere := func(client state.ClientView) bool { return clientAddr(&client) != clientAddr(&found[0]) }
	if slices.ContainsFunc(found, elsewhere) {
		return nil, api.Errorf(http.StatusConflict,
			"clients at several addresses are named %q: specify the address, which `holdfast clients` shows", which)
	}
	return found, nil
}

// clientAddr returns a client's IP address, stripping the port that is recorded for NFSv4 clients.
func clientAddr(client *state.ClientView) netip.Addr { return parseClientAddr(client.Addr) }

// parseClientAddr is clientAddr for the text of an address.
func parseClientAddr(text string) netip.Addr {
	addr, _ := netip.ParseAddr(text)
	if withPort, err := netip.ParseAddrPort(text); err == nil {
		addr = withPort.Addr()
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

	lastWord := owner[strings.LastIndexAny(owner, " /")+1:]
	if rest, v40 := strings.CutPrefix(owner, "Linux NFSv4.0 "); v40 {
		if _, err := netip.ParseAddr(lastWord); err == nil {
			name, _, _ := strings.Cut(rest, "/")
			return name
		}
	}
	return lastWord
}

// duplicateOwners lists the machines that use the same client owner.
func (cl *clientState) duplicateOwners() []api.DuplicateOwners {
	var out []api.DuplicateOwners
	for _, duplicate := range cl.nfs4.DuplicateOwners() {
		status := api.DuplicateOwners{
			Name:       abridge.Name(duplicate.Owner),
			Reconnects: duplicate.Returns,
			Last:       duplicate.Last.UTC(),
		}
		for _, a := range duplicate.Addresses {
			status.Addresses = append(status.Addresses, a.String())
		}
		out = append(out, status)
	}
	return out
}
