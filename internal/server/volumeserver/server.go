package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/buffers"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/mount"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/nfs/rquota"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/heal"
	"holdfast/internal/server/monitor"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
)

// tickInterval is how often a node checks its free space, and how often a leader checks for expired
// client leases.
const tickInterval = time.Second

// Server is this node's replica of one volume. It connects the parts that the package comment
// lists, and starts and stops them.
type Server struct {
	*instance
	files      ReplicaFiles
	openedTerm uint64 // the log's term when it was opened
	group      *transport.Group

	access    *access
	kerberos  *kerberos
	tls       *transportSecurity
	conns     *connections
	requests  *requests
	listeners *listeners
	clients   *clientState

	publication publication

	damage    *damage
	checker   *checker
	peerSpace *peerSpace
	intake    *intake

	monitor    *monitor.Monitor
	reporter   *reporter
	mover      *mover
	reconciler *reconciler
	leadership *leadership

	// These fields track conditions over time for the status.
	unserved clock.Condition
	recency  recency

	stop     context.CancelFunc
	left     bool  // guarded by leadership.mu
	leaveErr error // the error from Leave
}

// headroomRules is how many export rules fit in the headroom of a request's buffer, where the
// client's access rights are stored. Most requests refer to one export and some to two. A request
// that refers to more is copied once.
const headroomRules = 2

// Open opens a volume's state on this node. Nothing is served until Start is called.
func Open(ctx context.Context, v *cluster.Volume, c *Config) (_ *Server, err error) {
	in := &instance{
		platform: c.Platform, host: c.Host, node: c.Node, disk: c.Disk, number: v.ID, name: v.Spec.Name, dir: c.Dir, log: c.Log.With("volume", v.Spec.Name),
		users: wait.NewUsers(), features: new(featureSet), volumeMetrics: c.Metrics.Volume(v.Spec.Name),
	}
	s := &Server{instance: in}
	in.problems = report.NewProblems(in.log)
	in.worker = newWorker(in)
	in.spec.Store(&v.Spec)
	ctx = quarantine.ForVolume(ctx, in.name)
	in.ctx, s.stop = context.WithCancel(wait.WithPanicHandler(ctx, in.panicked))
	in.work.ctx = in.ctx
	s.connect(c)
	in.meter = c.Meters.Open(v.ID, in.name, s.requests.namer)
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	defer catchOpening(&err, s.log)
	if err := s.access.setExports(&v.Spec); err != nil {
		return nil, err
	}
	s.kerberos.configure(v)
	s.tls.configure(v)
	s.requests.limiter.Configure(&v.Spec)
	exports, groups := s.access.exports, s.access.groups
	delegates := func(export uint32) bool {
		return s.spec.Load().Delegates(s.access.unwritable(export)) && !s.access.auditsOpens(export)
	}
	nfs, programs := NewPrograms(nfs4.Config{Delegates: delegates, Unwritable: s.access.unwritable, Admits: s.access.admits}, exports.ClientList)
	s.nfs4, s.leadership.lockers = nfs, newLockers(in, programs)
	if err := s.openFiles(v, c, programs); err != nil {
		return nil, err
	}
	if err := s.openReplica(v, c); err != nil {
		return nil, err
	}
	s.listeners.prepare(&v.Spec)
	s.gate = gateway.New(gateway.Config{
		Volume: s.volume, Raft: raft{in}, NFS4: s.nfs4, Programs: programs, Clock: c.Platform, Node: c.Node.Number,
		Rules: exports.RulesFrom, UnresolvedRules: exports.UnresolvedRules, Unresolvable: exports.Unresolvable,
		Groups: groups.Groups, LookUpOwner: groups.Owner, Budget: s.space.budget, OnRefusal: s.access.refusals.log(s.log, exports),
		OnAudit: s.features.unloggedRecords,
	})
	s.serving = serving.New(s.gate, s.leadership, runtime.GOMAXPROCS(0))
	s.openFeatures(c.Features)
	return s, nil
}

// connect creates the parts of a server, and gives each part the others that it uses.
func (s *Server) connect(c *Config) {
	in, stateMu := s.instance, new(wait.Mutex)
	s.monitor = monitor.New(monitorAdapter{s}, monitor.Config{
		Clock:  c.Platform,
		Volume: s.number, Node: c.Node.Number, Name: c.Node.Name, Log: s.log, Disk: c.Disk, Host: c.Network, Neighbors: c.Neighbors, PeerAddresses: c.Host.PeerAddresses,
	})
	s.damage = newDamage(in, c.Dir)
	s.reporter = &reporter{
		instance: in, monitor: s.monitor, damage: s.damage, transport: c.Transport,
		digests: new(digests), spaceWait: new(spaceWait),
	}
	s.space = newSpace(in, &s.files, s.reporter)
	s.peerSpace = &peerSpace{instance: in, kick: s.kick}
	s.intake = &intake{
		instance: in, reporter: s.reporter, spaceWait: s.reporter.spaceWait,
		waiter: capacity.NewWaiter(s.ctx, c.Disk, s.failureHandler(c.Fail)),
	}

	s.access = newAccess(in, c.Dir)
	s.kerberos = &kerberos{instance: in, access: s.access, keyring: c.Keyring}
	s.tls = &transportSecurity{instance: in, access: s.access, keyring: c.Keyring}
	s.conns = &connections{instance: in, network: c.Network, tls: s.tls}
	s.requests = &requests{
		instance: in, access: s.access, kerberos: s.kerberos, conns: s.conns, metrics: c.Metrics, namer: newNamer(in, &c.Caches.searches),
		phases: new(wait.Changes), aside: tasks{ctx: s.ctx}, limiter: newLimiter(c.InflightBytes, in.volumeMetrics),
	}
	s.conns.server = rpc.NewServer(rpc.ServerConfig{
		Conn:     rpc.ConnConfig{Headroom: volume.HeadroomBytes(headroomRules), Alloc: buffers.Get, Handler: s.requests, TLS: s.tls.config, Log: s.log},
		MaxConns: c.MaxConns, MaxInflightBytes: c.InflightBytes,
		Authorized: func(a netip.Addr) bool { return len(s.access.exports.Rules(a)) > 0 || s.monitor.ClientNode(a.Unmap()) },
		Prepare:    s.access.prepare, Opened: s.conns.opened, Closed: s.conns.closed, Log: s.log,
	})
	s.tls.server = s.conns.server
	s.listeners = &listeners{
		instance: in, server: s.conns.server, network: c.Network, monitor: s.monitor, stateMu: stateMu, ports: make(map[netip.AddrPort]*listener),
	}
	s.clients = &clientState{instance: in, conns: s.conns}

	s.mover = &mover{instance: in, clients: s.clients, reporter: s.reporter, monitor: s.monitor, damage: s.damage, stalls: &s.requests.stalls}
	s.mover.placer = newPlacer(s.mover, s.log, s.monitor.Wake)
	s.requests.escape = s.mover.escape
	s.checker = &checker{
		instance: in, damage: s.damage, reporter: s.reporter, digests: s.reporter.digests, escape: s.mover.escape,
	}
	s.reconciler = &reconciler{
		instance: in, exports: s.access.exports, peerSpace: s.peerSpace, checker: s.checker,
		transport: c.Transport, kick: s.kick, changed: make(chan struct{}, 1),
	}
	s.leadership = &leadership{
		instance: in, listeners: s.listeners, conns: s.conns, reconciler: s.reconciler, phases: s.requests.phases, mu: stateMu,
		monitor: s.monitor, published: s.published,
	}
	s.inheritance = &inheritance{instance: in, available: s.leadership.fullyAvailable, wake: make(chan struct{}, 1)}
}

// openFiles opens the replica's files, and lets the owner initialize them.
func (s *Server) openFiles(v *cluster.Volume, c *Config, programs []volume.Program) error {
	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return fmt.Errorf("create its directory: %w", err)
	}
	if err := DiscardPartial(c.Dir, c.Host.Trash, c.Log); err != nil {
		return err
	}
	if err := s.damage.open(c.Dir, c.PreviousErr); err != nil {
		return err
	}
	err := s.files.open(c.Dir, fileOptions{
		store: diskstore.Options{
			Cache: c.Caches.blocks, MemTableBytes: c.Caches.recent, OnDamage: func(err error) { s.damage.record(err, false) },
			OnFull: s.intake.hostRefused, KeptFree: s.disk.Kept, Caches: s.caches,
		},
		wrap:   c.Wrap,
		log:    wal.Options{SegmentBytes: c.SegmentBytes, Memory: c.Caches.log, Bulk: volume.BulkIn, CacheBulk: s.caches},
		volume: volume.Config{ID: v.Handle, Name: s.name, Programs: programs, Inodes: c.Caches.inodes, Places: c.Caches.places, OnDamage: s.damage.record, OnIO: s.countData, OnAudit: s.features.appliedRecords},
	})
	if err != nil {
		return err
	}
	s.wal, s.volume, s.openedTerm = s.files.Log, s.files.Volume, s.files.Log.HardState().Term
	if err := c.Begin(&s.files); err != nil {
		return err
	}
	s.healer = heal.New(heal.Config{
		Volume: s.volume, Blocks: s.volume.Blocks, Owner: &healOwner{s.instance, s.reporter, s.intake, s.wal.LastIndex()}, FS: vfs.OS(), File: filepath.Join(c.Dir, healFile), Log: s.log,
	})
	return nil
}

// NewPrograms creates the RPC programs that a volume serves. clients returns an export's client
// list.
func NewPrograms(cfg nfs4.Config, clients func(export string) []string) (*nfs4.Program, []volume.Program) {
	v3 := nfs3.New()
	cfg.Replies = v3
	v4 := nfs4.New(cfg)
	return v4, []volume.Program{
		v4, v3, v3.ACL(), mount.New(clients), nlm.New(v3, v4.LockManager()), nlm.NewMonitor(v4.LockManager()),
		rquota.Program{Version: rquota.Version}, rquota.Program{Version: rquota.ExtendedVersion},
	}
}

// Raft returns this node's member of the volume's group.
func (s *Server) Raft() Member { return s.replica }

// Name returns the volume's name.
func (s *Server) Name() string { return s.name }

// Number returns the volume's ID in the cluster.
func (s *Server) Number() uint32 { return s.number }

// Volume returns this replica's state.
func (s *Server) Volume() *volume.Volume { return s.volume }

// Disk returns the disk that holds this replica.
func (s *Server) Disk() *capacity.Disk { return s.disk }

// FloatingMounts returns the volume's addresses that follow the leader.
func (s *Server) FloatingMounts() []config.Mount { return s.spec.Load().FloatingMounts() }

// Start starts the server.
func (s *Server) Start() {
	s.requests.initMetrics()
	s.leadership.reopened = s.openedTerm > 0
	s.work.Go(func() { s.access.exports.Run(s.ctx) })
	s.work.Go(func() { s.access.groups.Run(s.ctx) })
	s.work.Go(s.tick)
	for _, f := range s.features.all {
		s.work.Go(func() { f.Run(s.ctx) })
	}
	s.work.Go(func() { s.damage.watch(s.reporter.fitnessChanged, s.mover.placer.wake) })
	if s.damage.marked() {
		wait.Notify(s.damage.found)
	}
	s.listeners.start()
	s.intake.waiter.Begin()
	s.replica.Start()
	s.space.check()
	s.work.Go(s.space.watch)
	s.work.Go(s.space.collect)
	s.work.Go(func() { s.healer.Run(s.ctx) })
	s.work.Go(func() { s.monitor.Run(s.ctx) })
	s.work.Go(func() { s.mover.placer.run(s.ctx) })
}

// Configure applies a configuration change.
func (s *Server) Configure(v *cluster.Volume) {
	s.kerberos.configure(v)
	s.tls.configure(v)
	old := s.spec.Load()
	if sameSpec(old, &v.Spec) {
		s.kick() // members may have changed
		return
	}
	s.log.Info("the volume's configuration has changed")
	// The cluster has validated the exports. If this node rejects them nonetheless, the previous
	// exports stay in effect.
	s.problems.Note(api.FaultNotInEffect, "the list of exports", s.access.setExports(&v.Spec))
	spec := v.Spec
	s.spec.Store(&spec)
	s.requests.limiter.Configure(&spec)
	s.setDurability(&spec)
	s.space.account.Wake()
	for _, f := range s.features.all {
		f.Configure()
	}
	s.leadership.mu.Lock()
	defer s.leadership.mu.Unlock()
	if s.ctx.Err() != nil {
		return // Leave has closed the listeners, or is about to
	}
	s.listeners.change(old, &spec, s.leadership.leadCtx)
	s.kick()
}

// sameSpec reports whether two configurations are the same.
func sameSpec(a, b *config.VolumeSpec) bool {
	if reflect.DeepEqual(a, b) {
		return true
	}
	return len(a.Exports) == len(b.Exports) && len(config.Diff(&config.Spec{Volumes: []config.VolumeSpec{*a}}, &config.Spec{Volumes: []config.VolumeSpec{*b}})) == 0
}

// kick wakes the leader's loops.
func (s *Server) kick() {
	s.changes.Signal()
	s.mover.placer.wake()
	wait.Notify(s.reconciler.changed)
}

// Leave stops serving. When it returns, the address is released, the listeners are closed and no
// client is connected. It never waits for the disk, directly or indirectly, because other nodes
// cannot take over until this node has released these resources. Close also calls Leave.
func (s *Server) Leave() {
	s.stop()
	s.leadership.mu.Lock()
	defer s.leadership.mu.Unlock()
	if s.left {
		return
	}
	s.left = true
	if s.serving != nil {
		s.serving.Stop()
	}
	s.leaveErr = s.listeners.close()
}

// Close stops the server. It is also called for a partially opened server.
func (s *Server) Close() error {
	s.requests.metrics.Forget(s.volumeMetrics)
	s.Leave()
	s.meter.Close()
	s.users.End(api.Errorf(http.StatusServiceUnavailable, "node %s is releasing volume %s: try again", s.node.Name, s.name))
	var failed error
	if s.replica.Replica != nil {
		failed = s.replica.Close()
	}
	s.listeners.accepting.Wait()
	s.work.Wait()
	s.requests.aside.Wait()
	for _, f := range s.features.all {
		f.Close()
	}
	if s.group != nil {
		s.group.Leave()
	}
	// Do not checkpoint after a failure, because a repeated sync may succeed although the data is
	// lost, or without a replica, because recovery may be half done.
	return errors.Join(s.leaveErr, failed, s.files.close(s.replica.Replica != nil && failed == nil))
}

// event handles this replica's Raft events.
func (s *Server) event(e core.Event) {
	s.leadership.handleEvent(e)
	s.changes.Signal()
	s.mover.placer.wake()
	s.host.Changed()
}

// tick does the periodic work.
func (s *Server) tick() {
	t := time.NewTimer(wait.UntilBeat(tickInterval))
	defer t.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-t.C:
			t.Reset(wait.UntilBeat(tickInterval))
			s.gate.Tick()
			s.requests.limiter.Sweep()
			for _, f := range s.features.all {
				f.Tick()
			}
			s.healer.Tick()
			s.intake.recheck()
			s.clients.reportLosses()
			s.space.freePacks()
			if s.replica.Serving() {
				s.space.publish()
			}
		}
	}
}
