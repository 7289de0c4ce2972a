package main

import (
	"os"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// timerSlack is how late the kernel may wake a sleeping thread of a node. Nothing in a node is
// timed more finely: the shortest interval is raft's tick of 20 ms, and no promise depends on a
// timer being punctual, as every lease is compared with a clock.
const timerSlack = 500 * time.Microsecond

// relaxTimers makes the Go runtime's monitor thread cheap. That thread sleeps for 20 us at a time
// while a program keeps going idle and busy again, which is what a node does while it waits for
// disks and peers: with the kernel's default slack of 50 us it took a fifth of all CPU time of a
// node under O_SYNC writes.
//
// That thread also goes to sleep for good each time that the program has nothing to do, and then
// has to be woken first: a third of all switches of threads under load, and more without. It does
// not if it has a trace to write. With the longest interval for that there is one line that begins
// with SCHED in a node's messages every 24 days, and one at its start on a machine that has run
// for as long.
func relaxTimers() {
	// prctl returns the slack in its result.
	slack, _, errno := unix.RawSyscall(unix.SYS_PRCTL, unix.PR_GET_TIMERSLACK, 0, 0)
	if errno == 0 && time.Duration(slack) < timerSlack {
		_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0, 0, 0)
	}
	// Of several the last one counts: whoever starts the program has the last word.
	_ = os.Setenv("GODEBUG", strings.TrimSuffix("schedtrace=2147483647,"+os.Getenv("GODEBUG"), ","))
}

// markFlusher tells the kernel that this thread is part of the way to the disk. Where a node's own
// machine has mounted a volume, the kernel frees memory by writing to the node. So the node must
// not wait for such writes when it needs memory, nor be slowed down for the mount's dirty pages.
//
// That takes CAP_SYS_RESOURCE, which would also let the node exceed quotas and limits. So it is not
// passed on to the program that is executed next, unless that runs as root.
func markFlusher() {
	_ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0) // `holdfast serve` says if it is not marked
	_ = unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_LOWER, unix.CAP_SYS_RESOURCE, 0, 0)
}

// prepareThreads gives all threads of a node the settings above.
//
// They belong to each thread and are inherited, but the runtime has threads before main begins. So
// the program executes itself again, once: the settings outlive that, and so do process id, open
// files and the parent-death signal. If anything of it fails the node works without.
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

// preparedVariable in the environment says that the program has executed itself already, whatever
// came of it.
const preparedVariable = "HOLDFAST_THREADS_PREPARED"
