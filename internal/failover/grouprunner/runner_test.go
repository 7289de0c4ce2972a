package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// fakeCluster stands in for the cluster and returns the answers that a test sets.
type fakeCluster struct {
	mu      sync.Mutex
	answer  failover.Answer
	silent  bool
	report  failover.Report
	changed chan struct{}
}

// newOffice returns a cluster that answers with the given orders and a lease of one minute.
func newOffice(groups ...failover.Order) *fakeCluster {
	return &fakeCluster{answer: failover.Answer{For: time.Minute, Groups: groups}, changed: make(chan struct{})}
}

// ask records the runner's report, wakes await, and returns the answer that is set.
func (o *fakeCluster) ask(_ context.Context, report failover.Report) (failover.Answer, error) {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.report = report
	close(o.changed)
	o.changed = make(chan struct{})

	if o.silent {
		return failover.Answer{}, errors.New("the node is unreachable")
	}
	answer := o.answer
	// Tests change the orders in place.
	answer.Groups = slices.Clone(answer.Groups)
	return answer, nil
}

func (o *fakeCluster) set(f func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f()
}

// await waits up to a minute for a report that matches.
func (o *fakeCluster) await(t *testing.T, what string, matches func(r *failover.Report) bool) {
	t.Helper()
	limit := time.After(time.Minute)
	for {
		o.mu.Lock()
		changed := o.changed
		matched := matches(&o.report)
		last := o.report
		o.mu.Unlock()
		if matched {
			return
		}

		select {
		case <-changed:
		case <-limit:
			t.Fatalf("timed out waiting for %s; the last report is %+v", what, last)
		}
	}
}

// inState matches a report whose only group is in the given state.
func inState(state failover.State) func(r *failover.Report) bool {
	return func(r *failover.Report) bool { return len(r.Groups) == 1 && r.Groups[0].State == state }
}

// dog is a fake watchdog that signals when it would have reset the machine.
type dog struct {
	timer  *time.Timer
	bitten chan struct{}
	bite   func() // closes bitten
	after  time.Duration
}

func newDog(after time.Duration) *dog {
	d := &dog{after: after, bitten: make(chan struct{})}
	d.bite = sync.OnceFunc(func() { close(d.bitten) })
	d.timer = time.AfterFunc(d.After(), d.bite)
	return d
}

func (d *dog) Feed(time.Duration) error {
	d.timer.Reset(d.After())
	return nil
}

func (d *dog) ResetNow() error {
	d.bite()
	return nil
}

func (d *dog) After() time.Duration { return d.after }

func (d *dog) Disarm() error {
	d.timer.Stop()
	return nil
}

// machine runs a Runner until the test stops it.
type machine struct {
	stop context.CancelFunc
	done chan error
}

// start runs a Runner that keeps its state in dir. The watchdog is nil if the machine has none.
func start(t *testing.T, dir string, fake *fakeCluster, watchdog Watchdog) *machine {
	t.Helper()
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	openWatchdog := func() (Watchdog, error) {
		if watchdog == nil {
			return nil, ErrNoWatchdog
		}
		return watchdog, nil
	}
	runner, err := New(Config{Dir: dir, Ask: fake.ask, Log: log, FenceAgents: "/usr/sbin", Watchdog: openWatchdog})
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithCancel(context.Background())
	node := &machine{stop: stop, done: make(chan error, 1)}
	go func() { node.done <- runner.Run(ctx) }()
	return node
}

func (m *machine) end(t *testing.T) {
	t.Helper()
	m.stop()
	if err := <-m.done; err != nil {
		t.Error(err)
	}
}

// script returns a resource that writes a line for each start and stop, and is running while its
// file exists.
func script(dir, name string) config.GroupResource {
	file := filepath.Join(dir, name)
	log := filepath.Join(dir, "log")
	return config.GroupResource{Every: config.Duration(time.Second), Exec: config.ExecResource{
		Start: fmt.Sprintf("echo +%s >>%s; touch %s", name, log, file),
		Stop:  fmt.Sprintf("echo -%s >>%s; rm -f %s", name, log, file),
		Check: "test -e " + file,
	}}
}

// order returns an order to run group x with the given resources.
func order(resources ...config.GroupResource) failover.Order {
	spec := config.NewGroup("x")
	spec.Resources = resources
	return failover.Order{Spec: spec, Epoch: 1}
}

// logged returns the starts and stops of the scripts in dir, such as "+a +b -b".
func logged(t *testing.T, dir string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(dir, "log"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		t.Fatal(err)
	}
	return strings.Join(strings.Fields(string(b)), " ")
}

// TestOrder checks that resources start in order, that a failed resource is restarted with its
// dependents, that the third failure releases the group, and that resources stop in reverse order.
func TestOrder(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	fake := newOffice(order(script(dir, "a"), script(dir, "b"), script(dir, "c")))
	node := start(t, dir, fake, nil)
	fake.await(t, "a start", inState(failover.Running))

	want := "+a +b +c"
	for range maxRestarts {
		if err := os.Remove(filepath.Join(dir, "b")); err != nil {
			t.Fatal(err)
		}
		want += " -c -b +b +c"
		fake.await(t, "a restart", func(*failover.Report) bool { return logged(t, dir) == want })
	}

	if err := os.Remove(filepath.Join(dir, "b")); err != nil {
		t.Fatal(err)
	}
	fake.await(t, "the end", inState(failover.Ended))
	if got := logged(t, dir); got != want+" -c -b -a" {
		t.Errorf("starts and stops: got %s, want %s -c -b -a", got, want)
	}
	fake.set(func() {
		const reason = "already restarted 2 times on this node"
		if problem := fake.report.Groups[0].Problem; !strings.Contains(problem, reason) {
			t.Errorf("got the failure %q, want it to contain %q", problem, reason)
		}
	})

	node.end(t)
}

// TestSilence checks that a group stops in time when the cluster does not respond, and that the
// machine is reset if it does not.
func TestSilence(t *testing.T) {
	t.Parallel()
	for _, stuck := range []bool{false, true} {
		t.Run(fmt.Sprint(stuck), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			app := script(dir, "a")
			if stuck {
				app.Exec.Stop = "exit 1"
			}

			fake := newOffice(order(app))
			watchdog := newDog(3 * time.Second)
			fake.answer.Watchdog = true
			fake.answer.For = 4 * time.Second
			node := start(t, dir, fake, watchdog)
			fake.await(t, "a start", inState(failover.Running))

			fake.set(func() { fake.silent = true })
			if stuck {
				select {
				case <-watchdog.bitten:
				case <-time.After(time.Minute):
					t.Error("the watchdog is fed although the group is not stopped")
				}
				fake.set(func() { fake.silent = false })
				if err := os.Remove(filepath.Join(dir, "a")); err != nil {
					t.Fatal(err)
				}
			}

			fake.await(t, "the end", inState(failover.Ended))
			node.end(t)
		})
	}
}

// TestNextProcess checks that a new process adopts the resources that its predecessor started, and
// stops those that belong to another machine.
func TestNextProcess(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	fake := newOffice(order(script(dir, "a")))

	// The predecessor has saved its lease and left the resource running.
	runner, err := New(Config{Dir: dir, Ask: fake.ask, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	runner.leaseHolder.HandleAnswer(now(), fake.answer)
	if err := runner.save(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "a"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	node := start(t, dir, fake, nil)
	fake.await(t, "the takeover", inState(failover.Running))
	if got := logged(t, dir); got != "" {
		t.Errorf("starts and stops of an adopted resource: got %q, want none", got)
	}
	node.end(t)

	// The next process finds the resource running without an order for it.
	if err := os.WriteFile(filepath.Join(dir, "a"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	spec := fake.answer.Groups[0].Spec
	fake.set(func() {
		fake.answer.Groups = nil
		fake.answer.Others = []failover.Other{{Spec: spec}}
	})
	node = start(t, dir, fake, nil)
	fake.await(t, "a look", func(r *failover.Report) bool { return len(r.Probes) == 1 && r.Probes[0].Runs != "" })

	fake.set(func() { fake.answer.Others = []failover.Other{{Spec: spec, Held: true}} })
	fake.await(t, "the stop", func(r *failover.Report) bool { return len(r.Probes) == 1 && r.Probes[0].Runs == "" })
	node.end(t)
}

// TestLeftBehind runs a program that leaves behind a daemon holding its output, and a program that
// never exits.
func TestLeftBehind(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "pid")
	p := program{
		config.ExecResource{Start: "sleep 3600 & echo $! >" + file, Stop: "sleep 3600; true"},
		programTracker{stateDir: t.TempDir()},
	}
	if err := p.start(t.Context()); err != nil {
		t.Fatal(err)
	}

	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	daemon, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Kill(daemon, unix.SIGKILL); err != nil {
		t.Errorf("the daemon was not left running: %v", err)
	}

	stop := func(ctx context.Context) (struct{}, error) { return struct{}{}, p.stop(ctx) }
	_, err = withTimeout(t.Context(), 100*time.Millisecond, stop)
	if err == nil || !strings.Contains(err.Error(), "timed out after 100ms") {
		t.Errorf("a program that does not end: got %v, want \"timed out after 100ms\"", err)
	}
}

// TestStop checks that a group counts as stopped only if that is certain, and that a configuration
// error is not mistaken for a failed stop.
func TestStop(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name              string
		start, stop, then string // then is the behavior of the check after the stop
		stops             bool
	}{
		{"well", "true", "true", "exit 3", true},
		{"late, but it does", "true", "exit 1", "exit 3", true},
		{"not", "true", "exit 1", "exit 0", false},
		{"not, although it says so", "true", "exit 0", "exit 0", false},
		{"killed, as there is no memory", "true", "kill -9 $$", "kill -9 $$", false},
		{"its program is gone", "true", "/nowhere/app stop", "/nowhere/app status", false},
		{"its program was never there", "/nowhere/app start", "/nowhere/app stop", "/nowhere/app status", true},
		{"its monitor is broken", "true", "true", "/nowhere/app status", true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			mark := filepath.Join(dir, "stopping")
			app := config.GroupResource{Exec: config.ExecResource{
				Start: tt.start,
				Stop:  "touch " + mark + "; " + tt.stop,
				Check: "if [ -e " + mark + " ]; then " + tt.then + "; else exit 3; fi",
			}}
			runner := &Runner{cfg: Config{Dir: dir, Log: slog.New(slog.NewTextHandler(t.Output(), nil))}}
			g := runner.newGroup(order(app), false /* inherited */)

			// Some groups fail to start, but must be stopped anyway.
			_ = g.start(t.Context(), 0)
			if err := g.stop(t.Context(), 0); (err == nil) != tt.stops {
				t.Errorf("it has stopped: %v, want %v: %v", err == nil, tt.stops, err)
			}
		})
	}
}

// TestOrphanedStart checks that a group does not count as stopped while a program whose runner has
// died may still start it.
func TestOrphanedStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	app := script(dir, "a")
	app.Exec.Start = "sleep 60; " + app.Exec.Start
	given := order(app)
	runner := &Runner{cfg: Config{Dir: dir, Log: slog.New(slog.NewTextHandler(t.Output(), nil))}}

	died := make(chan struct{})
	go func() {
		defer close(died)
		_ = runner.newGroup(given, false /* inherited */).start(context.Background(), 0) // it is killed below
	}()

	started := filepath.Join(dir, "starts", "x")
	limit := time.Now().Add(time.Minute)
	for {
		if list, err := os.ReadDir(started); err == nil && len(list) == 1 {
			break
		}
		if time.Now().After(limit) {
			t.Fatal("the start program was not recorded within a minute")
		}
		time.Sleep(time.Millisecond)
	}

	if err := runner.newGroup(given, true /* inherited */).stop(t.Context(), 0); err != nil {
		t.Error(err)
	}
	<-died
	if got := logged(t, dir); got != "-a" {
		t.Errorf("starts and stops: got %q, want only the stop, \"-a\"", got)
	}
}

// TestFedTooLate checks that the machine is reset immediately if the process feeds the watchdog
// after stalling until the group's lease expired.
func TestFedTooLate(t *testing.T) {
	t.Parallel()
	for lease, want := range map[time.Duration]bool{time.Hour: false, time.Second: true} {
		watchdog := newDog(time.Hour)
		runner := &Runner{cfg: Config{Log: slog.New(slog.NewTextHandler(t.Output(), nil))}, watchdog: watchdog}
		at := now() - time.Second - feedSlack // as if it had been stopped since
		runner.leaseHolder.HandleAnswer(at, failover.Answer{For: lease, Groups: []failover.Order{order()}})

		reset := false
		watchdog.bite = func() { reset = true }
		runner.feed(at)
		if reset != want {
			t.Errorf("with a lease of %v, the machine is reset: %t, want %t", lease, reset, want)
		}
	}
}

// TestOneRunner checks that a second process leaves the groups alone.
func TestOneRunner(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	fake := newOffice()
	node := start(t, dir, fake, nil)
	fake.await(t, "a question", func(r *failover.Report) bool { return r.Boot != "" })

	second := start(t, dir, fake, nil)
	if err := <-second.done; err == nil || !strings.Contains(err.Error(), "another process") {
		t.Errorf("a second process: got %v, want an error about another process", err)
	}
	node.end(t)
}

// TestUnits parses the output of systemctl show.
func TestUnits(t *testing.T) {
	t.Parallel()
	for output, want := range map[string]condition{
		"ActiveState=active\nTasksCurrent=3":                    up,
		"ActiveState=activating\nTasksCurrent=3":                up,
		"TasksCurrent=[not set]\nActiveState=inactive":          down,
		"ActiveState=failed\nTasksCurrent=18446744073709551615": down,
		"ActiveState=failed\nTasksCurrent=0":                    down,
		"ActiveState=failed\nTasksCurrent=1":                    up,
	} {
		if got, _ := unitCondition(output); got != want {
			t.Errorf("%q: %v, want %v", output, got, want)
		}
	}
}

// TestUnlock checks that the lock is free for the next process even if a child that is being
// started still has a copy of its descriptor.
func TestUnlock(t *testing.T) {
	runner := &Runner{cfg: Config{Dir: t.TempDir()}}
	unlock, err := runner.lock()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := runner.lock(); err == nil {
		t.Error("the lock was taken a second time, want an error")
	}

	// A duplicate of the lock's descriptor stands for the child's copy.
	fds, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	copied := false
	for _, entry := range fds {
		name, _ := os.Readlink("/proc/self/fd/" + entry.Name())
		if name == filepath.Join(runner.cfg.Dir, "lock") {
			fd, _ := strconv.Atoi(entry.Name())
			duplicate, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(duplicate)
			copied = true
			break
		}
	}

	unlock()
	unlock, err = runner.lock()
	if err != nil || !copied {
		t.Fatalf("locking again: got %v (descriptor copied: %v), want success with a copied descriptor", err, copied)
	}
	unlock()
}
