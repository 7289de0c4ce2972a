package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/lists"
)

// restoreGoesOn is the outcome of a command that was interrupted while it waited for a restore.
func restoreGoesOn(volume string) string {
	return fmt.Sprintf("the restore goes on: `holdfast export file restores %s` shows it, and can cancel it", volume)
}

func newRestores(o *options) *cobra.Command {
	var cancel bool

	cmd := &cobra.Command{
		Use:   "restores VOLUME [ID]",
		Short: "Show the running and recent restores, wait for one, or cancel it",
		Long: `List the running restores of a volume and the last 20 that have ended, from snapshots and from backups.
A restore goes on when the command or the web page that has started it is closed. With an ID, this
command waits for that restore, and shows its result.

A restore that a failover has interrupted is shown as failed. Run it again to finish it. A take-over
is shown only by the node on which it was started.

Exit code: 0 if the list is shown, the restore is complete, or --cancel has stopped it; 2 if the
command line is wrong; 1 otherwise.`,
		Example: `  holdfast export file restores main
  holdfast export file restores main k3v7q2xa
  holdfast export file restores main k3v7q2xa --cancel`,
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			volume, id := args[0], optionalArg(args, 1)
			switch {
			case cancel && id == "":
				return usagef("--cancel needs the ID of a restore, which the command lists without it")
			case cancel:
				return cancelRestore(cmd, o, volume, id)
			case id != "":
				return followRestore(cmd, o, volume, id)
			}

			all, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.Restore, error) {
				return c.Restores(ctx, volume)
			})
			if err != nil {
				return err
			}
			columns := []string{"ID", "STARTED", "BY", "PATH", "STATE", "DETAIL"}
			return printList(o, all, "no restores", columns, restoreRow)
		},
	}

	cmd.Flags().BoolVar(&cancel, "cancel", false, "stop the restore; what it has restored so far stays")
	return cmd
}

func restoreRow(restore api.Restore) []any {
	detail := cmp.Or(restore.Progress, restore.Error)
	switch {
	case detail != "":
	case restore.File != nil:
		detail = restoredAmountText(restore.File) + " from " + restore.File.Title()
	case restore.Backup != nil:
		detail = "from backup " + restore.Backup.Name
	}
	return []any{
		restore.ID, timeText(restore.Started), api.Printable(restore.By), filePathText(restore.Path), restore.State,
		api.Printable(detail),
	}
}

func cancelRestore(cmd *cobra.Command, o *options, volume, id string) error {
	ended, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Restore, error) {
		return c.CancelRestore(ctx, volume, api.CancelRestoreRequest{ID: id})
	})
	if err != nil {
		return err
	}
	if ended.State != api.RestoreCanceled {
		return fmt.Errorf("restore %s was not canceled, because it has already ended: its state is %s", id, ended.State)
	}

	return o.print(ended, func() error {
		o.sayf("%s", api.Printable(ended.Error))
		o.sayKept(ended.File)
		return nil
	})
}

// followRestore waits for a restore, and prints its result.
func followRestore(cmd *cobra.Command, o *options, volume, id string) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()

	var found *api.Restore
	err = o.await(cmd.Context(), func(ctx context.Context) (waitsFor string, done bool, _ error) {
		all, err := c.Restores(ctx, volume)
		if err != nil {
			return "", false, err
		}
		found = lists.Find(all, func(restore *api.Restore) bool { return restore.ID == id })
		if found == nil {
			return "", false, fmt.Errorf("volume %s has no restore %q: run the command without an ID", volume, id)
		}
		return api.Printable(cmp.Or(found.Progress, "restoring")), found.State != api.RestoreRunning, nil
	})
	if err != nil {
		return ifInterrupted(err, restoreGoesOn(volume))
	}

	err = o.print(found, func() error {
		switch {
		case found.Backup != nil:
			o.warn(found.Backup.Warnings)
			o.sayRestoredBackup(volume, found.Backup)
		case found.File != nil && found.State == api.RestoreDone:
			o.warn(found.File.Warnings)
			o.sayRestoredFile(found.File)
		case found.File != nil:
			o.warn(found.File.Warnings)
			o.sayKept(found.File)
			o.sayLosses(&found.File.BackupLosses)
		}
		return nil
	})
	if err == nil && found.State != api.RestoreDone {
		return errors.New(api.Printable(found.Error))
	}
	return err
}
