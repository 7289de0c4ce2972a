package cli

import (
	"errors"
	"os"

	"github.com/spf13/cobra"

	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/failover/grouprunner"
)

// volumeMounts is a directory that the Debian package creates. holdfast.service is allowed to write
// to file systems mounted under it.
const volumeMounts = "/run/holdfast-volumes"

const (
	fenceAgentDir   = "/usr/sbin"
	defaultWatchdog = "/dev/watchdog"
)

func newRunGroups(host *machine) *cobra.Command {
	var dir, watchdog string
	cmd := &cobra.Command{
		Use:   "run-groups",
		Short: "Run this machine's failover groups (as root)",
		Long: `Start, monitor and stop the failover groups that the cluster assigns to this machine.
holdfast-groups.service runs this command as root, so the right to configure the cluster is also the
right to run commands as root on this machine. It also operates fencing devices, and the agents that
publish the addresses of volumes.

The command asks the local node what to run. If the node does not respond within a group's hold time,
the group is stopped. If it cannot be stopped in time, the watchdog resets the machine.

SIGTERM or SIGINT stops the managed groups, so that they start on another node. SIGHUP exits
immediately and leaves them running; restart the command within the hold time, and it takes them over.

Exit code: 0 after a signal, 1 on failure (see the log).`,
		Example: "  holdfast node run-groups\n  holdfast node run-groups --watchdog /dev/watchdog1",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if os.Geteuid() != 0 {
				return errors.New("only root can mount file systems and start services: run this as root")
			}
			local, err := config.LoadLocal(host.o.localFile)
			if err != nil {
				return withCode(ExitUsage, err)
			}
			if err := os.MkdirAll(dir, 0o700); err != nil {
				return err
			}

			localNode := host.internalClient()
			defer localNode.Close()

			runner, err := grouprunner.New(grouprunner.Config{
				Dir:          dir,
				Ask:          failoverapi.OpLease.At(localNode.Conn),
				Pair:         failoverapi.OpFence.At(localNode.Conn),
				Publish:      failoverapi.OpPublish.At(localNode.Conn),
				Log:          newLogger(local.Log),
				Events:       localNode.Events,
				Storage:      failoverapi.OpStorage.NamedAt(localNode.Conn),
				VolumeMounts: volumeMounts,
				Inspections:  failoverapi.OpNextInspection.At(localNode.Conn),
				FenceAgents:  fenceAgentDir,
				WatchdogPath: watchdog,
				Watchdog:     func() (grouprunner.Watchdog, error) { return grouprunner.OpenWatchdog(watchdog) },
			})
			if err != nil {
				return err
			}
			return runner.Run(cmd.Context())
		},
	}

	cmd.Flags().StringVar(&dir, "state", "/run/holdfast-groups",
		"`directory` for the state of running groups; it must be empty after a reboot")
	cmd.Flags().StringVar(&watchdog, "watchdog", defaultWatchdog,
		"`device` that resets the machine if it cannot stop its groups in time")
	return cmd
}
