package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// volumeClient is one entry in the output of `clients`: a client and the volume that it uses.
type volumeClient struct {
	Volume string `json:"volume"`
	api.ClientStatus
}

// refusedClient is an element of the output of `holdfast clients --refused`.
type refusedClient struct {
	Volume string `json:"volume"`
	api.RefusedClient
}

// printRefused explains each refusal, and how to end it.
func printRefused(o *options, all []refusedClient) {
	for _, c := range all {
		where := "volume " + c.Volume
		if c.Export != "" {
			where = fmt.Sprintf("%s of %s (%s)", api.Printable(c.Export), where, api.Printable(c.Rule))
		}
		fmt.Fprintf(o.out, "\n%s %s by %s, %s, last at %s:\n  %s\n  To admit it: %s\n",
			o.painter().paint(warn, "REFUSED"), c.Address, where, count(c.Times, "time", "times"), timeText(c.Last),
			c.Text, api.Printable(c.Command))
	}
}

func newClients(o *options) *cobra.Command {
	var onlyRefused bool
	cmd := &cobra.Command{
		Use:   "clients [VOLUME]",
		Short: "List clients, limit their rates, or release one that is gone",
		Long: `List a volume's clients with their names, addresses, and numbers of open files and locks. A silent
NFSv4 client keeps its open files and locks until another client needs them, for up to a day.

NFSv3 clients are listed only while they hold locks, which they keep however long they are silent.

Below them are the clients that an export has refused in the last hour, each with the rule and the
command that would admit it. That includes writes that root squashing has denied. With -o json, they
are listed only with --refused.

Exit code: 0 if the clients were listed, 1 otherwise.`,
		Example: `  holdfast clients
  holdfast clients main -o json
  holdfast clients --refused -o json
  holdfast clients release main 10.0.0.71`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			status, err := ask(cmd, o, o.fullStatus)
			if err != nil {
				return err
			}

			o.warnIfOld(&status)

			var names, unknown []string
			all := []volumeClient{}
			refused := []refusedClient{}
			for _, volume := range status.Volumes {
				names = append(names, volume.Name)
				if len(args) > 0 && args[0] != volume.Name {
					continue
				}
				if !volume.Serving {
					unknown = append(unknown, volume.Name)
				}
				for _, c := range volume.Clients {
					all = append(all, volumeClient{Volume: volume.Name, ClientStatus: c})
				}
				for _, c := range volume.RefusedClients {
					refused = append(refused, refusedClient{Volume: volume.Name, RefusedClient: c})
				}
			}
			if len(args) > 0 && status.Volume(args[0]) == nil {
				return api.NotFound("volume", args[0], names)
			}

			// Only a volume's leader knows its clients, and an empty list would pass for an answer.
			var unanswered error
			if len(unknown) > 0 {
				unanswered = fmt.Errorf("the clients of %s are unknown, because no leader has responded to node %s: "+
					"see `holdfast status`", api.List(unknown), status.Node)
			}
			if unanswered != nil && len(all)+len(refused) == 0 {
				return unanswered
			}

			if onlyRefused {
				err := o.print(refused, func() error {
					o.sayf("%s in the last hour", count(len(refused), "refusal", "refusals"))
					printRefused(o, refused)
					return nil
				})
				return errors.Join(err, unanswered)
			}

			columns := []string{"VOLUME", "CLIENT", "ADDRESS", "OPENS", "LOCKS", "DELEGATIONS", "ACTIVE", "NUMBER"}
			const none = "no NFSv4 client is mounted, and no NFSv3 client holds a lock"
			err = printList(o, all, none, columns, func(c volumeClient) []any {
				active := activeCell(c.V3, c.SilentSince)
				return []any{c.Volume, printable(c.Owner), c.Address, c.Opens, c.Locks, c.Delegations, active, c.ID}
			})
			if !o.json() {
				printRefused(o, refused)
			}
			return errors.Join(err, unanswered)
		},
	}

	cmd.Flags().BoolVar(&onlyRefused, "refused", false, "list only the clients that an export has refused")
	cmd.AddCommand(newClientLimit(o), newRelease(o))
	return cmd
}

// activeCell returns the table cell that shows whether a client is active. silent is the time since
// which the client has been silent, or zero if it is active. v3 marks an NFSv3 client, whose
// silence is normal and therefore not highlighted.
func activeCell(v3 bool, silent time.Time) cell {
	switch {
	case silent.IsZero():
		return cell{"yes", good}
	case v3:
		return cell{"not since " + timeText(silent), plain}
	}
	return cell{"silent since " + timeText(silent), warn}
}

func newClientLimit(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "limit VOLUME [ADDRESS RATES]",
		Short: "Limit the rate of a client's requests, or list the limits",
		Long: `Limit the requests and bytes per second of a client, for all exports of a volume together. Requests
that exceed the limit are delayed. To limit an export instead, use ` + "`holdfast export set --limit`" + `.

ADDRESS can be a network, each of whose addresses gets the whole limit. The most specific entry applies.
RATES is a list such as ops=2000,bytes=50MiB,burst=5s. "exempt" frees a client from the limit of its
network, and "none" removes the entry.

Exit code: 0 if the limit was set or the limits were listed, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast clients limit main 10.0.0.71 bytes=20MiB
  holdfast clients limit main 10.0.0.0/24 ops=5000,burst=30s
  holdfast clients limit main 10.0.0.71 none
  holdfast clients limit main`,
		Args:              cobra.RangeArgs(1, 3),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				spec, err := o.volumeSpec(cmd, args[0])
				if err != nil {
					return err
				}
				limits := append([]config.ClientLimit{}, spec.ClientLimits...) // JSON must have [], not null
				row := func(c config.ClientLimit) []any { return []any{c.Match, cmp.Or(c.Limit().String(), "exempt")} }
				return printList(o, limits, "no client has a limit", []string{"CLIENTS", "LIMIT OF EACH"}, row)
			}

			if len(args) == 2 {
				return usagef("specify the rates, such as ops=2000,bytes=50MiB, or none")
			}
			var match config.Network
			if err := match.UnmarshalText([]byte(args[1])); err != nil {
				return usagef("%v", err)
			}
			limit, err := config.ParseClientLimit(args[2])
			if err != nil {
				return usagef("%v", err)
			}

			change, err := o.changeVolume(cmd, args[0], false /* force */, func(spec *config.VolumeSpec) error {
				spec.SetClientLimit(match, limit)
				return nil
			})
			if err != nil {
				return err
			}
			return printChanges(o, args[0], change)
		},
	}
}

func newRelease(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "release VOLUME CLIENT",
		Short: "Release a client's open files and locks",
		Long: `Release everything that a client holds, so that other clients get its locks immediately. Do this
only if the machine is permanently gone. If it is still running, its programs lose their locks
without warning and may overwrite other clients' data.

This is rarely needed for NFSv4, where a client whose lease has expired loses its locks as soon as
another client wants them. An NFSv3 client keeps its locks until it restarts.

CLIENT is a machine's address or host name, and covers all its mounts of any NFS version. If several
machines share the address, use a number from
` + "`holdfast clients`" + ` instead. ` + "`holdfast events`" + ` records each release and its requester.

Exit code: 0 if the client was released, 1 otherwise.`,
		Example: `  holdfast clients release main 10.0.0.71
  holdfast clients release main 5d0a41c200000003`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			all, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.ClientStatus, error) {
				return c.Release(ctx, args[0], api.ReleaseRequest{Client: args[1]})
			})
			if err != nil {
				return err
			}

			return o.print(all, func() error {
				for _, c := range all {
					o.sayf("client %s at %s is released: it had %d opens, %d locks and %d delegations",
						printable(c.Owner), c.Address, c.Opens, c.Locks, c.Delegations)
				}
				return nil
			})
		},
	}
}

func newLocks(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "locks [VOLUME]",
		Short: "List locks, share reservations and delegations",
		Long: `List everything that can block a client's access to a file: byte-range locks, share reservations
(opens that deny reading or writing to others) and delegations. The server does not see locks that a
client holds under a delegation. Waiting clients appear below each file, in order, with the client
that blocks them. A file with several names is listed under one of them.

VOLUME is optional if there is only one.

Exit code: 0 if the locks were listed, 1 otherwise.`,
		Example:           "  holdfast volume locks\n  holdfast volume locks main -o json | jq -r '.[].path'",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: o.withVolume(func(cmd *cobra.Command, volume string) error {
			all, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.LockStatus, error) {
				return c.Locks(ctx, volume)
			})
			if err != nil {
				return err
			}

			columns := []string{"FILE", "BYTES", "KIND", "CLIENT", "ADDRESS", "ACTIVE", "WAITS FOR"}
			none := "there are no locks, share reservations or delegations in volume " + volume
			return printList(o, all, none, columns, func(lock api.LockStatus) []any {
				kind := lockKind(&lock) + omittedSuffix(lock.Omitted)
				return []any{
					lockedFile(&lock), lockedBytes(&lock), kind, printable(lock.Owner), lock.Address,
					activeCell(lock.V3, lock.SilentSince), waitsFor(&lock),
				}
			})
		}),
	}
}

// omittedSuffix returns a note for a table's row that says how many similar rows the node has left
// out after it, or "" if there are none.
func omittedSuffix(omitted int) string {
	if omitted == 0 {
		return ""
	}
	return fmt.Sprintf(" (%d more are not listed)", omitted)
}

func lockedFile(lock *api.LockStatus) string {
	if lock.Path == "" {
		return fmt.Sprintf("inode %d", lock.Inode)
	}
	return api.Printable(lock.Path)
}

// lockedBytes describes the range of a lock. A length of 0 extends to the end of the file.
func lockedBytes(lock *api.LockStatus) string {
	switch {
	case lock.Length != 0:
		return fmt.Sprintf("%d to %d", lock.Offset, lock.Offset+lock.Length-1)
	case lock.Offset != 0:
		return fmt.Sprintf("from %d", lock.Offset)
	}
	return "all"
}

// waitsFor names the client that blocks a waiting client.
func waitsFor(lock *api.LockStatus) string {
	switch {
	case !lock.Waits:
		return ""
	case lock.WaitsForAddress == "":
		return "its turn"
	}
	return printable(lock.WaitsFor) + " at " + lock.WaitsForAddress
}

func lockKind(lock *api.LockStatus) string {
	switch {
	case lock.Kind == api.KindShare:
		return fmt.Sprintf("share: access %s, deny %s", lock.Access, lock.Deny)
	case lock.Kind == api.KindDelegation:
		kind := "read delegation"
		if lock.Recalled {
			kind += ", recalled"
		}
		return kind
	case lock.Write:
		return "exclusive"
	}
	return "shared"
}
