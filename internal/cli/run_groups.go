package cli

import (
	"errors"
	"os"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/grouprunner"
)

// volumeMounts is made by the package, and holdfast.service may write in what is mounted there.
const volumeMounts = "/run/holdfast-volumes"

func newRunGroups(o *options) *cobra.Command {
	var folder, watchdog string
	cmd := &cobra.Command{
		Use:   "run-groups",
		Short: "Run this machine's failover groups (as root)",
		Long: `Start, monitor and stop the failover groups that the cluster assigns to this machine. On SIGTERM or
SIGINT, stop them, so that they start on another node. The service holdfast-groups.service runs this
command as root. So whoever may configure the cluster decides what root runs on this machine.

The command asks the node on this machine what to run. If the node does not answer for some seconds,
all groups are stopped. If they cannot be stopped in time, the watchdog resets the machine.

SIGHUP ends the command at once, and leaves the groups running. Start it again within 10 seconds,
and it takes them over.

Exit code: 0 after a signal, 1 if it failed (the log says why).`,
		Example: "  holdfast run-groups\n  holdfast run-groups --watchdog /dev/watchdog1",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.node != "" || o.cert != "" {
				return usagef("--node and --cert are for talking to a node elsewhere; groups run beside a node")
			}
			if os.Geteuid() != 0 {
				return errors.New("only root can mount file systems and start services: run this as root")
			}
			local, err := config.LoadLocal(o.localFile)
			if err != nil {
				return withCode(ExitUsage, err)
			}
			if err := os.MkdirAll(folder, 0o700); err != nil {
				return err
			}
			c := api.NewClient(o.dataDir())
			defer c.Close()
			r, err := grouprunner.New(grouprunner.Config{
				Folder: folder, Ask: c.RunGroups, Pair: c.PairTurn, Log: newLogger(local.Log),
				Events: c.Events, Storage: c.GroupStorage, VolumeMounts: volumeMounts,
				FenceAgents: "/usr/sbin",
				Watchdog:    func() (grouprunner.Watchdog, error) { return grouprunner.OpenWatchdog(watchdog) },
			})
			if err != nil {
				return err
			}
			return r.Run(cmd.Context())
		},
	}
	cmd.Flags().StringVar(&folder, "state", "/run/holdfast-groups", "`folder` for the state of running groups; it must be empty after a reboot")
	cmd.Flags().StringVar(&watchdog, "watchdog", "/dev/watchdog", "`device` that resets the machine if it cannot stop its groups in time")
	return cmd
}
