package volumeserver

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"reflect"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/forward"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/heal"
	"holdfast/internal/server/monitor"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
)

// tickInterval is how often a node checks its free space, and how often a leader checks for expired
// client leases.
const tickInterval = time.Second

// lastCheckpointTimeout is how long a stop tries to spare the next start its replay.
const lastCheckpointTimeout = 10 * time.Second

// Server is this node's replica of one volume. It connects the parts that the package comment
// lists, and starts and stops them. Parts get what they need from it, but never the Server itself.
type Server struct {
	environment
	platform platform.Platform
	stop     context.CancelFunc
	users    *wait.Users // administrative reads of the volume
	// changes is signaled by applied entries, Raft events and changes of the configuration.
	changes wait.Changes
	// isAssembled is set once all parts are complete. Close must not use them otherwise.
	isAssembled bool

	disk       *capacity.Disk
	fast       *capacity.Disk // may be nil
	files      ReplicaFiles
	wal        *wal.Log
	streams    writeStreams // only the log uses it
	volume     *volume.Volume
	openedTerm uint64 // the log's term when it was opened
	// replica is shared by the parts, and stays empty until openReplica, which needs them.
	replica *Member
	group   *transport.Group

	nfs4        *nfs4.Program
	gate        *gateway.Gateway
	serving     *serving.Server
	settings    *settings
	access      *access
	kerberos    *kerberos
	tls         *transportSecurity
	conns       *connections
	requests    *requests
	listeners   *listeners
	clients     *clientState
	namer       *namer
	inheritance *inheritance

	healer    *heal.Healer
	damage    *damage
	checker   *checker
	space     *space
	peerSpace *peerSpace
	intake    *intake
	fullDisk  *fullDisk
	reporter  *reporter

	dataWriter *dataWriter

	leader      forward.Leader
	publication publication
	monitor     *monitor.Monitor
	mover       *mover
	worker      *worker
	reconciler  *reconciler
	leadership  *leadership

	features featureSet

	metrics       *metrics.Clients
	volumeMetrics *metrics.Volume
	meter         *activity.Meter
	// These fields track conditions over time for the status.
	unserved clock.Condition
	recency  replica.Recency
}

// Raft returns this node's member of the volume's group.
func (s *Server) Raft() Member { return *s.replica }

// Name returns the volume's name.
func (s *Server) Name() string { return s.name }

// Number returns the volume's ID in the cluster.
func (s *Server) Number() uint32 { return s.number }

// Volume returns this replica's state.
func (s *Server) Volume() *volume.Volume { return s.volume }

// Disk returns the disk that holds this replica.
func (s *Server) Disk() *capacity.Disk { return s.disk }

// Fast returns the disk that holds this replica's fast part, or nil if it has none.
func (s *Server) Fast() *capacity.Disk { return s.fast }

// Load returns what this replica needs of its disks. It may be called after Close.
func (s *Server) Load() capacity.Load { return s.space.Load() }

// metadataPace returns the pace.Disk of the log and the metadata.
func (s *Server) metadataPace() *pace.Disk { return &cmp.Or(s.fast, s.disk).Pace }

// FloatingMounts returns the volume's addresses that follow the leader.
func (s *Server) FloatingMounts() []config.Mount { return s.spec.Load().FloatingMounts() }

// Start starts the server.
func (s *Server) Start() {
	s.requests.initMetrics()
	s.work.Go(func() { s.access.exports.Run(s.ctx) })
	s.work.Go(func() { s.access.groups.Run(s.ctx) })
	s.work.Go(s.tick)
	for _, f := range s.features.all {
		s.work.Go(func() { f.Run(s.ctx) })
	}

	s.work.Go(func() { s.damage.watch(s.reporter.fitnessChanged, s.mover.placer.wake) })
	if s.damage.marked() {
		wait.Notify(s.damage.found) // the mark is from before the restart, and must be reported too
	}

	s.leadership.serialize(s.listeners.start)
	s.fullDisk.data.MarkRunning()
	s.fullDisk.metadata.MarkRunning()
	s.startDataWriter()
	s.replica.Start()
	s.space.check()

	s.work.Go(s.space.watch)
	s.work.Go(s.space.collectGarbage)
	s.work.Go(func() { s.healer.Run(s.ctx) })
	s.work.Go(func() { s.monitor.Run(s.ctx) })
	s.work.Go(func() { s.mover.placer.run(s.ctx) })

	// The volume may carry newer settings than the cluster state with which it was opened.
	wait.Notify(s.settings.carriedChanged)
}

// Configure is called when the cluster state may have changed.
func (s *Server) Configure() {
	s.settings.refresh()
	s.reporter.send() // the leader must know how far this node's cluster state has got
	s.kick()          // members may have changed too
}

// useSettings implements settings.use.
func (s *Server) useSettings(next *cluster.Settings) {
	// Keys that could not be opened are tried again, even if they are the same.
	s.kerberos.configure(next)
	s.tls.configure(next)

	old := s.spec.Load()
	if old != &next.Spec && !sameSpec(old, &next.Spec) {
		s.useSpec(old, &next.Spec)
	}

	// This comes last, because it tells waiting commands that their change is in effect.
	s.inForce.Store(next)
}

// useSpec puts a new configuration into effect.
func (s *Server) useSpec(old, spec *config.VolumeSpec) {
	s.log.Info("the volume's configuration has changed")

	if old.MayLoseClients(spec) {
		s.rememberRules()
	}

	// The cluster has validated the exports. If this node rejects them nonetheless, the previous
	// exports stay in effect.
	err := s.access.setExports(spec, s.host.State().Version)
	s.problems.SetResult(api.FaultNotInEffect, "the list of exports", err)

	s.spec.Store(spec)
	s.requests.limiter.Configure(spec)
	s.setDurability(spec)
	s.space.account.Wake() // the reserve may have changed
	for _, f := range s.features.all {
		f.Configure()
	}

	s.leadership.configure(old, spec)
	s.kick()
}

// sameSpec reports whether two configurations are the same.
func sameSpec(a, b *config.VolumeSpec) bool {
	// These two tests only spare the work of Diff, which ignores differences that have no effect.
	if reflect.DeepEqual(a, b) {
		return true
	}
	if len(a.Exports) != len(b.Exports) {
		return false
	}

	before := &config.Spec{Volumes: []config.VolumeSpec{*a}}
	after := &config.Spec{Volumes: []config.VolumeSpec{*b}}
	return len(config.Diff(before, after)) == 0
}

// kick wakes the leader's loops.
func (s *Server) kick() {
	s.changes.Signal()
	s.mover.placer.wake()
	wait.Notify(s.reconciler.changed)
}

// Leave stops serving. When it returns, the address is released, the listeners are closed and no
// client is connected. It never waits for the disk, directly or indirectly, because other nodes
// cannot take over until this node has released these resources. Close does all this too.
func (s *Server) Leave() {
	s.stop()
	_ = s.leadership.leave() // Close returns the error
}

// Close stops the server. It is also called for a partially opened server.
func (s *Server) Close() error {
	s.metrics.Forget(s.volumeMetrics)
	s.stop()
	if !s.isAssembled {
		// Nothing has been started.
		return s.files.close(s.ctx, false /* checkpoint */)
	}

	leaveErr := s.leadership.leave()
	s.meter.Close()
	s.users.End(api.Errorf(http.StatusServiceUnavailable, "node %s is releasing volume %s: try again",
		s.node.Name, s.name))

	var replicaErr error
	replicaOpened := s.replica.Replica != nil
	if replicaOpened {
		replicaErr = s.replica.Close()
	}

	s.listeners.accepting.Wait()
	s.work.Wait()
	s.requests.aside.Wait()
	memory.From(s.ctx).CloseGroup(s.memoryGroup)

	for _, f := range s.features.all {
		f.Close()
	}
	if s.group != nil {
		s.group.Leave()
	}

	// Do not checkpoint after a failure, because a repeated sync may succeed although the data is
	// lost, or without a replica, because recovery may be half done.
	checkpoint := replicaOpened && replicaErr == nil
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.ctx), lastCheckpointTimeout)
	defer cancel()
	filesErr := s.files.close(ctx, checkpoint)
	return errors.Join(leaveErr, replicaErr, filesErr)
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
	timer := time.NewTimer(wait.UntilBeat(tickInterval))
	defer timer.Stop()

	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.settings.carriedChanged:
			s.settings.refresh()
			continue
		case <-timer.C:
			timer.Reset(wait.UntilBeat(tickInterval))
		}

		s.gate.Tick()
		s.requests.limiter.Sweep()
		for _, f := range s.features.all {
			f.Tick()
		}

		s.healer.Tick()
		s.intake.clearFetchStall()
		s.clients.reportLosses()
		s.space.freePacks()
		if s.replica.Serving() {
			s.space.publish()
		}
	}
}
