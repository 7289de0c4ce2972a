package nodetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node"
	"holdfast/internal/node/disklist"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store"
)

// Node is one member of a cluster.
type Node struct {
	Name string
	Role cluster.Role
	Dir  string // data directory
	Fast string // the fast part that Configure gives to the data directory, or ""
	Peer string // peer address
	File string // configuration file
	Log  string // path of its log
	// Machine has the node's links and clock. It is nil in real time.
	Machine *platformtest.Machine
	Disk    Disk
	// SystemDisk holds the cluster's own log, as if the volumes were on other disks.
	SystemDisk SystemDisk
	// Drives has the machine's other disks. It has no effect in real time.
	Drives Drives
	// Resources has no effect with Options.Program.
	Resources Resources

	cluster      *Cluster
	client       *peerapi.Client
	run          *run            // nil unless the node is running
	usedDirs     map[string]bool // of all runs, because a node still uses a former fast part
	discardFiles atomic.Bool     // the test is over, so a crash need not preserve the files
}

// fastSuffix turns a node's data directory into that of Options.Fast.
const fastSuffix = "-ssd"

// smallClusterSegments holds any command but one with thousands of exports. Allocating, copying and
// scanning segments of the real size takes longer than a short test's own work.
const smallClusterSegments = 256 << 10

// run is a node's process from one start to its end.
type run struct {
	process *platformtest.Process
	pid     atomic.Int64 // only with Options.Program
	cancel  context.CancelFunc
	kill    chan error
	// powerCut is set before a kill that stands for a loss of power.
	powerCut bool
	// exited is set at the moment at which a real process would be gone. Its goroutines here may
	// take seconds more to end, and then done is closed.
	exited atomic.Bool
	done   chan struct{}
	err    error // valid once done is closed
}

// NewNode creates a node that belongs to no cluster.
func (c *Cluster) NewNode(name string) *Node {
	c.T.Helper()
	dir := filepath.Join(c.Dir, name)
	number := len(c.all) + 1
	member := &Node{
		Name:     name,
		Role:     cluster.RoleData,
		Dir:      dir,
		File:     dir + ".yaml",
		Log:      dir + ".log",
		Peer:     fmt.Sprintf("%s.%d:7420", c.Network, number),
		Machine:  c.Clients,
		cluster:  c,
		usedDirs: map[string]bool{},
		client:   peerapi.NewClient(dir),
	}
	if !c.Options.OneMachine {
		member.Machine = c.NewMachine(number)
	}
	c.T.Cleanup(member.client.Close)

	if c.Options.Fast {
		member.Fast = dir + fastSuffix
		c.Must(os.Mkdir(member.Fast, 0o700))
	}
	member.Configure()
	if c.Options.Tmpfs != "" {
		mkdirErr := os.Mkdir(dir, 0o700)
		mountErr := unix.Mount("tmpfs", dir, "tmpfs", 0, c.Options.Tmpfs)
		c.Must(mkdirErr, mountErr)
	}
	if c.Options.FastTmpfs != "" {
		c.Must(unix.Mount("tmpfs", member.Fast, "tmpfs", 0, c.Options.FastTmpfs))
	}
	if c.Options.Prepare != nil {
		c.Options.Prepare(member)
	}

	c.Nodes = append(c.Nodes, member)
	c.all = append(c.all, member)
	return member
}

// Configure writes the node's configuration file, with any additional lines.
func (n *Node) Configure(lines ...string) {
	text := fmt.Appendf(nil, "data: %s\nlisten: %s\nmetrics: %s\n%s\n%s\n",
		n.Dir, n.Peer, n.MetricsAddr(), n.cluster.Options.Local, strings.Join(lines, "\n"))
	if n.Fast != "" {
		text = fmt.Appendf(text, "fast: {data: %s}\n", n.Fast)
	}
	n.cluster.Must(os.WriteFile(n.File, text, 0o600))
}

// MetricsAddr returns the address of the node's metrics endpoint.
func (n *Node) MetricsAddr() string {
	host, _, _ := net.SplitHostPort(n.Peer)
	return host + ":7422"
}

// Running reports whether the node was started, and the test has not yet waited for its end.
func (n *Node) Running() bool { return n.run != nil }

// API returns a client of the node's admin socket, which works even if the node is cut off.
func (n *Node) API() *peerapi.Client { return n.client }

// Context returns the context of another program on the node's machine.
func (n *Node) Context() context.Context {
	if n.Machine == nil {
		return n.cluster.Context()
	}
	return n.Machine.Context(n.cluster.Context())
}

// Start starts nodes, and does not wait for them.
func (c *Cluster) Start(nodes ...*Node) {
	c.T.Helper()
	for _, member := range nodes {
		ctx, cancel := context.WithCancel(c.ctx)
		current := &run{cancel: cancel, kill: make(chan error, 1), done: make(chan struct{})}
		member.run = current
		if member.Machine != nil {
			current.process = member.Machine.Start()
			ctx = platform.With(ctx, current.process)
		}

		go func() {
			defer close(current.done)
			defer cancel()
			current.err = member.serve(ctx, current)
			// As in a real process, the sockets do not outlive the program.
			if current.process != nil {
				current.process.Kill()
			}
		}()
	}
}

// serve runs the node until it ends, or is stopped or killed.
func (n *Node) serve(ctx context.Context, current *run) error {
	options := &n.cluster.Options
	local, err := config.LoadLocal(n.File)
	if err != nil {
		return err
	}
	log, err := os.OpenFile(n.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	if options.Program != "" {
		return n.serveAsProcess(ctx, current, log)
	}

	tuning := options.Tuning
	tuning.Sys = n.Dir + "-sys" // The disks of the machine that runs the test must not matter.
	tuning.Resources = n.Resources.sample
	if tuning.Exposing == nil {
		tuning.Exposing = func() []string { return nil } // nor must its NFS server
	}
	if options.Tmpfs == "" {
		tuning.FS = lightBallast{datadir.OS()}
		tuning.ClusterSegmentBytes = cmp.Or(tuning.ClusterSegmentBytes, smallClusterSegments)
		if tuning.Files == nil {
			// A total of 0 inodes stands for a file system without a limit.
			tuning.Files = func(string) (free, total uint64) { return 0, 0 }
		}
		if tuning.Space == nil {
			tuning.Space = n.space
		}
	}

	drives := access{drives: &n.Drives, ended: make(chan struct{})}
	if current.process != nil {
		tuning.BeforeTick = current.process.AwaitRunning
		tuning.ClusterLog = func(log durable.Log) durable.Log { return hangingLog{Log: log, disk: &n.SystemDisk} }
		n.connectDrives(&tuning, drives)
	}

	// Goroutines cannot be killed. A crashed node is therefore closed, and its files are then put
	// back as they were at the crash.
	var saved []string
	n.usedDirs[n.Dir] = true
	for _, dirs := range []map[string]string{local.Disks, local.Fast} {
		for _, dir := range dirs {
			n.usedDirs[dir] = true
		}
	}
	tuning.Kill = current.kill
	tuning.Exit = func() {
		current.exited.Store(true)
		log.Close()
		if realTime := current.process == nil; realTime {
			return // In real time, there is no moment at which the files could be saved.
		}
		current.process.Kill()
		if !n.discardFiles.Load() {
			saved = n.writableDirs()
			n.cluster.save(saved, func() error { return n.crashDrives(current.powerCut) })
		}
		close(drives.ended)
		n.SystemDisk.Release()
	}
	defer func() { n.cluster.restore(saved) }()

	logger := slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	return node.Run(ctx, local, "test", logger, tuning)
}

// space implements node.Tuning.Space.
func (n *Node) space(dir string) (free, total uint64, err error) {
	if drive := n.Drives.At(dir); drive != nil {
		return drive.Space(dir)
	}
	return n.Disk.Space(dir)
}

// connectDrives puts the node's files on its simulated disks.
func (n *Node) connectDrives(tuning *node.Tuning, drives access) {
	tuning.FS = driveFS{inner: cmp.Or(tuning.FS, datadir.OS()), access: drives}
	tuning.Log = func(dir string, log durable.Log) durable.Log {
		return drives.wrapLog(dir, slowLog{Log: log, disk: &n.Disk})
	}

	// Without a drive, the store stays as it is.
	wrap := tuning.Store
	tuning.Store = func(dir, volume string, inner store.Store) store.Store {
		if wrap == nil {
			return drives.wrapStore(dir, inner)
		}
		return wrap(dir, volume, drives.wrapStore(dir, inner))
	}
}

// crashDrives settles what a process has not flushed: a power cut loses it. Otherwise the kernel
// writes the file data, and the renames stay as they are.
func (n *Node) crashDrives(powerCut bool) error {
	if powerCut {
		return n.Drives.loseUnflushed("" /* anywhere */)
	}
	n.Drives.flush(func(change *unflushed) bool {
		_, isFileData := change.flushedBy.(*driveStore)
		return isFileData
	})
	return nil
}

// writableDirs returns the directories in which the node may change files. They include the disks
// that can be added while it runs.
func (n *Node) writableDirs() []string {
	dirs := maps.Clone(n.usedDirs)

	for _, drive := range n.Drives.list() {
		dirs[drive.Dir()] = true
	}

	mountDir := disklist.MountDir(n.Dir)
	mounted, _ := os.ReadDir(mountDir) // most nodes have none
	for _, entry := range mounted {
		if entry.IsDir() {
			dirs[filepath.Join(mountDir, entry.Name())] = true
		}
	}
	return slices.Sorted(maps.Keys(dirs))
}

// Terminate asks a node to stop, as SIGTERM does.
func (n *Node) Terminate() {
	n.SystemDisk.Release()
	n.Drives.ReleaseAll()
	n.run.cancel()
}

// AwaitExit waits for a node to end, and returns its error.
func (c *Cluster) AwaitExit(member *Node) error {
	c.T.Helper()
	current := member.run
	select {
	case <-current.done:
	case <-time.After(Timeout):
		c.T.Fatalf("node %s still runs after %v, want it to end", member.Name, Timeout)
	}

	member.run = nil
	member.Resources.setQuota(0)
	member.client.Close()
	return current.err
}

// Stop shuts a node down gracefully, and returns its error.
func (c *Cluster) Stop(member *Node) error {
	c.T.Helper()
	member.Terminate()
	return c.AwaitExit(member)
}

// MustStop stops nodes one after another, and expects no error.
func (c *Cluster) MustStop(nodes ...*Node) {
	c.T.Helper()
	for _, member := range nodes {
		if err := c.Stop(member); err != nil {
			c.T.Fatalf("node %s: %v", member.Name, err)
		}
	}
}

var errKilled = errors.New("killed")

// Kill ends the processes of nodes at the same moment, as SIGKILL does. It fails the test if one
// has already failed, and ignores those that are not running. The crash comes when the nodes have
// started and are waiting, so never between two file operations; test/sim and test/lab cover those.
func (c *Cluster) Kill(nodes ...*Node) {
	c.T.Helper()
	c.crash(nodes, func(*Node) {})
}

// PowerOff is like Kill, but the machines fall silent, and have rebooted at the next Start. They
// lose the renames that they have not synced, and such file data on their Drives. Losing the rest
// is the job of test/sim.
func (c *Cluster) PowerOff(nodes ...*Node) {
	c.T.Helper()
	c.crash(nodes, func(n *Node) {
		n.run.powerCut = true
		n.Machine.PowerOff()
	})
}

// crash kills the running ones among the nodes, and then waits for their end. It calls beforeKill
// for each of them just before it kills that node.
func (c *Cluster) crash(nodes []*Node, beforeKill func(*Node)) {
	c.T.Helper()
	var running []*Node
	for _, member := range nodes {
		if member.Running() {
			running = append(running, member)
		}
	}

	for _, member := range running {
		beforeKill(member)
		member.run.kill <- errKilled
	}

	for _, member := range running {
		// A node whose disk hangs while it starts does not notice the kill.
		unblock := time.AfterFunc(time.Second, member.SystemDisk.Release)
		err := c.AwaitExit(member)
		unblock.Stop()

		// PowerOff closes a node's ports, which may end it before the kill does.
		crashed := errors.Is(err, errKilled) || errors.Is(err, net.ErrClosed)
		if err != nil && !crashed {
			c.T.Errorf("node %s has failed: %v; want it to run until it is killed", member.Name, err)
		}
	}
}

// failure returns the error with which a running node has ended by itself, or nil.
func (n *Node) failure() error {
	select {
	case <-n.run.done:
		return n.run.err
	default:
		return nil
	}
}

// Ended reports whether a running node has ended by itself. AwaitExit returns its error.
func (n *Node) Ended() bool { return n.run.exited.Load() || wait.Ended(n.run.done) }

// Isolate cuts all links of a node, until the returned function is called.
func (c *Cluster) Isolate(member *Node) (reconnect func()) {
	member.Machine.SetLink(platformtest.Cut)
	return func() { member.Machine.SetLink(platformtest.Normal) }
}

// AwaitLogged waits until a node's log contains text.
func (c *Cluster) AwaitLogged(member *Node, text string) {
	c.T.Helper()
	Await(c.T, func() bool {
		log, err := os.ReadFile(member.Log)
		return err == nil && strings.Contains(string(log), text)
	}, func() string { return fmt.Sprintf("node %s does not log %q", member.Name, text) })
}

// IsolateFor cuts a node off for a while.
func (c *Cluster) IsolateFor(n *Node, duration time.Duration) {
	reconnect := c.Isolate(n)
	defer reconnect()
	time.Sleep(duration)
}
