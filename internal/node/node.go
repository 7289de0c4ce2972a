package node

import (
	"context"
	"crypto"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/diagnostics"
	"holdfast/internal/admin/login"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/admin/notify"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/admin/web"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/resources"
	"holdfast/internal/base/systemd"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/join"
	"holdfast/internal/failover/groupcontrol"
	"holdfast/internal/failover/pair"
	"holdfast/internal/failover/paircontrol"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/network/address"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/node/abandoned"
	"holdfast/internal/node/admission"
	"holdfast/internal/node/alerting"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/commands"
	"holdfast/internal/node/confirm"
	"holdfast/internal/node/disk"
	"holdfast/internal/node/diskadmin"
	"holdfast/internal/node/disklist"
	"holdfast/internal/node/exposure"
	"holdfast/internal/node/gatekeeper"
	"holdfast/internal/node/groupvolumes"
	"holdfast/internal/node/housekeeping"
	"holdfast/internal/node/limits"
	"holdfast/internal/node/lookups"
	"holdfast/internal/node/nodeport"
	"holdfast/internal/node/nodestatus"
	"holdfast/internal/node/optionalport"
	"holdfast/internal/node/page"
	"holdfast/internal/node/raftpeers"
	"holdfast/internal/node/readdress"
	"holdfast/internal/node/recovery"
	"holdfast/internal/node/replicas"
	"holdfast/internal/node/secretstore"
	"holdfast/internal/node/servecheck"
	"holdfast/internal/node/shutdownview"
	"holdfast/internal/node/vault"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/feature"
	"holdfast/internal/server/keyring"
	"holdfast/internal/server/leader"
	"holdfast/internal/server/monitor"
	"holdfast/internal/server/outage"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// handOverTimeout limits how long a stopping node tries to transfer its leaderships, including the
// time to recall delegations.
const handOverTimeout = 5 * time.Second

// Node is one running node.
type Node struct {
	local *config.Local // as of the start
	// settings is local with the disks that commands have added to its file or removed since.
	settings *atomic.Pointer[config.Local]
	id       *identity.Identity
	release  string
	log      *slog.Logger
	logTail  *diagnostics.Tail // the end of the log
	started  time.Time
	tuning   Tuning

	vault           *vault.Vault // has the keys in force, which may be newer than those in id
	creds           *identity.Credentials
	mux             *link.Mux
	dialer          *link.Dialer
	transport       *transport.Transport
	relayed         *transport.Transport // carries the cluster's own group around a broken link
	ledger          *ledger.Ledger
	cluster         *clustergroup.Member
	outages         *outage.Recorder
	notices         outage.Notices
	announces       atomic.Bool // set once the node can reach the others
	groupController *groupcontrol.Controller
	pair            *paircontrol.Controller
	commands        *commands.Submitter
	joinService     *admission.Service
	peers           *peers.Peers
	portmap         *portmap.Server
	keyring         *keyring.Ring
	raftPeers       *raftpeers.List
	gatekeeper      *gatekeeper.Gatekeeper
	nodePorts       *nodeport.Ports
	problems        *report.Problems
	jobGuard        *quarantine.Guard
	status          *nodestatus.Collector
	asker           *report.Asker
	usage           *report.Usage
	shutdown        *shutdownview.Viewer
	alerts          *alerting.Service
	abandoned       *abandoned.Watcher
	exposure        *exposure.Watcher
	newAddresses    *readdress.Finder
	checker         *servecheck.Checker
	offsite         *offsite.Host
	jobReadiness    *offsite.Readiness
	secrets         secretstore.Store
	features        []feature.Plugin
	leaders         *leader.Router
	recoverer       *recovery.Recoverer
	platform        platform.Platform
	ticks           replica.Ticks // shared by all groups
	pace            *pace.Meter
	// groupVolumes manages the volumes on the storage of failover groups. They are not in
	// replicas.
	groupVolumes *groupvolumes.Manager

	ctx  context.Context // canceled when the node stops
	work sync.WaitGroup  // the node's own goroutines

	// changes is signaled when the cluster state or this node's activity changes.
	changes   *wait.Changes
	disks     *disk.Set
	overrides disklist.Overrides // as of the start
	diskAdmin *diskadmin.Admin
	replicas  *replicas.Manager
	memory    *memory.Plan
	caches    *volumeserver.Caches // shared by all volumes

	meters        *activity.Recorder
	activity      *activity.Service
	clientMetrics *metrics.Clients
	metricsPort   *optionalport.Port

	login   *login.Authenticator
	lookups *lookups.Service
	page    *page.Page

	// network holds this machine's interfaces and the state that its volumes' addresses share.
	network *address.Host
	// neighbors monitors other machines on the client networks.
	neighbors *monitor.Neighbors

	// diskHung is set if the disk was not responding when the node was closed.
	diskHung bool
	// fatal receives the first error that must stop the node.
	fatal chan error
}

// Tuning holds settings that only tests need to change. Zero values select the defaults.
type Tuning struct {
	SegmentBytes    int64 // log segment size; defaults to the configured value
	CheckpointBytes int64 // this field and the next two are passed to replica.Config
	RetainBytes     int64
	RetainMaxBytes  int64
	ScrubInterval   time.Duration
	// ClusterSegmentBytes is the segment size of the cluster's own log. No command may be larger.
	ClusterSegmentBytes int64
	// Store wraps the store of each volume replica on the disk at data.
	Store func(data, volume string, st store.Store) store.Store
	// Log wraps the log of each volume replica, whose directory is dir.
	Log func(dir string, log durable.Log) durable.Log
	// ClusterLog wraps the cluster's own log.
	ClusterLog func(durable.Log) durable.Log
	// BeforeTick is called when a Raft tick is due, and blocks while the node is to be paused.
	BeforeTick func()
	// Space overrides the free and total bytes of a disk, and Files its inode counts.
	Space func(data string) (free, total uint64, err error)
	Files func(data string) (free, total uint64)
	// FS is the file system through which the node keeps its ledger, and looks after its disks and
	// the directories of its replicas.
	FS datadir.FS
	// IsMountPoint replaces the test of whether a disk is mounted on a directory.
	IsMountPoint func(dir string) bool
	// Sys replaces /sys, where the node looks for dm-crypt.
	Sys string
	// Resources replaces resources.OS, for a node that shares its process with others.
	Resources func() resources.Sample
	// Exposing replaces knfsd.Exposing for the node's data directory.
	Exposing func() []string
	// Kill makes the node fail with the error that it receives.
	Kill <-chan error
	// Exit stands in for the end of a failed node's process. It must disconnect the node and set
	// its files aside, because the node is then closed to end its goroutines.
	Exit func()
}

// Run runs the node on the context's platform until ctx is done, then transfers its leaderships and
// stops. It returns an error if the node cannot continue. The process must then exit, because the
// state of data written to a failed disk is unknown.
func Run(ctx context.Context, local *config.Local, release string, log *slog.Logger, tuning Tuning) error {
	tail := new(diagnostics.Tail)
	log = tail.Attach(log)
	var settings atomic.Pointer[config.Local]
	settings.Store(local)

	for {
		if err := runOnce(ctx, &settings, release, log, tail, tuning); !errors.Is(err, errRestart) {
			return err
		}
	}
}

// runOnce is like Run, but returns errRestart when the node must restart.
func runOnce(
	ctx context.Context, settings *atomic.Pointer[config.Local], release string, log *slog.Logger,
	tail *diagnostics.Tail, tuning Tuning,
) error {
	local := settings.Load()
	meter := new(pace.Meter)
	ctx = pace.With(ctx, meter)

	node := &Node{
		local:         local,
		settings:      settings,
		release:       release,
		log:           log,
		logTail:       tail,
		started:       time.Now(),
		tuning:        tuning,
		changes:       new(wait.Changes),
		fatal:         make(chan error, 1),
		platform:      platform.From(ctx),
		pace:          meter,
		ticks:         replica.Ticks{Pace: meter},
		network:       address.NewHost(platform.From(ctx), log),
		clientMetrics: metrics.NewClients(volumeserver.OperationName),
	}

	node.offsite = offsite.NewHost(local.SecretsDir())
	node.offsite.Stored = node.secrets.Open
	node.meters = activity.NewRecorder(log)
	node.neighbors = monitor.NewNeighbors(node.platform, volumeHost{node: node}.Run, log)
	node.memory = limits.PlanMemory(local, node.resources().Memory, tuning.Resources == nil /* ownsProcess */)
	node.caches = volumeserver.NewCaches(limits.CacheBytes(local, node.memory))
	defer func() {
		if err := node.network.Close(); err != nil {
			log.Warn("failed to unsubscribe from network events", "err", err)
		}
	}()

	var err error
	node.id, err = identity.Load(identity.Dir(local.Data))
	switch {
	case errors.Is(err, identity.ErrNone):
		return fmt.Errorf("%s holds no node's data. If this machine was a node, check that this is the right "+
			"directory and that its disk is mounted; if the data is lost, run `holdfast node replace` on another "+
			"node. Otherwise, %w", local.Data, err)
	case err != nil:
		return err
	}
	node.offsite.Node = node.id.Name

	if node.disks, err = node.openDataDir(ctx); err != nil {
		return err
	}
	defer node.disks.Close()
	if node.overrides, err = diskadmin.LoadOverrides(local, log); err != nil {
		return err
	}
	node.disks.Start(node.overrides.Apply(local))

	node.jobGuard = quarantine.Open(quarantine.Config{
		Path:     node.disks.Data().Dir.Join(quarantine.FileName),
		Release:  release,
		Log:      log,
		Boot:     node.platform.Boot(),
		Now:      node.platform.Now,
		Memory:   quarantine.Memory,
		OOMKills: func() uint64 { return node.resources().Memory.OOMKills },
		Cached:   node.caches.Bytes,
	})
	defer func() {
		// Closing the guard's file could block on a hung disk.
		if !node.diskHung {
			node.jobGuard.Close()
		}
	}()

	return node.run(memory.With(ctx, node.memory))
}

// openDataDir returns the node's disks, with only the data directory yet.
func (n *Node) openDataDir(ctx context.Context) (*disk.Set, error) {
	// Data in an outdated format is rejected before anything is changed. Other errors are reported
	// later, by open.
	checkFormat := func() error {
		_, err := cluster.OpenMachine(vfs.OS(), cluster.StateFile(join.Dir(n.local.Data)), nil /* changed */)
		if errors.Is(err, cluster.ErrTooOld) {
			return err
		}
		return nil
	}

	return disk.Open(ctx, disk.Config{
		Identity: n.id,
		Log:      n.log,
		Changes:  n.changes,
		Fail:     n.fail,
		OnLoss:   n.announceLostDisk,
		FS:       n.tuning.FS,
		Space:    n.tuning.Space,
		Inodes:   n.tuning.Files,
		Sys:      n.tuning.Sys,
	}, n.local, checkFormat)
}

// run starts the node, whose disks are open, and returns when it has stopped or failed.
func (n *Node) run(ctx context.Context) error {
	// The servers outlive ctx until the leadership transfers finish.
	work, stop := context.WithCancel(context.WithoutCancel(ctx))
	turnstile := pace.NewTurnstile()
	n.ctx = pace.WithTurnstile(quarantine.With(work, n.jobGuard), turnstile)
	defer n.wait()
	defer stop()
	n.work.Go(func() { turnstile.Run(work) })

	shutDown := func(reason error) error {
		stop()
		closeErr := n.close()
		return errors.Join(reason, closeErr)
	}
	if err := n.open(); err != nil {
		return shutDown(err)
	}
	if err := n.serve(); err != nil {
		return shutDown(err)
	}

	if err := join.CheckLocal(ctx, n.id.PeerAddress); err != nil {
		n.log.Warn("other nodes may be unable to reach this node", "err", err)
	}
	n.log.Info("node started", "node", n.id.Name, "number", n.id.Node, "cluster", n.id.ClusterName,
		"data", n.local.Data, "release", n.release)
	n.notify(systemd.Ready)
	n.announces.Store(true)

	var failure error
	select {
	case <-ctx.Done():
		n.log.Info("node is stopping")
		n.notify(systemd.Stopping)
		n.handOver()
		n.pair.Leave()
		stop()
		return n.close()
	case failure = <-n.tuning.Kill:
	case failure = <-n.fatal:
		if errors.Is(failure, errRestart) {
			n.handOver()
			return shutDown(failure)
		}
		if cause := n.diskFault(failure); cause != "" {
			n.announce(peerapi.Notice{Cause: cause})
		}
	}

	// Close nothing, because the state must stay as the failure left it and the process is about to
	// exit.
	n.diskHung = errors.Is(failure, paircontrol.ErrDiskHangs)
	if n.tuning.Exit != nil {
		// In a test the process lives on, so the node's goroutines must be ended.
		n.tuning.Exit()
		stop()
		_ = n.close() // Exit has disconnected the node and set its files aside
	}
	return failure
}

// errRestart stops the node and makes it restart immediately.
var errRestart = errors.New("the node is restarting")

// continueAlone records the decision that this node will continue without any other node, and
// restarts the node when ctx is done. whole lists the volumes that have every acknowledged write.
// ctx is that of the API request, so the restart waits until the request has ended.
func (n *Node) continueAlone(ctx context.Context, requester string, volumes, whole []uint32) error {
	if err := n.cluster.ContinueAlone(requester, n.platform.Now(), volumes, whole); err != nil {
		return err
	}

	n.log.Warn("this node is restarting to continue without all other nodes, as requested", "by", requester)
	context.AfterFunc(ctx, func() { n.fail(errRestart) })
	return nil
}

// open creates the node's port, the transport and the cluster's Raft group, whose state determines
// everything else that the node runs.
func (n *Node) open() error {
	if err := join.AdoptAddress(n.ctx, n.local.Data, n.id, n.log); err != nil {
		return err
	}

	var err error
	if n.vault, err = vault.Open(identity.Dir(n.local.Data), n.id, n.platform.Now, n.log); err != nil {
		return err
	}
	n.creds = n.vault.Credentials()
	paths := link.NewPaths(n.log, n.pace)
	n.dialer = &link.Dialer{Creds: n.creds, Paths: paths}
	n.peers = peers.New(peers.Config{Self: n.id.Node, State: n.state, Dialer: n.dialer, Log: n.log})
	n.dialer.Detours = n.peers.Detours

	if n.ledger, err = ledger.Load(n.disks.Data().Dir.Files(), n.local.Data); err != nil {
		return err
	}
	hints, err := join.LoadHints(n.local.Data)
	if err != nil {
		return err
	}

	n.cluster, err = clustergroup.Open(n.ctx, clustergroup.Config{
		Identity:     n.id,
		Vault:        n.vault,
		Data:         n.local.Data,
		Disk:         &n.disks.Data().Space,
		Ledger:       n.ledger,
		Changes:      n.changes,
		Clock:        n.platform,
		Ticks:        &n.ticks,
		Log:          n.log,
		Peers:        n.peers,
		SegmentBytes: n.tuning.ClusterSegmentBytes,
		WrapLog:      n.tuning.ClusterLog,
		Fail:         n.fail,
		Note:         n.recordEvent,
		MayConfirm:   func(e *cluster.GroupEnded) error { return n.groupController.ConfirmEnded(e) },
	})
	if err != nil {
		return fmt.Errorf("failed to open this node's member of the cluster's Raft group: %w. %s",
			err, remedyForOpening(n.id.Name, err))
	}

	n.assemble()
	limits.LogMemory(n.log, n.local, n.memory, durable.IsWitness(n.id.Node), limits.CountVolumes(n.state(), n.id.Node))

	// The ledger is written before any cluster state, so a node with state must have one.
	if n.ledger.Missing && n.cluster.HasHistory() {
		return n.ledger.ErrMissing()
	}

	// Refuse a data directory that was copied from another machine. The state is empty until its
	// first checkpoint, so until then the founder is recognized by its number.
	nodes := len(n.state().Nodes)
	founding := nodes == 0 && n.id.Node == 1
	alone := nodes == 1 || founding
	if err := join.CheckOriginal(n.ctx, n.local.Data, n.id, n.creds, alone); err != nil {
		return err
	}

	n.raftPeers = raftpeers.New(raftpeers.Config{Self: n.id.Node, Cluster: n.cluster, Peers: n.peers}, hints)
	n.gatekeeper = gatekeeper.New(n.ctx, gatekeeper.Config{
		Cluster:   n.cluster,
		RaftPeers: n.raftPeers,
		Clock:     n.platform,
	})
	n.creds.Revoked = n.gatekeeper.FailsHandshake

	listener, err := listenPeers(n.ctx, n.local.Listen)
	if err != nil {
		return err
	}
	n.mux = link.Listen(listener, n.creds, link.Options{Logger: n.log, Paths: paths, Authorize: n.gatekeeper.Authorize})

	// The transport starts with the other nodes that were members when this one joined. A dial
	// to an address that one of them has left since would hang for seconds.
	delete(hints.Peers, n.id.Node)
	for number := range hints.Peers {
		if node := n.state().Node(number); node != nil {
			hints.Peers[number] = node.Peer
		}
	}

	cfg := transport.Config{
		ID:           n.id.Node,
		Peers:        hints.Peers,
		Dial:         n.dialRaft,
		DialFullSize: n.dialRaftFullSize,
		QueueBytes:   n.memory.PeerQueue(transport.DefaultQueueBytes),
		Paths:        paths,
		Pace:         n.pace,
		Logger:       n.log,
	}
	if n.transport, err = transport.New(cfg, n.mux.Listener(link.ProtoRaft)); err != nil {
		return fmt.Errorf("open the node's port: %w", err)
	}
	n.ticks.Together = n.transport.Together
	n.ticks.Before = n.tuning.BeforeTick

	n.jobReadiness = n.newJobReadiness()
	n.lookups = lookups.New(n.platform, n.id.PeerAddress)
	n.status = n.newCollector()

	n.relayed, err = n.cluster.RelayedTransport(n.mux.Listener(link.ProtoRelayedRaft), n.dialRelayed)
	if err != nil {
		return fmt.Errorf("open the node's port: %w", err)
	}

	if err := n.cluster.Join(n.transport, n.relayed, hints); err != nil {
		return fmt.Errorf("the cluster's Raft group: %w", err)
	}
	return nil
}

// remedyForOpening says what to do about an error that keeps the named node from opening its copy
// of the cluster's state. A disk that is merely full is no reason to give up the node's data.
func remedyForOpening(name string, err error) string {
	if capacity.IsFull(err) {
		return "Free some space on the disk of its data directory, or enlarge it, and start the node again"
	}
	return "If its disk cannot be repaired, replace the node by running " +
		"`holdfast node replace " + name + "` on another node"
}

// assemble creates the components that depend on the cluster state and on other nodes. Each step
// uses what the earlier ones have created.
func (n *Node) assemble() {
	n.assembleReplicas()
	n.assembleAdministration()
	n.assembleServices()
	n.assembleFailover()
	n.features = n.listFeatures()
}

// assembleReplicas creates the parts that change the cluster state, the replicas and the disks.
func (n *Node) assembleReplicas() {
	n.leaders = &leader.Router{Self: n.id.Node, Cluster: n.cluster, Peers: n.peers, Server: n.routedServer}
	n.commands = commands.New(commands.Config{
		Self:    n.id.Node,
		Name:    n.id.Name,
		Health:  n.local.Health,
		Cluster: n.cluster,
		Peers:   n.peers,
		Clock:   n.platform,
		Note:    n.recordEvent,
		Status:  n.Status,
	})
	n.replicas = replicas.New(n.ctx, replicas.Config{
		Identity:     n.id,
		Cluster:      n.cluster,
		Ledger:       n.ledger,
		Disks:        n.disks,
		Clock:        n.platform,
		Log:          n.log,
		ServerConfig: n.volumeConfig,
		RecordEvent:  n.recordEvent,
		Connected:    func(node uint64) bool { return n.transport.Connected(node) },
		Status:       n.clusterStatus,
		Fail:         n.fail,
		Go:           n.work.Go,
	})
	n.diskAdmin = diskadmin.New(n.ctx, diskadmin.Config{
		Identity:     n.id,
		Disks:        n.disks,
		Replicas:     n.replicas,
		Member:       n.cluster,
		Cluster:      n,
		Settings:     n.settings,
		Overrides:    n.overrides,
		AgreedTime:   n.commands.AgreedTime,
		RecordEvent:  n.recordEvent,
		IsMountPoint: n.tuning.IsMountPoint,
	})
}

// assembleAdministration creates the parts that serve administrators and keep the membership.
func (n *Node) assembleAdministration() {
	n.joinService = admission.New(clusterView{volumeHost{node: n}}, n.id, n.vault, n.platform.Now)
	access := workflow.Access{Env: workflow.Env{Cluster: n, Poll: workflow.DefaultPoll}}
	n.joinService.CheckReplacement = access.CheckReplacement
	n.problems = report.NewProblems(n.log)
	n.secrets = secretstore.Store{
		Self:    n.id.Node,
		Cluster: n.cluster,
		Peers:   n.peers,
		Keys:    n.vault.ClusterKey,
		Do:      n.commands.DoUnlessLocked,
	}
	n.alerts = alerting.New(alerting.Config{
		Identity:  n.id,
		Data:      n.local.Data,
		NotifyDir: n.local.NotifyDir(),
		Cluster:   n.cluster,
		Peers:     n.peers,
		Status:    n.Status,
		Sender:    notify.Sender{Stored: n.secrets.Open},
		Log:       n.log,
	})
	n.abandoned = abandoned.New(abandoned.Config{Name: n.id.Name, State: n.state, Dialer: n.dialer, Log: n.log})
	n.exposure = exposure.New(n.id.Name, n.exposingExports)
	n.keyring = keyring.New(n.vault.ClusterKey, n.state, n.platform.Now)
	n.login = login.New(n.vault.ClusterKey, n.state)
	n.login.Endorser = func() (uint64, crypto.Signer) { return n.id.Node, n.vault.Credentials().Key() }
	n.newAddresses = readdress.New(readdress.Config{
		Identity: n.id,
		Data:     n.local.Data,
		Cluster:  n.cluster,
		Peers:    n.peers,
		Log:      n.log,
	})
	n.shutdown = shutdownview.New(shutdownview.Config{
		Self:  n.id.Node,
		Name:  n.id.Name,
		State: n.state,
		Peers: n.peers,
		Pace:  n.pace,
		Raft:  n.raftStatus,
	})
	n.page = page.New(page.Config{
		Identity:    n.id,
		Local:       n.local,
		Cluster:     n.cluster,
		Keys:        n.vault.ClusterKey,
		Login:       n.login,
		SetPassword: n.setOwnPassword,
		Clock:       n.platform,
		Problems:    n.problems,
		Log:         n.log,
	})
	n.metricsPort = optionalport.New(optionalport.Config{
		Key:       "metrics",
		Address:   n.local.Metrics,
		IsDefault: n.local.Metrics == config.DefaultMetrics,
		Problems:  n.problems,
		Log:       n.log,
	})
}

// assembleServices creates the parts that accept clients and measure their load.
func (n *Node) assembleServices() {
	n.nodePorts = nodeport.New(nodeport.Config{
		Self:      n.id.Node,
		Address:   n.id.PeerAddress,
		State:     n.state,
		Dial:      n.dialNFS,
		Balancers: n.balancers(),
		MaxConns:  n.maxConns(),
		Peers:     n.peers,
		Problems:  n.problems,
		Log:       n.log,
	})
	n.asker = &report.Asker{
		Self:    n.id.Node,
		Client:  n.peers.StatusClient,
		ClockOf: n.peers.ClockOf,
		Now:     n.platform.Now,
		// The transport does not exist yet.
		Connected: func(node uint64) bool { return n.transport.Connected(node) },
	}
	n.usage = &report.Usage{
		Kernel:     n.resources,
		Stalled:    n.pace.Stalled,
		Backlogged: pace.TurnstileFrom(n.ctx).Backlogged,
		PoolsFull:  n.memory.KeepsClientsWaiting,
	}
	n.checker = servecheck.New(servecheck.Config{
		Self:          n.id.Node,
		Name:          n.id.Name,
		State:         n.state,
		Network:       n.network,
		Peers:         n.peers,
		ListensAt:     n.listensAt,
		NodePortAddrs: n.nodePorts.Addrs,
		Log:           n.log,
	})
	n.activity = newActivity(n)
	n.portmap = portmap.New(portmap.Config{Log: n.log})
}

// assembleFailover creates the parts that act when nodes fail.
func (n *Node) assembleFailover() {
	n.outages = outage.NewRecorder(outage.Config{Self: n.id.Node, Name: n.id.Name, Do: n.cluster.Do, Log: n.log})
	n.groupController = groupcontrol.New(groupcontrol.Config{
		Self:       n.id.Node,
		Name:       n.id.Name,
		Cluster:    n.cluster,
		Peers:      n.peers,
		Timeline:   n.cluster,
		Dependents: n.dependents,
		Clock:      n.platform,
		Log:        n.log,
	})
	n.groupVolumes = groupvolumes.New(n.ctx, groupvolumes.Config{
		Self:         n.id.Node,
		Host:         diskHost{volumeHost: volumeHost{node: n}, disk: n.disks.Data()},
		Changes:      n.cluster.Changes,
		ServerConfig: func(v *cluster.Volume) *volumeserver.Config { return n.volumeConfig(v, n.disks.Data()) },
		Data:         n.disks.Data().Dir,
		NewEpoch:     n.replicas.NewEpoch,
		Device:       n.groupDevice,
		TimeLog:      n.usage.TimeLog,
		CacheBytes:   limits.GroupCacheBytes(n.local, n.memory),
		Log:          n.log,
	})

	n.pair = paircontrol.New(paircontrol.Config{
		Self:          n.id.Node,
		Name:          n.id.Name,
		Cluster:       n.cluster,
		Peers:         n.peers,
		Members:       n.raftMembers,
		Unusable:      n.replicas.Unusable,
		SetPoweredOff: n.groupController.SetPoweredOff,
		Note:          n.recordEvent,
		Pace:          n.pace,
		Mute:          sync.OnceFunc(n.mute),
		Fail:          n.fail,
		Clock:         n.platform,
		Log:           n.log,
	})

	n.recoverer = recovery.New(recovery.Config{
		Self:          n.id.Node,
		Name:          n.id.Name,
		Cluster:       n.cluster,
		Peers:         n.peers,
		Status:        n.clusterStatus,
		Copies:        n.replicas.LastCopies,
		ContinueAlone: n.continueAlone,
	})
}

// serve starts all components.
func (n *Node) serve() error {
	socket, err := apiserver.Listen(n.ctx, n.local.Data)
	if err != nil {
		return err
	}
	routes := confirm.First(n.cluster, n.routes())
	n.work.Go(func() { n.fail(apiserver.Serve(n.ctx, socket, routes, apiserver.LocalUser, n.log)) })

	remote := n.mux.Listener(link.ProtoAPI)
	guarded := n.gatekeeper.Guard(web.HideFromReaders(routes, n.state))
	n.work.Go(func() { n.fail(apiserver.Serve(n.ctx, remote, guarded, n.gatekeeper.Caller, n.log)) })

	n.serveJoins()
	if err := n.serveHealth(); err != nil {
		return err
	}
	n.serveMetrics()
	servePage := n.page.Open(n.ctx, routes)
	n.work.Go(func() { n.fail(servePage()) })
	n.serveForwarded()
	relayed := n.mux.Listener(link.ProtoRelay)
	n.work.Go(func() { n.fail(link.ServeRelay(n.ctx, relayed, n.peers.Address, n.log)) })

	// Apply the cluster state saved before the node stopped, so that its volumes need not wait for
	// the cluster leader.
	n.reconcile()
	n.replicas.Settle(n.ctx)
	n.work.Go(func() { n.fail(n.mux.Serve(n.ctx)) })
	n.cluster.Start()

	n.startLoops()
	return nil
}

// startLoops starts the work that goes on in the background until the node stops.
func (n *Node) startLoops() {
	n.work.Go(n.follow)

	chores := housekeeping.Config{
		Identity:  n.id,
		Vault:     n.vault,
		Release:   n.release,
		Cluster:   n.cluster,
		Peers:     n.peers,
		Admission: n.joinService,
		Ledger:    n.ledger,
		Disks:     n.disks,
		Clock:     n.platform,
		Log:       n.log,
	}
	n.work.Go(func() { housekeeping.Run(n.ctx, chores) })

	n.work.Go(func() { n.activity.Run(n.ctx) })
	n.work.Go(func() { n.lookups.Run(n.ctx) })
	n.work.Go(n.watchRequests)
	n.work.Go(n.watch)
	n.work.Go(func() { n.usage.Run(n.ctx) })
	n.work.Go(func() { n.alerts.Watch(n.ctx) })
	n.work.Go(func() { n.alerts.RecordDeliveries(n.ctx) })
	n.work.Go(n.watchFile)
	n.work.Go(func() { n.abandoned.Run(n.ctx) })
	n.work.Go(func() { n.exposure.Run(n.ctx) })
	n.work.Go(func() { n.jobReadiness.Run(n.ctx) })
	n.work.Go(func() { n.newAddresses.Run(n.ctx) })
	n.work.Go(func() { n.peers.WatchLinks(n.ctx) })
	n.work.Go(func() { n.cluster.FindLeader(n.ctx) })
	n.work.Go(func() { n.fail(n.portmap.Run(n.ctx)) })
	n.work.Go(func() { n.cluster.Reconcile(n.ctx) })
	n.work.Go(func() { n.outages.Run(n.ctx) })
	n.work.Go(func() { n.groupController.Run(n.ctx) })
	n.work.Go(func() { n.pair.Run(n.ctx) })
	n.work.Go(func() { systemd.RunWatchdog(n.ctx, n.log, n.checkAlive) })
}

// dialRaft connects to another node for Raft traffic.
func (n *Node) dialRaft(ctx context.Context, node uint64, addr string) (*link.Conn, error) {
	return n.dialer.Dial(platform.With(ctx, n.platform), addr, node, link.ProtoRaft)
}

// dialRelayed is like dialRaft, but goes through a third node.
func (n *Node) dialRelayed(ctx context.Context, node uint64) (*link.Conn, error) {
	relays := n.peers.Detours(node).Relays
	return n.dialer.DialRelayed(platform.With(ctx, n.platform), node, relays, link.ProtoRelayedRaft)
}

// dialRaftFullSize is like dialRaft but uses packets of the normal size, whether or not they get
// through.
func (n *Node) dialRaftFullSize(ctx context.Context, node uint64, addr string) (*link.Conn, error) {
	return n.dialer.DialFullSize(platform.With(ctx, n.platform), addr, node, link.ProtoRaft)
}

// listenPeers opens the port that the other nodes connect to.
func listenPeers(ctx context.Context, addr string) (net.Listener, error) {
	lc := net.ListenConfig{Control: address.ReuseAddr}
	listener, err := platform.From(ctx).Listen(ctx, "tcp", addr, lc)
	if err != nil {
		return nil, fmt.Errorf("listen for the other nodes on %s (`listen` in the node's configuration file): %w",
			addr, err)
	}
	return listener, nil
}

// fail reports an error that stops the node. It never blocks, and does nothing if err is nil, so
// that it can be given the result of any server that has ended.
func (n *Node) fail(err error) {
	if err == nil {
		return
	}
	select {
	case n.fatal <- err:
	default: // the first error is enough
	}
}

// notify sends state changes to the service manager.
func (n *Node) notify(states ...string) {
	if err := systemd.Notify(states...); err != nil {
		n.log.Warn("failed to notify the service manager", "err", err)
	}
}

// aliveTimeout is how long the Raft event loops, which must never block, may take to answer the
// watchdog's liveness check.
const aliveTimeout = 5 * time.Second

// checkAlive returns an error if the groups' event loops are not responding.
func (n *Node) checkAlive() error {
	timeout := aliveTimeout + n.pace.Allowance()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(n.ctx), timeout)
	defer cancel()

	if err := n.cluster.Replica().Ping(ctx); err != nil {
		return fmt.Errorf("the cluster's Raft group did not respond for %v", timeout)
	}
	for _, member := range n.replicas.Members() {
		if err := member.Raft().Ping(ctx); err != nil {
			return fmt.Errorf("the Raft group of a volume did not respond for %v", timeout)
		}
	}
	return nil
}

// servers returns the volume replicas on this node, wherever their files are stored.
func (n *Node) servers() []*volumeserver.Server {
	return append(n.replicas.Servers(), n.groupVolumes.Servers()...)
}

// raftMembers returns this node's members of all Raft groups.
func (n *Node) raftMembers() map[uint32]pair.Member {
	all := map[uint32]pair.Member{cluster.OwnGroup: n.cluster.Replica()}
	for id, member := range n.replicas.Members() {
		all[id] = member.Raft()
	}
	return all
}

// raftStatus describes this node's replica of a volume, or returns the zero value if none is open.
func (n *Node) raftStatus(group uint32) core.Status {
	if member := n.replicas.Members()[group]; member != nil {
		return member.Raft().Status()
	}
	return core.Status{}
}

// handOver transfers the leadership of every group that this node leads.
func (n *Node) handOver() {
	ctx, cancel := context.WithTimeout(n.ctx, handOverTimeout+n.pace.Slack())
	defer cancel()

	var transfers sync.WaitGroup
	var stillLeads atomic.Bool
	cause := "node " + n.id.Name + " is stopping"
	for _, member := range n.replicas.Members() {
		transfers.Go(func() {
			member.HandOver(ctx, cause)
			if member.Raft().Serving() {
				stillLeads.Store(true)
			}
		})
	}
	transfers.Go(func() { n.cluster.HandOver(ctx) })
	transfers.Wait()

	// Without a transfer, the stop would look like a crash.
	if stillLeads.Load() {
		n.announce(peerapi.Notice{Cause: cause})
	}
}

// close closes the Raft groups and then the network. The node may have been opened only in part.
func (n *Node) close() error {
	var errs []error
	closed := make(chan error, 1)
	go func() { closed <- n.closeGroups() }()
	select {
	case err := <-closed:
		errs = append(errs, err)
	case <-time.After(closeTimeout):
		// The blocked goroutine is abandoned, because the process is about to exit.
		n.diskHung = true
		errs = append(errs, fmt.Errorf("the disk of %s did not accept the final writes within %v: "+
			"its data is left as after a power failure, so no acknowledged write is lost. Check the disk",
			n.slowestDisk(), closeTimeout))
	}

	errs = append(errs, closeTransports(n.transport, n.relayed))
	if n.mux != nil {
		// The mux is already closed if it was serving.
		if err := n.mux.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	if n.peers != nil {
		n.peers.Close()
	}
	return errors.Join(errs...)
}

// slowestDisk returns the directory of a disk that hangs, or else the data directory.
func (n *Node) slowestDisk() string {
	for _, one := range n.disks.All() {
		if one.Health().HungFor > 0 {
			return one.Dir.Path
		}
	}
	return n.local.Data
}

// closeTransports closes those of the transports that are not nil or closed already.
func closeTransports(transports ...*transport.Transport) error {
	var errs []error
	for _, open := range transports {
		if open == nil {
			continue
		}
		if err := open.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// closeTimeout is how long a stopping node waits for its disk. After that, it leaves its files as
// a power failure would.
const closeTimeout = 30 * time.Second

// closeGroups closes this node's members of the volumes and of the cluster's Raft group.
func (n *Node) closeGroups() error {
	if n.cluster == nil {
		return nil // open failed before any group was opened
	}
	defer n.groupVolumes.Wait()

	replicasErr := n.replicas.Close()
	clusterErr := n.cluster.Close()
	return errors.Join(replicasErr, clusterErr)
}

// wait waits for the node's goroutines, unless they are blocked on a hung disk.
func (n *Node) wait() {
	if n.diskHung {
		return
	}

	// After a failure, nothing has been closed, so a hung disk has not been noticed yet.
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		n.work.Wait()
	}()
	wait.AtMost(context.Background(), closeTimeout, ended)
	if !wait.Ended(ended) {
		n.diskHung = true
		return
	}

	if n.alerts != nil {
		n.alerts.Close()
	}
	if n.nodePorts != nil {
		n.nodePorts.Wait()
	}
}

// server returns this node's replica of a volume, or nil if it has none, the replica has failed to
// open, or this node is a witness.
func (n *Node) server(id uint32) *volumeserver.Server {
	if server, _ := n.groupVolumes.Server(id); server != nil {
		return server
	}
	member, _ := n.replicas.Lookup(id)
	server, _ := member.(*volumeserver.Server)
	return server
}

// listensAt reports whether a volume on this node listens at the given address or is configured to.
// In the second case the volume itself reports any failure to listen.
func (n *Node) listensAt(at netip.AddrPort) bool {
	return slices.ContainsFunc(n.servers(), func(s *volumeserver.Server) bool { return s.ListensAt(at) })
}

// mute permanently stops all communication of this node's Raft groups.
func (n *Node) mute() {
	if err := closeTransports(n.transport, n.relayed); err != nil {
		n.log.Warn("failed to close the connections to other nodes", "err", err)
	}
}

// resources returns what the kernel says about the process's memory, CPU and pressure at present.
func (n *Node) resources() resources.Sample {
	if n.tuning.Resources != nil {
		return n.tuning.Resources()
	}
	return resources.OS()
}

// exposingExports returns the exports of the kernel's NFS server that give away the cluster's keys.
func (n *Node) exposingExports() []string {
	if n.id.Role == identity.RoleWitness {
		return nil // it does not have them
	}
	if n.tuning.Exposing != nil {
		return n.tuning.Exposing()
	}
	return knfsd.Exposing(n.local.Data, uint32(os.Geteuid()))
}

// maxConns returns how many clients may be connected to a volume on this node.
func (n *Node) maxConns() int { return limits.MaxConns(n.local, n.memory) }
