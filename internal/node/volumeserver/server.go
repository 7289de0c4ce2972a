package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/buffers"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/network/forward"
	"holdfast/internal/nfs/export"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/idmap"
	"holdfast/internal/nfs/mount"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/monitor"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
)

// tickInterval is how often a node checks its free space, and how often a leader checks for expired
// client leases.
const tickInterval = time.Second

// Server is this node's replica of one volume.
type Server struct {
	host          Host
	node          Node
	disk          *capacity.Disk
	number        uint32
	name          string
	log           *slog.Logger
	clock         clock.System
	store         store.Store
	wal           *wal.Log
	opened        uint64 // the log's term when it was opened
	volume        *volume.Volume
	nfs4          *nfs4.Program
	lockers       lockers
	transport     *transport.Transport
	network       *address.Host
	group         *transport.Group
	replica       Member
	gate          *gateway.Gateway
	server        *rpc.Server
	exports       *export.Table
	groups        *idmap.Table
	listeners     *listeners
	monitor       *monitor.Monitor
	serving       *serving.Server
	metrics       *metrics.Clients
	volumeMetrics *metrics.Volume
	phases        *wait.Changes // signaled when the serving phase changes
	watch         serving.Watch
	stall         atomic.Pointer[serving.Stall] // set while clients are waiting for answers from this node
	kept          atomic.Int64                  // serving.Stall.Kept, in ns
	full          atomic.Bool                   // a replica is below its reserve
	digests       digests
	damage        *damage
	leader        forward.Leader
	// changing is the most recently started membership change. Only reconcile uses it.
	changing      *memberChange
	barrier       writeBarrier           // blocks mutating requests while replicas are compared
	checking      atomic.Pointer[string] // progress of a comparison of the replicas
	placer        *placer
	progress      progress
	fullNodes     fullNodes   // on the leader, the members that are out of space
	outgrown      atomic.Bool // the replica did not fit, and the server is about to be reopened
	spaceWait     spaceWait
	waiter        *capacity.Waiter
	margin        *capacity.Margin
	installing    atomic.Bool // a copy is being received
	clientList    clientList
	activity      heard
	mountRefusals mountRefusals
	problems      *report.Problems
	unexported    atomic.Pointer[[]api.Fault] // the exports that the leader has left out
	dir           string
	// These fields track the duration of conditions for the status.
	unserved clock.Condition
	recency  recency

	// spec is the volume's configuration. It is replaced as a whole.
	spec atomic.Pointer[config.VolumeSpec]
	// changed is signaled when the configuration that the leader must publish may have changed.
	changed chan struct{}

	ctx  context.Context // canceled when the server stops
	stop context.CancelFunc

	leaving sync.Once
	left    error // the error from Leave

	work     tasks // the server's goroutines
	requests tasks // goroutines of read-only requests
	reads    *readSlots
	users    *wait.Users // administrative reads of the volume

	// stateMu serializes the handling of Raft events and configuration changes. It guards the
	// fields below.
	stateMu    sync.Mutex
	leaderless time.Time       // since when no node is known to be serving, or zero
	leading    *leadership     // the current leadership; nil while this node does not lead
	leadCtx    context.Context // canceled with leading; nil until clients are admitted
	// reconcileDone is closed when the last reconcile has returned, which may be long after its
	// leadership ended if a disk hangs.
	reconcileDone chan struct{}
}

// headroomRules is the number of exports for which a request's buffer has space to store the
// client's rights. Most requests name one export and some name two. A request that names more is
// copied once.
const headroomRules = 2

// Open opens a volume's state on this node. Nothing is served until Start is called.
func Open(ctx context.Context, v *cluster.Volume, c *Config) (_ *Server, err error) {
	s := &Server{
		host: c.Host, node: c.Node, disk: c.Disk, transport: c.Transport, network: c.Network, dir: c.Dir, metrics: c.Metrics,
		number: v.ID, name: v.Spec.Name, log: c.Log.With("volume", v.Spec.Name), phases: wait.NewChanges(), changed: make(chan struct{}, 1),
		reads: newReadSlots(), users: wait.NewUsers(), volumeMetrics: c.Metrics.Volume(v.Spec.Name),
	}
	s.problems = report.NewProblems(s.log)
	s.spec.Store(&v.Spec)
	s.ctx, s.stop = context.WithCancel(wait.WithPanicHandler(ctx, s.panicked))
	s.waiter = capacity.NewWaiter(s.ctx, c.Disk, s.failed(c.Fail))
	s.work.s, s.requests.s = s, s
	s.margin = capacity.NewMargin()
	s.listeners = newListeners(s)
	s.placer = newPlacer(s, s.log, func() { s.monitor.Wake() })
	s.monitor = monitor.New(reachable{s}, monitor.Config{
		Volume: v.ID, Node: c.Node.Number, Name: c.Node.Name, Log: s.log, Disk: c.Disk, Host: c.Network, Neighbors: c.Neighbors, PeerAddresses: c.Host.PeerAddresses,
	})
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	defer catchOpening(&err, s.log)
	dir := c.Dir
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create its directory: %w", err)
	}
	if err := DiscardPartial(dir, c.Host.Trash, c.Log); err != nil {
		return nil, err
	}
	if err := s.openDamage(dir, c.Failed); err != nil {
		return nil, err
	}
	s.exports, s.groups = export.NewTable(net.DefaultResolver), idmap.New(s.log)
	if err := s.exports.Remember(filepath.Join(dir, namesFile), s.log); err != nil {
		s.log.Warn("clients that are allowed only by host name must wait for the name server", "err", err)
	}
	if err := s.setExports(&v.Spec); err != nil {
		return nil, err
	}
	files, err := diskstore.Open(filepath.Join(dir, storeDir), diskstore.Options{
		Cache: c.Caches.blocks, MemTableBytes: c.Caches.recent, Damaged: func(err error) { s.markDamaged(err, false) }, Refused: s.hostRefused,
		Demand: s.demand,
	})
	if err != nil {
		return nil, fmt.Errorf("open its store: %w", err) // and s.store stays nil
	}
	s.store = files
	if c.Wrap != nil {
		s.store = c.Wrap(s.store)
	}
	if s.wal, err = wal.Open(vfs.OS(), filepath.Join(dir, "log"), wal.Options{
		SegmentBytes: c.SegmentBytes, FirstBytes: firstSegmentBytes, Memory: c.Caches.log,
	}); err != nil {
		return nil, fmt.Errorf("open its log: %w", err)
	}
	s.opened = s.wal.HardState().Term
	delegates := func(writes bool) bool { return s.spec.Load().Delegates(writes) }
	nfs, programs := newPrograms(nfs4.Config{Delegates: delegates, Rules: s.exports.RulesFrom}, s.exports.ClientList)
	s.nfs4, s.lockers = nfs, lockersAmong(programs)
	s.volume, err = volume.Open(volume.Config{ID: v.Handle, Name: s.name, Store: s.store, Programs: programs, Inodes: c.Caches.inodes, Damaged: s.markDamaged, Moved: s.countData})
	if err != nil {
		return nil, err
	}
	s.volume.MarkAhead(s.wal.LastIndex())
	if err := c.Begin(&CopyFiles{dir: dir, Log: s.wal, Volume: s.volume}); err != nil {
		return nil, err
	}
	if err := s.openReplica(v, c); err != nil {
		return nil, err
	}
	s.listeners.prepare(&v.Spec)
	s.gate = gateway.New(gateway.Config{
		Volume: s.volume, Raft: raft{s}, NFS4: s.nfs4, Programs: programs, Clock: s.clock, Node: c.Node.Number,
		Rules: s.exports.RulesFrom, UnresolvedRules: s.exports.UnresolvedRules, Unresolvable: s.exports.Unresolvable,
		Groups: s.groups.Groups, LookupID: s.groups.Number, Full: s.full.Load, Refused: s.mountRefusals.log(s.log, s.exports),
	})
	s.serving = serving.New(s.gate, servingHost{s})
	s.server = rpc.NewServer(rpc.ServerConfig{
		Conn:     rpc.ConnConfig{Headroom: volume.HeadroomBytes(headroomRules), Alloc: buffers.Get, Handler: s, Log: s.log},
		MaxConns: c.MaxConns, MaxInflightBytes: c.InflightBytes,
		Entitled: func(a netip.Addr) bool { return len(s.exports.Rules(a)) > 0 || s.monitor.ClientNode(a.Unmap()) },
		Prepare:  s.prepare,
		Opened:   s.connOpened, Closed: s.connClosed, Log: s.log,
	})
	return s, nil
}

// newPrograms creates the RPC programs that a volume serves. clients returns an export's client
// list.
func newPrograms(cfg nfs4.Config, clients func(export string) []string) (*nfs4.Program, []volume.Program) {
	v3, v4 := nfs3.New(), nfs4.New(cfg)
	return v4, []volume.Program{v4, v3, mount.New(clients), nlm.New(v3, v4.LockManager()), nlm.NewMonitor(v4.LockManager())}
}

// Raft returns this node's member of the volume's group.
func (s *Server) Raft() Member { return s.replica }

// Name returns the volume's name.
func (s *Server) Name() string { return s.name }

// Volume returns this replica's state.
func (s *Server) Volume() *volume.Volume { return s.volume }

// LogStats returns the statistics of this replica's log.
func (s *Server) LogStats() wal.Stats { return s.wal.Stats() }

// Moving returns the volume's addresses that follow the leader.
func (s *Server) Moving() []config.Mount { return s.spec.Load().FloatingMounts() }

// Start starts the server.
func (s *Server) Start() {
	s.initMetrics()
	s.work.Go(func() { s.exports.Run(s.ctx) })
	s.work.Go(func() { s.groups.Run(s.ctx) })
	s.work.Go(s.tick)
	s.work.Go(s.watchDamage)
	if s.damage.marked() {
		s.damage.signal()
	}
	s.listeners.start()
	s.waiter.Begin()
	s.replica.Start()
	s.sendReport()
	s.work.Go(func() { s.monitor.Run(s.ctx) })
	s.work.Go(func() { s.placer.run(s.ctx) })
}

// setExports applies the configured exports. No export is "secure" until all nodes support that
// option, because every node must admit the same clients.
func (s *Server) setExports(spec *config.VolumeSpec) error {
	table, err := spec.Table()
	if err != nil {
		return err
	}
	return s.exports.Set(table)
}

// Configure applies a configuration change.
func (s *Server) Configure(v *cluster.Volume) {
	old := s.spec.Load()
	if sameSpec(old, &v.Spec) {
		s.kick() // members may have changed
		return
	}
	s.log.Info("the volume's configuration has changed")
	// The cluster has validated the exports, but an older release may not support them. The
	// previous exports then stay in effect.
	s.problems.Note(api.FaultNotInEffect, "the list of exports", s.setExports(&v.Spec))
	spec := v.Spec
	s.spec.Store(&spec)
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	if s.ctx.Err() != nil {
		return // Leave has closed the listeners, or is about to
	}
	s.listeners.change(old, &spec, s.leadCtx)
	s.kick()
}

// sameSpec reports whether two configurations are the same.
func sameSpec(a, b *config.VolumeSpec) bool {
	return reflect.DeepEqual(a, b) || len(config.Diff(&config.Spec{Volumes: []config.VolumeSpec{*a}}, &config.Spec{Volumes: []config.VolumeSpec{*b}})) == 0
}

// kick wakes the leader's loops.
func (s *Server) kick() {
	s.placer.wake()
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

// Leave stops serving. When it returns, the address is released, the listeners are closed and no
// client is connected. It waits neither for the disk nor for anything that might, because no other
// node can acquire resources that a stopping node still holds. Close also calls it.
func (s *Server) Leave() {
	s.stop()
	s.leaving.Do(func() {
		s.stateMu.Lock()
		defer s.stateMu.Unlock()
		if s.serving != nil {
			s.serving.Stop()
		}
		s.left = s.listeners.close()
	})
}

// Close stops the server. It is also called for a partially opened server.
func (s *Server) Close() error {
	s.metrics.Forget(s.volumeMetrics)
	s.Leave()
	s.users.End(api.Errorf(http.StatusServiceUnavailable, "node %s is releasing volume %s: try again", s.node.Name, s.name))
	var failed error
	if s.replica.Replica != nil {
		failed = s.replica.Close()
	}
	errs := []error{s.left, failed}
	s.listeners.work.Wait()
	s.work.Wait()
	s.requests.Wait()
	if s.group != nil {
		s.group.Leave()
	}
	// Checkpoint so that the next start has little to replay. Skip this after a failure, because a
	// repeated sync may succeed although the data is lost. Also skip it without a replica, because
	// recovery may be half done.
	if s.replica.Replica != nil && failed == nil && s.volume.Valid() {
		_, err := s.volume.Checkpoint(context.Background())
		errs = append(errs, err)
	}
	if s.wal != nil {
		errs = append(errs, s.wal.Close())
	}
	if s.store != nil {
		errs = append(errs, s.store.Close())
	}
	return errors.Join(errs...)
}

// connOpened prepares a client's connection before its first request.
func (s *Server) connOpened(c *rpc.Conn) {
	c.SetValue(&clientConn{Conn: c})
	if !s.serving.Admits() {
		c.Reset()
	}
}

// prepare waits for pending lookups of the host names that determine a client's rights. It is
// called in the connection's reader, for a request that depends on them.
func (s *Server) prepare(c *rpc.Conn) {
	ctx, cancel := context.WithTimeout(s.ctx, nameTimeout)
	defer cancel()
	// If the lookup does not finish, the client is asked to retry.
	_ = s.exports.Prepare(ctx, c.RemoteAddr().Addr())
}

// nameTimeout limits how long a client waits for a name lookup when no export admits it by address.
const nameTimeout = 2 * time.Second

// namesFile, in the volume's directory, caches the last known addresses of the names in client
// lists.
const namesFile = "names.json"

func (s *Server) connClosed(c *rpc.Conn, _ error) {
	s.serving.Closed(connOf(c))
	s.activity.end(c.RemoteAddr().Addr(), connOf(c).heardAt())
	if !s.serving.Admits() && s.atMovingAddress(c) && !s.volume.HasClient(c.RemoteAddr()) {
		// The client connected while the log was not accepting entries, for example during a
		// transfer.
		s.network.Orphaned(c.LocalAddr(), c.RemoteAddr())
	}
	// A client may have reconnected from the same port, or be connected to another of the volume's
	// addresses. Clients that this server leaves behind stay recorded, so that the next leader
	// wakes them.
	if connOf(c).noted && s.ctx.Err() == nil && !s.server.Connected(c.RemoteAddr()) {
		// If this fails, the next leader merely sends an unnecessary tickle.
		_ = s.noteClient(c, volume.ClientClosed)
	}
}

// noteClient records an opened or closed connection in the replicated state, so that the next
// leader can tickle its client.
func (s *Server) noteClient(c *rpc.Conn, payload []byte) error {
	if !s.atMovingAddress(c) {
		return nil
	}
	return s.gate.Command(volume.EntryClient, c.RemoteAddr(), payload)
}

// atMovingAddress reports whether c is connected to an address that follows the leader. Connections
// to a node's own address are lost with that node.
func (s *Server) atMovingAddress(c *rpc.Conn) bool {
	at := func(m config.Mount) bool { return m.Addr.Addr() == c.LocalAddr().Addr() }
	return slices.ContainsFunc(s.spec.Load().FloatingMounts(), at)
}

// tick does the periodic work.
func (s *Server) tick() {
	t := time.NewTimer(wait.UntilBeat(tickInterval))
	defer t.Stop()
	var duplicateOwners []string
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.margin.Crossed:
			s.watchSpace()
		case <-t.C:
			t.Reset(wait.UntilBeat(tickInterval))
			s.gate.Tick()
			s.reportLosses()
			s.watchSpace()
			duplicateOwners = s.logDuplicateOwners(duplicateOwners)
			if s.replica.Serving() {
				s.publishSpace()
			}
		}
	}
}

// nodeName returns a node's name, or "" for 0.
func (s *Server) nodeName(number uint64) string { return s.host.State().NodeName(number) }

// fault returns a fault of this node.
func (s *Server) fault(kind api.FaultKind, detail string) api.Fault {
	return api.Fault{Kind: kind, Node: s.node.Name, Detail: detail}
}

// IsServing reports whether this node is serving clients.
func (s *Server) IsServing() bool {
	return s.serving.Phase() == serving.Serving && s.replica.Serving()
}
