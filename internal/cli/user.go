package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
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
				res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
					return c.EndSessions(ctx)
				})
				if err != nil {
					return err
				}
				return o.print(res, func() error {
					o.sayf("all sessions and unused links have ended")
					return nil
				})
			}

			link, err := query(cmd, o, func(c *client.Client, ctx context.Context) (api.Link, error) {
				return createLink(ctx, c, role)
			})
			if err != nil {
				return err
			}
			return o.print(link, func() error {
				o.sayf("%s", link.URL)
				fmt.Fprintf(o.errOut,
					"The link works once, until %s. The SHA-256 fingerprint of the certificate is\n%s\n",
					timeText(link.Expires), link.Fingerprint)
				return nil
			})
		},
	}

	roleFlag(cmd, &role, "(default: owner)")
	cmd.Flags().BoolVar(&endSessions, "end-sessions", false, "log out all browsers on all nodes, and print no link")
	cmd.MarkFlagsMutuallyExclusive("role", "end-sessions")
	return cmd
}

// createLink requests a link, by default with the greatest role that the node knows.
func createLink(ctx context.Context, c *client.Client, role string) (api.Link, error) {
	link, err := c.CreateLink(ctx, api.LinkRequest{Role: cmp.Or(role, api.UserOwner)})
	if role == "" && api.HTTPStatus(err) == http.StatusBadRequest {
		return c.CreateLink(ctx, api.LinkRequest{}) // release 1.0 has no owners
	}
	return link, err
}

// roleFlag adds --role, which offers the roles for people and those in more. note ends its help.
func roleFlag(cmd *cobra.Command, role *string, note string, more ...string) {
	roles := append([]string{api.UserViewer, api.UserRestorer, api.UserAdministrator, api.UserOwner}, more...)
	cmd.Flags().StringVar(role, "role", "", strings.TrimSpace("`role`: "+strings.Join(roles, ", ")+" "+note))
	completeValues(cmd, "role", roles...)
}

func newUser(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "user",
		Short: "Manage the people and programs that may use the web page and its API",
		Long: `A person logs in to the web page with a password. A program sends an API token to the same port. A
viewer can look. A restorer can also browse and restore files, and an administrator can make changes.
An owner can do both, and also manage users, create certificates and add nodes.

A provisioner, such as the CSI driver for Kubernetes, manages the exports and snapshots of one volume
and can read and write their files. It can do nothing else.

Events name the user who made a change. NFS clients need no user.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast user add alice --role administrator
  holdfast user add dashboard --token
  holdfast user list`,
	}
	cmd.AddCommand(newUserAdd(o), newUserSet(o), newUserList(o), newUserRemove(o))
	return cmd
}

// tokenFlagsOfUser adds the flags for an API token. usage is the help of --token.
func tokenFlagsOfUser(cmd *cobra.Command, request *api.UserRequest, usage string) {
	cmd.Flags().BoolVar(&request.Token, "token", false, usage)
	cmd.Flags().StringVar(&request.Volume, "volume", "", "the `volume` to which a provisioner is limited")
	durationVar(cmd.Flags(), &request.Lifetime, "lifetime", 0, time.Minute, 5*maxDuration,
		"how long the token is valid (default: indefinitely)")
}

func newUserAdd(o *options) *cobra.Command {
	var request api.UserRequest
	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a user with a password or an API token",
		Long: `Add a user. The command asks for the password, or reads it from standard input if that is not a
terminal. With --token, it prints an API token instead, which is not shown again.

Exit code: 0 if the user was added, 2 if the name, role or password is unsuitable, 1 otherwise.`,
		Example: `  holdfast user add alice --role administrator
  holdfast user add bob < password.txt
  holdfast user add dashboard --token --lifetime 2160h > token
  holdfast user add csi --token --role provisioner --volume main > token`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			request.Name = args[0]
			return o.setUser(cmd, request, !request.Token /* askPassword */, (*client.Client).AddUser)
		},
	}

	roleFlag(cmd, &request.Role, "(default: viewer)", api.UserProvisioner)
	tokenFlagsOfUser(cmd, &request, "create an API token for a program, instead of asking for a password")
	return cmd
}

func newUserSet(o *options) *cobra.Command {
	var request api.UserRequest
	var password bool

	cmd := &cobra.Command{
		Use:   "set NAME FLAGS...",
		Short: "Change a user's role, password or token",
		Long: `Change a user's role, password or token. The user's sessions end.

Exit code: 0 if the user was changed, 2 if the command line or the password is unsuitable, 1
otherwise.`,
		Example: `  holdfast user set alice --password
  holdfast user set bob --role administrator
  holdfast user set dashboard --token > token`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.completeUsers,
		RunE: func(cmd *cobra.Command, args []string) error {
			request.Name = args[0]
			send := func(c *client.Client, ctx context.Context, request api.UserRequest) (api.UserResult, error) {
				return c.SetUser(ctx, request.Name, request)
			}
			return o.setUser(cmd, request, password, send)
		},
	}

	roleFlag(cmd, &request.Role, "" /* note */, api.UserProvisioner)
	cmd.Flags().BoolVar(&password, "password", false, "ask for a new password, or read it from standard input")
	tokenFlagsOfUser(cmd, &request, "create a new API token; the old one stops working")
	cmd.MarkFlagsMutuallyExclusive("password", "token")
	return cmd
}

// setUser adds or changes a user by calling send with request, and prints the result with any new
// token. With askPassword, it first reads a password into the request.
func (o *options) setUser(
	cmd *cobra.Command,
	request api.UserRequest,
	askPassword bool,
	send func(*client.Client, context.Context, api.UserRequest) (api.UserResult, error),
) (err error) {
	if askPassword {
		if request.Password, err = o.readPassword(cmd.Context()); err != nil {
			return err
		}
	}

	submit := func(ctx context.Context, c *client.Client) (api.UserResult, error) { return send(c, ctx, request) }
	res, err := askSaying(cmd, o, "waiting for the cluster to accept the change", submit)
	if err != nil {
		return err
	}

	return o.print(res, func() error {
		if res.Token == "" {
			o.sayf("user %s has the role %s", res.User.Name, res.User.Role)
			return nil
		}

		// Standard output has only the token, so that it can be redirected to a file.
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
		password, err = o.readHidden(ctx, f, "Password: ")
		if err != nil {
			return "", fmt.Errorf("read the password: %w", err)
		}
		again, err := o.readHidden(ctx, f, "Repeat it: ")
		if err != nil {
			return "", fmt.Errorf("read the password: %w", err)
		}
		if again != password {
			return "", usagef("the passwords differ: nothing was changed")
		}
	} else {
		line, err := io.ReadAll(io.LimitReader(singleLineReader{o.in}, maxPasswordBytes))
		if err != nil {
			return "", fmt.Errorf("read the password: %w", err)
		}
		password = strings.TrimRight(string(line), "\r\n")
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
		Use:   "list",
		Short: "List the users",
		Long: `List the users. The cluster stores only hashes of their passwords and tokens.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast user list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			users, err := query(cmd, o, (*client.Client).Users)
			if err != nil {
				return err
			}

			columns := []string{"USER", "ROLE", "LOGIN", "CHANGED"}
			return printList(o, users, "there are no users: add one with `holdfast user add`", columns, userRow)
		},
	}
}

func userRow(user api.User) []any {
	var login cell
	switch {
	case !user.Token:
		login.text = "password"
	case user.Expires.IsZero():
		login.text = "token"
	case user.Expires.After(time.Now()):
		login.text = "token, until " + timeText(user.Expires)
	default:
		login = cell{"token, expired", warn}
	}

	if user.Volume != "" {
		user.Role += " of " + user.Volume
	}
	return []any{user.Name, user.Role, login, timeText(user.Changed)}
}

func newUserRemove(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a user",
		Long: `Remove a user. Its sessions end, and its token stops working.

Exit code: 0 if the user was removed, 1 otherwise.`,
		Example:           "  holdfast user remove bob",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.completeUsers,
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.RemoveUser(ctx, args[0])
			})
			if err != nil {
				return err
			}
			return o.print(res, func() error {
				o.sayf("user %s was removed", args[0])
				return nil
			})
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

// Read implements io.Reader.
func (u singleLineReader) Read(p []byte) (int, error) {
	// Reading one byte at a time consumes nothing beyond the line.
	if len(p) > 1 {
		p = p[:1]
	}
	n, err := u.r.Read(p)
	if n == 1 && p[0] == '\n' {
		return 0, io.EOF
	}
	return n, err
}
