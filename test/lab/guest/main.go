// Command guest is /init of the lab's user-mode Linux guests. It sets up the machine and then runs
// the workloads in test/lab/work for the harness until it is told to power off.
//
// It is configured on the kernel command line with lab.host=NAME, lab.addr=ADDRESS/BITS and,
// optionally, lab.addr6=ADDRESS/BITS.
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/test/lab/control"
	"holdfast/test/lab/work"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "guest:", err)
	}
	powerOff()
}

func run() error {
	if os.Getpid() != 1 {
		return fmt.Errorf("this program is the first process of a test guest and nothing else")
	}

	params, err := prepare()
	if err != nil {
		return err
	}
	if err := loadModules("/modules"); err != nil {
		return err
	}
	if err := configureNetwork(params["lab.host"], params["lab.addr"], params["lab.addr6"]); err != nil {
		return err
	}

	listener, err := net.Listen("tcp", fmt.Sprintf(":%d", control.Port))
	if err != nil {
		return err
	}
	fmt.Println("guest: ready") // the harness waits for this line on the console

	off := make(chan struct{})
	handle := func(ctx context.Context, req control.Request, emit func(any)) (any, error) {
		if req.Name == "poweroff" {
			defer close(off)
			return nil, nil
		}
		return work.Run(ctx, req.Name, req.Args, emit)
	}
	go func() { _ = control.Serve(listener, handle) }() // the harness notices if it gets no answer
	<-off
	return nil
}

// prepare mounts the kernel's file systems and returns the parameters of the command line.
func prepare() (map[string]string, error) {
	mounts := []struct{ fs, dir string }{
		{fs: "proc", dir: "/proc"},
		{fs: "sysfs", dir: "/sys"},
		{fs: "tmpfs", dir: "/tmp"},
		{fs: "tmpfs", dir: "/var/lib/nfs"},
		{fs: "devtmpfs", dir: "/dev"},
	}
	for _, mount := range mounts {
		if err := os.MkdirAll(mount.dir, 0o755); err != nil {
			return nil, err
		}
		if err := unix.Mount(mount.fs, mount.dir, mount.fs, 0, ""); err != nil {
			return nil, fmt.Errorf("mount %s: %w", mount.dir, err)
		}
	}

	line, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		return nil, err
	}
	params := make(map[string]string)
	for _, field := range strings.Fields(string(line)) {
		if key, value, ok := strings.Cut(field, "="); ok {
			params[key] = value
		}
	}
	return params, nil
}

// powerOff does not return. The guest has no disk data to sync.
func powerOff() {
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF) // the harness kills a guest that stays on
	select {}
}
