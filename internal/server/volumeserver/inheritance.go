package volumeserver

import (
	"cmp"
	"context"
	"maps"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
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
	// graceCheckInterval is the interval at which the leader looks after a grace period.
	graceCheckInterval = 100 * time.Millisecond
	// notifyRetry is the pause before a client's status monitor is tried again.
	notifyRetry = time.Second
	// maxFormerClients bounds the record of the machines that use old mounts.
	maxFormerClients = 1 << 14
	// listingHold is how long new listings wait after the last request for that. It covers the rest
	// of an undo up to the withdrawal, and ends the wait if the command was killed.
	listingHold = time.Minute
	// listingSilence is the time without a request after which a listing counts as ended. The last
	// reply proves nothing, because the client hands the names to its program later.
	listingSilence = 10 * time.Second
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
	// sawRequest is set once a client's request has arrived since begin. Until then, the command
	// that has switched may still be holding the clients back.
	sawRequest atomic.Bool

	mu      sync.Mutex
	since   time.Time
	clients map[netip.Addr]*formerClient
	// heldSince is when new listings began to wait, or zero if they do not. heldUntil is when they
	// may go on.
	heldSince, heldUntil time.Time
}

// formerClient is a machine that still uses file handles of the predecessor.
type formerClient struct {
	api.FormerClient
	v3     bool      // it has used NFSv3
	listed time.Time // when it last got a part of a directory listing
}

// applied is called after entries were applied, one of which may have started a grace period.
func (h *inheritance) applied() {
	if h.volume.Predecessor().In(predecessor.Grace) {
		wait.Notify(h.wake)
	}
}

// begin forgets the clients that were seen so far. It is called for a new term and a new switch.
func (h *inheritance) begin() {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.sawRequest.Store(false)
	h.since = time.Now()
	h.clients = map[netip.Addr]*formerClient{}
	h.releaseListingsLocked()
}

// holdListings makes new listings wait for listingHold from now, and describes the others.
func (h *inheritance) holdListings() api.HeldListings {
	h.mu.Lock()
	defer h.mu.Unlock()

	now := time.Now()
	if h.heldSince.IsZero() {
		h.heldSince = now
		h.volume.HoldListings(true)
	}
	h.heldUntil = now.Add(listingHold)
	time.AfterFunc(listingHold, h.expireHold)

	var listings api.HeldListings
	for addr, client := range h.clients {
		if now.Sub(client.listed) < listingSilence {
			listings.Clients = append(listings.Clients, addr)
		}
	}
	slices.SortFunc(listings.Clients, netip.Addr.Compare)

	// Listings that clients serve from their caches cannot be seen, and get the same time to end.
	listings.Ended = len(listings.Clients) == 0 && now.Sub(h.heldSince) >= listingSilence
	return listings
}

// expireHold lets new listings go on, unless the hold has been renewed.
func (h *inheritance) expireHold() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !time.Now().Before(h.heldUntil) {
		h.releaseListingsLocked()
	}
}

func (h *inheritance) releaseListingsLocked() {
	h.heldSince = time.Time{}
	h.volume.HoldListings(false)
}

// noteReply records that an NFS request has arrived. If the request has succeeded with a file
// handle of the predecessor, it also records that its client still used an old mount at the given
// time.
func (h *inheritance) noteReply(req *request, succeeded bool, when time.Time) {
	if req.Call.Prog != rpc.ProgNFS {
		return
	}

	// Every request comes here, and a load is cheaper than a store.
	if !h.sawRequest.Load() {
		h.sawRequest.Store(true)
	}
	if !succeeded || !req.Inherited {
		return
	}

	addr := req.Client.Addr().Unmap().WithZone("")
	usesV3 := req.Call.Vers == nfs3.Version
	_, lists := req.Listing()

	h.mu.Lock()
	defer h.mu.Unlock()
	client := h.clients[addr]
	if client == nil {
		tracking := h.clients != nil
		hasRoom := tracking && len(h.clients) < maxFormerClients
		if !hasRoom {
			return
		}
		client = &formerClient{FormerClient: api.FormerClient{Address: addr, First: when}}
		h.clients[addr] = client
	}
	client.Last = when
	client.v3 = client.v3 || usesV3
	if lists {
		client.listed = when
	}
}

// run ends each grace period, until ctx is done.
func (h *inheritance) run(ctx context.Context) {
	for ctx.Err() == nil {
		h.superviseGrace(ctx)
		_ = wait.For(ctx, h.wake)
	}
}

// superviseGrace asks the clients to reclaim their locks, and ends the grace period when they have
// or its time is up. It returns at once if there is no grace period. The time starts anew with a
// new leader or new addresses, and it runs only while clients can reach the volume.
func (h *inheritance) superviseGrace(ctx context.Context) {
	var notifiers sync.WaitGroup
	notifying, stopNotifying := context.WithCancel(ctx)
	notified := map[netip.Addr]bool{}
	addrs := h.spec.Load().MountAddrs()
	var elapsed time.Duration

	for ; ctx.Err() == nil; wait.Pause(ctx, graceCheckInterval) {
		previous := h.volume.Predecessor()
		if !previous.In(predecessor.Grace) {
			break
		}

		if current := h.spec.Load().MountAddrs(); !slices.Equal(current, addrs) {
			addrs = current
			elapsed = 0
		}
		hasExports := previous.Index != 0
		reachable := h.isServing() && h.available() && hasExports
		if !reachable {
			continue
		}
		if h.sawRequest.Load() {
			elapsed += graceCheckInterval
		}

		if previous.Settled() || elapsed > gracePeriod(previous) {
			switched := dataset.Command{SetStage: predecessor.Switched}
			if err := h.gate.Exec(ctx, volume.EntryDataset, switched.Encode()); err == nil {
				h.recordEvent(event.Info, "the grace period for the clients of "+previous.Name+" has ended")
			}
			continue
		}

		for _, addr := range h.lockHolders(previous) {
			if !notified[addr] {
				notified[addr] = true
				wait.Go(notifying, &notifiers, func() { h.notify(notifying, previous, addr) })
			}
		}
	}

	stopNotifying()
	notifiers.Wait()
}

// gracePeriod returns how long the clients of a predecessor may take to reclaim their state.
func gracePeriod(previous *schema.Predecessor) time.Duration {
	return cmp.Or(time.Duration(previous.GraceSeconds)*time.Second, defaultGrace)
}

// lockHolders returns the machines that may hold NFSv3 locks from the predecessor. A machine may
// appear more than once. If the predecessor's clients are not fully known, the result includes
// every machine that has used one of its file handles here with NFSv3.
func (h *inheritance) lockHolders(previous *schema.Predecessor) (all []netip.Addr) {
	for _, client := range previous.Clients {
		// A client without a version is only known to have had a connection.
		mayUseV3 := client.Version == "" && !previous.ClientsKnown
		if client.Version == "3" || mayUseV3 {
			all = append(all, client.Addr)
		}
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	for addr, client := range h.clients {
		if client.v3 && !previous.ClientsKnown {
			all = append(all, addr)
		}
	}
	return all
}

// notify makes an NFSv3 client reclaim its locks. It does so again if the volume's addresses
// change, because the client heeds only the one that it has mounted.
func (h *inheritance) notify(ctx context.Context, previous *schema.Predecessor, client netip.Addr) {
	var announced []netip.AddrPort
	for ; ctx.Err() == nil; wait.Pause(ctx, notifyRetry) {
		mounts := h.spec.Load().MountAddrs()
		if slices.Equal(announced, mounts) {
			continue
		}

		// It is not known by which name the client has mounted the server, so all are announced.
		var from []netip.Addr
		names := slices.Clone(previous.StatdNames)
		for _, mount := range mounts {
			if addr := mount.Addr(); !addr.IsUnspecified() {
				from = append(from, addr)
				names = append(names, addr.String())
			}
		}
		names = append(names, previous.Name)

		if err := nlm.NotifyRestart(ctx, from, client, names, restartState(previous)); err != nil {
			h.log.Debug("failed to ask a client to reclaim its locks", "client", client, "err", err)
			continue
		}
		announced = mounts
	}
}

// restartState returns the state number for a client's status monitor. The number of a host that is
// up is odd and positive. Apart from that, it need only differ from the last one that the client
// has heard.
func restartState(previous *schema.Predecessor) uint32 {
	seconds := uint32(previous.Stopped / int64(time.Second))
	return (2*seconds + 1) & math.MaxInt32
}

// fullyAvailable reports whether clients can reach this leader at the volume's first address, and
// this node holds all of its other floating addresses too.
func (ld *leadership) fullyAvailable() bool {
	missing := func(a *leaderAddress) bool { return a.holder == nil || !a.holder.Describe().Held }
	return ld.available() && !slices.ContainsFunc(ld.listeners.all(), missing)
}

// clientsToTickle returns the clients' connections to earlier leaders, and those to the
// predecessor.
func (s *Server) clientsToTickle() []netip.AddrPort {
	all := s.volume.Clients()
	if previous := s.volume.Predecessor(); previous.In(predecessor.Grace) {
		for _, c := range previous.Clients {
			for _, port := range c.Ports {
				all = append(all, netip.AddrPortFrom(c.Addr, port))
			}
		}
	}
	return all
}

// summary returns the status of the switch, without the list of the locks and other state that
// clients may reclaim. It returns nil if there is no predecessor. It never waits for the disk.
func (h *inheritance) summary() *api.PredecessorStatus {
	previous := h.volume.Predecessor()
	if previous == nil {
		return nil
	}

	status := &api.PredecessorStatus{
		Name:        previous.Name,
		Stage:       previous.Stage,
		Files:       h.volume.Inherited(),
		Written:     previous.Written,
		ClaimsKnown: previous.ClaimsKnown,
	}
	if previous.Stopped != 0 {
		status.Stopped = time.Unix(0, previous.Stopped)
	}
	for i := range previous.Claims {
		if previous.Pending(i) {
			status.Pending++
		}
	}

	all := map[netip.Addr]api.FormerClient{}
	for _, client := range previous.Clients {
		all[client.Addr] = api.FormerClient{Address: client.Addr}
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	for addr, client := range h.clients {
		all[addr] = client.FormerClient
	}

	status.Since = h.since
	if previous.Stage != predecessor.Retired {
		byAddress := func(a, b api.FormerClient) int { return a.Address.Compare(b.Address) }
		status.Clients = slices.SortedFunc(maps.Values(all), byAddress)
	}
	return status
}

// faults reports the stages of a switch in which clients wait.
func (h *inheritance) faults() []api.Fault {
	previous := h.volume.Predecessor()
	switch {
	case previous == nil || h.spec.Load().Parked():
		return nil
	case previous.In(predecessor.Withdrawn):
		return []api.Fault{h.fault(api.FaultWithdrawn, "")}
	case previous.In(predecessor.Grace) && h.sawRequest.Load():
		// The period's time does not run before the first request, so a fault might never clear.
		return []api.Fault{h.fault(api.FaultGrace, gracePeriod(previous).String())}
	}
	return nil
}

// predecessor implements api.OpPredecessor.
func (s *Server) predecessor(ctx context.Context, _ api.None) (status api.PredecessorStatus, err error) {
	err = s.readAsLeader(ctx, func(ctx context.Context, v *volume.Volume) error {
		// This is read first, so that no claim that is reclaimed meanwhile is left out.
		previous := v.Predecessor()
		if previous == nil {
			return api.Errorf(http.StatusNotFound,
				"volume %s has not taken over from another server, nor copied from one", s.name)
		}

		status = *s.inheritance.summary()
		reclaims, err := v.Reclaims()
		if err != nil {
			return err
		}

		// Later reclaims are cut off, because previous still lists them as unreclaimed.
		reclaims = reclaims[:min(len(reclaims), int(previous.Reports))]

		var inos []schema.Ino
		for _, r := range reclaims {
			inos = append(inos, r.Ino)
		}
		paths, err := s.namer.paths(ctx, inos)
		for _, r := range reclaims {
			status.Claims = append(status.Claims, api.FormerClaim{
				Claim: r.Claim,
				Path:  paths[r.Ino],
				State: api.ClaimReclaimed,
			})
		}

		status.Claims = append(status.Claims, unreclaimed(previous)...)
		return err
	})
	return status, err
}

// unreclaimed lists the locks and share reservations that their clients have not reclaimed.
func unreclaimed(previous *schema.Predecessor) []api.FormerClaim {
	var claims []api.FormerClaim
	for i, claim := range previous.Claims {
		listed := claim.Kind.IsLock() || claim.Kind == predecessor.Share
		if previous.Reclaimed.Has(i) || !listed {
			continue
		}

		former := api.FormerClaim{Claim: claim, State: api.ClaimMissed}
		if previous.Pending(i) {
			former.State = api.ClaimPending
		}
		claims = append(claims, former)
	}
	return claims
}

// advanceSwitch executes a command that changes the stage of the switch, and returns the new
// status. It records an event that consists of the text in what and the name of the API caller in
// ctx.
func (s *Server) advanceSwitch(
	ctx context.Context, command dataset.Command, what string,
) (api.PredecessorStatus, error) {
	command.By = apiserver.CallerOf(ctx).Name
	err := s.users.Do(ctx, func(ctx context.Context) error {
		return s.space.exec(ctx, volume.EntryDataset, command.Encode())
	})
	if err != nil {
		return api.PredecessorStatus{}, err
	}

	s.recordEvent(event.Info, what+", as requested by "+command.By)
	return s.predecessor(ctx, api.None{})
}

// startGrace implements api.OpSetPredecessor. It records what the old server knew about its
// clients, and starts the grace period in which they reclaim their state.
func (s *Server) startGrace(ctx context.Context, state predecessor.State) (api.PredecessorStatus, error) {
	previous := s.volume.Predecessor()
	if previous == nil {
		// This returns the error that says what is wrong.
		return s.predecessor(ctx, api.None{})
	}

	if previous.In(predecessor.Copying, predecessor.Withdrawn) {
		// State from a switch that was undone would keep its clients from reclaiming.
		for _, c := range s.nfs4.Clients(s.volume) {
			if err := s.gate.CommandNFS4(nfs4.ExpireCommand(c.ID)); err != nil {
				return api.PredecessorStatus{}, err
			}
		}
		s.inheritance.begin()
	}

	server := *previous.Server
	server.State = state
	command := dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: server, Switch: true}}
	return s.advanceSwitch(ctx, command, "the volume takes over the clients of "+previous.Name)
}

// holdListings implements api.OpHoldListings.
func (s *Server) holdListings(context.Context, api.None) (api.HeldListings, error) {
	return s.inheritance.holdListings(), nil
}

// withdraw implements api.OpWithdraw.
func (s *Server) withdraw(ctx context.Context, _ api.None) (api.PredecessorStatus, error) {
	command := dataset.Command{SetStage: predecessor.Withdrawn}
	return s.advanceSwitch(ctx, command, "the volume gives its clients back to the old server")
}

// retireHandles implements api.OpRetire.
func (s *Server) retireHandles(ctx context.Context, _ api.None) (api.PredecessorStatus, error) {
	command := dataset.Command{SetStage: predecessor.Retired}
	return s.advanceSwitch(ctx, command, "the old server's file handles are retired")
}
