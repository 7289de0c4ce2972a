package sim

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"holdfast/internal/server/heal"
)

// taskSpeed is how much faster time passes for tasks, because a run lasts only seconds.
const taskSpeed = 10

// tasks runs blocking product code as coroutines of a process, one at a time and in the order of
// the world's events. It implements heal.Scheduler.
type tasks struct {
	server  *serverProcess
	all     []*task
	current *task
}

type task struct {
	next  func() (struct{}, bool)
	stop  func()
	yield func(struct{}) bool
	ready func() bool // set while it waits for a condition
	fetch fetchState
}

// errTaskStopped unwinds a task whose process has ended.
var errTaskStopped = errors.New("sim: the process has ended")

// start runs fn as a new task.
func (ts *tasks) start(fn func()) {
	t := &task{}
	t.next, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if p := recover(); p != nil && p != errTaskStopped {
				ts.server.fatal(ts.server.world.panicked(p))
			}
		}()
		t.yield = yield
		fn()
	})

	ts.all = append(ts.all, t)
	ts.server.after(0, func() { ts.resume(t) })
}

// resume runs a task until it waits or ends.
func (ts *tasks) resume(t *task) {
	if ts.server.failed != nil {
		return
	}

	ts.current = t
	if _, waits := t.next(); !waits {
		ts.all = slices.DeleteFunc(ts.all, func(o *task) bool { return o == t })
	}
	ts.current = nil
	ts.poll() // the task may have done what others are waiting for
}

// poll wakes the tasks whose conditions have come true.
func (ts *tasks) poll() {
	for _, t := range ts.all {
		if t.ready != nil && t.ready() {
			t.ready = nil
			ts.server.after(0, func() { ts.resume(t) })
		}
	}
}

// stop ends all tasks where they are waiting.
func (ts *tasks) stop() {
	for _, t := range ts.all {
		t.stop()
	}
}

// until suspends the current task until a poll finds ready true.
func (ts *tasks) until(ready func() bool) {
	current := ts.current
	if ready() {
		return
	}

	current.ready = ready
	if !current.yield(struct{}{}) {
		panic(errTaskStopped) // start recovers it
	}
}

// sleep suspends the current task until schedule calls back, or ctx is done.
func (ts *tasks) sleep(ctx context.Context, schedule func(d int64, fn func()), d int64) {
	over := false
	schedule(d, func() {
		over = true
		ts.poll()
	})
	ts.until(func() bool { return over || ctx.Err() != nil })
}

func (ts *tasks) Now() time.Time { return time.Unix(0, ts.server.node.clock()*taskSpeed) }

func (ts *tasks) Pause(ctx context.Context, d time.Duration) {
	ts.sleep(ctx, ts.server.after, int64(d)/taskSpeed)
}

func (ts *tasks) Receive(ctx context.Context, c <-chan struct{}) bool {
	ts.until(func() bool { return ctx.Err() != nil || tryReceive(c) })
	return ctx.Err() == nil
}

func tryReceive(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (ts *tasks) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	ts.server.after(int64(d)/taskSpeed, func() {
		cancel()
		ts.poll()
	})
	return ctx, cancel
}

func (ts *tasks) Group(ctx context.Context, limit int) (heal.Group, context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	return &taskGroup{tasks: ts, limit: limit, cancel: cancel}, ctx
}

// taskGroup implements heal.Group.
type taskGroup struct {
	tasks          *tasks
	limit, running int
	cancel         func()
	err            error
}

func (g *taskGroup) Go(f func() error) {
	g.tasks.until(func() bool { return g.running < g.limit })
	g.running++
	g.tasks.start(func() {
		if err := f(); err != nil && g.err == nil {
			g.err = err
			g.cancel()
		}
		g.running--
	})
}

func (g *taskGroup) Wait() error {
	g.tasks.until(func() bool { return g.running == 0 })
	g.cancel()
	return g.err
}
