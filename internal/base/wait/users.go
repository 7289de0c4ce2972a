package wait

import (
	"context"
	"sync"
)

// Users are the calls under way that use something which must not be closed beneath them.
type Users struct {
	ended context.Context
	end   context.CancelCauseFunc

	mu    sync.Mutex // orders the beginning of a call and End
	calls sync.WaitGroup
}

// NewUsers returns those of something that is open.
func NewUsers() *Users {
	u := new(Users)
	u.ended, u.end = context.WithCancelCause(context.Background())
	return u
}

// Do calls f with a context that End ends, too. After End it returns why.
func (u *Users) Do(ctx context.Context, f func(ctx context.Context) error) error {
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
	err := f(ctx)
	if err != nil && u.ended.Err() != nil {
		return context.Cause(u.ended)
	}
	return err
}

// End interrupts the calls that are under way, and waits until they have returned.
func (u *Users) End(why error) {
	u.mu.Lock()
	u.end(why)
	u.mu.Unlock()
	u.calls.Wait()
}
