// Command groupd runs a machine's failover groups like `holdfast node run-groups`, but with a file
// as the watchdog, or with no watchdog. The lab resets a machine whose file is too old.
package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/failover/grouprunner"
)

func main() {
	if code, isStandIn := grouprunner.StandIn(os.Args); isStandIn {
		os.Exit(code)
	}

	data := flag.String("data", "", "data `directory` of the node")
	state := flag.String("state", "", "`directory` for what runs")
	fences := flag.String("fence-agents", "/usr/sbin", "`directory` of the fence agents")
	watchdogFile := flag.String("watchdog", "", "`file` that is touched to feed the watchdog")
	after := flag.Duration("after", 10*time.Second, "when the lab resets the machine")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)

	client := peerapi.NewClient(*data)
	runner, err := grouprunner.New(grouprunner.Config{
		Dir:         *state,
		Ask:         failoverapi.OpLease.At(client.Conn),
		Pair:        failoverapi.OpFence.At(client.Conn),
		Log:         slog.New(slog.NewTextHandler(os.Stderr, nil)),
		Events:      client.Events,
		Inspections: failoverapi.OpNextInspection.At(client.Conn),
		Storage:     failoverapi.OpStorage.NamedAt(client.Conn),
		FenceAgents: *fences,
		Watchdog: func() (grouprunner.Watchdog, error) {
			if *watchdogFile == "" {
				return nil, grouprunner.ErrNoWatchdog
			}
			return watchdog{file: *watchdogFile, after: *after}, nil
		},
	})
	if err == nil {
		err = runner.Run(ctx)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// watchdog is a file. The lab resets the machine if the file exists and is older than after, so
// backdating it causes a reset at once.
type watchdog struct {
	file  string
	after time.Duration
}

func (w watchdog) Feed(time.Duration) error { return os.WriteFile(w.file, nil, 0o600) }
func (w watchdog) After() time.Duration     { return w.after }
func (w watchdog) ResetNow() error          { return os.Chtimes(w.file, time.Unix(0, 0), time.Unix(0, 0)) }
func (w watchdog) Disarm() error            { return os.Remove(w.file) }
