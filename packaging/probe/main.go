// Command probe replaces the daemon in a test of the unit. It tries every operation that the daemon
// needs and reports the operations that were denied.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/systemd"
	"holdfast/internal/network/address"
)

const data = "/var/lib/holdfast"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Println("probe:", err)
		os.Exit(1)
	}
	fmt.Println("probe: stopped")
}

// run prints the result of each check, and then acts as a running daemon until ctx is done.
func run(ctx context.Context) error {
	host := address.NewHost(platform.OS, slog.Default())
	defer host.Close()
	holder, err := address.New(address.Config{
		Host:    host,
		Prefix:  netip.MustParsePrefix("10.94.0.100/24"),
		Device:  "v0",
		MayHold: func() bool { return true },
	})
	if err != nil {
		return err
	}
	defer holder.Close()

	checks := []struct {
		name string
		try  func() error
	}{
		{"address", func() error { return tryAddress(ctx, holder) }},
		{"privileged port", tryPort},
		{"data directory", func() error { return tryDir(data) }},
		{"runtime directory", func() error { return tryDir("/run/holdfast") }},
		{"timer slack", tryTimerSlack},
		{"listen backlog", tryBacklog},
		{"files", tryFiles},
		{"confinement", tryConfinement},
	}
	for _, check := range checks {
		if err := check.try(); err != nil {
			fmt.Printf("probe: %s: %v\n", check.name, err)
			continue
		}
		fmt.Printf("probe: %s: ok\n", check.name)
	}

	if err := systemd.Notify(systemd.Ready, systemd.Status("holds the address")); err != nil {
		return err
	}

	// The test creates the file "hang" to see that systemd's watchdog restarts the service.
	systemd.RunWatchdog(ctx, slog.Default(), func() error {
		if _, err := os.Stat(filepath.Join(data, "hang")); err == nil {
			return errors.New("told to hang")
		}
		return nil
	})
	<-ctx.Done()
	return systemd.Notify(systemd.Stopping)
}

// tryAddress acquires the address, which must be on a device owned by the process, and sends the
// packets that wake clients.
func tryAddress(ctx context.Context, holder *address.Manager) error {
	if err := holder.Release(); err != nil {
		return err
	}
	if err := holder.Acquire(ctx); err != nil {
		return err
	}

	devices, err := net.Interfaces()
	if err != nil {
		return err
	}
	ownedByProcess := func(device net.Interface) bool { return strings.HasPrefix(device.Name, "holdfast") }
	if !slices.ContainsFunc(devices, ownedByProcess) {
		return errors.New("the address is there, but not on a device that goes with the process")
	}

	server := netip.AddrPortFrom(holder.Address().Addr(), 2049)
	clients := []netip.AddrPort{netip.MustParseAddrPort("10.94.0.7:1023")}
	return address.Tickle(server, clients)
}

// tryPort listens on the port mapper's port, which is privileged.
func tryPort() error {
	listener, err := net.Listen("tcp", ":111")
	if err != nil {
		return err
	}
	return listener.Close()
}

// tryDir creates a file as the store does, by preallocating space and punching a hole in the
// middle.
func tryDir(dir string) error {
	file, err := os.Create(filepath.Join(dir, "probe"))
	if err != nil {
		return err
	}
	defer file.Close()
	if err := file.Chmod(0o660); err != nil {
		return err
	}

	fd := int(file.Fd())
	const blockBytes = 4096
	if err := unix.Fallocate(fd, 0 /* mode */, 0 /* offset */, 16*blockBytes); err != nil {
		return fmt.Errorf("fallocate: %w", err)
	}
	const punchHole = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
	if err := unix.Fallocate(fd, punchHole, blockBytes /* offset */, blockBytes); err != nil {
		return fmt.Errorf("fallocate: %w", err)
	}
	if err := unix.Fdatasync(fd); err != nil {
		return fmt.Errorf("fdatasync: %w", err)
	}
	return os.Remove(file.Name())
}

func tryTimerSlack() error {
	return unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(500*time.Microsecond), 0, 0, 0)
}

// tryBacklog reads the setting from which the Go runtime sizes the listen backlog.
func tryBacklog() error {
	_, err := os.ReadFile("/proc/sys/net/core/somaxconn")
	return err
}

// tryFiles checks that the unit's LimitNOFILE, which is 524288, is in effect.
func tryFiles() error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	if limit.Cur < 500_000 {
		return fmt.Errorf("only %d may be open", limit.Cur)
	}
	return nil
}

// tryConfinement attempts operations that the daemon must not be allowed to perform.
func tryConfinement() error {
	if os.Getuid() == 0 {
		return errors.New("the daemon runs as root")
	}

	protected := []string{"/etc/holdfast/probe", "/var/lib/probe", "/usr/bin/probe", "/proc/sys/net/ipv4/ip_forward"}
	for _, name := range protected {
		file, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY, 0o600)
		if err == nil {
			file.Close()
			return fmt.Errorf("could open %s to write to it", name)
		}
	}

	if _, err := os.ReadDir("/root"); err == nil {
		return errors.New("could read /root")
	}
	if err := unix.Mount("none", data, "tmpfs", 0, ""); err == nil {
		return errors.New("could mount")
	}
	return nil
}
