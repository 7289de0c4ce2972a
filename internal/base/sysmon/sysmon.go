// Package sysmon lets the monitor thread of the Go runtime doze while the process is idle.
//
// A node keeps that thread from going to sleep for good (cmd/holdfast), and so it wakes a hundred
// times a second: more often than all the rest of a node that is alone. With a larger timer slack
// it wakes less often. But it is also who takes processors back from threads that wait for a disk,
// so that it has to be punctual again as soon as there is work.
package sysmon

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
)

const (
	// dozingSlack is added to the thread's sleep of 10 ms. It takes two looks to see that a thread
	// waits, which must leave most of a lease.
	dozingSlack = 20 * time.Millisecond
	// lookEvery is how often it is looked whether the process is idle, and idleLooks how often in a
	// row it has to be.
	lookEvery = 200 * time.Millisecond
	idleLooks = 5
	// idleCPU is the most that an idle process uses between two looks.
	idleCPU = lookEvery / 10
)

// Governor decides when the thread dozes.
type Governor struct {
	stirred, dozing atomic.Bool
	wake            chan struct{} // holds at most one token
}

// New returns one that does nothing before Run.
func New() *Governor { return &Governor{wake: make(chan struct{}, 1)} }

// Stir tells that there is work. It is cheap.
func (g *Governor) Stir() {
	if g.stirred.Store(true); g.dozing.Load() {
		select {
		case g.wake <- struct{}{}:
		default:
		}
	}
}

// Run governs until ctx ends. That takes CAP_SYS_NICE. It returns at once in a process whose
// monitor thread goes to sleep by itself.
func (g *Governor) Run(ctx context.Context) error {
	if !strings.Contains(os.Getenv("GODEBUG"), "schedtrace=") {
		return nil
	}
	slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil {
		return fmt.Errorf("ask for the timer slack: %w", err)
	}
	all, usual := threads(), time.Duration(slack)
	if len(all) < 2 {
		return fmt.Errorf("%s does not list the threads", tasks)
	}
	monitor := all[1] // the first that the runtime starts
	for g.awaitIdle(ctx); ctx.Err() == nil; g.awaitIdle(ctx) {
		before := measure()
		if err := setSlack(monitor, dozingSlack); err != nil {
			return err
		}
		g.dozing.Store(true)
		for last := before; g.staysIdle(ctx, &last); {
		}
		g.dozing.Store(false)
		if err := setSlack(monitor, usual); err != nil {
			return err
		}
		if measure().threads != before.threads {
			restore(usual)
		}
	}
	return nil
}

// awaitIdle returns when the process has been idle for a while, or ctx ends.
func (g *Governor) awaitIdle(ctx context.Context) {
	for idle, last := 0, measure(); idle < idleLooks && ctx.Err() == nil; {
		if idle++; !g.staysIdle(ctx, &last) {
			idle = 0
		}
	}
}

// staysIdle waits for the next look, and reports whether the process was idle since the last.
func (g *Governor) staysIdle(ctx context.Context, last *usage) bool {
	select {
	case <-ctx.Done():
		return false
	case <-g.wake:
	case <-wait.Beat(lookEvery):
	}
	was := *last
	*last = measure()
	return !g.stirred.Swap(false) && last.cpu-was.cpu <= idleCPU && last.blocks == was.blocks && last.threads == was.threads
}

// usage is what the process has used so far.
type usage struct {
	cpu     time.Duration
	blocks  int64 // read from disks, or written
	threads int
}

func measure() usage {
	var r unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &r) // cannot fail with these arguments
	threads, _ := runtime.ThreadCreateProfile(nil)
	return usage{time.Duration(r.Utime.Nano() + r.Stime.Nano()), int64(r.Inblock + r.Oublock), threads}
}

const tasks = "/proc/self/task"

// threads returns the numbers of this process's threads, the oldest first.
func threads() []string {
	dir, err := os.Open(tasks)
	if err != nil {
		return nil
	}
	defer dir.Close()
	all, _ := dir.Readdirnames(0)
	return all
}

func slackFile(thread string) string { return "/proc/" + thread + "/timerslack_ns" }

func setSlack(thread string, slack time.Duration) error {
	return os.WriteFile(slackFile(thread), strconv.AppendInt(nil, int64(slack), 10), 0)
}

// restore gives all threads a slack: those that the monitor started while it dozed have inherited
// its own, and pass it on.
func restore(slack time.Duration) {
	for range 2 {
		for _, thread := range threads() {
			_ = setSlack(thread, slack) // it may have ended
		}
		time.Sleep(dozingSlack) // for one that was being started
	}
}
