package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"holdfast/client"
	"holdfast/internal/base/platform"
)

// unit is the service that the packages install.
const unit = "holdfast.service"

// startTimeout is how long a starting node may take to respond.
const startTimeout = time.Minute

// findSystemctl returns a function that runs systemctl, or nil if systemd is not running
// (sd_booted(3)) or this process may not control it.
func findSystemctl() Systemctl {
	info, err := os.Lstat("/run/systemd/system")
	systemdRuns := err == nil && info.IsDir()
	if !systemdRuns || os.Geteuid() != 0 {
		return nil
	}

	return func(ctx context.Context, args ...string) (string, error) {
		out, err := platform.Command(ctx, "systemctl", args...).Output()
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && len(exit.Stderr) > 0 {
			err = fmt.Errorf("%w: %s", err, strings.TrimSpace(string(exit.Stderr)))
		}
		return strings.TrimSpace(string(out)), err
	}
}

// serviceInstalled reports whether this process can start the node through systemd. It cannot if
// the command uses another data directory than the node's configuration file, because the service
// always uses the one in the file.
func (m *machine) serviceInstalled(ctx context.Context) bool {
	if m.systemctl == nil || filepath.Clean(m.o.dataDir()) != filepath.Clean(m.o.local().Data) {
		return false
	}
	state, err := m.systemctl(ctx, "show", "--property=LoadState", "--value", unit)
	return err == nil && state == "loaded"
}

// restartService starts the node's service, after stopping it if it is running.
func (m *machine) restartService(ctx context.Context) error {
	_, err := withProgress(ctx, m.o, "starting "+unit, func(ctx context.Context) (string, error) {
		return m.systemctl(ctx, "restart", unit)
	})
	if err != nil {
		return fmt.Errorf("start %s: %w; see its log: journalctl -u holdfast", unit, err)
	}
	return nil
}

// startService enables and starts the node's service, and waits until the node responds and knows
// the cluster's leader.
func (m *machine) startService(ctx context.Context) error {
	if _, err := m.systemctl(ctx, "enable", unit); err != nil {
		return fmt.Errorf("enable %s: %w", unit, err)
	}

	// Restart, because a start would do nothing if the service were already running with another
	// identity.
	if err := m.restartService(ctx); err != nil {
		return err
	}

	timedOut := fmt.Errorf("%s was started, but after %v the node is not responding or has not found the cluster's "+
		"leader; see its log: journalctl -u holdfast", unit, startTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, startTimeout, timedOut)
	defer cancel()

	c := client.Local(m.o.dataDir())
	defer c.Close()
	return m.o.await(ctx, func(ctx context.Context) (string, bool, error) {
		s, err := c.BriefStatus(ctx, true /* local */)
		if err != nil {
			return "waiting for the node to respond", false, nil
		}
		return "waiting for the node to find the cluster's leader", s.ClusterLeader != "", nil
	})
}

// ownerOf returns a file's owner and Unix group.
func ownerOf(info fs.FileInfo) (uid, gid int, ok bool) {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, 0, false
	}
	return int(st.Uid), int(st.Gid), true
}
