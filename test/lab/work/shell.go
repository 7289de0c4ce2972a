package work

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

func init() {
	registry["shell"] = with(shell)
	registry["init"] = with(replaceInit)
}

// HostDir is where the guest sees the host's file system, read-only.
const HostDir = "/host"

// HostRootVariable is a kernel argument that names the host's root directory, if the guest's kernel
// runs in a chroot.
const HostRootVariable = "LAB_HOST_ROOT"

// ShellArgs is a script for sh. It uses the host's programs, but runs with the guest's kernel,
// network and mounts.
type ShellArgs struct{ Script string }

var hostEnv = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C.UTF-8"}

var host struct {
	sync.Mutex
	mounted bool
}

// shell runs the script and returns its output.
func shell(ctx context.Context, args ShellArgs, _ func(any)) (string, error) {
	if err := mountHost(); err != nil {
		return "", err
	}

	cmd := exec.CommandContext(ctx, "/bin/sh", "-euc", args.Script)
	cmd.Dir = "/"
	cmd.Env = hostEnv
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: HostDir}

	// Use a file, because services started by the script would keep a pipe open.
	out, err := os.CreateTemp("", "shell")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.Remove(out.Name()) }() // a leftover does not affect the result
	defer out.Close()
	cmd.Stdout = out
	cmd.Stderr = out

	err = cmd.Run()
	text, readErr := os.ReadFile(out.Name())
	if err == nil {
		err = readErr
	}
	if err != nil {
		return "", fmt.Errorf("%w\n%s", err, text)
	}
	return string(text), nil
}

// replaceInit makes one of the host's programs process 1 in place of the agent, with the host's
// files as its root. It returns only if that fails.
func replaceInit(_ context.Context, argv []string, _ func(any)) (any, error) {
	mountErr := mountHost()
	chdirErr := os.Chdir(HostDir)
	moveErr := unix.Mount(".", "/", "", unix.MS_MOVE, "")
	chrootErr := unix.Chroot(".")
	for _, err := range []error{mountErr, chdirErr, moveErr, chrootErr} {
		if err != nil {
			return nil, fmt.Errorf("change the root: %w", err)
		}
	}

	return nil, unix.Exec(argv[0], argv, hostEnv)
}

// mountHost mounts the host's files at HostDir, with guest-local directories where programs write.
func mountHost() error {
	host.Lock()
	defer host.Unlock()
	if host.mounted {
		return nil
	}

	if err := os.MkdirAll(HostDir, 0o755); err != nil {
		return err
	}
	hostRoot := cmp.Or(os.Getenv(HostRootVariable), "/")
	if err := unix.Mount("none", HostDir, "hostfs", unix.MS_RDONLY, hostRoot); err != nil {
		return fmt.Errorf("mount the machine's files: %w", err)
	}

	for _, dir := range []string{"/proc", "/sys", "/dev"} {
		if err := unix.Mount(dir, HostDir+dir, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mount %s for scripts: %w", dir, err)
		}
	}
	for _, dir := range []string{"/run", "/tmp", "/mnt", "/var/lib/nfs"} {
		if err := unix.Mount("tmpfs", filepath.Join(HostDir, dir), "tmpfs", 0, "mode=755"); err != nil {
			return fmt.Errorf("mount %s for scripts: %w", dir, err)
		}
	}
	for _, dir := range []string{"sm", "sm.bak"} { // rpc.statd does not create these
		if err := os.Mkdir(filepath.Join(HostDir, "/var/lib/nfs", dir), 0o700); err != nil {
			return err
		}
	}

	host.mounted = true
	return nil
}
