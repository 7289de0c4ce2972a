package wait

import (
	"context"
	"sync"
)

// Users tracks the in-flight calls that use a resource, so that the resource is not closed while in
// use.
type Users struct {
	ended context.Context
	end   context.CancelCauseFunc

	mu    sync.Mutex // orders the start of a call relative to End
	calls sync.WaitGroup
}

// NewUsers returns a Users for an open resource.
func NewUsers() *Users {
	u := new(Users)
	u.ended, u.end = context.WithCancelCause(context.Background())
	return u
}

// Do calls use with a context that is derived from ctx and is also canceled by End. Once End has
// been called, Do returns the error that was passed to End.
func (u *Users) Do(ctx context.Context, use func(ctx context.Context) error) error {
	u.mu.Lock()
	if u.ended.Err() != nil {
		u.mu.Unlock()
		return context.Cause(u.ended)
	}
	u.calls.Add(1)
	u.mu.Unlock()
	defer u.calls.Done()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(u.ended, cancel)()

	err := use(ctx)
	if err != nil && u.ended.Err() != nil {
		// The reason that was given to End says more than the cancellation that use has seen.
		return context.Cause(u.ended)
	}
	return err
}

// End cancels the in-flight calls and waits for them to return.
func (u *Users) End(why error) {
	u.mu.Lock()
	u.end(why)
	u.mu.Unlock()
	u.calls.Wait()
}
