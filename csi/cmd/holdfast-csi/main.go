// Command holdfast-csi is Holdfast's driver for Kubernetes; see `holdfast-csi --help`.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"holdfast"
	"holdfast/csi/internal/cli"
)

// version can be replaced with -ldflags "-X main.version=...", as `./dev package VERSION` does.
var version = holdfast.Release

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	code := cli.Main(ctx, version, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
