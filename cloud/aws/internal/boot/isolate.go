package boot

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// stopTimeout is how long the isolated node may take to exit.
const stopTimeout = time.Minute

// logTailBytes is how much of the isolated node's log is quoted when it exits.
const logTailBytes = 500

// serveIsolated runs the node as the owner of its data directory, in a network namespace of its
// own, until ctx is canceled. It always returns an error. The calling goroutine must exit
// afterward, because its thread stays in that namespace.
func serveIsolated(ctx context.Context, data string) error {
	var owner syscall.Stat_t
	if err := syscall.Stat(data, &owner); err != nil {
		return fmt.Errorf("find the owner of %s: %w", data, err)
	}

	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("create a network namespace: %w", err)
	}

	// The loopback interface of a new namespace is down, but has the node's peer address.
	const loopbackIndex = 1
	loopback := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: loopbackIndex}}
	if err := netlink.LinkSetUp(loopback); err != nil {
		return fmt.Errorf("set the loopback interface up: %w", err)
	}

	var log bytes.Buffer
	cmd := exec.CommandContext(ctx, "holdfast", "serve")
	cmd.Dir = "/"
	cmd.Stderr = &log
	cmd.WaitDelay = stopTimeout
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Credential: &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid},
		Pdeathsig:  syscall.SIGKILL,
		// These are the capabilities of holdfast.service.
		AmbientCaps: []uintptr{unix.CAP_NET_ADMIN, unix.CAP_NET_RAW, unix.CAP_NET_BIND_SERVICE},
	}

	err := cmd.Run()
	tail := log.Bytes()[max(0, log.Len()-logTailBytes):]
	return fmt.Errorf("the node has exited (%v): %s", err, tail)
}
