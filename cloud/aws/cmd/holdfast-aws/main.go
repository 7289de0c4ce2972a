// Command holdfast-aws makes Holdfast's calls to AWS; see `holdfast-aws --help`. It is a module of
// its own, so that the program that faces NFS clients does not contain the SDK.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"holdfast/cloud/aws/internal/cli"
)

// version is set by release builds with -ldflags "-X main.version=...".
var version = "dev"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := cli.Main(ctx, version, os.Args, os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
