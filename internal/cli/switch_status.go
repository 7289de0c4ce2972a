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
		Example:           "  holdfast switch status\n  holdfast switch status main -o json | jq -r '.clients[].address'",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: o.withVolume(func(cmd *cobra.Command, volume string) error {
			s, err := o.predecessor(cmd, volume)
			if err == nil {
				err = o.print(s, func() error { return o.printPredecessor(volume, &s) })
			}
			if err == nil && slices.ContainsFunc(s.Claims, func(c api.FormerClaim) bool { return c.State == api.ClaimMissed }) {
				return withCode(ExitAttention, errSilent)
			}
			return err
		}),
	}
}

func (o *options) predecessor(cmd *cobra.Command, volume string) (api.PredecessorStatus, error) {
	return ask(cmd, o, func(ctx context.Context, c *client.Client) (api.PredecessorStatus, error) {
		return c.Predecessor(ctx, volume)
	})
}

func (o *options) printPredecessor(volume string, s *api.PredecessorStatus) error {
	o.sayf("%s", predecessorLine(volume, s))
	if s.Stage == predecessor.Copying || s.Stage == predecessor.Retired {
		return nil
	}
	err := printList(o, s.Clients, "no client has used an old mount since "+timeText(s.Since), []string{"CLIENT", "LAST USE OF AN OLD MOUNT"}, func(c api.FormerClient) []any {
		return []any{c.Address, cmp.Or(timeText(c.Last), "none since "+timeText(s.Since))}
	})
	if err != nil {
		return err
	}
	return o.printClaims(s)
}

// printClaims lists what has become of the locks on the old server.
func (o *options) printClaims(s *api.PredecessorStatus) error {
	return printList(o, s.Claims, "no locks were reclaimed", []string{"FILE", "KIND", "FROM BYTE", "CLIENT", "STATE"}, func(c api.FormerClaim) []any {
		holder, style := "", good
		if c.Client.IsValid() {
			holder = c.Client.String()
		}
		if c.State != api.ClaimReclaimed {
			style = warn
		}
		return []any{lockedFile(&api.LockStatus{Path: c.Path, Inode: c.Number}), c.Kind, c.Offset, holder, cell{string(c.State), style}}
	})
}

// predecessorLine summarizes the switch of a volume.
func predecessorLine(volume string, s *api.PredecessorStatus) string {
	text := "switch of " + volume + " from " + api.Printable(s.Name) + ": "
	switch s.Stage {
	case predecessor.Copying:
		return text + count(int(s.Files), "file has", "files have") + " been copied; it serves no clients until `holdfast switch` has finished"
	case predecessor.Withdrawn:
		return text + "undone, so the volume serves no clients"
	case predecessor.Retired:
		return text + "the old handles are retired"
	case predecessor.Grace:
		text += "clients are reclaiming their locks; "
	}
	users := len(slices.DeleteFunc(slices.Clone(s.Clients), func(c api.FormerClient) bool { return c.Last.IsZero() }))
	return text + fmt.Sprintf("%s an old handle; %s used them in the last %s",
		count(int(s.Files), "file has", "files have"), count(users, "client has", "clients have"), durationText(time.Since(s.Since).Round(time.Second)))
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
			s, err := o.predecessor(cmd, args[0])
			if err != nil {
				return err
			}
			for _, c := range s.Clients {
				if !c.Last.IsZero() {
					fmt.Fprintf(o.errOut, "warning: %s last used an old mount at %s\n", c.Address, timeText(c.Last))
				}
			}
			harm := "clients that have not mounted again since the switch would get errors"
			if s.Stage == predecessor.Copying || s.Stage == predecessor.Withdrawn {
				harm = "copy could no longer be brought up to date, nor take over from the old server"
			}
			if err := o.confirmByName(cmd, args[0], yes, "The "+harm+". Type the volume's name to continue: ", harm); err != nil {
				return err
			}
			s, err = ask(cmd, o, func(ctx context.Context, c *client.Client) (api.PredecessorStatus, error) {
				return c.Retire(ctx, args[0])
			})
			if err != nil {
				return err
			}
			return o.print(s, func() error { return o.printPredecessor(args[0], &s) })
		},
	}
	cmd.Flags().StringVar(&yes, "yes", "", "confirm by giving the volume's `name` again")
	return cmd
}
