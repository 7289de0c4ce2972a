package volumeserver

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"holdfast/internal/api"
	"holdfast/internal/cluster"
	"holdfast/internal/nfs4"
	"holdfast/internal/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wait"
)

const (
	// pathSearch is how long it may take to find the names of files that are locked.
	pathSearch = 2 * time.Second
	// releasePatience is how long the release of a client may take to be applied.
	releasePatience = 5 * time.Second
	releasePoll     = 20 * time.Millisecond
)

// clientsTimeout is how long a status waits for the list of clients. It is read under the volume's
// lock, which an entry holds for as long as its disk hangs.
const clientsTimeout = 200 * time.Millisecond

// clientList is the list of clients that hold something as it was read last.
type clientList struct {
	mu      sync.Mutex
	reading chan struct{} // closed when the read that is under way has ended; nil without
	list    []api.ClientStatus
}

// clients lists the clients that hold something; those of a moment ago if the volume's disk hangs.
func (s *Server) clients() []api.ClientStatus {
	c := &s.clientList
	c.mu.Lock()
	reading := c.reading
	if reading == nil {
		reading = make(chan struct{})
		c.reading = reading
		s.host.Run(func(context.Context) { s.readClients(reading) })
	}
	c.mu.Unlock()
	select {
	case <-reading:
	case <-time.After(clientsTimeout):
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.list
}

func (s *Server) readClients(done chan struct{}) {
	defer close(done)
	var list []api.ClientStatus
	silent := s.silences()
	for _, c := range s.nfs4.Clients(s.volume) {
		list = append(list, clientStatus(&c, silent(&c)))
	}
	c := &s.clientList
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reading, c.list = nil, list
}

// refused lists the clients that met a limit, the latest last.
func (s *Server) refused() []api.Refused {
	var out []api.Refused
	for _, r := range s.nfs4.Refused() {
		setting := api.SettingClientState
		if r.Limit == state.LimitWaits {
			setting = ""
		}
		out = append(out, api.Refused{Limit: string(r.Limit), Setting: setting, Address: r.Address.String(), Times: r.Times, Last: r.Last.UTC()})
	}
	for _, r := range s.server.Refused() {
		out = append(out, api.Refused{Limit: string(r.Limit), Setting: api.SettingConnections, Address: r.Address.String(), Times: r.Times, Last: r.Last.UTC()})
	}
	return out
}

func clientStatus(c *state.ClientView, silent time.Time) api.ClientStatus {
	return api.ClientStatus{
		ID: clientID(c.ID), Owner: c.Owner, Address: c.Addr, Sessions: len(c.Sessions), Opens: c.Opens, Locks: c.Locks, Delegations: c.Delegations, Silent: silent, V3: c.V3,
	}
}

func clientID(id state.ClientID) string { return fmt.Sprintf("%016x", uint64(id)) }

// Locks lists the locks that clients hold, and who waits for which.
func (s *Server) Locks(ctx context.Context) ([]api.LockStatus, error) {
	holders := map[state.ClientID]state.ClientView{}
	for _, c := range s.nfs4.Clients(s.volume) {
		holders[c.ID] = c
	}
	locks, silent := s.nfs4.Locks(s.volume), s.silences()
	var inos []volume.Ino
	for _, l := range locks {
		inos = append(inos, l.Ino)
	}
	paths, err := s.paths(ctx, inos)
	if err != nil {
		return nil, err
	}
	out := []api.LockStatus{}
	for _, l := range locks {
		c := holders[l.Client]
		lock := api.LockStatus{
			Path: paths[l.Ino], Inode: uint64(l.Ino), Client: clientID(l.Client), Owner: c.Owner, Address: c.Addr, Silent: silent(&c), V3: c.V3,
			Write: l.Type == state.LockWrite, Offset: l.Offset, Length: l.Length, Waits: l.Waits,
		}
		if l.For != 0 {
			lock.WaitsFor, lock.WaitsForAddress = holders[l.For].Owner, holders[l.For].Addr
		}
		if l.Length == ^uint64(0) {
			lock.Length = 0
		}
		out = append(out, lock)
	}
	slices.SortStableFunc(out, func(a, b api.LockStatus) int { return cmp.Compare(a.Path, b.Path) })
	return out, nil
}

// paths finds a name for each of some files, as far as that is possible within pathSearch.
func (s *Server) paths(ctx context.Context, inos []volume.Ino) (paths map[volume.Ino]string, err error) {
	limited, cancel := context.WithTimeout(ctx, pathSearch)
	defer cancel()
	slices.Sort(inos)
	err = s.users.Do(limited, func(ctx context.Context) (err error) {
		paths, err = s.volume.Paths(ctx, slices.Compact(inos))
		return err
	})
	return paths, err
}

// Release ends a client, with what it holds, for somebody. It may be given by its number, its name
// or its address.
func (s *Server) Release(ctx context.Context, by, which string) (api.ClientStatus, error) {
	c, err := findClient(s.nfs4.Clients(s.volume), which)
	if err != nil {
		return api.ClientStatus{}, err
	}
	prog, vers := s.nfs4.Number()
	if err := s.gate.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(prog, vers, nfs4.ExpireCommand(c.ID))); err != nil {
		return api.ClientStatus{}, api.Errorf(http.StatusServiceUnavailable, "volume %s is changing its leader: try again", s.name)
	}
	limited, cancel := context.WithTimeout(ctx, releasePatience)
	defer cancel()
	for s.knows(c.ID) {
		if wait.Pause(limited, releasePoll); limited.Err() != nil {
			return api.ClientStatus{}, api.Errorf(http.StatusServiceUnavailable, "client %s was not released within %v: look at `holdfast status`, and try again", which, releasePatience)
		}
	}
	note := cluster.Event{
		Kind: cluster.EventClient, Volume: s.name, Node: s.node.Name,
		Text: fmt.Sprintf("client %s at %s was released, with %d opens and %d locks", c.Owner, c.Addr, c.Opens, c.Locks),
	}
	if _, err := s.host.Do(ctx, by, cluster.Command{Note: &note}); err != nil {
		s.log.Warn("the release of a client could not be written down", "client", c.Owner, "err", err)
	}
	return clientStatus(&c, s.silences()(&c)), nil
}

// knows reports whether the volume has a client.
func (s *Server) knows(id state.ClientID) bool {
	return slices.ContainsFunc(s.nfs4.Clients(s.volume), func(c state.ClientView) bool { return c.ID == id })
}

// findClient returns the client that is meant: by its number, its name, or its address.
func findClient(all []state.ClientView, which string) (state.ClientView, error) {
	number, err := strconv.ParseUint(which, 16, 64)
	isNumber := err == nil
	ip, err := netip.ParseAddr(which)
	isAddress := err == nil
	var found []state.ClientView
	for _, c := range all {
		addr := c.Addr // that of a client of NFSv3 has no port
		if at, err := netip.ParseAddrPort(addr); err == nil {
			addr = at.Addr().String()
		}
		switch {
		case isNumber && uint64(c.ID) == number:
			return c, nil
		case c.Owner == which, isAddress && addr == ip.String():
			found = append(found, c)
		}
	}
	switch len(found) {
	case 0:
		return state.ClientView{}, api.Errorf(http.StatusNotFound, "there is no client %q: `holdfast clients` lists them", which)
	case 1:
		return found[0], nil
	}
	return state.ClientView{}, api.Errorf(http.StatusConflict, "%d clients are %q: name one by its number, which `holdfast clients` shows", len(found), which)
}
