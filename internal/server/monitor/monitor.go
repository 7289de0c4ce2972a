// Package monitor determines whether a volume's clients can reach a node. It probes the machines on
// the client networks, and calls the volume's addresses as a client would.
package monitor

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/clock"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/network/reach"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/replica"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/server/placement"
	"holdfast/internal/wire/rpc"
)

const (
	// portTimeout is how long another program may hold the volume's port, because an exiting
	// process needs a moment to release it.
	portTimeout = 200 * time.Millisecond
	// refreshInterval is how often the node refreshes the list of hosts on the client network.
	refreshInterval = 3 * time.Second
	// targetClients is how many clients are probed.
	targetClients = 6
	// settleTime is how long a leader must serve before other nodes can determine whether its
	// address responds.
	settleTime = 2 * time.Second
)

// Server is the volume's server on this node.
type Server interface {
	// Configured returns the volume's configuration. The value is replaced, never modified.
	Configured() *config.VolumeSpec
	// State returns this node's view of the cluster state.
	State() *cluster.State
	// Status returns the status of this node's member of the volume's group. It identifies members
	// by node number.
	Status() core.Status
	// DiskTakes returns how long a write to the log usually takes.
	DiskTakes() time.Duration
	// Leader returns the leader's node, or 0 if none is known, and a channel that is closed when
	// the leader changes.
	Leader() (node uint64, changed <-chan struct{})
	// IsServing reports whether this node is serving clients.
	IsServing() bool
	// Conns returns the connections that clients have to this node.
	Conns() []*rpc.Conn
	// Clients returns the addresses from which clients last connected to any node.
	Clients() []netip.AddrPort
	// Contested reports whether another machine also has the volume's first address.
	Contested() bool
	// PastObstacles returns the obstacles that result from this node's recent failures as a leader.
	PastObstacles() placement.Reasons
	// Suspect is called when this node is the leader and its Observation suggests that clients
	// cannot reach it.
	Suspect()
	// ReportChanged is called when there is new information for the leader. obstacles is true if
	// the obstacles changed.
	ReportChanged(obstacles bool)
}

// Config configures a Monitor.
type Config struct {
	Volume uint32
	// Node and Name are this node's number and name.
	Node      uint64
	Name      string
	Log       *slog.Logger
	Clock     replica.Clock
	Disk      *capacity.Disk
	Fast      *capacity.Disk // the fast part, or nil
	Host      *address.Host
	Neighbors *Neighbors
	// PeerAddresses returns the known addresses of the other nodes.
	PeerAddresses func() []netip.Addr
}

// Monitor determines whether a volume's clients could reach this node. It only reports facts, and
// package placement acts on them.
type Monitor struct {
	Config
	server Server
	woken  chan struct{}
	work   sync.WaitGroup // the goroutines that probe the addresses

	// unboundSinceNS is the monotonic time, in nanoseconds, at which binding one of the volume's
	// ports first failed. It is 0 if the port is bound or not needed.
	unboundSinceNS   atomic.Int64
	obstacles        atomic.Uint64 // current obstacles
	obstaclesSinceNS atomic.Int64  // monotonic time, in nanoseconds, at which the obstacles first appeared
	failedAtNS       atomic.Int64  // likewise, when one of pastFailures last appeared
	// clientsHeard is set if this node leads and a client was recently active. clientsServed is set
	// if a client is also getting responses while reachability is uncertain.
	clientsHeard, clientsServed atomic.Bool
	view                        atomic.Pointer[reach.View]
	observation                 atomic.Pointer[reach.Observation]
	// pathFaultText describes the network fault between this leader and its clients.
	pathFaultText atomic.Pointer[string]
	pathLasts     clock.Condition
	suspicion     suspicion
	// networks lists the networks of the moving addresses, in address order. Only Run changes the
	// list, by replacing it.
	networks atomic.Pointer[[]*clientNetwork]

	// The remaining fields are owned by Run.
	networksSpec *config.VolumeSpec // the configuration from which networks was built
	listenCheck  struct {           // cached result of missingListenAddress
		spec  *config.VolumeSpec
		beat  uint64
		lacks bool
	}
	pace         *pace.Meter
	sinceCheck   pace.Span
	keepalive    keepalive
	diskHealth   diskHealth
	starvation   starvation
	servingSince time.Time // when this node started serving or last stalled; zero if it is not serving

	portOwner ownerCache
}

// New returns a Monitor for a server. It is inactive until Run is called.
func New(server Server, cfg Config) *Monitor {
	m := &Monitor{Config: cfg, server: server, woken: make(chan struct{}, 1)}
	m.view.Store(&reach.View{Up: true})
	m.networks.Store(&[]*clientNetwork{})
	return m
}

// EncodedView returns this node's view of the client network, encoded for the leader.
func (m *Monitor) EncodedView() string { return string(m.view.Load().Encode()) }

// Observation returns this leader's latest observation of the client network, or nil if the node is
// not serving.
func (m *Monitor) Observation() *reach.Observation { return m.observation.Load() }

// Obstacles returns the conditions that make this node less able than others to serve the volume's
// clients.
func (m *Monitor) Obstacles() placement.Reasons { return placement.Reasons(m.obstacles.Load()) }

// Hindered reports whether other nodes should be preferred as the leader. Partial does not count,
// because the others may lack the same network. Nor does Starved: overload starves whichever node
// leads, and if all are starved, a low priority would only delay each election.
func (m *Monitor) Hindered() bool { return m.Obstacles()&^(placement.Partial|placement.Starved) != 0 }

// PortUnavailable reports whether another program is using the volume's port.
func (m *Monitor) PortUnavailable() bool { return m.Obstacles()&placement.PortTaken != 0 }

// Wake makes Run check immediately.
func (m *Monitor) Wake() { wait.Notify(m.woken) }

// NoteBindResult records the result of binding the volume's port.
func (m *Monitor) NoteBindResult(err error) {
	if err == nil {
		m.unboundSinceNS.Store(0)
	} else {
		// Only the first of a series of failures sets the time.
		m.unboundSinceNS.CompareAndSwap(0, m.Clock.MonotonicNS())
	}
}

// Run checks periodically and whenever an interface changes, until ctx is done.
func (m *Monitor) Run(ctx context.Context) {
	m.pace = pace.From(ctx)
	beat := time.NewTimer(reach.Interval)
	defer beat.Stop()

	for {
		changed := m.assess(ctx)
		beat.Reset(wait.UntilBeat(reach.Interval))

		select {
		case <-ctx.Done():
			for _, network := range *m.networks.Load() {
				network.close()
			}
			m.work.Wait()
			return
		case <-changed:
		case <-m.woken:
		case <-beat.C:
		}
	}
}

// assess determines and reports how well this node could serve clients. The returned channel is
// closed when the interfaces may have changed.
func (m *Monitor) assess(ctx context.Context) <-chan struct{} {
	if m.sinceCheck.Disturbed() {
		m.discardEvidence()
	}
	m.sinceCheck = m.pace.Begin()

	spec := m.server.Configured()
	observed, obstacles, changed := assessNetworks(m.updateNetworks(ctx, spec))

	if m.missingListenAddress(ctx, spec) {
		obstacles |= placement.NoNetwork
		observed.Up = false
	}
	if m.portTaken(ctx, spec) {
		obstacles |= placement.PortTaken
		observed.CannotServe = true
	}
	obstacles |= m.suspicion.review(m.server.PastObstacles(), m.server.Clients)
	obstacles |= m.starvation.update(time.Now(), m.pace.Stalled())
	if free, reserve, err := m.leastSpace(uint64(spec.Reserve)); err == nil {
		obstacles |= m.diskHealth.update(m.server.DiskTakes(), free, reserve)
	}

	view := reach.View{Up: observed.Up, Own: observed.Own, Reached: observed.Reached, Paths: observed.Paths}
	if networks := *m.networks.Load(); len(networks) > 0 {
		view.Answer = networks[0].check.get()
	}
	m.publish(obstacles, &view)
	m.observe(&observed, obstacles)
	return changed
}

// discardEvidence is called after a stall of this process, which explains why clients were silent,
// why the other members got no response, and why writes seemed slow.
func (m *Monitor) discardEvidence() {
	m.keepalive.restart()
	m.servingSince = time.Time{}
	m.diskHealth.distrust(m.server.DiskTakes())
}

// assessNetworks returns the assessment of the first network. A fault on any of the others only
// adds the obstacle Partial. The channel is closed when the interfaces may have changed.
func assessNetworks(networks []*clientNetwork) (reach.Leader, placement.Reasons, <-chan struct{}) {
	if len(networks) == 0 {
		return reach.Leader{Up: true}, 0, nil
	}

	observed, obstacles, changed := networks[0].assess()
	if observed.Up {
		observed.Paths = networks[0].paths()
	}

	for _, network := range networks[1:] {
		seen, faults, _ := network.assess()

		// Report the obstacle before acting on it. Other nodes do the same, so leadership does not
		// move to a node that has lost the same network.
		fellSilent := network.everReached && len(seen.Reached) == 0
		if faults != 0 || fellSilent {
			obstacles |= placement.Partial
		}
		if faults != 0 {
			observed.Partial = true
		}
	}
	return observed, obstacles, changed
}

// updateNetworks returns one clientNetwork for each floating address in spec. It closes the
// networks of addresses that were removed, and creates those of new addresses, which go on probing
// until they are closed or ctx is done.
func (m *Monitor) updateNetworks(ctx context.Context, spec *config.VolumeSpec) []*clientNetwork {
	// A configuration is replaced and never modified, so the same pointer means no change.
	old := *m.networks.Load()
	if spec == m.networksSpec {
		return old
	}
	m.networksSpec = spec

	// Only an address that is on link has neighbors to probe.
	var mounts []config.Mount
	if spec.Address.OnLink() {
		mounts = spec.FloatingMounts()
	}

	var next []*clientNetwork
	for _, mount := range mounts {
		if i := slices.IndexFunc(old, func(network *clientNetwork) bool { return network.mount == mount }); i >= 0 {
			next = append(next, old[i])
		} else {
			next = append(next, newClientNetwork(ctx, m, mount))
		}
	}

	for _, network := range old {
		if !slices.Contains(next, network) {
			network.close()
		}
	}
	m.networks.Store(&next)
	return next
}

// networkOf returns the network whose address the client connected to. If none matches, it returns
// the first network.
func (m *Monitor) networkOf(conn *rpc.Conn) *clientNetwork {
	all := *m.networks.Load()
	for _, network := range all {
		if network.mount.Addr == conn.LocalAddr() {
			return network
		}
	}

	if len(all) == 0 {
		return nil
	}
	return all[0]
}

// WhyUnreachable explains why clients cannot reach this node at one of the volume's additional
// addresses, or returns "" if they can. It always returns "" for the first address, because losing
// that address makes another node take over if possible.
func (m *Monitor) WhyUnreachable(mount config.Mount) string {
	for i, network := range *m.networks.Load() {
		obstacles := placement.Reasons(network.obstacles.Load())
		if i > 0 && network.mount == mount && obstacles != 0 {
			return obstacles.Describe(m.Name, mount)
		}
	}
	return ""
}

// missingListenAddress reports whether the machine has none of a volume's fixed addresses. It
// returns false for a volume in a failover group, because the group may supply the address when it
// starts. The result is cached for up to refreshInterval.
func (m *Monitor) missingListenAddress(ctx context.Context, spec *config.VolumeSpec) bool {
	cached := &m.listenCheck
	beat := wait.Beats(refreshInterval)
	if cached.spec != spec || cached.beat != beat {
		cached.spec = spec
		cached.beat = beat
		cached.lacks = !backing.Of(spec).SuppliesAddress() && len(ForeignAddrs(ctx, spec)) == len(spec.MountAddrs())
	}
	return cached.lacks
}

// portTaken reports whether another program is using the volume's port.
func (m *Monitor) portTaken(ctx context.Context, spec *config.VolumeSpec) bool {
	// A brief failure to bind does not count, because an exiting process may still have the port.
	since := m.unboundSinceNS.Load()
	if since == 0 || m.Clock.MonotonicNS()-since < int64(portTimeout) {
		return false
	}

	keepsTrying := spec.Address.Floats() || m.server.IsServing()
	if keepsTrying {
		// NoteBindResult will record a success.
		return true
	}

	// Only the leader listens on a fixed address, so this node never tries to bind again. It has to
	// check whether the port has become free.
	for _, addr := range spec.MountAddrs() {
		if err := platform.From(ctx).CheckPort(addr); err != nil {
			return true
		}
	}
	m.unboundSinceNS.Store(0)
	return false
}

// publish reports this node's obstacles and view if they have changed.
func (m *Monitor) publish(obstacles placement.Reasons, view *reach.View) {
	oldObstacles := m.Obstacles()
	oldView := m.view.Load()
	if obstacles == oldObstacles && string(oldView.Encode()) == string(view.Encode()) {
		return
	}

	if appeared := obstacles &^ oldObstacles; appeared&pastFailures != 0 {
		m.failedAtNS.Store(m.Clock.MonotonicNS())
	}
	m.view.Store(view)
	m.obstacles.Store(uint64(obstacles))
	if oldObstacles&^placement.Tolerable == 0 {
		m.obstaclesSinceNS.Store(m.Clock.MonotonicNS())
	}

	obstaclesChanged := obstacles != oldObstacles
	if obstaclesChanged {
		why := m.describe(obstacles)
		switch {
		case obstacles&^(placement.Mild|placement.Starved) != 0:
			m.Log.Warn("this node cannot serve the volume's clients", "why", why)
		case obstacles != 0:
			m.Log.Warn("other nodes are preferred over this node to serve the volume", "why", why)
		default:
			m.Log.Info("this node is fit to serve the volume's clients again")
		}
	}
	m.server.ReportChanged(obstaclesChanged)
}

// observe adds to observed the facts that only the leader can know, such as whether its clients are
// active, and stores the result for Observation. If this node is not serving, it instead clears
// what it has recorded as the leader.
func (m *Monitor) observe(observed *reach.Leader, obstacles placement.Reasons) {
	if !m.server.IsServing() {
		m.observation.Store(nil)
		m.servingSince = time.Time{}
		m.keepalive.stopProbingAfter(0) // stops probing the clients
		m.notePath("")
		m.clientsHeard.Store(false)
		m.clientsServed.Store(false)
		return
	}

	justStartedServing := m.servingSince.IsZero()
	if justStartedServing {
		m.servingSince = time.Now()
	}
	observed.Settled = time.Since(m.servingSince) > settleTime+m.pace.Allowance()
	observed.Contested = m.server.Contested()

	// At any sign of trouble, more clients are probed for evidence.
	addressSilent, isMember := m.readMemberViews()
	lossy := observed.Paths.Near == reach.PathUnsure || observed.Paths.Near == reach.PathLossy
	hostsSilent := len(observed.Lost) > 0 || len(observed.Doubtful) > 0
	addressInDoubt := m.suspect() || addressSilent
	uncertain := lossy || hostsSilent || addressInDoubt

	if networks := *m.networks.Load(); len(networks) > 0 && observed.Up {
		first := networks[0]

		// The other members connect as clients do, but say nothing about the real ones. Neither
		// does a mount on this machine or in one of its guests, which works without any network.
		guests := sync.OnceValue(func() func(netip.Addr) bool {
			link, _, _ := m.Host.Interface(first.mount.Prefix, first.mount.Device) // observed.Up says that it exists
			return m.Host.Guests(link.Name)
		})
		irrelevant := func(conn *rpc.Conn) bool {
			from := machineOf(conn)
			isLocal := from == conn.LocalAddr().Addr() || slices.Contains(observed.Own, reach.IDOf(from))
			return m.networkOf(conn) != first || isMember(from) || isLocal || guests()(from)
		}
		clients := func() []*rpc.Conn { return slices.DeleteFunc(m.server.Conns(), irrelevant) }
		observed.Clients = m.keepalive.assess(clients, uncertain, first.alive)
	}

	heard := observed.Clients == reach.ClientsHeard
	m.clientsHeard.Store(heard)
	m.clientsServed.Store(uncertain && heard && time.Since(m.keepalive.lastServed) < heardWithin)

	// The status shows blocked clients after one missed probe, although a transfer takes two.
	path := describePaths(m.Name, observed.Paths)
	seemBlocked := observed.Clients != reach.NoClients && m.keepalive.blockedFor > missedOne
	if seemBlocked {
		m.notePath(reach.DescribeBlocked(m.Name, m.keepalive.blockedClients))
	} else {
		m.notePath(path)
	}

	// If the clients' silence is the only evidence, remember them. This node is no longer blamed if
	// they do not connect to the next leader either.
	onlyClientsSilent := observed.Clients == reach.ClientsBlocked && !addressSilent && path == ""
	if onlyClientsSilent {
		m.suspicion.set(m.keepalive.blockedClients)
	} else {
		m.suspicion.set(nil)
	}

	m.observation.Store(&reach.Observation{
		Leader:    *observed,
		Obstacles: m.describe(obstacles),
		Path:      path,
		Silent:    m.keepalive.blockedClients,
	})

	// Have the server consider at once whether another node should lead.
	hasFault := obstacles != 0 || path != "" || observed.Clients >= reach.ClientsSilent
	if uncertain || hasFault {
		m.server.Suspect()
	}
}

// readMemberViews examines the other members' reports. silent reports whether any member gets no
// response from the volume's address. isMember reports whether an IP address belongs to one of the
// members.
func (m *Monitor) readMemberViews() (silent bool, isMember func(netip.Addr) bool) {
	var memberIDs []reach.ID
	for _, peer := range m.server.Status().Peers {
		report, _ := peerreport.Decode(peer.Report)
		if view, known := reach.DecodeView([]byte(report.View)); known {
			memberIDs = append(memberIDs, view.Own...)
			silent = silent || view.Answer == reach.Silent
		}
	}

	return silent, func(ip netip.Addr) bool { return slices.Contains(memberIDs, reach.IDOf(ip)) }
}

// IsMemberAddr reports whether an address belongs to another member, which probes this node as a
// client would.
func (m *Monitor) IsMemberAddr(ip netip.Addr) bool {
	_, isMember := m.readMemberViews()
	return isMember(ip)
}

// leastSpace returns the free bytes and the reserve of the part that is closer to its reserve.
func (m *Monitor) leastSpace(configured uint64) (free, reserve uint64, err error) {
	free, _, err = m.Disk.Space()
	if err != nil || m.Fast == nil {
		return free, configured, err
	}

	fastFree, fastTotal, err := m.Fast.Space()
	fastReserve := capacity.FastReserve(configured, fastTotal)
	if float64(fastFree)/float64(fastReserve) < float64(free)/float64(configured) {
		return fastFree, fastReserve, err
	}
	return free, configured, err
}
