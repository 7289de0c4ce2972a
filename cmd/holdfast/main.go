// Command holdfast is a highly available NFS server; see `holdfast --help`.
package main

import (
	"os"
	"runtime/debug"

	"holdfast/internal/cli"
)

// version is set by release builds with -ldflags "-X main.version=...".
var version = ""

func main() {
	prepareProcess()
	if version == "" {
		version = buildVersion()
	}
	os.Exit(cli.Main(version, os.Args[1:], os.Stdout, os.Stderr))
}

// buildVersion returns the version string of a build from a checkout.
func buildVersion() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}

	const revisionDigits = 12
	for _, setting := range info.Settings {
		if setting.Key == "vcs.revision" && len(setting.Value) >= revisionDigits {
			return "dev-" + setting.Value[:revisionDigits]
		}
	}
	return "dev"
}
