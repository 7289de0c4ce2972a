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
	workload *Workload
	sides    [2]*counterSide
	both     sync.WaitGroup
}

// counterSide is one of the two clients of a counter.
type counterSide struct {
	file                Locker
	owner               string
	ackedIncrements     uint64 // increments acknowledged
	uncertainIncrements uint64 // increments whose outcome is unknown because ctx was canceled
	lastValue           uint64 // last value seen
	locked              bool   // the lock is still held because a step failed after taking it
}

const (
	counterName  = "counter"
	counterBytes = 8
)

func (w *Workload) newCounter(ctx context.Context) (worker, error) {
	shared := &counter{workload: w}
	for i := range shared.sides {
		client, err := w.mount(ctx)
		if err != nil {
			return nil, err
		}
		file, err := client.OpenLocker(ctx, w.dir, counterName, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		if err != nil {
			return nil, fmt.Errorf("opening %s: %w", counterName, err)
		}

		// The first client sets the counter to zero.
		if i == 0 {
			if err := file.Write(ctx, make([]byte, counterBytes), 0); err != nil {
				return nil, fmt.Errorf("writing %s: %w", counterName, err)
			}
		}
		shared.sides[i] = &counterSide{file: file, owner: fmt.Sprintf("counter-%d", i)}
	}
	return shared, nil
}

// step makes both clients increment the counter concurrently, so that one has to wait for the
// other's lock.
func (c *counter) step(ctx context.Context) error {
	errs := make([]error, len(c.sides))
	for i, side := range c.sides {
		c.both.Go(func() { errs[i] = c.increment(ctx, side) })
	}
	c.both.Wait()

	for _, err := range errs {
		if err != nil {
			return fmt.Errorf("incrementing %s: %w", counterName, err)
		}
	}
	return nil
}

// lock waits until one side holds the lock on the counter.
func (c *counter) lock(ctx context.Context, side *counterSide) error {
	for {
		err := side.file.Lock(ctx, side.owner, nfsclient.WriteLock, 0, counterBytes)
		if !errors.Is(err, nfsstatus.ErrDenied) {
			return err
		}

		c.workload.pause(ctx, denyPause)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// increment adds one to the counter under its lock, and checks that it has not decreased.
func (c *counter) increment(ctx context.Context, side *counterSide) error {
	// The lock is still held if the previous step failed midway.
	if !side.locked {
		if err := c.lock(ctx, side); err != nil {
			return err
		}
		side.locked = true
	}

	buf := make([]byte, counterBytes)
	n, _, err := side.file.Read(ctx, buf, 0)
	if err != nil {
		return err
	}
	if n != len(buf) {
		c.workload.findings.addLost(uint64(len(buf)-n), "%s has only %d bytes", counterName, n)
	}
	value := binary.BigEndian.Uint64(buf)
	if value < side.lastValue {
		c.workload.findings.addLost(side.lastValue-value, "%s decreased from %d to %d",
			counterName, side.lastValue, value)
	}

	binary.BigEndian.PutUint64(buf, value+1)
	if err := side.file.Write(ctx, buf, 0); err != nil {
		side.uncertainIncrements++ // the write may have been executed nevertheless
		return err
	}
	side.ackedIncrements++
	side.lastValue = value + 1

	if err := side.file.Unlock(ctx, side.owner, 0, counterBytes); err != nil {
		return err
	}
	side.locked = false
	c.workload.recordOps(4, 0 /* bytes */) // lock, read, write and unlock
	return nil
}

// verify compares the counter with the number of increments.
func (c *counter) verify(ctx context.Context, fresh Client) error {
	file, err := fresh.Open(ctx, c.workload.dir, counterName, nfsclient.OpenOptions{Read: true})
	if err != nil {
		return fmt.Errorf("opening %s: %w", counterName, err)
	}
	buf := make([]byte, counterBytes)
	if _, _, err := file.Read(ctx, buf, 0); err != nil {
		return fmt.Errorf("reading %s: %w", counterName, err)
	}

	var acked, unknown uint64
	for _, side := range c.sides {
		acked += side.ackedIncrements
		unknown += side.uncertainIncrements
	}
	switch got := binary.BigEndian.Uint64(buf); {
	case got < acked:
		c.workload.findings.addLost(acked-got, "%s is %d after %d increments", counterName, got, acked)
	case got > acked+unknown:
		c.workload.findings.addDuplicate(got-acked-unknown, "%s is %d after %d increments", counterName, got, acked)
	}
	return file.Close(ctx)
}
