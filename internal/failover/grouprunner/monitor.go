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

// probeAgain is how soon a monitor that has not succeeded is tried again.
const probeAgain = 500 * time.Millisecond

// monitor is one of a group on this machine.
type monitor struct {
	config.Monitor
	children starts
}

// monitors returns those of a group.
func (r *Runner) monitors(spec *config.GroupSpec) []monitor {
	all := make([]monitor, len(spec.Monitors))
	for i, m := range spec.Monitors {
		all[i] = monitor{m, starts{state: filepath.Join(r.cfg.Folder, "monitors"), group: filepath.Join(spec.Name, strconv.Itoa(i))}}
	}
	return all
}

// check tries until it succeeds, or its time is up: a service may need a moment after its start,
// and one connection that is refused is no reason to restart it.
func (m *monitor) check(ctx context.Context) error {
	_, err := within(ctx, cmp.Or(time.Duration(m.Timeout), config.DefaultMonitorTimeout), func(ctx context.Context) (_ struct{}, why error) {
		for why == nil || ctx.Err() == nil {
			err := probe(ctx, &m.Monitor, m.children)
			if err == nil {
				return struct{}{}, nil
			}
			why = cmp.Or(why, err) // the last try may say only that it was cut short
			wait.Pause(ctx, probeAgain)
		}
		return struct{}{}, why
	})
	if err != nil {
		return fmt.Errorf("monitor %q: %w", m.String(), err)
	}
	return nil
}

// repeat checks until ctx ends, and tells each result.
func (m *monitor) repeat(ctx context.Context, tell func(error)) {
	for ctx.Err() == nil {
		if err := m.check(ctx); ctx.Err() == nil {
			tell(err)
		}
		wait.Pause(ctx, cmp.Or(time.Duration(m.Every), config.DefaultResourceEvery))
	}
}

// monitoring are the monitors of a group that this machine has. They may change while it runs.
type monitoring struct {
	mu      sync.Mutex
	list    []monitor
	changed context.CancelFunc // ends what is being done with list; may be nil
}

func (m *monitoring) set(list []monitor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !slices.Equal(m.list, list) && m.changed != nil {
		m.changed()
	}
	m.list = list
}

// with runs f with the monitors, and anew whenever they change before it has returned.
func (m *monitoring) with(ctx context.Context, f func(ctx context.Context, list []monitor) error) error {
	for ctx.Err() == nil {
		current, cancel := context.WithCancel(ctx)
		m.mu.Lock()
		list := m.list
		m.changed = cancel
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

// hang reports whether a monitor that was given up still waits for a disk. None may be running.
func (m *monitoring) hang(ctx context.Context) bool {
	m.mu.Lock()
	list := m.list
	m.mu.Unlock()
	return slices.ContainsFunc(list, func(one monitor) bool { return errors.Is(one.children.end(ctx), errHangs) })
}

// ready says what is missing here of what the group needs before it starts.
func (m *monitoring) ready(ctx context.Context) error {
	return m.with(ctx, func(ctx context.Context, list []monitor) error {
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

// watch returns when a monitor has failed, or ctx ends. It calls well when all have succeeded.
func (m *monitoring) watch(ctx context.Context, well func()) error {
	return m.with(ctx, func(ctx context.Context, list []monitor) error {
		ctx, fail := context.WithCancelCause(ctx)
		defer fail(nil)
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
		if unanswered.Wait(); ctx.Err() == nil {
			well()
		}
		<-ctx.Done()
		running.Wait()
		return context.Cause(ctx)
	})
}

// watchOther runs the monitors that say whether this machine could take a group over, until ctx
// ends.
func (r *Runner) watchOther(ctx context.Context, o *other) {
	var running sync.WaitGroup
	for i, one := range r.monitors(&o.Spec) {
		if one.Always {
			running.Go(func() { one.repeat(ctx, func(err error) { r.call(ctx, func() { o.failing[i] = err }) }) })
		}
	}
	running.Wait()
}
