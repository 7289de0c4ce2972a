// Command holdfast-csi is Holdfast's driver for Kubernetes; see `holdfast-csi --help`.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"holdfast/csi/internal/cli"
)

// version is set by release builds with -ldflags "-X main.version=...".
var version = "dev"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	code := cli.Main(ctx, version, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
