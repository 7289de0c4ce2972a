//go:build !linux

package cli

import (
	"context"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// machine is a machine that cannot be a node.
type machine struct {
	o         *options
	systemctl Systemctl // always nil
}

var errNeedsLinux = usagef("this works only on Linux: run the command on a node, or ask one with --node and --cert")

func findSystemctl() Systemctl { return nil }

func (*machine) addCommands(root *cobra.Command) {
	root.Long += "\n\nThe commands that run a node or read its files, such as init, serve, switch and doctor report, " +
		"exist only on Linux."
}

func (*machine) examine(context.Context) ([]api.Finding, error) { return nil, errNeedsLinux }

func (*machine) listRepository(*cobra.Command, config.Repository) ([]api.Backup, error) {
	return nil, errNeedsLinux
}

func (*machine) verifyRepository(*cobra.Command, api.BackupSource) (api.Verification, error) {
	return api.Verification{}, errNeedsLinux
}

func (*machine) withBackupDir(_ context.Context, _ *config.Repository, attempt func() error) error {
	return attempt()
}

func (*machine) setPeers(context.Context, []string) error { return errNeedsLinux }
