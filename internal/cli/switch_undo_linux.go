package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/internal/migrate/cutover"
)

func newSwitchUndo(host *machine) *cobra.Command {
	command := &switchCommand{m: host, o: host.o}
	cmd := &cobra.Command{
		Use:   "undo",
		Short: "Give the clients back to the old server",
		Long: `Undo a switch in which the clients stayed mounted, whether it is complete or not. Run this as root on
the machine that ran the switch. It holds the clients back, puts the files back, deletes the volumes
and failover groups that the switch has created, and starts the old server. The mounts from
before the switch continue with their locks. Those that were made since then must be made again.
A volume that is a copy only loses its address, and can be switched again.

NFSv3 clients must first release the locks that they hold on the volume. Also stop backups and other
scans. The command lets directory listings end while new ones wait, but it can miss a slow one. The old
server then continues that listing at the wrong place, and reports no error.

This works until a client has changed a file, which a busy one does within a second of the switch. After
that, unmount the clients, and use ` + "`holdfast volume release`" + `, or after a copy, copy the files back.
If the command is interrupted, run it again.

Exit code: 0 if the old server has its clients, 1 otherwise.`,
		Example: "  holdfast switch undo\n  holdfast switch undo --start 'ip address add 10.0.0.50/24 dev eth0; " +
			"systemctl start nfs-server'",
		Args:        cobra.NoArgs,
		Annotations: map[string]string{decidesRemote: "yes"},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return command.execute(cmd, nil /* refusal */, func(ctx context.Context, run *cutover.Switch) error {
				if err := run.Undo(ctx); err != nil {
					return err
				}

				// The volume cannot see every listing in progress, so this is always said, also
				// with JSON output. It is no warning, because those mean that something went wrong.
				fmt.Fprintln(host.o.errOut,
					"repeat any backup or other scan that ran meanwhile, because it may have missed files")
				return host.o.print(struct{}{}, func() error {
					host.o.sayf("the switch is undone; mounts that were made since the switch must be made again")
					return nil
				})
			})
		},
	}

	cmd.Flags().StringVar(&command.options.Start, "start", "",
		"the shell `command` that starts the old server and lets the clients through; "+
			"needed if the switch had --stop or --block")
	return cmd
}
