package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"

	"holdfast/internal/admin/report"
	"holdfast/internal/base/buffers"
	"holdfast/internal/base/inbound"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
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
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/heal"
	"holdfast/internal/server/monitor"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
)

// headroomRules is how many export rules fit in the headroom of a request's buffer, where the
// client's access rights are stored. Most requests refer to one export and some to two. A request
// that refers to more is copied once.
const headroomRules = 2

// Open opens a volume's state on this node. Nothing is served until Start is called.
func Open(ctx context.Context, vol *cluster.Volume, cfg *Config) (_ *Server, err error) {
	server := newServer(ctx, vol, cfg)
	defer func() {
		if err != nil {
			err = errors.Join(err, server.Close())
		}
	}()
	defer catchOpening(&err, server.log)

	if err := server.access.setExports(&vol.Spec, server.host.State().Version); err != nil {
		return nil, err
	}

	var programs []volume.Program
	nfs4Config := nfs4.Config{
		Delegates:        server.access.delegates,
		DelegatesOld:     server.access.delegatesOld,
		CouldDelegateOld: server.access.couldDelegateOld,
		Unwritable:       server.access.unwritable,
		Rule:             server.access.rule,

		HoldsRenewals: true,
		Backlogged:    func() bool { return server.requests.stalls.backlogged() },
	}
	server.nfs4, programs = NewPrograms(nfs4Config, server.access.exports.ClientList)
	if err := server.openFiles(vol, cfg, programs); err != nil {
		return nil, err
	}

	server.connect(cfg, programs)
	server.kerberos.configure(server.inForce.Load())
	server.tls.configure(server.inForce.Load())
	server.requests.limiter.Configure(&vol.Spec)

	// Other nodes can reach the parts from here on.
	if err := server.openReplica(vol, cfg); err != nil {
		return nil, err
	}
	server.leadership.serialize(func() { server.listeners.prepare(&vol.Spec) })
	server.openFeatures(cfg.Features)
	return server, nil
}

// newServer returns a server with only the parts that opening its files needs. The server's context
// is derived from ctx, and turns a panic in its goroutines into a failure of the replica.
func newServer(ctx context.Context, vol *cluster.Volume, cfg *Config) *Server {
	name := vol.Spec.Name
	log := cfg.Log.With("volume", name)
	member := new(Member) // openReplica fills it in

	ctx = quarantine.ForVolume(ctx, name)
	ctx, stop := context.WithCancel(wait.WithPanicHandler(ctx, member.panicked))

	env := environment{
		node:     cfg.Node,
		number:   vol.ID,
		name:     name,
		dir:      cfg.Dir,
		inForce:  new(atomic.Pointer[cluster.Settings]),
		spec:     new(atomic.Pointer[config.VolumeSpec]),
		host:     cfg.Host,
		log:      log,
		problems: report.NewProblems(log),
		ctx:      ctx,
		work:     &tasks{ctx: ctx},
	}
	env.memoryGroup = memory.From(ctx).OpenGroup()
	env.inForce.Store(cluster.SettingsOf(cfg.Host.State(), vol))
	env.spec.Store(&vol.Spec)

	server := &Server{
		environment:   env,
		platform:      cfg.Platform,
		stop:          stop,
		users:         wait.NewUsers(),
		disk:          cfg.Disk,
		fast:          cfg.Fast,
		replica:       member,
		access:        newAccess(env, cfg.Platform),
		damage:        newDamage(env),
		metrics:       cfg.Metrics,
		volumeMetrics: cfg.Metrics.RegisterVolume(name),
	}
	fail := server.failureHandler(cfg)
	server.fullDisk = &fullDisk{
		data:     capacity.NewWaiter(ctx, cfg.Disk, fail),
		metadata: capacity.NewWaiter(ctx, cfg.parts().Metadata(), fail),
	}
	return server
}

// NewPrograms creates the RPC programs that a volume serves. clients returns an export's client
// list.
func NewPrograms(cfg nfs4.Config, clients func(export string) []string) (*nfs4.Program, []volume.Program) {
	v3 := nfs3.New()
	cfg.Replies = v3
	v4 := nfs4.New(cfg)

	return v4, []volume.Program{
		v4,
		v3,
		v3.ACL(),
		mount.New(clients),
		nlm.New(v3, v4.LockManager()),
		nlm.NewMonitor(v4.LockManager()),
		rquota.Program{Version: rquota.Version},
		rquota.Program{Version: rquota.ExtendedVersion},
	}
}

// openFiles opens the replica's files, and lets the owner initialize them.
func (s *Server) openFiles(vol *cluster.Volume, cfg *Config, programs []volume.Program) error {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("create its directory: %w", err)
	}
	if err := DiscardPartial(cfg.Dir, cfg.Host.Trash, cfg.Log); err != nil {
		return err
	}
	if err := s.damage.open(cfg.Dir, cfg.PreviousErr); err != nil {
		return err
	}

	s.fullDisk.metadata.PrepareOpen()
	plan := memory.From(s.ctx)
	err := s.files.open(cfg.Dir, fileOptions{
		store: diskstore.Options{
			Cache:         cfg.Caches.metadata,
			MemTableBytes: cfg.Caches.memTableBytes(plan, cfg.Volumes),
			DirtyBytes:    plan.Scale(diskstore.DefaultDirtyBytes),
			OpenFiles:     openObjects(plan, inbound.DescriptorsForConns(), cfg.Volumes),
			OnDamage:      func(err error) { s.damage.record(err, false /* stops */) },
			OnFull:        s.fullDisk.onFull(s.fullDisk.data),
			KeptFree:      s.disk.MinFree,
			ExpectsReads:  s.cachesWrites,

			OnMetadataFull:   s.fullDisk.onFull(s.fullDisk.metadata),
			MetadataKeptFree: cfg.parts().Metadata().MinFree,
		},
		wrap: cfg.Wrap,
		log: wal.Options{
			SegmentBytes: cfg.SegmentBytes,
			Memory:       cfg.Caches.log,
			Bulk:         volume.BulkIn,
			CacheBulk:    s.cachesBulk,
		},
		volume: volume.Config{
			ID:             vol.Handle,
			Name:           s.name,
			Programs:       programs,
			Inodes:         cfg.Caches.inodes,
			Places:         cfg.Caches.places,
			OnDamage:       s.damage.record,
			Disk:           &s.disk.Pace,
			MetadataDisk:   s.metadataPace(),
			ReadAheadBytes: plan.PerVolume(store.DefaultWindowBytes, cfg.Volumes),
			OnIO:           s.countData,
			OnAudit:        s.features.appliedRecords,
			OnDenial:       s.access.noteDenial,
		},
	})
	if err != nil {
		return err
	}

	s.wal = s.files.Log
	s.volume = s.files.Volume
	s.openedTerm = s.wal.HardState().Term
	return cfg.Begin(&s.files)
}

// connect creates the parts that work on the open files, and gives each the others that it uses.
// A part copies its fields from the server, so it must be created after those that it names.
func (s *Server) connect(cfg *Config, programs []volume.Program) {
	// These parts are used by parts that they use themselves. They get their addresses now, and
	// their fields when their turn comes.
	s.space = new(space)
	s.reporter = new(reporter)
	s.intake = new(intake)
	s.conns = new(connections)
	s.requests = new(requests)
	s.mover = new(mover)
	s.leadership = new(leadership)

	s.dataWriter = s.newDataWriter(cfg)
	s.connectGateway(cfg, programs)
	s.settings = &settings{
		environment:    s.environment,
		volume:         s.volume,
		replica:        s.replica,
		gate:           s.gate,
		changes:        &s.changes,
		maxBytes:       maxSettingsBytes(cfg.SegmentBytes),
		use:            s.useSettings,
		kick:           s.kick,
		carriedChanged: make(chan struct{}, 1),
		cached:         s.inForce.Load(),
	}
	s.connectStorage(cfg)
	s.connectNetwork(cfg)
	s.connectRequests(cfg)
	s.connectLeadership(cfg, programs)
	s.isAssembled = true
}

// connectGateway creates the gateway and the monitor, on which most other parts depend.
func (s *Server) connectGateway(cfg *Config, programs []volume.Program) {
	exports := s.access.exports
	s.gate = gateway.New(gateway.Config{
		Volume:          s.volume,
		Raft:            &gatewayRaft{ctx: s.ctx, replica: s.replica},
		NFS4:            s.nfs4,
		Programs:        programs,
		Clock:           cfg.Platform,
		Node:            cfg.Node.Number,
		Rules:           exports.RulesFrom,
		UnresolvedRules: exports.UnresolvedRules,
		Unresolvable:    exports.Unresolvable,
		Groups:          s.access.groups.Groups,
		LookUpOwner:     s.access.groups.Owner,
		Budget:          s.space.budget,
		OnRefusal:       s.access.noteRefusal,
		OnDenial:        s.access.noteDenial,
		OnAudit:         s.features.unloggedRecords,
		RefusedOften:    s.features.refusedOften,
	})
	s.serving = serving.New(s.gate, s.leadership, runtime.GOMAXPROCS(0))

	s.monitor = monitor.New(monitorAdapter{server: s}, monitor.Config{
		Clock:         cfg.Platform,
		Volume:        s.number,
		Node:          cfg.Node.Number,
		Name:          cfg.Node.Name,
		Log:           s.log,
		Disk:          cfg.Disk,
		Fast:          cfg.Fast,
		Host:          cfg.Network,
		Neighbors:     cfg.Neighbors,
		PeerAddresses: cfg.Host.PeerAddresses,
	})
}

// connectStorage creates the parts that keep the replica intact and within its disk.
func (s *Server) connectStorage(cfg *Config) {
	owner := &healOwner{
		environment:     s.environment,
		volume:          s.volume,
		wal:             s.wal,
		replica:         s.replica,
		gate:            s.gate,
		reporter:        s.reporter,
		intake:          s.intake,
		isServing:       s.IsServing,
		store:           s.files.disk,
		lastIndexAtOpen: s.wal.LastIndex(),
	}
	s.healer = heal.New(heal.Config{
		Volume: s.volume,
		Blocks: s.volume.Blocks,
		Owner:  owner,
		FS:     vfs.OS(),
		File:   filepath.Join(cfg.Dir, healFile),
		Log:    s.log,

		ScrubInterval: cfg.ScrubInterval,
		MayAskInBulk:  owner.mayAskInBulk,
		PaceWrite:     owner.paceWrite,
	})

	*s.reporter = reporter{
		environment: s.environment,
		disk:        s.disk,
		replica:     s.replica,
		healer:      s.healer,
		space:       s.space,
		monitor:     s.monitor,
		damage:      s.damage,
		transport:   cfg.Transport,
		digests:     new(digests),
		spaceWait:   new(spaceWait),
		cpuShare:    cfg.CPUShare,
	}

	*s.space = space{
		environment: s.environment,
		parts:       cfg.parts(),
		volume:      s.volume,
		wal:         s.wal,
		replica:     s.replica,
		gate:        s.gate,
		files:       &s.files,
		dataWriter:  s.dataWriter,
		reporter:    s.reporter,
	}
	s.space.openAccount()

	s.peerSpace = &peerSpace{
		environment:   s.environment,
		metadataBytes: s.files.disk.MetadataBytes,
		ownSpace:      s.space.own.Load,
		volume:        s.volume,
		wal:           s.wal,
		replica:       s.replica,
		kick:          s.kick,
	}

	*s.intake = intake{
		environment:    s.environment,
		carriedChanged: s.settings.carriedChanged,
		disk:           s.disk,
		replica:        s.replica,
		healer:         s.healer,
		space:          s.space,
		volumeMetrics:  s.volumeMetrics,
		reporter:       s.reporter,
		fullDisk:       s.fullDisk,
		applied:        &s.changes,
		spaceWait:      s.reporter.spaceWait,
	}

	s.checker = &checker{
		environment:  s.environment,
		volume:       s.volume,
		replica:      s.replica,
		gate:         s.gate,
		healer:       s.healer,
		damage:       s.damage,
		reporter:     s.reporter,
		digests:      s.reporter.digests,
		escapeDamage: s.mover.escapeDamage,
	}
}

// connectNetwork creates the parts that accept and track the connections of clients.
func (s *Server) connectNetwork(cfg *Config) {
	s.tls = &transportSecurity{environment: s.environment, access: s.access, keyring: cfg.Keyring}
	plan := memory.From(s.ctx)
	server := rpc.NewServer(rpc.ServerConfig{
		Conn: rpc.ConnConfig{
			Headroom: volume.HeadroomBytes(headroomRules),
			Alloc:    buffers.Get,
			Handler:  s.requests,
			TLS:      s.tls.config,
			Log:      s.log,
		},
		MaxConns:         cfg.MaxConns,
		MaxInflightBytes: cfg.InflightBytes,
		MaxOutputBytes:   plan.Output(rpc.DefaultMaxOutputBytes),
		Memory:           plan,
		Group:            s.memoryGroup,
		Authorized: func(client netip.Addr) bool {
			// The other members probe this node as clients would, even if no export admits them.
			return len(s.access.exports.Rules(client)) > 0 || s.monitor.IsMemberAddr(client.Unmap())
		},
		Prepare: s.access.awaitNames,
		Opened:  s.conns.opened,
		Closed:  s.conns.closed,
		Log:     s.log,
	})
	s.tls.server = server

	*s.conns = connections{
		environment: s.environment,
		arrivals:    newArrivals(),
		workers:     &s.requests.workers,
		volume:      s.volume,
		gate:        s.gate,
		serving:     s.serving,
		server:      server,
		network:     cfg.Network,
		tls:         s.tls,
	}

	s.listeners = &listeners{
		environment:     s.environment,
		replica:         s.replica,
		isServing:       s.IsServing,
		target:          s.target,
		clientsToTickle: s.clientsToTickle,
		server:          server,
		network:         cfg.Network,
		monitor:         s.monitor,
		serialize:       s.leadership.serialize,
		ports:           make(map[netip.AddrPort]*listener),
	}
}

// connectRequests creates the parts that answer clients and manage their state.
func (s *Server) connectRequests(cfg *Config) {
	s.namer = newNamer(s.environment, s.volume, s.replica, s.users, &cfg.Caches.searches)
	s.meter = cfg.Meters.Open(s.number, s.name, s.namer)
	s.kerberos = &kerberos{environment: s.environment, gate: s.gate, access: s.access, keyring: cfg.Keyring}

	s.inheritance = &inheritance{
		environment: s.environment,
		volume:      s.volume,
		gate:        s.gate,
		isServing:   s.IsServing,
		available:   s.leadership.fullyAvailable,
		wake:        make(chan struct{}, 1),
	}

	*s.requests = requests{
		environment:   s.environment,
		platform:      s.platform,
		replica:       s.replica,
		gate:          s.gate,
		serving:       s.serving,
		isServing:     s.IsServing,
		healer:        s.healer,
		space:         s.space,
		inheritance:   s.inheritance,
		features:      &s.features,
		meter:         s.meter,
		volumeMetrics: s.volumeMetrics,
		access:        s.access,
		kerberos:      s.kerberos,
		conns:         s.conns,
		metrics:       s.metrics,
		namer:         s.namer,
		hasFastPart:   s.files.hasFastPart(),
		turnstile:     pace.TurnstileFrom(s.ctx),
		limiter:       newLimiter(&s.environment, cfg.InflightBytes, s.volumeMetrics),
		escapeDamage:  s.mover.escapeDamage,
		phases:        new(wait.Changes),
		aside:         tasks{ctx: s.ctx},
		workers:       workerPool{tasks: &s.requests.aside},
	}

	s.clients = &clientState{
		environment: s.environment,
		volume:      s.volume,
		nfs4:        s.nfs4,
		gate:        s.gate,
		changes:     &s.changes,
		namer:       s.namer,
		conns:       s.conns,
	}
}

// connectLeadership creates the parts that do a leader's duties.
func (s *Server) connectLeadership(cfg *Config, programs []volume.Program) {
	s.worker = newWorker(s.volume, s.gate)

	*s.mover = mover{
		environment: s.environment,
		replica:     s.replica,
		isServing:   s.IsServing,
		placer:      newPlacer(s.mover, s.log, s.monitor.Wake),
		clients:     s.clients,
		reporter:    s.reporter,
		monitor:     s.monitor,
		damage:      s.damage,
		stalls:      &s.requests.stalls,
	}

	s.reconciler = &reconciler{
		environment: s.environment,
		volume:      s.volume,
		nfs4:        s.nfs4,
		replica:     s.replica,
		gate:        s.gate,
		healer:      s.healer,
		changes:     &s.changes,
		features:    &s.features,
		settings:    s.settings,
		exports:     s.access.exports,
		peerSpace:   s.peerSpace,
		checker:     s.checker,
		transport:   cfg.Transport,
		kick:        s.kick,
		changed:     make(chan struct{}, 1),
	}

	*s.leadership = leadership{
		environment:      s.environment,
		platform:         s.platform,
		volume:           s.volume,
		wal:              s.wal,
		replica:          s.replica,
		gate:             s.gate,
		serving:          s.serving,
		leader:           &s.leader,
		space:            s.space,
		worker:           s.worker,
		inheritance:      s.inheritance,
		features:         &s.features,
		meter:            s.meter,
		volumeMetrics:    s.volumeMetrics,
		listeners:        s.listeners,
		conns:            s.conns,
		lockers:          newLockers(s.environment, s.volume, s.replica, s.gate, programs),
		watchDenials:     s.watchDenials,
		notices:          cfg.Notices,
		reconciler:       s.reconciler,
		phases:           s.requests.phases,
		addressPublished: s.addressPublished,
		reopened:         s.openedTerm > 0,
	}
}
