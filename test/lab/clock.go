package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/prometheus/procfs"

	"holdfast/test/lab/work"
)

// SetClock sets the wall clock of the node's machine ahead of the true time by the given whole
// number of seconds, or behind it if negative. The offset survives restarts and may be set while
// the node is stopped.
func (n *Node) SetClock(ctx context.Context, ahead time.Duration) error {
	n.ahead = ahead.Truncate(time.Second)
	return n.applyClock(ctx)
}

// applyClock applies the machine's clock offset to the node's process, if any, as soon as possible.
// The process starts as the program ip, which enters the namespace, so this waits until it runs
// Holdfast.
func (n *Node) applyClock(ctx context.Context) error {
	binary, err := os.Stat(n.cluster.options.Binary)
	if err != nil {
		return err
	}

	for {
		err := errNoClockYet
		program, statErr := os.Stat(fmt.Sprintf("/proc/%d/exe", n.Process.Pid()))
		if statErr == nil && os.SameFile(program, binary) {
			err = setProcessClock(n.Process.Pid(), n.ahead)
		}
		if err == nil {
			return nil
		}

		// There is no notification when a process calls exec, so this polls. Any other error may
		// mean that the process is about to exit, and counts only if it does not.
		retry := errors.Is(err, errNoClockYet)
		wait := time.Second
		if retry {
			wait = time.Millisecond
		}

		select {
		case <-n.Process.Done():
			return nil
		case <-ctx.Done():
			return fmt.Errorf("set the clock of node %s: %w: %w", n.Name, ctx.Err(), err)
		case <-time.After(wait):
			if !retry {
				return fmt.Errorf("set the clock of node %s: %w", n.Name, err)
			}
		}
	}
}

// startClock keeps applying the machine's clock offset to a starting process until the node itself
// reports that time, because the program re-executes itself at startup and loses the offset. It is
// not an error if the process exits.
func (n *Node) startClock(ctx context.Context) error {
	for {
		if err := n.applyClock(ctx); err != nil {
			return err
		}

		statusCtx, cancel := context.WithTimeout(ctx, statusTimeout)
		status, err := n.api.Status(statusCtx, true /* local */)
		cancel()
		skew := time.Until(status.Time) - n.ahead
		if err == nil && skew.Abs() < time.Minute {
			return nil
		}

		select {
		case <-n.Process.Done():
			return nil
		case <-ctx.Done():
			return fmt.Errorf("node %s does not go by the clock of its machine: it says %v, %w",
				n.Name, status.Time, errors.Join(ctx.Err(), err))
		case <-time.After(pollEvery):
		}
	}
}

// SetProgramClock sets the wall clock of all processes that are running a Go program ahead of the
// true time. The program must have its symbols, and at least one process.
func SetProgramClock(program string, ahead time.Duration) error {
	binary, err := os.Stat(program)
	if err != nil {
		return err
	}
	processes, err := procfs.AllProcs()
	if err != nil {
		return err
	}

	found := false
	for _, process := range processes {
		running, err := os.Stat(fmt.Sprintf("/proc/%d/exe", process.PID))
		if err != nil || !os.SameFile(running, binary) {
			continue
		}
		if err := setProcessClock(process.PID, ahead); err != nil {
			return fmt.Errorf("set the clock of %s: %w", program, err)
		}
		found = true
	}
	if !found {
		return fmt.Errorf("no process runs %s", program)
	}
	return nil
}

// SetClock sets the guest's wall clock ahead of the true time by the given duration, or behind it
// if negative.
func (g *Guest) SetClock(ctx context.Context, ahead time.Duration) error {
	return g.Run(ctx, "clock", work.ClockArgs{Unix: time.Now().Add(ahead).Unix()}, nil)
}
