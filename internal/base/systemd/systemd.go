// Package systemd reports the state of the process to the service manager, as described in
// sd_notify(3): readiness, shutdown, current activity and watchdog keep-alives. Without systemd
// (NOTIFY_SOCKET is not set) all functions are no-ops, so callers need not check.
package systemd

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// States for Notify.
const (
	Ready    = daemon.SdNotifyReady    // the service is ready; units ordered after it may start
	Stopping = daemon.SdNotifyStopping // the service is shutting down
)

// Status returns a state for Notify that sets the line shown by `systemctl status`.
func Status(text string) string {
	// The protocol allows one assignment per line.
	return "STATUS=" + strings.Join(strings.Fields(text), " ")
}

// Notify sends states to the service manager in one message, so that they take effect together.
func Notify(states ...string) error {
	if _, err := daemon.SdNotify(false /* unsetEnvironment */, strings.Join(states, "\n")); err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	return nil
}

// RunWatchdog sends the watchdog a keep-alive three times per interval while alive returns nil,
// until ctx is done. Without a watchdog it returns immediately.
//
// alive may block, and no keep-alive is sent while it does. It should exercise the code paths that
// could hang, and must not depend on anything that may be temporarily unavailable to a healthy
// process, such as a quorum or a fast disk. ctx may be canceled as soon as shutdown starts, because
// systemd then applies TimeoutStopSec= instead of the watchdog.
func RunWatchdog(ctx context.Context, log *slog.Logger, alive func() error) {
	interval, err := daemon.SdWatchdogEnabled(false /* unsetEnvironment */)
	if err != nil {
		log.Error("cannot send watchdog keep-alives; systemd will restart this process", "err", err)
		return
	}
	if interval == 0 {
		return
	}

	tick := time.NewTicker(interval / 3)
	defer tick.Stop()

	var failing bool
	for {
		err := alive()
		if err == nil {
			err = Notify(daemon.SdNotifyWatchdog)
		}

		// Only changes are logged, so that a lasting failure does not fill the log.
		switch {
		case err != nil && !failing:
			log.Error("watchdog keep-alive not sent; systemd will restart this process if this persists",
				"after", interval, "err", err)
		case err == nil && failing:
			log.Info("watchdog keep-alives resumed")
		}
		failing = err != nil

		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
