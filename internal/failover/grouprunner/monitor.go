package grouprunner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
)

// monitorRetryInterval is the delay before an unsuccessful monitor is retried.
const monitorRetryInterval = 500 * time.Millisecond

// monitor is a group's monitor on this machine.
type monitor struct {
	config.Monitor
	name     string
	children programTracker
	runner   *Runner
}

// monitors returns the monitors of a group.
func (r *Runner) monitors(spec *config.GroupSpec) []monitor {
	all := make([]monitor, len(spec.Monitors))
	for i := range spec.Monitors {
		children := programTracker{
			stateDir: filepath.Join(r.cfg.Dir, "monitors"),
			group:    filepath.Join(spec.Name, strconv.Itoa(i)),
		}
		all[i] = monitor{Monitor: spec.Monitors[i], name: spec.MonitorName(i), children: children, runner: r}
	}
	return all
}

// check retries until the monitor succeeds or times out. A service may need a moment after it
// starts, and one refused connection is no reason to restart it.
func (m *monitor) check(ctx context.Context) error {
	limit := cmp.Or(time.Duration(m.Timeout), config.DefaultMonitorTimeout) + m.runner.slack()
	if err := doWithTimeout(ctx, limit, m.probeUntilHealthy); err != nil {
		return fmt.Errorf("monitor %q: %w", m.name, err)
	}
	return nil
}

// probeUntilHealthy probes the target until that succeeds or ctx is canceled. In the latter case it
// returns the first error, because the last attempt may report only that it was canceled.
func (m *monitor) probeUntilHealthy(ctx context.Context) error {
	var firstErr error
	for {
		err := probe(ctx, &m.Monitor, m.children)
		if err == nil {
			return nil
		}
		if firstErr == nil {
			firstErr = err
		}

		wait.Pause(ctx, monitorRetryInterval)
		if ctx.Err() != nil {
			return firstErr
		}
	}
}

// repeat runs check until ctx is canceled, and passes each result to report.
func (m *monitor) repeat(ctx context.Context, report func(error)) {
	for ctx.Err() == nil {
		err := m.check(ctx)
		if ctx.Err() == nil {
			report(err)
		}
		wait.Pause(ctx, cmp.Or(time.Duration(m.Every), config.DefaultResourceEvery))
	}
}

// monitorSet holds the monitors of a group that this machine holds. They may change while the group
// is running.
type monitorSet struct {
	mu            sync.Mutex
	list          []monitor
	cancelCurrent context.CancelFunc // cancels the current use of list; may be nil
}

// set replaces the monitors. If the new list differs, any work in progress on the old list is
// canceled and starts over.
func (m *monitorSet) set(list []monitor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !slices.Equal(m.list, list) && m.cancelCurrent != nil {
		m.cancelCurrent()
	}
	m.list = list
}

// withCurrent calls f with the current monitors. If they change while f is running, it cancels f
// and calls it again.
func (m *monitorSet) withCurrent(ctx context.Context, f func(ctx context.Context, list []monitor) error) error {
	for ctx.Err() == nil {
		current, cancel := context.WithCancel(ctx)
		m.mu.Lock()
		list := m.list
		m.cancelCurrent = cancel
		m.mu.Unlock()

		err := f(current, list)
		valid := current.Err() == nil
		cancel()
		if valid {
			return err
		}
	}
	return context.Cause(ctx)
}

// anyUnkillable kills the processes that abandoned monitors have left behind, and reports whether
// one of them survives because it is blocked on I/O. No monitor may be running during the call.
func (m *monitorSet) anyUnkillable(ctx context.Context) bool {
	m.mu.Lock()
	list := m.list
	m.mu.Unlock()
	return slices.ContainsFunc(list, func(one monitor) bool {
		return errors.Is(one.children.killAbandoned(ctx), errHangs)
	})
}

// checkPreconditions checks the monitors that must succeed even while the group is not running here
// (config.Monitor.Always), and returns the first failure.
func (m *monitorSet) checkPreconditions(ctx context.Context) error {
	return m.withCurrent(ctx, func(ctx context.Context, list []monitor) error {
		for _, one := range list {
			if !one.Always {
				continue
			}
			if err := one.check(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// watch returns when a monitor fails or ctx is canceled. It calls onHealthy once all monitors have
// succeeded.
func (m *monitorSet) watch(ctx context.Context, onHealthy func()) error {
	return m.withCurrent(ctx, func(ctx context.Context, list []monitor) error {
		ctx, fail := context.WithCancelCause(ctx)
		defer fail(nil)

		// unanswered counts the monitors that have no first result yet. A failure cancels ctx
		// before it counts as a result, so onHealthy is not called after one.
		var running, unanswered sync.WaitGroup
		unanswered.Add(len(list))
		for _, one := range list {
			answered := sync.OnceFunc(unanswered.Done)
			running.Go(func() {
				defer answered()
				one.repeat(ctx, func(err error) {
					if err != nil {
						fail(err)
					}
					answered()
				})
			})
		}

		unanswered.Wait()
		if ctx.Err() == nil {
			onHealthy()
		}

		<-ctx.Done()
		running.Wait()
		return context.Cause(ctx)
	})
}

// watchOther runs the monitors that determine whether this machine could take over a group, until
// ctx is canceled.
func (r *Runner) watchOther(ctx context.Context, probed *otherGroup) {
	var running sync.WaitGroup
	for i, one := range r.monitors(&probed.Spec) {
		if !one.Always {
			continue
		}

		record := func(err error) {
			r.call(ctx, func() { probed.monitorErrors[i] = err })
		}
		running.Go(func() { one.repeat(ctx, record) })
	}
	running.Wait()
}
