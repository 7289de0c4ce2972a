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

	"holdfast/internal/admin/api"
	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/failover"
	"holdfast/internal/failover/pair"
	"holdfast/internal/network/address"
	"holdfast/internal/storage/vfs"
)

// Config is what a Runner needs.
type Config struct {
	// Folder is where it writes down what runs. It need not outlive the machine's run.
	Folder string
	// Ask asks the cluster what may run here.
	Ask func(ctx context.Context, r failover.Report) (failover.Answer, error)
	// Events waits for those of the cluster after one; see api.Client. It may be nil.
	Events func(ctx context.Context, after uint64, wait bool) ([]cluster.Event, error)
	// Storage has the node open or close the volumes on a group's storage.
	Storage func(ctx context.Context, group string, o api.StorageOrder) (api.StorageStatus, error)
	// VolumeMounts is a folder below which the node's service may write. If it does not exist, the
	// node gets the folders of volumes where they are.
	VolumeMounts string
	// Pair asks the node whether to fence the other one of two. Nil: it is never done.
	Pair func(ctx context.Context, r pair.Report) (pair.Order, error)
	// Watchdog arms the machine's watchdog.
	Watchdog func() (Watchdog, error)
	// FenceAgents is the folder of the programs that turn other machines off.
	FenceAgents string
	Log         *slog.Logger
}

const (
	// turnEvery is how often it is looked whether something is to be done, and the watchdog fed.
	turnEvery = 100 * time.Millisecond
	// askEvery is how often the cluster is asked, and askPatience how long its answer may take.
	askEvery    = time.Second
	askPatience = 2 * time.Second
	// tellTries is how often a machine that goes down tells the cluster that nothing runs there any
	// more; if it is not heard, the group starts elsewhere later.
	tellTries = 5
	// armEvery is how often a watchdog that cannot be had is tried again.
	armEvery = 10 * time.Second
	// feedSlack is how late the watchdog may have been fed: others wait longer than they must by a
	// second.
	feedSlack = 500 * time.Millisecond
)

// Runner runs the failover groups of a machine.
type Runner struct {
	cfg    Config
	host   *address.Host
	disks  *disks
	tenant failover.Tenant
	memory memory
	saved  []byte
	calls  chan func()     // what other goroutines have for this one
	life   context.Context // of Run
	work   map[string]*work
	others map[string]*other
	fences map[uint64]*fence // by the nodes whose machines they turn off
	peers  atomic.Pointer[[]netip.Addr]

	// reviving waits for the machines that were turned off to be on again.
	reviving sync.WaitGroup

	// inherited are the groups that a process before this one may have started, by their epochs.
	inherited map[string]uint64

	dog      Watchdog
	wanted   bool          // the cluster wants a watchdog here
	arm      time.Duration // not to be tried before
	dogless  string        // why there is no watchdog
	asked    time.Duration
	asking   bool
	silent   bool // the cluster did not answer last time
	stopping bool
	told     bool // the cluster knows that nothing runs here any more
	untold   int  // how often it could not be told
}

// memory is what is written down.
type memory struct {
	// Boot names the time from this machine's start to its end, and Kernel is how the kernel does.
	Boot   string          `json:"boot"`
	Kernel string          `json:"kernel"`
	Runs   json.RawMessage `json:"runs"`
}

// work is what is being done with a group.
type work struct {
	group *group
	stop  context.CancelFunc
	done  chan struct{}
}

// New makes a Runner that goes on where one that has ended left off.
func New(cfg Config) (*Runner, error) {
	if err := private(cfg.Folder); err != nil {
		return nil, err
	}
	r := &Runner{cfg: cfg, calls: make(chan func()), work: map[string]*work{}, others: map[string]*other{}, fences: map[uint64]*fence{}}
	if err := r.load(); err != nil {
		return nil, err
	}
	r.host, r.disks = address.NewHost(cfg.Log), newDisks(r.memory.Boot)
	return r, nil
}

// private refuses a folder in which others could write what this process then runs.
func private(folder string) error {
	info, err := os.Stat(folder)
	if err != nil {
		return fmt.Errorf("look at the folder for what runs here: %w", err)
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || int(stat.Uid) != os.Geteuid() || info.Mode().Perm()&0o022 != 0 {
		return fmt.Errorf("others may write in %s, and so say what runs here as root: name a folder that is root's alone", folder)
	}
	return nil
}

func (r *Runner) file() string { return filepath.Join(r.cfg.Folder, "runs.json") }

func (r *Runner) load() error {
	kernel, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return fmt.Errorf("ask which start of the machine this is: %w", err)
	}
	text, err := os.ReadFile(r.file())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("read what runs here: %w", err)
	}
	var last memory
	if err == nil {
		if err := json.Unmarshal(text, &last); err != nil {
			return fmt.Errorf("read what runs here, in %s: %w", r.file(), err)
		}
	}
	if last.Kernel == string(bytes.TrimSpace(kernel)) {
		r.memory = last
		err := r.tenant.Load(last.Runs)
		r.wanted = r.tenant.Guarded()
		r.inherited = make(map[string]uint64)
		for _, g := range r.tenant.Report() {
			r.inherited[g.Name] = g.Epoch
		}
		return err
	}
	r.memory = memory{Boot: rand.Text(), Kernel: string(bytes.TrimSpace(kernel))}
	return nil
}

// save writes down what runs, before anything is done about it.
func (r *Runner) save() error {
	runs, err := r.tenant.Save()
	if err != nil || bytes.Equal(runs, r.saved) {
		return err
	}
	r.memory.Runs = runs
	text, err := json.Marshal(&r.memory)
	if err != nil {
		return fmt.Errorf("encode what runs here: %w", err)
	}
	if err := vfs.WriteFile(vfs.OS(), r.file(), text); err != nil {
		return fmt.Errorf("write down what runs here: %w", err)
	}
	r.saved = runs
	return nil
}

// lock makes sure that no other process runs the groups of this machine: each would stop what the
// other has started.
func (r *Runner) lock() (unlock func(), err error) {
	f, err := os.OpenFile(filepath.Join(r.cfg.Folder, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("make sure that this process is the only one: %w", err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("another process runs the failover groups of this machine, probably holdfast-groups.service: %w", err)
	}
	return func() {
		// Closing alone leaves it locked for a program that is being started just now.
		_ = unix.Flock(int(f.Fd()), unix.LOCK_UN)
		f.Close()
	}, nil
}

func now() time.Duration { return time.Duration(clock.System{}.MonotonicNS()) }

// Run runs the groups until ctx ends, and then stops them. It returns an error if it cannot
// continue: then whoever starts it again must do so soon, or the machine is reset.
func (r *Runner) Run(ctx context.Context) error {
	unlock, err := r.lock()
	if err != nil {
		return err
	}
	defer unlock()
	if err := (starts{state: r.cfg.Folder}).makeStandIns(); err != nil {
		return fmt.Errorf("make stand-ins for what agents call: %w", err)
	}
	life, end := context.WithCancel(context.Background())
	var attending sync.WaitGroup
	defer attending.Wait()
	defer end()
	r.life = life
	if r.cfg.Pair != nil {
		attending.Go(func() { r.attendPartner(life) })
	}
	attending.Go(func() { r.followEvents(life) })
	t := time.NewTicker(turnEvery)
	defer t.Stop()
	stop := ctx.Done()
	for {
		if err := r.turn(); err != nil {
			return err
		}
		if r.stopping && r.told {
			return r.end()
		}
		select {
		case <-t.C:
		case f := <-r.calls:
			f()
		case <-stop:
			r.cfg.Log.Info("stopping all groups of this machine")
			r.stopping, stop = true, nil
			r.tenant.StopAll()
		}
	}
}

// end gives up what this process has, when nothing runs any more.
func (r *Runner) end() error {
	for _, w := range r.work {
		w.stop()
		<-w.done
		w.group.close()
	}
	for _, o := range r.others {
		o.stop()
		<-o.done
	}
	var err error
	if r.dog != nil {
		err = r.dog.Disarm()
	}
	for _, f := range r.fences {
		f.stop()
		f.stayOff.Store(false)
		<-f.done
	}
	r.reviving.Wait()
	return errors.Join(err, r.host.Close())
}

// turn does what is to be done now.
func (r *Runner) turn() error {
	at := now()
	r.feed(at)
	actions := r.tenant.Next(at)
	if err := r.save(); err != nil {
		return err
	}
	for _, a := range actions {
		r.act(a)
	}
	for name, w := range r.work {
		w.group.until.Store(int64(r.tenant.Until(name, w.group.order.Epoch)))
		w.group.behind.Store(r.tenant.Behind(name, w.group.order.Epoch))
		if !r.tenant.Has(name) && ended(w.done) {
			w.stop()
			w.group.close()
			delete(r.work, name)
		}
	}
	if !r.asking && at-r.asked >= askEvery {
		r.ask(at)
	}
	return nil
}

// feed feeds the watchdog while everything here is as it should be, and arms it where there must be
// one.
func (r *Runner) feed(at time.Duration) {
	if !r.tenant.MayFeed(at) {
		return
	}
	if r.dog == nil {
		if !r.wanted || at < r.arm || r.stopping {
			return
		}
		r.arm = at + armEvery
		dog, err := r.cfg.Watchdog()
		if err != nil {
			r.cfg.Log.Warn("there is no watchdog", "err", err)
			r.dogless = err.Error()
			return
		}
		r.dogless = ""
		r.dog, r.tenant.Reset = dog, dog.After()
		r.cfg.Log.Info("the watchdog resets this machine if it cannot stop its groups in time", "after", dog.After())
	}
	if err := r.dog.Feed(); err != nil {
		r.cfg.Log.Error("the watchdog does not take its food", "err", err)
	}
	// This process may have stood still between the question and the feeding. Then the machine
	// would be reset later than others count on.
	if late := now(); !r.tenant.MayFeed(late - feedSlack) {
		r.cfg.Log.Error("the watchdog was fed too late, and this machine is reset at once", "late", late-at)
		if err := r.dog.Bite(); err != nil {
			r.cfg.Log.Error("this machine cannot be reset", "err", err)
		}
	}
}

// ask asks the cluster what may run here.
func (r *Runner) ask(at time.Duration) {
	r.asked, r.asking = at, true
	report := failover.Report{Boot: r.memory.Boot, Reset: r.tenant.Reset, Unguarded: r.dogless, Groups: r.tenant.Report(), Looked: r.looked(), Up: at, Fences: r.guarded()}
	for i, g := range report.Groups {
		if w := r.work[g.Name]; w != nil && w.group.order.Epoch == g.Epoch {
			w.group.describe(&report.Groups[i])
		}
	}
	last := r.stopping && r.tenant.Idle()
	if r.stopping {
		report.Problem = "its holdfast-groups.service is being stopped"
	}
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), askPatience)
		defer cancel()
		answer, err := r.cfg.Ask(ctx, report)
		r.call(r.life, func() {
			r.asking = false
			if last && err != nil {
				r.untold++
			}
			r.told = last && (err == nil || r.untold > tellTries)
			if err != nil {
				if !r.silent {
					r.cfg.Log.Warn("the cluster does not say what may run here; what runs is stopped if that lasts", "err", err)
				}
				r.silent = true
				return
			}
			if r.silent {
				r.cfg.Log.Info("the cluster answers again")
			}
			r.silent = false
			r.heard(at, answer)
		})
	}()
}

func (r *Runner) heard(asked time.Duration, a failover.Answer) {
	r.tenant.Heard(asked, a)
	for _, o := range a.Groups {
		if w := r.work[o.Spec.Name]; w != nil && w.group.order.Epoch == o.Epoch {
			w.group.follow(&o)
		}
	}
	if r.stopping {
		r.tenant.StopAll()
	}
	if a.For > 0 {
		r.wanted = a.Watchdog
		r.peers.Store(&a.Peers)
		r.look(a.Others)
		r.guard(a.Fences)
	}
}

// peerAddresses are those of the other nodes.
func (r *Runner) peerAddresses() []netip.Addr {
	if p := r.peers.Load(); p != nil {
		return *p
	}
	return nil
}

// act begins a start or a stop, and ends what was being done with the group.
func (r *Runner) act(a failover.Action) {
	name, epoch := a.Order.Spec.Name, a.Order.Epoch
	former := r.work[name]
	w := &work{done: make(chan struct{})}
	var before <-chan struct{}
	if former != nil {
		former.stop()
		before = former.done
	}
	if o := r.others[name]; o != nil {
		o.stop()
		before = both(before, o.done)
		delete(r.others, name)
	}
	if former != nil && former.group.order.Epoch == epoch {
		w.group = former.group
	} else {
		w.group = r.newGroup(a.Order, r.inherited[name] == epoch)
		w.group.until.Store(int64(r.tenant.Until(name, epoch)))
	}
	ctx, stop := context.WithCancel(context.Background())
	w.stop = stop
	r.work[name] = w
	go func() {
		defer close(w.done)
		if before != nil {
			<-before
		}
		if former != nil && former.group != w.group {
			former.group.close()
		}
		if a.Start {
			err := w.group.run(ctx, func() { r.news(ctx, func() { r.tenant.Started(name, epoch) }) })
			if ctx.Err() == nil {
				r.cfg.Log.Error("a group cannot run here", "group", name, "err", err)
				r.call(ctx, func() { r.tenant.Failed(name, epoch, err.Error()) })
			}
			return
		}
		problem := ""
		if err := w.group.stop(ctx, 0); err != nil {
			r.cfg.Log.Error("a group cannot be stopped", "group", name, "err", err)
			problem = err.Error()
		}
		r.news(ctx, func() { r.tenant.Stopped(name, epoch, now(), problem) })
	}()
}

// news is call for what the cluster should know at once.
func (r *Runner) news(ctx context.Context, f func()) {
	r.call(ctx, func() {
		f()
		r.asked = 0
	})
}

// call has f done by Run's goroutine, unless ctx ends before.
func (r *Runner) call(ctx context.Context, f func()) {
	select {
	case r.calls <- f:
	case <-ctx.Done():
	}
}

func ended(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// both returns a channel that is closed when both are; a may be nil.
func both(a, b <-chan struct{}) <-chan struct{} {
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
