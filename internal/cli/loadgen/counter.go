package loadgen

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
)

// denyPause is the delay before retrying a denied lock.
const denyPause = time.Millisecond

// counter runs two clients that increment a number in a shared file under a byte-range lock. The
// number must equal the sum of the increments. Any difference means that a write was executed
// without its lock or that a stale value was read.
type counter struct {
	w     *Workload
	sides [2]*counterSide
	both  sync.WaitGroup
}

type counterSide struct {
	file    Locker
	owner   string
	acked   uint64 // increments acknowledged
	unknown uint64 // increments whose outcome is unknown because ctx was canceled
	last    uint64 // last value seen
	locked  bool   // the lock is still held because a step failed after taking it
}

const counterName = "counter"

func (w *Workload) newCounter(ctx context.Context) (worker, error) {
	c := &counter{w: w}
	for i := range c.sides {
		client, err := w.mount(ctx)
		if err != nil {
			return nil, err
		}
		f, err := client.OpenLocker(ctx, w.dir, counterName, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		if err != nil {
			return nil, fmt.Errorf("opening %s: %w", counterName, err)
		}
		if i == 0 {
			if err := f.Write(ctx, make([]byte, 8), 0); err != nil {
				return nil, fmt.Errorf("writing %s: %w", counterName, err)
			}
		}
		c.sides[i] = &counterSide{file: f, owner: fmt.Sprintf("counter-%d", i)}
	}
	return c, nil
}

// step makes both clients increment the counter concurrently, so that one has to wait for the
// other's lock.
func (c *counter) step(ctx context.Context) error {
	errs := make([]error, len(c.sides))
	for i, s := range c.sides {
		c.both.Go(func() { errs[i] = c.increment(ctx, s) })
	}
	c.both.Wait()
	for _, err := range errs {
		if err != nil {
			return fmt.Errorf("incrementing %s: %w", counterName, err)
		}
	}
	return nil
}

func (c *counter) increment(ctx context.Context, s *counterSide) error {
	for !s.locked {
		err := s.file.Lock(ctx, s.owner, nfsclient.WriteLock, 0, 8)
		if err != nil && !errors.Is(err, nfsstatus.ErrDenied) {
			return err
		}
		s.locked = err == nil
		if !s.locked {
			c.w.pause(ctx, denyPause)
			if ctx.Err() != nil {
				return ctx.Err()
			}
		}
	}
	b := make([]byte, 8)
	n, _, err := s.file.Read(ctx, b, 0)
	if err != nil {
		return err
	}
	if n != len(b) {
		c.w.findings.addLost(uint64(len(b)-n), "%s has only %d bytes", counterName, n)
	}
	value := binary.BigEndian.Uint64(b)
	if value < s.last {
		c.w.findings.addLost(s.last-value, "%s decreased from %d to %d", counterName, s.last, value)
	}
	binary.BigEndian.PutUint64(b, value+1)
	if err := s.file.Write(ctx, b, 0); err != nil {
		s.unknown++
		return err
	}
	s.acked++
	s.last = value + 1
	if err := s.file.Unlock(ctx, s.owner, 0, 8); err != nil {
		return err
	}
	s.locked = false
	c.w.recordOps(4, 0)
	return nil
}

func (c *counter) verify(ctx context.Context, fresh Client) error {
	f, err := fresh.Open(ctx, c.w.dir, counterName, nfsclient.OpenOptions{Read: true})
	if err != nil {
		return fmt.Errorf("opening %s: %w", counterName, err)
	}
	b := make([]byte, 8)
	if _, _, err := f.Read(ctx, b, 0); err != nil {
		return fmt.Errorf("reading %s: %w", counterName, err)
	}
	var acked, unknown uint64
	for _, s := range c.sides {
		acked += s.acked
		unknown += s.unknown
	}
	switch got := binary.BigEndian.Uint64(b); {
	case got < acked:
		c.w.findings.addLost(acked-got, "%s is %d after %d increments", counterName, got, acked)
	case got > acked+unknown:
		c.w.findings.addDuplicate(got-acked-unknown, "%s is %d after %d increments", counterName, got, acked)
	}
	return f.Close(ctx)
}
