// Command holdfast is a highly available NFS server; see `holdfast --help`.
package main

import (
	"os"

	"holdfast"
	"holdfast/internal/cli"
)

// version can be replaced with -ldflags "-X main.version=...", as `./dev package VERSION` does.
var version = holdfast.Release

func main() {
	prepareProcess()
	os.Exit(cli.Main(version, os.Args[1:], os.Stdout, os.Stderr))
}
