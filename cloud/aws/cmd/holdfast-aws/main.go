// Command holdfast-aws makes Holdfast's calls to AWS; see `holdfast-aws --help`. It is a module of
// its own, so that the program that faces NFS clients does not contain the SDK.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"holdfast"
	"holdfast/cloud/aws/internal/cli"
)

// version can be replaced with -ldflags "-X main.version=...", as `./dev package VERSION` does.
var version = holdfast.Release

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := cli.Main(ctx, version, os.Args, os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
