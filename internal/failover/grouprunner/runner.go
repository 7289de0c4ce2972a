package grouprunner

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/failover"
	"holdfast/internal/failover/pair"
	"holdfast/internal/network/address"
	"holdfast/internal/storage/vfs"
)

// Config holds a Runner's dependencies.
type Config struct {
	// Dir is where the runner stores its state. It need not survive a reboot.
	Dir string
	// Ask sends a lease request to the cluster.
	Ask func(ctx context.Context, r failover.Report) (failover.Answer, error)
	// Events waits for cluster events after the given sequence number; see peerapi.Client. It may
	// be nil.
	Events func(ctx context.Context, after uint64, wait bool) ([]event.Event, error)
	// Inspections returns the result of the last inspection to the node, and waits for the next
	// one. It may be nil.
	Inspections func(ctx context.Context, last failover.Inspected) (failover.Inspection, error)
	// Storage asks the node to open or close the volumes on a group's storage.
	Storage func(ctx context.Context, group string, o api.StorageOrder) (api.StorageStatus, error)
	// VolumeMounts is a directory that the node's service may write to. Each group's volumes
	// directory is bind-mounted under it. If it does not exist, the node uses those directories at
	// their original paths.
	VolumeMounts string
	// Pair asks the local node whether to fence the other node of a pair. If it is nil, pair
	// fencing is disabled.
	Pair func(ctx context.Context, r pair.Report) (pair.Order, error)
	// Publish asks the local node which volumes' addresses to publish. It may be nil.
	Publish func(ctx context.Context, r []failover.PublishReport) ([]failover.PublishOrder, error)
	// Watchdog arms the machine's watchdog.
	Watchdog func() (Watchdog, error)
	// WatchdogPath is the device that Watchdog opens, for inspections. It may be empty.
	WatchdogPath string
	// FenceAgents is the directory that contains the fence agents.
	FenceAgents string
	Log         *slog.Logger
}

const (
	// stepInterval is how often the runner checks for pending actions and feeds the watchdog.
	stepInterval = 100 * time.Millisecond
	// askEvery is the interval between lease requests, and askTimeout is their shortest timeout.
	askEvery   = time.Second
	askTimeout = 2 * time.Second
	// askAgainAfter replaces askEvery after a request has failed, because the lease is running out.
	askAgainAfter = 250 * time.Millisecond
	// finalReportTimeout is how long a machine that is shutting down tries to report that its
	// groups have stopped. If the report does not arrive, the groups start elsewhere later.
	finalReportTimeout = 5 * time.Second
	// armEvery is the interval between attempts to open an unavailable watchdog.
	armEvery = 10 * time.Second
	// feedSlack is how long after a lease expires a feed of the watchdog is still tolerated. This
	// is safe because other nodes wait an extra second.
	feedSlack = 500 * time.Millisecond
)

// Runner runs the failover groups of a machine.
type Runner struct {
	cfg           Config
	host          *address.Host
	disks         *disks
	leaseHolder   failover.LeaseHolder
	savedState    savedState
	lastSavedJSON []byte
	calls         chan func()     // functions that other goroutines pass to Run's goroutine
	runCtx        context.Context // canceled when Run returns
	work          map[string]*work
	others        map[string]*otherGroup
	fences        map[uint64]*fence // keyed by the node that each device fences
	peers         atomic.Pointer[[]netip.Addr]
	drbd          drbdWatcher

	// leaseNS and slackNS are For and Slack of the last failover.Answer that granted a lease.
	leaseNS, slackNS atomic.Int64

	// poweringOn waits for fenced machines to be powered on again.
	poweringOn sync.WaitGroup

	// inheritedEpochs holds the epoch of each group that an earlier process may have started.
	inheritedEpochs map[string]uint64

	watchdog          Watchdog
	watchdogArmed     atomic.Bool   // watchdog is set; for other goroutines
	watchdogWanted    bool          // the cluster wants a watchdog here
	nextArmAt         time.Duration // earliest time for the next attempt to arm the watchdog
	watchdogProblem   string        // why there is no watchdog
	lastRequestAt     time.Duration
	requestInFlight   bool
	lastRequestFailed bool // the cluster did not answer the last request
	stopping          bool
	stopReported      bool          // the cluster knows that all groups here have stopped
	idleSince         time.Duration // time of the first attempt to report that
}

// savedState is the runner's stored state.
type savedState struct {
	// Boot is our ID for the machine's current boot, and Kernel is the kernel's boot ID.
	Boot   string          `json:"boot"`
	Kernel string          `json:"kernel"`
	Runs   json.RawMessage `json:"runs"`
}

// work is the operation in progress on a group.
type work struct {
	group *group
	stop  context.CancelFunc
	done  chan struct{}
}

// New creates a Runner that resumes from the state of the previous one.
func New(cfg Config) (*Runner, error) {
	if err := checkPrivate(cfg.Dir); err != nil {
		return nil, err
	}

	r := &Runner{
		cfg:    cfg,
		calls:  make(chan func()),
		work:   map[string]*work{},
		others: map[string]*otherGroup{},
		fences: map[uint64]*fence{},
	}
	if err := r.load(); err != nil {
		return nil, err
	}

	r.host = address.NewHost(platform.OS, cfg.Log)
	r.disks = newDisks(r.savedState.Boot)
	return r, nil
}

// checkPrivate rejects a directory that other users can write to, because they could make this
// process run their commands.
func checkPrivate(dir string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return fmt.Errorf("check the state directory: %w", err)
	}

	const writableByOthers = 0o022
	stat, ok := info.Sys().(*syscall.Stat_t)
	owned := ok && int(stat.Uid) == os.Geteuid()
	if !owned || info.Mode().Perm()&writableByOthers != 0 {
		return fmt.Errorf("other users can write to %s and could use it to run commands as root; "+
			"specify a directory that only root can write to", dir)
	}
	return nil
}

func (r *Runner) file() string { return filepath.Join(r.cfg.Dir, "runs.json") }

// load restores the state of the previous runner, unless the machine has rebooted since.
func (r *Runner) load() error {
	kernel, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return fmt.Errorf("read the boot ID: %w", err)
	}

	var last savedState
	if _, err := vfs.ReadJSON(vfs.OS(), r.file(), &last); err != nil {
		return fmt.Errorf("read the group state from %s: %w", r.file(), err)
	}

	kernelBoot := string(bytes.TrimSpace(kernel))
	if last.Kernel != kernelBoot {
		r.savedState = savedState{Boot: rand.Text(), Kernel: kernelBoot}
		return nil
	}

	r.savedState = last
	err = r.leaseHolder.Load(last.Runs)
	r.watchdogWanted = r.leaseHolder.NeedsWatchdog()
	r.inheritedEpochs = make(map[string]uint64)
	for _, report := range r.leaseHolder.Report() {
		r.inheritedEpochs[report.Name] = report.Epoch
	}
	return err
}

// save stores the group state. It must be called before any action is taken.
func (r *Runner) save() error {
	runs, err := r.leaseHolder.Save()
	if err != nil {
		return err
	}
	if bytes.Equal(runs, r.lastSavedJSON) {
		return nil
	}

	r.savedState.Runs = runs
	if err := vfs.WriteJSON(vfs.OS(), r.file(), &r.savedState); err != nil {
		return fmt.Errorf("save the group state: %w", err)
	}
	r.lastSavedJSON = runs
	return nil
}

// lock ensures that no other process runs this machine's groups, because each would stop the
// resources that the other has started.
func (r *Runner) lock() (unlock func(), err error) {
	file, err := os.OpenFile(filepath.Join(r.cfg.Dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the lock file: %w", err)
	}
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		file.Close()
		return nil, fmt.Errorf(
			"another process, probably holdfast-groups.service, is already running this node's failover groups: %w",
			err)
	}

	return func() {
		// Closing is not enough, because a child that is being started may still share the
		// descriptor.
		_ = unix.Flock(int(file.Fd()), unix.LOCK_UN)
		file.Close()
	}, nil
}

// now returns the time on the machine's monotonic clock, on which leases are measured.
func now() time.Duration { return time.Duration(clock.System{}.MonotonicNS()) }

// Run runs the groups until ctx is canceled, and then stops them. It returns an error if it cannot
// continue. The runner must then be restarted soon, or the watchdog resets the machine.
func (r *Runner) Run(ctx context.Context) error {
	unlock, err := r.lock()
	if err != nil {
		return err
	}
	defer unlock()

	tracker := programTracker{stateDir: r.cfg.Dir}
	if err := tracker.makeStandIns(); err != nil {
		return fmt.Errorf("create stand-ins for the Pacemaker programs that agents call: %w", err)
	}

	// The background work outlives ctx, because it is still needed while the groups stop.
	runCtx, cancel := context.WithCancel(context.Background())
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	r.runCtx = runCtx

	if r.cfg.Pair != nil {
		background.Go(func() { r.runPartner(runCtx) })
	}
	if r.cfg.Publish != nil {
		background.Go(func() { r.publishVolumes(runCtx) })
	}
	background.Go(func() { r.followEvents(runCtx) })
	background.Go(func() { r.drbd.run(runCtx) })
	background.Go(func() { r.serveInspections(runCtx) })

	ticker := time.NewTicker(stepInterval)
	defer ticker.Stop()
	stop := ctx.Done()
	for {
		if err := r.step(); err != nil {
			return err
		}

		// The last answer may have made an unmanaged group managed again, which must then be
		// stopped too.
		r.stopReported = r.stopReported && r.leaseHolder.Idle()
		if r.stopping && r.stopReported {
			return r.end()
		}

		select {
		case <-ticker.C:
		case call := <-r.calls:
			call()
		case <-stop:
			r.cfg.Log.Info("stopping all groups on this node")
			r.stopping = true
			stop = nil // a closed channel would be selected again and again
			r.leaseHolder.StopAll()
		}
	}
}

// end releases this process's resources after all groups have stopped.
func (r *Runner) end() error {
	for _, job := range r.work {
		job.stop()
		<-job.done
		job.group.close()
	}
	for _, probed := range r.others {
		probed.stop()
		<-probed.done
	}

	var err error
	if r.watchdog != nil {
		err = r.watchdog.Disarm()
	}

	for _, handler := range r.fences {
		handler.stop()
		handler.stayOff.Store(false) // no fenced machine may be left off
		<-handler.done
	}
	r.poweringOn.Wait()

	closeErr := r.host.Close()
	return errors.Join(err, closeErr)
}

// step runs one iteration of the main loop.
func (r *Runner) step() error {
	began := now()
	r.feed(began)

	// The state is saved before any action starts, so that a successor of this process knows what
	// may be running.
	actions := r.leaseHolder.Next(began)
	if err := r.save(); err != nil {
		return err
	}
	for _, action := range actions {
		r.act(action)
	}

	// The groups' goroutines may not use the lease holder, so they get copies of what they need.
	for name, job := range r.work {
		job.group.leaseEndNS.Store(int64(r.leaseHolder.LeaseEnd(name, job.group.order.Epoch)))
		job.group.outdatedMark.Store(r.leaseHolder.OutdatedMark(name, job.group.order.Epoch))
		if !r.leaseHolder.Has(name) && wait.Ended(job.done) {
			job.stop()
			job.group.close()
			delete(r.work, name)
		}
	}

	interval := askEvery
	if r.lastRequestFailed {
		interval = askAgainAfter
	}
	if !r.requestInFlight && began-r.lastRequestAt >= interval {
		r.ask(began)
	}
	return nil
}

// feed feeds the watchdog if all leases are valid at the time checked, and first arms it if one is
// required. If the feed turns out to have come too late, it resets the machine.
func (r *Runner) feed(checked time.Duration) {
	if !r.leaseHolder.MayFeed(checked) {
		return
	}
	if r.watchdog == nil {
		if armed := r.arm(checked); !armed {
			return
		}
	}

	// A respite lengthens the watchdog's timeout for one feed. If this process stalls between the
	// check and the feed, the machine would be reset later than other nodes expect. While the
	// leases are valid, a second feed without respite corrects that.
	for _, respite := range []time.Duration{r.leaseHolder.Respite(checked), 0} {
		if err := r.watchdog.Feed(respite); err != nil {
			r.cfg.Log.Error("failed to feed the watchdog", "err", err)
		}
		resetsInTime := r.leaseHolder.MayFeed(now() + respite - feedSlack)
		if resetsInTime {
			return
		}
		leaseExpired := !r.leaseHolder.MayFeed(now())
		if leaseExpired {
			break
		}
	}

	r.cfg.Log.Error("watchdog was fed too late; resetting this node immediately", "late", now()-checked)
	if err := r.watchdog.ResetNow(); err != nil {
		r.cfg.Log.Error("failed to reset this node", "err", err)
	}
}

// arm opens the watchdog if one is wanted and an attempt is due, and reports whether it has done
// so.
func (r *Runner) arm(at time.Duration) bool {
	if !r.watchdogWanted || at < r.nextArmAt || r.stopping {
		return false
	}
	r.nextArmAt = at + armEvery

	watchdog, err := r.cfg.Watchdog()
	if err != nil {
		r.cfg.Log.Warn("no watchdog is available", "err", err)
		r.watchdogProblem = err.Error()
		return false
	}

	r.watchdogProblem = ""
	r.watchdogArmed.Store(true)
	r.watchdog = watchdog
	r.leaseHolder.WatchdogTimeout = watchdog.After()
	r.cfg.Log.Info("watchdog armed; it resets this node if its groups do not stop in time", "after", watchdog.After())
	return true
}

// ask sends a lease request to the cluster in the background, and has finishRequest process the
// result. asked is the current time, from which the lease will be counted.
func (r *Runner) ask(asked time.Duration) {
	r.lastRequestAt = asked
	r.requestInFlight = true

	report := failover.Report{
		Boot:            r.savedState.Boot,
		Reset:           r.leaseHolder.WatchdogTimeout,
		WatchdogProblem: r.watchdogProblem,
		Groups:          r.leaseHolder.Report(),
		Probes:          r.probeResults(),
		Up:              asked, // the monotonic clock starts at boot
		Fences:          r.fenceReports(),
		DRBD:            r.drbd.reports(),
	}
	for i, held := range report.Groups {
		if job := r.work[held.Name]; job != nil && job.group.order.Epoch == held.Epoch {
			job.group.describe(&report.Groups[i])
		}
	}

	final := r.stopping && r.leaseHolder.Idle()
	if r.stopping {
		// A machine that reports a problem is assigned no groups.
		report.Problem = "holdfast-groups.service is stopping"
	}

	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), r.requestTimeout())
		defer cancel()
		answer, err := r.cfg.Ask(ctx, report)
		r.call(r.runCtx, func() { r.finishRequest(asked, final, answer, err) })
	}()
}

// requestTimeout returns how long the node may take to answer. It grows with the lease, or a
// starved node could never renew it, but leaves time for a second attempt. Any goroutine may call
// it.
func (r *Runner) requestTimeout() time.Duration {
	return max(askTimeout, time.Duration(r.leaseNS.Load())/4)
}

// slack returns how much longer than usual a check may take. Any goroutine may call it.
func (r *Runner) slack() time.Duration { return time.Duration(r.slackNS.Load()) }

// finishRequest processes the result of a lease request. final means that the request reported that
// this machine has stopped all its groups in order to shut down.
func (r *Runner) finishRequest(asked time.Duration, final bool, answer failover.Answer, err error) {
	r.requestInFlight = false
	// Only the latest request counts, because a group may have been added since an earlier final
	// one.
	r.stopReported = false
	if final {
		if r.idleSince == 0 {
			r.idleSince = asked
		}
		gaveUp := now()-r.idleSince > finalReportTimeout
		r.stopReported = err == nil || gaveUp
	}

	if err != nil {
		if !r.lastRequestFailed {
			r.cfg.Log.Warn("failed to renew the lease with the cluster; groups will be stopped if this persists",
				"err", err)
		}
		r.lastRequestFailed = true
		return
	}

	if r.lastRequestFailed {
		r.cfg.Log.Info("the cluster is responding again")
	}
	r.lastRequestFailed = false
	r.handleAnswer(asked, answer)
}

// handleAnswer passes the cluster's answer to each part of the runner that depends on it.
func (r *Runner) handleAnswer(asked time.Duration, answer failover.Answer) {
	r.leaseHolder.HandleAnswer(asked, answer)
	for _, order := range answer.Groups {
		if job := r.work[order.Spec.Name]; job != nil && job.group.order.Epoch == order.Epoch {
			job.group.follow(&order)
		}
	}
	if r.stopping {
		r.leaseHolder.StopAll() // the answer may have brought new groups
	}

	// An answer that grants no lease is empty, which does not mean that these things are gone.
	grantsLease := answer.For > 0
	if grantsLease {
		r.watchdogWanted = answer.Watchdog
		r.leaseNS.Store(int64(answer.For))
		r.slackNS.Store(int64(answer.Slack))
		r.peers.Store(&answer.Peers)
		r.probeOthers(answer.Others)
		r.drbd.follow(&answer)
		r.updateFences(answer.Fences)
	}
}

// peerAddresses returns the addresses of the other nodes.
func (r *Runner) peerAddresses() []netip.Addr {
	if peers := r.peers.Load(); peers != nil {
		return *peers
	}
	return nil
}

// act launches a start or stop, and cancels the group's previous operation.
func (r *Runner) act(action failover.Action) {
	name := action.Order.Spec.Name
	epoch := action.Order.Epoch

	// Only one goroutine may use a group's resources, so the new operation waits for the earlier
	// ones.
	former := r.work[name]
	var earlierDone <-chan struct{}
	if former != nil {
		former.stop()
		earlierDone = former.done
	}
	if probed := r.others[name]; probed != nil {
		probed.stop()
		earlierDone = bothClosed(earlierDone, probed.done)
		delete(r.others, name)
	}

	// Within an epoch the group is reused, because it knows which resources it has started.
	job := &work{done: make(chan struct{})}
	if former != nil && former.group.order.Epoch == epoch {
		job.group = former.group
	} else {
		job.group = r.newGroup(action.Order, r.inheritedEpochs[name] == epoch)
		job.group.leaseEndNS.Store(int64(r.leaseHolder.LeaseEnd(name, epoch)))
	}

	ctx, stop := context.WithCancel(context.Background())
	job.stop = stop
	r.work[name] = job

	go func() {
		defer close(job.done)
		if earlierDone != nil {
			<-earlierDone
		}
		if former != nil && former.group != job.group {
			former.group.close()
		}

		if action.Start {
			r.runGroup(ctx, job.group, &action.Order)
		} else {
			r.stopGroup(ctx, job.group, &action.Order)
		}
	}()
}

// runGroup runs a group until ctx is canceled, and tells the lease holder when it has started or
// failed.
func (r *Runner) runGroup(ctx context.Context, g *group, order *failover.Order) {
	run := g.run
	if order.Unmanaged {
		run = g.runUnmanaged
	}
	started := func() {
		r.callAndReport(ctx, func() { r.leaseHolder.RecordStart(order) })
	}

	err := run(ctx, started)
	if ctx.Err() == nil {
		r.cfg.Log.Error("group cannot run on this node", "group", order.Spec.Name, "err", err)
		r.call(ctx, func() { r.leaseHolder.RecordFailure(order.Spec.Name, order.Epoch, err.Error()) })
	}
}

// stopGroup stops a group, and tells the lease holder the result.
func (r *Runner) stopGroup(ctx context.Context, g *group, order *failover.Order) {
	problem := ""
	if err := g.stop(ctx, 0 /* downTo */); err != nil {
		r.cfg.Log.Error("failed to stop group", "group", order.Spec.Name, "err", err)
		problem = err.Error()
	}
	r.callAndReport(ctx, func() { r.leaseHolder.RecordStop(order.Spec.Name, order.Epoch, now(), problem) })
}

// callAndReport is like call, but also triggers an immediate report to the cluster.
func (r *Runner) callAndReport(ctx context.Context, f func()) {
	r.call(ctx, func() {
		f()
		r.lastRequestAt = 0 // makes the next request overdue
	})
}

// call hands f to Run's goroutine, unless ctx is canceled first. It does not wait for f to finish.
func (r *Runner) call(ctx context.Context, f func()) {
	select {
	case r.calls <- f:
	case <-ctx.Done():
	}
}

// bothClosed returns a channel that is closed once a and b are closed. a may be nil.
func bothClosed(a, b <-chan struct{}) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if a != nil {
			<-a
		}
		<-b
	}()
	return done
}
