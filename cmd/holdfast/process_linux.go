package main

import (
	"os"
	"runtime"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/failover/grouprunner"
)

// prepareProcess runs before anything else. It does not return if the program was called under the
// name of one of Pacemaker's tools.
func prepareProcess() {
	if code, isTool := grouprunner.StandIn(os.Args); isTool {
		os.Exit(code)
	}

	// Only the commands that run a node need prepareThreads. The command line is not parsed yet.
	if slices.Contains(os.Args[1:], "serve") || slices.Contains(os.Args[1:], "--serve") {
		prepareThreads()
	}
}

// timerSlack is how late the kernel may wake a node's sleeping threads. A node needs no finer
// timing: its shortest interval is the 20 ms Raft tick, and no guarantee depends on a punctual
// timer, because every lease is checked against a clock.
const timerSlack = 500 * time.Microsecond

// relaxTimers reduces the cost of the Go runtime's monitor thread. That thread sleeps for 20 us at
// a time while a program alternates between idle and busy, as a node does when it waits for disks
// and peers. With the kernel's default slack of 50 us, the thread used a fifth of a node's CPU time
// under O_SYNC writes.
func relaxTimers() {
	// prctl returns the slack in its result.
	slack, _, errno := unix.RawSyscall(unix.SYS_PRCTL, unix.PR_GET_TIMERSLACK, 0, 0)
	if errno == 0 && time.Duration(slack) < timerSlack {
		_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0, 0, 0)
	}
}

// markFlusher tells the kernel that this thread is part of the I/O path. If a node's own machine
// has mounted a volume, the kernel frees memory by writing to the node. The node must therefore
// neither wait for those writes when it allocates memory nor be throttled for the mount's dirty
// pages.
//
// This requires CAP_SYS_RESOURCE, which would also let the node exceed quotas and limits. The
// capability is therefore not passed on to the next program executed, unless that program runs as
// root.
func markFlusher() {
	_ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0) // `holdfast serve` reports if this failed
	_ = unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_LOWER, unix.CAP_SYS_RESOURCE, 0, 0)
}

// prepareThreads applies relaxTimers and markFlusher to all threads of a node.
//
// The settings are per thread and inherited, but the runtime creates threads before main starts.
// The program therefore re-executes itself once; the settings survive the exec, as do the process
// ID, open files and the parent-death signal. If any step fails, the node runs without the
// settings.
func prepareThreads() {
	if os.Getenv(preparedVariable) != "" {
		return
	}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	relaxTimers()
	markFlusher()

	if exe, err := os.Executable(); err == nil {
		_ = syscall.Exec(exe, os.Args, append(os.Environ(), preparedVariable+"=1"))
	}
}

// preparedVariable is set in the environment once the program has re-executed itself, whether or
// not the settings took effect.
const preparedVariable = "HOLDFAST_THREADS_PREPARED"
