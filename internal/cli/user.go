package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"holdfast/client"
	"holdfast/client/api"
)

func newWeb(o *options) *cobra.Command {
	var role string
	var endSessions bool
	cmd := &cobra.Command{
		Use:   "web",
		Short: "Print a link that logs you in to the web page",
		Long: `Print a link to this node's web page. The first browser that opens it within ten minutes is logged
in under your name, without a password. This works even if the cluster has lost its majority.

Unless the node has your own certificate, the browser does not know the certificate's issuer and
warns you. Compare the fingerprint that it shows with the one that this command prints.

Exit code: 0 if the link was printed or the sessions were ended, 1 otherwise.`,
		Example: "  holdfast web\n  holdfast web --role viewer\n  holdfast web --end-sessions",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if endSessions {
				res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) { return c.EndSessions(ctx) })
				if err != nil {
					return err
				}
				return o.print(res, func() error { o.sayf("all sessions and unused links have ended"); return nil })
			}
			link, err := query(cmd, o, func(c *client.Client, ctx context.Context) (api.Link, error) {
				return c.CreateLink(ctx, api.LinkRequest{Role: role})
			})
			if err != nil {
				return err
			}
			return o.print(link, func() error {
				o.sayf("%s", link.URL)
				fmt.Fprintf(o.errOut, "The link works once, until %s. The SHA-256 fingerprint of the certificate is\n%s\n", timeText(link.Expires), link.Fingerprint)
				return nil
			})
		},
	}
	roleFlag(cmd, &role, "(default: administrator)")
	cmd.Flags().BoolVar(&endSessions, "end-sessions", false, "log out all browsers on all nodes, and print no link")
	cmd.MarkFlagsMutuallyExclusive("role", "end-sessions")
	return cmd
}

func roleFlag(cmd *cobra.Command, role *string, note string, more ...string) {
	roles := append([]string{api.UserViewer, api.UserAdministrator}, more...)
	cmd.Flags().StringVar(role, "role", "", strings.TrimSpace("`role`: "+strings.Join(roles, ", ")+" "+note))
	completeValues(cmd, "role", roles...)
}

func newUser(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "user",
		Aliases: []string{"users"},
		Short:   "Manage the people and programs that may use the web page and its API",
		Long: `A person logs in to the web page with a password. A program sends an API token to the same port. A
viewer can look, and an administrator can also make changes. Events name the user who made a change.

A provisioner, such as the CSI driver for Kubernetes, manages the exports and snapshots of one volume
and can read and write their files. It can do nothing else.

Users cannot manage users, create certificates or read backups. NFS clients need no user.

Exit code: 2 without a subcommand.`,
		Example: "  holdfast user add alice --role administrator\n  holdfast user add dashboard --token\n  holdfast user list",
	}
	cmd.AddCommand(newUserAdd(o), newUserSet(o), newUserList(o), newUserRemove(o))
	return cmd
}

func tokenFlagsOfUser(cmd *cobra.Command, q *api.UserRequest, usage string) {
	cmd.Flags().BoolVar(&q.Token, "token", false, usage)
	cmd.Flags().StringVar(&q.Volume, "volume", "", "the `volume` to which a provisioner is limited")
	durationVar(cmd.Flags(), &q.Lifetime, "lifetime", 0, time.Minute, 5*maxDuration, "how long the token is valid (default: indefinitely)")
}

func newUserAdd(o *options) *cobra.Command {
	var q api.UserRequest
	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a user with a password or an API token",
		Long: `Add a user. The command asks for the password, or reads it from standard input if that is not a
terminal. With --token, it prints an API token instead, which is not shown again.

Exit code: 0 if the user was added, 2 if the name, role or password is unsuitable, 1 otherwise.`,
		Example: "  holdfast user add alice --role administrator\n  holdfast user add bob < password.txt\n  holdfast user add dashboard --token --lifetime 2160h > token\n  holdfast user add csi --token --role provisioner --volume main > token",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			q.Name = args[0]
			return o.setUser(cmd, q, !q.Token, (*client.Client).AddUser)
		},
	}
	roleFlag(cmd, &q.Role, "(default: viewer)", api.UserProvisioner)
	tokenFlagsOfUser(cmd, &q, "create an API token for a program, instead of asking for a password")
	return cmd
}

func newUserSet(o *options) *cobra.Command {
	var q api.UserRequest
	var password bool
	cmd := &cobra.Command{
		Use:   "set NAME FLAGS...",
		Short: "Change a user's role, password or token",
		Long: `Change a user's role, password or token. The user's sessions end.

Exit code: 0 if the user was changed, 2 if the command line or the password is unsuitable, 1
otherwise.`,
		Example:           "  holdfast user set alice --password\n  holdfast user set bob --role administrator\n  holdfast user set dashboard --token > token",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.completeUsers,
		RunE: func(cmd *cobra.Command, args []string) error {
			q.Name = args[0]
			return o.setUser(cmd, q, password, func(c *client.Client, ctx context.Context, q api.UserRequest) (api.UserResult, error) {
				return c.SetUser(ctx, q.Name, q)
			})
		},
	}
	roleFlag(cmd, &q.Role, "", api.UserProvisioner)
	cmd.Flags().BoolVar(&password, "password", false, "ask for a new password, or read it from standard input")
	tokenFlagsOfUser(cmd, &q, "create a new API token; the old one stops working")
	cmd.MarkFlagsMutuallyExclusive("password", "token")
	return cmd
}

func (o *options) setUser(cmd *cobra.Command, q api.UserRequest, password bool, send func(*client.Client, context.Context, api.UserRequest) (api.UserResult, error)) (err error) {
	if password {
		if q.Password, err = o.readPassword(cmd.Context()); err != nil {
			return err
		}
	}
	res, err := askSaying(cmd, o, "waiting for the cluster to accept the change", func(ctx context.Context, c *client.Client) (api.UserResult, error) { return send(c, ctx, q) })
	if err != nil {
		return err
	}
	return o.print(res, func() error {
		if res.Token == "" {
			o.sayf("user %s has the role %s", res.User.Name, res.User.Role)
			return nil
		}
		o.sayf("%s", res.Token)
		fmt.Fprintf(o.errOut, "user %s has the role %s; its token is not shown again\n", res.User.Name, res.User.Role)
		return nil
	})
}

// maxPasswordBytes limits the password that is read from standard input.
const maxPasswordBytes = 4 << 10

// readPassword asks for a password twice on a terminal, and otherwise reads one line.
func (o *options) readPassword(ctx context.Context) (password string, err error) {
	if f, ok := o.in.(*os.File); ok && isTerminal(f) {
		var again string
		if password, err = o.readHidden(ctx, f, "Password: "); err == nil {
			again, err = o.readHidden(ctx, f, "Repeat it: ")
		}
		if err == nil && again != password {
			return "", usagef("the passwords differ: nothing was changed")
		}
	} else {
		var line []byte
		line, err = io.ReadAll(io.LimitReader(singleLineReader{o.in}, maxPasswordBytes))
		password = strings.TrimRight(string(line), "\r\n")
	}
	if err != nil {
		return "", fmt.Errorf("read the password: %w", err)
	}
	if password == "" {
		return "", usagef("the password is empty: type one, pass it on standard input, or use --token")
	}
	return password, nil
}

// readHidden reads a line from a terminal without showing it.
func (o *options) readHidden(ctx context.Context, f *os.File, question string) (string, error) {
	fd := int(f.Fd())
	state, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	fmt.Fprint(o.errOut, question)
	defer fmt.Fprintln(o.errOut)
	line, err := interruptible(ctx, func() ([]byte, error) { return term.ReadPassword(fd) })
	if ctx.Err() != nil {
		_ = term.Restore(fd, state) // nothing else could turn the echo back on
	}
	return string(line), err
}

func newUserList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the users",
		Long: `List the users. The cluster stores only hashes of their passwords and tokens.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast user list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			users, err := query(cmd, o, (*client.Client).Users)
			if err != nil {
				return err
			}
			return printList(o, users, "there are no users: add one with `holdfast user add`", []string{"USER", "ROLE", "LOGIN", "CHANGED"}, func(u api.User) []any {
				how := cell{"password", plain}
				switch {
				case !u.Token:
				case u.Expires.IsZero():
					how.text = "token"
				case u.Expires.After(time.Now()):
					how.text = "token, until " + timeText(u.Expires)
				default:
					how = cell{"token, expired", warn}
				}
				if u.Volume != "" {
					u.Role += " of " + u.Volume
				}
				return []any{u.Name, u.Role, how, timeText(u.Changed)}
			})
		},
	}
}

func newUserRemove(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "remove NAME",
		Aliases: []string{"rm"},
		Short:   "Remove a user",
		Long: `Remove a user. Its sessions end, and its token stops working.

Exit code: 0 if the user was removed, 1 otherwise.`,
		Example:           "  holdfast user remove bob",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.completeUsers,
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) { return c.RemoveUser(ctx, args[0]) })
			if err != nil {
				return err
			}
			return o.print(res, func() error { o.sayf("user %s was removed", args[0]); return nil })
		},
	}
}

func (o *options) completeUsers(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeFrom(cmd, o, (*client.Client).Users, func(all []api.User) []string {
		return namesOf(all, func(u api.User) string { return u.Name })
	})
}

// singleLineReader reports EOF at the end of the line, so that a user at a terminal need not press
// Ctrl-D.
type singleLineReader struct{ r io.Reader }

func (u singleLineReader) Read(p []byte) (int, error) {
	if len(p) > 1 {
		p = p[:1]
	}
	n, err := u.r.Read(p)
	if n == 1 && p[0] == '\n' {
		return 0, io.EOF
	}
	return n, err
}
