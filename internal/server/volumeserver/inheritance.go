package volumeserver

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/predecessor"
	"holdfast/internal/wire/rpc"
)

const (
	// defaultGrace is the usual lease time of other servers.
	defaultGrace = 90 * time.Second
	// graceCheck is the interval at which the leader looks after a grace period.
	graceCheck = 100 * time.Millisecond
	// notifyRetry is the pause before a client's status monitor is tried again.
	notifyRetry = time.Second
	// maxFormerClients bounds the record of the machines that use old mounts.
	maxFormerClients = 1 << 14
)

// inheritance does the leader's work for the clients that a volume has taken over from another
// server. It ends their grace period, and records which of them still use their old mounts.
type inheritance struct {
	environment
	volume    *volume.Volume
	gate      *gateway.Gateway
	isServing func() bool
	available func() bool // whether clients can reach all addresses
	wake      chan struct{}
	// reached is set once a client's request has arrived since begin. Until then, the command that
	// has switched may still be holding the clients back.
	reached atomic.Bool

	mu      sync.Mutex
	since   time.Time
	clients map[netip.Addr]*formerClient
}

type formerClient struct {
	api.FormerClient
	v3 bool // it has used NFSv3
}

// applied is called after entries were applied.
func (h *inheritance) applied() {
	if h.volume.Predecessor().In(predecessor.Grace) {
		wait.Notify(h.wake)
	}
}

// begin starts the record of a new leader.
func (h *inheritance) begin() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reached.Store(false)
	h.since, h.clients = time.Now(), map[netip.Addr]*formerClient{}
}

// answered records an NFS request, and whether it has succeeded.
func (h *inheritance) answered(r *request, ok bool, at time.Time) {
	if !h.reached.Load() && r.Call.Prog == rpc.ProgNFS {
		h.reached.Store(true)
	}
	if !ok || !r.Inherited || r.Call.Prog != rpc.ProgNFS {
		return
	}
	addr := r.Client.Addr().Unmap().WithZone("")
	v3 := r.Call.Vers == nfs3.Version
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.clients[addr]
	if c == nil && h.clients != nil && len(h.clients) < maxFormerClients {
		c = &formerClient{FormerClient: api.FormerClient{Address: addr, First: at}}
		h.clients[addr] = c
	}
	if c != nil {
		c.Last = at
		c.v3 = c.v3 || v3
	}
}

// run ends each grace period, until ctx is done. A new leader starts its time anew, and it runs
// only while clients can reach the volume.
func (h *inheritance) run(ctx context.Context) {
	for ; ctx.Err() == nil; _ = wait.For(ctx, h.wake) {
		var notifiers sync.WaitGroup
		grace, end := context.WithCancel(ctx)
		notified := map[netip.Addr]bool{}
		addrs := h.spec.Load().MountAddrs()
		for open := time.Duration(0); ctx.Err() == nil; wait.Pause(ctx, graceCheck) {
			p := h.volume.Predecessor()
			if !p.In(predecessor.Grace) {
				break
			}
			if now := h.spec.Load().MountAddrs(); !slices.Equal(now, addrs) {
				addrs, open = now, 0
			}
			if !h.isServing() || !h.available() || p.Index == 0 {
				continue
			}
			if h.reached.Load() {
				open += graceCheck
			}
			if p.Settled() || open > cmp.Or(time.Duration(p.GraceSeconds)*time.Second, defaultGrace) {
				switched := dataset.Command{SetStage: predecessor.Switched}
				if err := h.gate.Exec(ctx, volume.EntryDataset, switched.Encode()); err == nil {
					h.recordEvent("the grace period for the clients of " + p.Name + " has ended")
				}
				continue
			}
			for _, addr := range h.lockHolders(p) {
				if !notified[addr] {
					notified[addr] = true
					wait.Go(grace, &notifiers, func() { h.notify(grace, p, addr) })
				}
			}
		}
		end()
		notifiers.Wait()
	}
}

// lockHolders returns the machines that may have locks with NFSv3, perhaps more than once. If the
// predecessor's are unknown, they are those that show up.
func (h *inheritance) lockHolders(p *schema.Predecessor) (all []netip.Addr) {
	for _, c := range p.Clients {
		if c.Version == "3" || (c.Version == "" && !p.ClientsKnown) {
			all = append(all, c.Addr)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for addr, c := range h.clients {
		if c.v3 && !p.ClientsKnown {
			all = append(all, addr)
		}
	}
	return all
}

// notify makes an NFSv3 client reclaim its locks. It does so again if the volume's addresses
// change, because the client heeds only the one that it has mounted.
func (h *inheritance) notify(ctx context.Context, p *schema.Predecessor, client netip.Addr) {
	var done []netip.AddrPort
	for ; ctx.Err() == nil; wait.Pause(ctx, notifyRetry) {
		spec := h.spec.Load()
		names := slices.Clone(p.StatdNames)
		if slices.Equal(done, spec.MountAddrs()) {
			continue
		}
		var from []netip.Addr
		for _, at := range spec.MountAddrs() {
			if !at.Addr().IsUnspecified() {
				from, names = append(from, at.Addr()), append(names, at.Addr().String())
			}
		}
		// The number need only differ from the last one that the client has heard.
		state := uint32(p.Stopped/int64(time.Second))<<1&(1<<31-1) | 1
		if err := nlm.NotifyRestart(ctx, from, client, append(names, p.Name), state); err != nil {
			h.log.Debug("failed to ask a client to reclaim its locks", "client", client, "err", err)
		} else {
			done = spec.MountAddrs()
		}
	}
}

// fullyAvailable is like available, for all of the volume's addresses.
func (ld *leadership) fullyAvailable() bool {
	return ld.available() && !slices.ContainsFunc(ld.listeners.all(), func(a *leaderAddress) bool { return a.holder == nil || !a.holder.Describe().Held })
}

// connections returns the clients' connections to earlier leaders, and those to the predecessor.
func (s *Server) connections() []netip.AddrPort {
	all := s.volume.Clients()
	if p := s.volume.Predecessor(); p.In(predecessor.Grace) {
		for _, c := range p.Clients {
			for _, port := range c.Ports {
				all = append(all, netip.AddrPortFrom(c.Addr, port))
			}
		}
	}
	return all
}

// summary returns the status without the claims, or nil if there is no predecessor. It never waits
// for the disk.
func (h *inheritance) summary() *api.PredecessorStatus {
	p := h.volume.Predecessor()
	if p == nil {
		return nil
	}
	s := &api.PredecessorStatus{Name: p.Name, Stage: p.Stage, Files: h.volume.Inherited(), Written: p.Written, ClaimsKnown: p.ClaimsKnown}
	if p.Stopped != 0 {
		s.Stopped = time.Unix(0, p.Stopped)
	}
	for i := range p.Claims {
		if p.Pending(i) {
			s.Pending++
		}
	}
	all := map[netip.Addr]api.FormerClient{}
	for _, c := range p.Clients {
		all[c.Addr] = api.FormerClient{Address: c.Addr}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for addr, c := range h.clients {
		all[addr] = c.FormerClient
	}
	s.Since = h.since
	if p.Stage != predecessor.Retired {
		s.Clients = slices.SortedFunc(maps.Values(all), func(a, b api.FormerClient) int { return a.Address.Compare(b.Address) })
	}
	return s
}

// faults reports the stages of a switch in which clients wait.
func (h *inheritance) faults() []api.Fault {
	p := h.volume.Predecessor()
	switch {
	case p == nil || h.spec.Load().Parked():
		return nil
	case p.In(predecessor.Withdrawn):
		return []api.Fault{h.fault(api.FaultWithdrawn, "")}
	case p.In(predecessor.Grace) && h.reached.Load(): // without a request, it would never end
		grace := cmp.Or(time.Duration(p.GraceSeconds)*time.Second, defaultGrace)
		return []api.Fault{h.fault(api.FaultGrace, grace.String())}
	}
	return nil
}

// predecessor implements api.OpPredecessor.
func (s *Server) predecessor(ctx context.Context, _ api.None) (status api.PredecessorStatus, err error) {
	err = s.readAsLeader(ctx, func(ctx context.Context, v *volume.Volume) error {
		p := v.Predecessor() // first, so that no claim that is reclaimed meanwhile is left out
		if p == nil {
			return api.Errorf(http.StatusNotFound, "volume %s has not taken over from another server, nor copied from one", s.name)
		}
		status = *s.inheritance.summary()
		reclaims, err := v.Reclaims()
		if err != nil {
			return err
		}
		var inos []schema.Ino
		reclaims = reclaims[:min(len(reclaims), int(p.Reports))]
		for _, r := range reclaims {
			inos = append(inos, r.Ino)
		}
		paths, err := s.namer.paths(ctx, inos)
		for _, r := range reclaims {
			status.Claims = append(status.Claims, api.FormerClaim{Claim: r.Claim, Path: paths[r.Ino], State: api.ClaimReclaimed})
		}
		for i, c := range p.Claims {
			switch {
			case p.Reclaimed.Has(i) || (!c.Kind.IsLock() && c.Kind != predecessor.Share):
			case p.Pending(i):
				status.Claims = append(status.Claims, api.FormerClaim{Claim: c, State: api.ClaimPending})
			default:
				status.Claims = append(status.Claims, api.FormerClaim{Claim: c, State: api.ClaimMissed})
			}
		}
		return err
	})
	return status, err
}

// advanceSwitch executes a command, and records it as an event.
func (s *Server) advanceSwitch(ctx context.Context, c dataset.Command, what string) (api.PredecessorStatus, error) {
	c.By = apiserver.CallerOf(ctx).Name
	err := s.users.Do(ctx, func(ctx context.Context) error {
		return s.space.exec(ctx, volume.EntryDataset, c.Encode())
	})
	if err != nil {
		return api.PredecessorStatus{}, err
	}

	s.recordEvent(what + ", as requested by " + c.By)
	return s.predecessor(ctx, api.None{})
}

// startGrace implements api.OpSetPredecessor.
func (s *Server) startGrace(ctx context.Context, state predecessor.State) (api.PredecessorStatus, error) {
	p := s.volume.Predecessor()
	if p == nil {
		return s.predecessor(ctx, api.None{}) // which says what is wrong
	}
	if p.In(predecessor.Copying, predecessor.Withdrawn) {
		// State from a switch that was undone would keep its clients from reclaiming.
		for _, c := range s.nfs4.Clients(s.volume) {
			if err := s.gate.CommandNFS4(nfs4.ExpireCommand(c.ID)); err != nil {
				return api.PredecessorStatus{}, err
			}
		}
		s.inheritance.begin()
	}
	server := *p.Server
	server.State = state
	return s.advanceSwitch(ctx, dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: server, Switch: true}}, "the volume takes over the clients of "+p.Name)
}

// withdraw implements api.OpWithdraw.
func (s *Server) withdraw(ctx context.Context, _ api.None) (api.PredecessorStatus, error) {
	return s.advanceSwitch(ctx, dataset.Command{SetStage: predecessor.Withdrawn}, "the volume gives its clients back to the old server")
}

// retireHandles implements api.OpRetire.
func (s *Server) retireHandles(ctx context.Context, _ api.None) (api.PredecessorStatus, error) {
	return s.advanceSwitch(ctx, dataset.Command{SetStage: predecessor.Retired}, "the old server's file handles are retired")
}
