package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/sysmon"
	"holdfast/internal/base/systemd"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/join"
	"holdfast/internal/failover/groupcontrol"
	"holdfast/internal/failover/paircontrol"
	"holdfast/internal/network/address"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/node/admission"
	"holdfast/internal/node/backupserver"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/groupvolumes"
	"holdfast/internal/node/monitor"
	"holdfast/internal/node/nodeport"
	"holdfast/internal/node/recovery"
	"holdfast/internal/node/servecheck"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/wal"
)

// handOverTimeout bounds how long a node that is told to stop tries to hand over what it leads.
// That includes the recall of delegations.
const handOverTimeout = 5 * time.Second

// Node is one running node.
type Node struct {
	local   *config.Local
	id      *identity.Identity
	release string
	log     *slog.Logger
	started time.Time
	tuning  tuning

	creds     *identity.Credentials
	mux       *link.Mux
	dialer    *link.Dialer
	transport *transport.Transport
	ledger    *ledger.Ledger
	cluster   *clustergroup.Group
	runs      *groupcontrol.Controller
	pair      *paircontrol.Controller
	office    *admission.Office
	peers     *peers.Peers
	portmap   *portmap.Server
	// hearsay are nodes that the cluster's state may not have yet, see setPeers.
	hearsay   map[uint64]string
	nodePorts *nodeport.Ports
	problems  *report.Problems
	asker     *report.Asker
	checker   *servecheck.Checker
	backups   *backupserver.Server
	recoverer *recovery.Recoverer
	clock     clock.System
	ticks     replica.Ticks // of all groups
	sysmon    *sysmon.Governor
	// groupVolumes are those on the storage of failover groups. They are not among groups.
	groupVolumes *groupvolumes.Keeper
	// now reads the wall clock, by which certificates end and which the status tells.
	now func() time.Time

	ctx  context.Context // ends with the node's work
	work sync.WaitGroup  // the node's own goroutines

	mu     sync.Mutex
	groups map[uint32]group // the volumes that this node keeps a part of; nil once it stops
	// broken is why parts of volumes could not be opened, noSpace why there is not enough room to
	// begin them.
	broken  map[uint32]error
	noSpace map[uint32]string

	folder *datadir.Folder
	disk   capacity.Disk
	caches *volumeserver.Caches // of all volumes

	returned atomic.Pointer[[]api.Fault]
	// logs are those of all volumes, each of which asks for them once a second.
	logs clock.Recent[[]wal.Stats]

	clients *metrics.Clients
	// noMetrics is why the port for metrics cannot be had; nil if it can.
	noMetrics atomic.Pointer[string]

	// network is what this machine's interfaces are, and what the addresses of its volumes share.
	network *address.Host
	// neighbours are on the networks that clients come by.
	neighbours *monitor.Neighbours

	// hung: the disk did not answer when the node was closed.
	hung bool
	// fatal receives the first failure that a node must not survive.
	fatal chan error
}

// group is this node's part in a volume: a copy with its server, or a witness.
type group interface {
	// Start sets it to work.
	Start()
	// Configure follows a change of the volume's configuration.
	Configure(v *cluster.Volume)
	// HandOver gives the leadership up, if it is here.
	HandOver(ctx context.Context)
	// Close ends it, and leaves its files as they are then.
	Close() error
	// Raft returns this node's member of the volume's group.
	Raft() volumeserver.Member
	// Reluctant reports whether this node should rather not lead the group.
	Reluctant() bool
}

// tuning are sizes that only tests have a reason to change. Zero values stand for the defaults.
type tuning struct {
	segmentBytes    int64 // of the log; the configuration's
	checkpointBytes int64 // replica.Config's, as the next two
	retainBytes     int64
	retainMaxBytes  int64
	// store is put around the store of each copy of a volume.
	store func(data string, st store.Store) store.Store
	// space stands for the size of the data folder's disk, and what is free on it.
	space func(data string) (free, total uint64, err error)
	// files stands for its inodes.
	files func(data string) (free, total uint64)
	// now stands for the node's wall clock, by which certificates end and which the status tells.
	now func(data string) time.Time
}

// Run runs the node until ctx ends, then hands over what it leads and stops. It returns an error if
// the node cannot continue: the process must exit then, as nothing is known of data that a failed
// disk was given.
func Run(ctx context.Context, local *config.Local, release string, log *slog.Logger) error {
	return run(ctx, local, release, log, tuning{})
}

func run(ctx context.Context, local *config.Local, release string, log *slog.Logger, t tuning) error {
	for {
		if err := runOnce(ctx, local, release, log, t); !errors.Is(err, errAgain) {
			return err
		}
	}
}

// runOnce is Run, but ends with errAgain where the node is to start again.
func runOnce(ctx context.Context, local *config.Local, release string, log *slog.Logger, t tuning) error {
	n := &Node{
		local: local, release: release, log: log, started: time.Now(), tuning: t,
		groups: make(map[uint32]group), broken: make(map[uint32]error), noSpace: make(map[uint32]string), fatal: make(chan error, 1),
		now: time.Now, network: address.NewHost(log), clients: metrics.NewClients(volumeserver.OperationName),
	}
	n.neighbours = monitor.NewNeighbours(volumeHost{n}.Run, log)
	n.disk.Data, n.disk.Log, n.disk.TidyLogs = local.Data, log, n.tidyLogs
	n.caches = volumeserver.NewCaches(int64(local.Cache))
	tellCache(log, local.Cache)
	n.disk.MeasureSpace, n.disk.MeasureInodes = t.space, t.files
	defer func() {
		if err := n.network.Close(); err != nil {
			log.Warn("the network's events were not given up in order", "err", err)
		}
	}()
	if t.now != nil {
		n.now = func() time.Time { return t.now(local.Data) }
	}
	var err error
	switch n.id, err = identity.Load(identity.Dir(local.Data)); {
	case errors.Is(err, identity.ErrNone):
		return fmt.Errorf("%w (its data would be in %s; if there was a node, is that the right folder, and is its disk mounted?)", err, local.Data)
	case err != nil:
		return err
	}
	n.folder = &datadir.Folder{Path: local.Data, Clock: n.clock, Log: log}
	unlock, err := n.folder.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	if err := n.makeSpace(); err != nil {
		return err
	}
	// The servers outlive ctx for as long as handing over takes.
	work, stop := context.WithCancel(context.WithoutCancel(ctx))
	n.ctx = work
	defer n.wait()
	defer stop()
	if err := n.open(); err != nil {
		stop()
		return errors.Join(err, n.close())
	}
	if err := n.serve(); err != nil {
		stop()
		return errors.Join(err, n.close())
	}
	if err := join.CheckOwn(n.id.PeerAddress); err != nil {
		log.Warn("the other nodes may not find this one", "err", err)
	}
	log.Info("node started", "node", n.id.Name, "number", n.id.Node, "cluster", n.id.ClusterName, "data", local.Data, "release", release)
	n.notify(systemd.Ready)
	select {
	case <-ctx.Done():
		log.Info("node stops")
		n.notify(systemd.Stopping)
		n.handOver()
		n.pair.Leave()
		stop()
		return n.close()
	case err := <-n.fatal:
		if errors.Is(err, errAgain) {
			n.handOver()
			stop()
			return errors.Join(err, n.close())
		}
		// Nothing is closed: the state must stay as the failure left it, and the process is about
		// to end.
		n.hung = errors.Is(err, paircontrol.ErrDiskHangs)
		return err
	}
}

// errAgain is why a node ends that is to start again at once.
var errAgain = errors.New("the node starts again")

// goAlone writes down that this node continues without all others, and has it start again when ctx
// ends.
func (n *Node) goAlone(ctx context.Context, by string, volumes, whole []uint32) error {
	if err := n.cluster.GoAlone(by, n.now(), volumes, whole); err != nil {
		return err
	}
	n.log.Warn("THIS NODE GOES ON WITHOUT ALL OTHERS, as it was told to, and starts again for that", "by", by)
	context.AfterFunc(ctx, func() { n.fail(errAgain) })
	return nil
}

// open makes the node's port, the transport and the cluster's own group, whose state says what else
// there is.
func (n *Node) open() error {
	var err error
	if n.creds, err = n.id.Credentials(); err != nil {
		return err
	}
	n.creds.Now = n.now
	paths := link.NewPaths(n.log)
	n.dialer = &link.Dialer{Creds: n.creds, Paths: paths}
	n.peers = peers.New(peers.Config{Self: n.id.Node, State: n.state, Dialer: n.dialer, Log: n.log})
	if n.ledger, err = ledger.Load(n.local.Data); err != nil {
		return err
	}
	hints, err := join.LoadHints(n.local.Data)
	if err != nil {
		return err
	}
	if n.cluster, err = clustergroup.Open(n.ctx, clustergroup.Config{
		Identity: n.id, Data: n.local.Data, Disk: &n.disk, Ledger: n.ledger, Clock: n.clock, Ticks: &n.ticks, Log: n.log,
		Peers: n.peers, Fail: n.fail, Note: n.note, MayConfirm: func(e *cluster.GroupEnded) error { return n.runs.MayConfirm(e) },
	}); err != nil {
		return fmt.Errorf("this node's part of the cluster's own group cannot be opened: %w. If its disk cannot be mended, replace the node: `holdfast node replace %s` on another", err, n.id.Name)
	}
	n.assemble()
	if n.ledger.Missing && n.cluster.Begun() {
		return n.ledger.ErrMissing()
	}
	n.creds.Revoked = n.cluster.Refuses
	ln, err := listenPeers(n.ctx, n.local.Listen)
	if err != nil {
		return err
	}
	n.mux = link.Listen(ln, n.creds, link.Options{Logger: n.log, Paths: paths, May: n.may})
	n.transport, err = transport.New(transport.Config{
		ID: n.id.Node, Peers: n.without(hints.Peers), Dial: n.dialRaft, DialUsual: n.dialRaftUsual, Paths: paths, Logger: n.log,
	}, n.mux.Listener(link.ProtoRaft))
	if err != nil {
		return fmt.Errorf("open the node's port: %w", err)
	}
	n.sysmon = sysmon.New()
	n.ticks.Together, n.ticks.Stirred = n.transport.Together, n.sysmon.Stir
	n.hearsay = hints.Peers
	if err := n.cluster.Join(n.transport, hints); err != nil {
		return fmt.Errorf("the cluster's own group: %w", err)
	}
	return nil
}

// assemble makes those parts of the node that work with the cluster's state and other nodes.
func (n *Node) assemble() {
	n.office = admission.New(clusterView{volumeHost{n}}, n.id, n.now)
	n.problems = report.NewProblems(n.log)
	n.nodePorts = nodeport.New(nodeport.Config{
		Self: n.id.Node, Address: n.id.PeerAddress, State: n.state, Dial: n.dialNFS, Balancers: n.balancers(), MaxConns: n.maxConns(), Peers: n.peers,
		Problems: n.problems, Log: n.log,
	})
	n.asker = &report.Asker{Self: n.id.Node, Client: n.peers.StatusClient, Now: n.now}
	n.checker = servecheck.New(servecheck.Config{
		Self: n.id.Node, Name: n.id.Name, State: n.state, Network: n.network, Peers: n.peers, ListensAt: n.listensAt, NodePortAddrs: n.nodePorts.Addrs, Log: n.log,
	})
	n.portmap = portmap.New(portmap.Config{Log: n.log})
	n.runs = groupcontrol.New(groupcontrol.Config{Self: n.id.Node, Name: n.id.Name, Cluster: n.cluster, Peers: n.peers, Needing: n.needing, Clock: n.clock, Log: n.log})
	n.groupVolumes = groupvolumes.New(n.ctx, groupvolumes.Config{
		Self: n.id.Node, Host: volumeHost{n}, Changes: n.cluster.Changes, Server: n.volumeConfig, Data: n.folder, NewLife: n.newLife,
		CacheBytes: int64(n.local.Cache), Log: n.log,
	})
	n.pair = paircontrol.New(paircontrol.Config{
		Self: n.id.Node, Name: n.id.Name, Cluster: n.cluster, Peers: n.peers, Members: n.members, Off: n.runs.TurnedOff, Note: n.note,
		Mute: sync.OnceFunc(n.mute), Fail: n.fail, Clock: n.clock, Log: n.log,
	})
	status := func(ctx context.Context) api.Status { return n.Status(ctx, false) }
	n.recoverer = recovery.New(recovery.Config{
		Self: n.id.Node, Name: n.id.Name, Cluster: n.cluster, Peers: n.peers, Status: status, Copies: n.Copies, GoAlone: n.goAlone,
	})
	n.backups = backupserver.New(backupserver.Config{
		Identity: n.id, Folder: n.folder, SegmentBytes: int64(n.local.LogSegment), Cluster: n.cluster, Peers: n.peers, Log: n.log,
		Status: status, Copy: n.server, OnGroup: n.groupVolumes.Use, CheckListeners: n.checkListeners, NewLife: n.newLife,
	})
}

// serve sets everything to work.
func (n *Node) serve() error {
	socket, err := api.Listen(n.local.Data)
	if err != nil {
		return err
	}
	n.work.Go(func() { n.fail(api.Serve(n.ctx, socket, n, api.LocalUser, n.log)) })
	remote := n.mux.Listener(link.ProtoAPI)
	n.work.Go(func() { n.fail(api.Serve(n.ctx, remote, n, n.caller, n.log)) })
	n.serveJoins()
	if err := n.serveHealth(); err != nil {
		return err
	}
	n.serveMetrics()
	n.serveForwarded()
	// What this node knows of the cluster from before it stopped, so that its volumes need not wait
	// for the cluster's leader.
	if err := n.reconcile(); err != nil {
		return err
	}
	n.work.Go(func() { n.fail(n.mux.Serve(n.ctx)) })
	n.cluster.Start()
	n.work.Go(n.follow)
	n.work.Go(n.upkeep)
	n.work.Go(n.watchRequests)
	n.work.Go(n.doze)
	n.work.Go(n.watch)
	n.work.Go(n.watchAlerts)
	n.work.Go(n.watchFile)
	n.work.Go(n.watchReturned)
	n.work.Go(func() { n.fail(n.portmap.Run(n.ctx)) })
	n.work.Go(func() { n.cluster.Govern(n.ctx) })
	n.work.Go(func() { n.runs.Run(n.ctx) })
	n.work.Go(func() { n.pair.Run(n.ctx) })
	n.work.Go(func() { systemd.Run(n.ctx, n.log, n.alive) })
	return nil
}

// protocolRights are the rights that the protocols of the node's port take.
var protocolRights = map[string]cluster.Right{
	link.ProtoRaft: cluster.RightVote, link.ProtoNFS: cluster.RightForward, link.ProtoAPI: cluster.RightStatus,
}

// may says why the bearer of a certificate may not use a protocol.
func (n *Node) may(p identity.Peer, proto string) error {
	return n.state().PartyOf(p).May(protocolRights[proto])
}

// caller is who uses the API by the node's port.
func (n *Node) caller(conn net.Conn) api.Caller {
	c, ok := conn.(*link.Conn)
	if !ok {
		return api.Caller{Name: "unknown"}
	}
	p := c.Peer()
	who := api.Caller{Name: p.String(), Node: p.Node, Party: n.state().PartyOf(p)}
	if p.Kind == identity.KindAdmin || p.Kind == identity.KindReader {
		who.Serial = p.Serial
	}
	return who
}

// dialRaft connects to another node for the raft groups.
func (n *Node) dialRaft(ctx context.Context, node uint64, addr string) (*link.Conn, error) {
	return n.dialer.Dial(ctx, addr, node, link.ProtoRaft)
}

// dialRaftUsual does so with packets of the usual size, whether they get through or not.
func (n *Node) dialRaftUsual(ctx context.Context, node uint64, addr string) (*link.Conn, error) {
	return n.dialer.DialUsual(ctx, addr, node, link.ProtoRaft)
}

// without returns addresses without this node's own.
func (n *Node) without(peers map[uint64]string) map[uint64]string {
	delete(peers, n.id.Node)
	return peers
}

// listenPeers opens the port that the other nodes connect to.
func listenPeers(ctx context.Context, addr string) (net.Listener, error) {
	lc := net.ListenConfig{Control: address.ReuseAddr}
	ln, err := lc.Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("listen for the other nodes on %s (`listen` in the node's file): %w", addr, err)
	}
	return ln, nil
}

// fail reports a failure that ends the node.
func (n *Node) fail(err error) {
	if err == nil {
		return
	}
	select {
	case n.fatal <- err:
	default: // one is enough
	}
}

// notify tells the service manager.
func (n *Node) notify(states ...string) {
	if err := systemd.Notify(states...); err != nil {
		n.log.Warn("the service manager could not be told", "err", err)
	}
}

// aliveTimeout is how long the parts of a node that must never stand still may take to answer the
// watchdog.
const aliveTimeout = 5 * time.Second

// alive reports whether the groups' loops still turn.
func (n *Node) alive() error {
	done := make(chan struct{})
	go func() {
		defer close(done)
		n.cluster.Status()
		for _, g := range n.allGroups() {
			g.Raft().Status()
		}
	}()
	select {
	case <-done:
		return nil
	case <-time.After(aliveTimeout):
		return fmt.Errorf("the node's raft groups did not answer for %v", aliveTimeout)
	}
}

// allGroups returns this node's parts in volumes.
func (n *Node) allGroups() []group {
	n.mu.Lock()
	defer n.mu.Unlock()
	all := make([]group, 0, len(n.groups))
	for _, g := range n.groups {
		all = append(all, g)
	}
	return all
}

// servers returns the copies of volumes on this node, wherever their files are.
func (n *Node) servers() []*volumeserver.Server {
	return append(n.ownServers(), n.groupVolumes.Servers()...)
}

// ownServers returns the copies of volumes in this node's data folder.
func (n *Node) ownServers() []*volumeserver.Server {
	var all []*volumeserver.Server
	for _, g := range n.allGroups() {
		if s, ok := g.(*volumeserver.Server); ok {
			all = append(all, s)
		}
	}
	return all
}

// handOver transfers the leadership of every group that this node leads.
func (n *Node) handOver() {
	ctx, cancel := context.WithTimeout(context.Background(), handOverTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, g := range n.allGroups() {
		wg.Go(func() { g.HandOver(ctx) })
	}
	wg.Go(func() { n.cluster.HandOver(ctx) })
	wg.Wait()
}

func (n *Node) close() error {
	var errs []error
	n.mu.Lock()
	groups := n.groups
	n.groups = nil // reconcile starts nothing from here on
	n.mu.Unlock()
	// All addresses first, as the rest waits for the disk.
	var leaving sync.WaitGroup
	for _, g := range groups {
		if s, ok := g.(*volumeserver.Server); ok {
			leaving.Go(s.Leave)
		}
	}
	leaving.Wait()
	closed := make(chan error, 1)
	go func() { closed <- n.closeGroups(groups) }()
	select {
	case err := <-closed:
		errs = append(errs, err)
	case <-time.After(closeTimeout):
		// The goroutine ends with the process, which is about to.
		n.hung = true
		errs = append(errs, fmt.Errorf("the disk of %s did not take the last data within %v: they are left as by a power cut, which loses nothing that was acknowledged. Look at the disk", n.local.Data, closeTimeout))
	}
	if n.transport != nil {
		if err := n.transport.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	if n.mux != nil {
		// It has closed already if it served until now.
		if err := n.mux.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	if n.peers != nil {
		n.peers.Close()
	}
	return errors.Join(errs...)
}

// closeTimeout is how long a node that stops waits for its disk. What was acknowledged is on the
// disks of others, too.
const closeTimeout = 30 * time.Second

// closeGroups ends this node's parts in volumes and in the cluster's group.
func (n *Node) closeGroups(groups map[uint32]group) error {
	var errs []error
	for _, g := range groups {
		// A replica that failed a moment ago is no failure of the node.
		if err := g.Close(); g.Raft().Failure() == nil || n.endsNode(err) {
			errs = append(errs, err)
		}
	}
	if n.cluster != nil {
		errs = append(errs, n.cluster.Close())
		n.groupVolumes.Wait()
	}
	return errors.Join(errs...)
}

// wait waits for the node's goroutines, unless they wait for a disk that hangs.
func (n *Node) wait() {
	if !n.hung {
		n.work.Wait()
		if n.nodePorts != nil {
			n.nodePorts.Wait()
		}
	}
}

// server returns this node's copy of a volume, or nil.
func (n *Node) server(id uint32) *volumeserver.Server {
	if s, _ := n.groupVolumes.Server(id); s != nil {
		return s
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	s, _ := n.groups[id].(*volumeserver.Server)
	return s
}

// listensAt reports whether a volume of this node has a port, or is to have it and tells about that
// itself.
func (n *Node) listensAt(at netip.AddrPort) bool {
	return slices.ContainsFunc(n.servers(), func(s *volumeserver.Server) bool { return s.ListensAt(at) })
}
