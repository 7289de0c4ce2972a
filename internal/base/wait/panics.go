package wait

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync"
)

type panicHandlerKey struct{}

// WithPanicHandler returns a context that makes this package's Go function pass panics to handle
// instead of crashing the process. handle runs on the panicking stack. It should cancel the
// context, because other goroutines may be waiting for the goroutine that panicked.
func WithPanicHandler(ctx context.Context, handle func(p any)) context.Context {
	return context.WithValue(ctx, panicHandlerKey{}, handle)
}

// Go runs work in a new goroutine that is tracked by group. If ctx has a panic handler, that
// handler receives any panic in work.
func Go(ctx context.Context, group *sync.WaitGroup, work func()) {
	handle, ok := ctx.Value(panicHandlerKey{}).(func(any))
	if !ok {
		group.Go(work)
		return
	}

	group.Go(func() {
		defer func() {
			if p := recover(); p != nil {
				handle(p)
			}
		}()
		work()
	})
}

// Fork runs work in a new goroutine. The caller must call join, which waits for the result and may
// be called again. A panic in work continues in join, so that it counts against the caller's job.
func Fork(work func() error) (join func() error) {
	var group sync.WaitGroup
	var err error
	var crash string
	group.Go(func() {
		defer func() {
			if p := recover(); p != nil {
				crash = fmt.Sprintf("%v\n\n%s", p, debug.Stack())
			}
		}()
		err = work()
	})

	return func() error {
		group.Wait()
		if crash != "" {
			panic(crash)
		}
		return err
	}
}
