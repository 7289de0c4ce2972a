package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/wire/predecessor"
)

func newSwitchStatus(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "status [VOLUME]",
		Short: "Show which clients still use the old server's file handles",
		Long: `Show how many files have a handle of the old server, which clients still use those handles, and which
locks were reclaimed after the switch. A client uses them until it mounts again. An idle mount sends
nothing, and the record of the clients' requests starts anew after a failover.

Exit code: 0 if the status was shown, 3 if a lock was not reclaimed, 1 otherwise.`,
		Example: "  holdfast switch status\n" +
			"  holdfast switch status main -o json | jq -r '.clients[].address'",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: o.withVolume(func(cmd *cobra.Command, volume string) error {
			status, err := o.predecessor(cmd, volume)
			if err != nil {
				return err
			}
			err = o.print(status, func() error { return o.printPredecessor(volume, &status) })
			if err != nil {
				return err
			}

			missed := func(c api.FormerClaim) bool { return c.State == api.ClaimMissed }
			if slices.ContainsFunc(status.Claims, missed) {
				return withCode(ExitAttention, errSilent)
			}
			return nil
		}),
	}
}

// predecessor fetches what a volume knows about the server that it has taken over from.
func (o *options) predecessor(cmd *cobra.Command, volume string) (api.PredecessorStatus, error) {
	return ask(cmd, o, func(ctx context.Context, c *client.Client) (api.PredecessorStatus, error) {
		return c.Predecessor(ctx, volume)
	})
}

func (o *options) printPredecessor(volume string, status *api.PredecessorStatus) error {
	o.sayf("%s", predecessorLine(volume, status))
	if status.Stage == predecessor.Copying || status.Stage == predecessor.Retired {
		// No client uses the old server's handles in these stages.
		return nil
	}

	ifEmpty := "no client has used an old mount since " + timeText(status.Since)
	columns := []string{"CLIENT", "LAST USE OF AN OLD MOUNT"}
	err := printList(o, status.Clients, ifEmpty, columns, func(c api.FormerClient) []any {
		return []any{c.Address, cmp.Or(timeText(c.Last), "none since "+timeText(status.Since))}
	})
	if err != nil {
		return err
	}
	return o.printClaims(status)
}

// printClaims lists what has become of the locks on the old server.
func (o *options) printClaims(status *api.PredecessorStatus) error {
	ifEmpty := "no locks were reclaimed"
	if status.ClaimsKnown {
		ifEmpty = "there were no locks to reclaim"
	}

	columns := []string{"FILE", "KIND", "FROM BYTE", "CLIENT", "STATE"}
	return printList(o, status.Claims, ifEmpty, columns, func(claim api.FormerClaim) []any {
		holder := ""
		if claim.Client.IsValid() {
			holder = claim.Client.String()
		}

		style := good
		if claim.State != api.ClaimReclaimed {
			style = warn
		}

		file := lockedFile(&api.LockStatus{Path: claim.Path, Inode: claim.Number})
		return []any{file, claim.Kind, claim.Offset, holder, cell{string(claim.State), style}}
	})
}

// predecessorLine summarizes the switch of a volume.
func predecessorLine(volume string, status *api.PredecessorStatus) string {
	text := "switch of " + volume + " from " + api.Printable(status.Name) + ": "
	switch status.Stage {
	case predecessor.Copying:
		return text + "the files are being copied; the volume serves no clients until `holdfast switch` has finished"
	case predecessor.Withdrawn:
		return text + "undone, so the volume serves no clients"
	case predecessor.Retired:
		return text + "finished; mounts from before the switch no longer work"
	case predecessor.Grace:
		text += "clients are reclaiming their locks; "
	}

	users := 0
	for _, former := range status.Clients {
		if !former.Last.IsZero() {
			users++
		}
	}

	period := durationText(time.Since(status.Since).Round(time.Second))
	return text + fmt.Sprintf("mounts from before the switch still work for %s; %s used such a mount in the last %s",
		count(int(status.Files), "file", "files"), count(users, "client has", "clients have"), period)
}

// oldMountWarnings names the clients that may have a mount from before the switch. A client without
// a recorded use is among them, because it may be idle, and each leader starts a new record.
func oldMountWarnings(status *api.PredecessorStatus) []string {
	if status.Stage == predecessor.Copying || status.Stage == predecessor.Withdrawn {
		return nil // the clients are with the old server
	}

	var warnings []string
	for _, former := range status.Clients {
		text := "last used an old mount at " + timeText(former.Last)
		if former.Last.IsZero() {
			text = "may still have an old mount, although it has used none since " + timeText(status.Since)
		}
		warnings = append(warnings, former.Address.String()+" "+text)
	}
	return warnings
}

func newSwitchRetire(o *options) *cobra.Command {
	var yes string
	cmd := &cobra.Command{
		Use:   "retire VOLUME",
		Short: "Stop accepting the old server's file handles",
		Long: `Stop accepting the old server's file handles, permanently. Unlike Holdfast's own, they can be
guessed, which lets a client of an export reach files in directories that it may not search. Files
keep their inode numbers.

Do this when all clients have mounted again, as after their next restart. Programs on any other get
"Stale file handle" until it does. ` + "`holdfast switch status`" + ` shows the clients that still use old mounts.
What such a client has locked stays locked until it restarts, or ` + "`holdfast clients release`" + ` is run.

After a copy that is not to be followed by a switch, this command makes the volume an ordinary one.

Exit code: 0 if the handles are retired, 2 if that was not confirmed, 1 otherwise.`,
		Example:           "  holdfast switch retire main\n  holdfast switch retire main --yes=main",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			volume := args[0]
			status, err := o.predecessor(cmd, volume)
			if err != nil {
				return err
			}
			o.warn(oldMountWarnings(&status))

			harm := "clients that have not mounted again since the switch would get errors"
			if status.Stage == predecessor.Copying || status.Stage == predecessor.Withdrawn {
				harm = "copy could no longer be brought up to date, nor take over from the old server"
			}
			prompt := "The " + harm + ". Type the volume's name to continue: "
			if err := o.confirmByName(cmd, volume, yes, prompt, harm); err != nil {
				return err
			}

			status, err = ask(cmd, o, func(ctx context.Context, c *client.Client) (api.PredecessorStatus, error) {
				return c.Retire(ctx, volume)
			})
			if err != nil {
				return err
			}
			return o.print(status, func() error { return o.printPredecessor(volume, &status) })
		},
	}

	cmd.Flags().StringVar(&yes, "yes", "", "confirm by giving the volume's `name` again")
	return cmd
}
