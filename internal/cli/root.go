// Package cli implements the command line of the holdfast binary. It parses flags, calls the node's
// API or starts a node, and prints human-readable text or, with -o json, JSON.
package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"holdfast/client/api"
	"holdfast/internal/admin/manual"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
)

// Exit codes, the same for every command.
const (
	// ExitOK means success.
	ExitOK = 0
	// ExitFailed means that the operation was attempted and failed.
	ExitFailed = 1
	// ExitUsage means that the command line or the configuration is wrong. Nothing was attempted.
	ExitUsage = 2
	// ExitAttention means that the command has found something that needs attention, such as an
	// alert, or replicas that differ.
	ExitAttention = 3
	// ExitDown is how `status` says that the clients of a volume get no response.
	ExitDown = 4
	// ExitUnknown is how `status` says that the state is unknown, because the queried node cannot
	// reach any other node.
	ExitUnknown = 5
)

// exitError carries an exit code with an error.
type exitError struct {
	code int
	err  error
}

// Error returns the message without the code.
func (e *exitError) Error() string { return e.err.Error() }

// Unwrap returns the error that has the code attached.
func (e *exitError) Unwrap() error { return e.err }

// withCode attaches an exit code to err, unless err is nil.
func withCode(code int, err error) error {
	if err == nil {
		return nil
	}
	return &exitError{code: code, err: err}
}

// usagef returns a usage error.
func usagef(format string, args ...any) error {
	return withCode(ExitUsage, fmt.Errorf(format, args...))
}

// errSilent makes a command exit with a code but no further message.
var errSilent = errors.New("")

// options holds the global flags and a command's environment.
type options struct {
	release      string
	outputFormat string
	data         string
	remoteNode   string
	certFile     string

	in     io.Reader
	out    io.Writer
	errOut io.Writer
	// progressDelay is how long a command waits before it shows progress, and pollInterval is its
	// polling interval.
	progressDelay, pollInterval time.Duration
	machine                     machine
	// localFile is the node's configuration file. Empty means the default file, if it exists.
	localFile string
	// epilogue says what state a command has left behind. It is printed even after an error.
	epilogue string
	// warned holds the warnings that have been printed.
	warned sync.Map
}

const (
	defaultProgressDelay = 2 * time.Second
	defaultPoll          = 200 * time.Millisecond
)

func (o *options) json() bool { return o.outputFormat == "json" }

// rawControls matches the control characters that encoding/json does not escape. Terminals obey
// some of them, and clients choose the names of files.
var rawControls = regexp.MustCompile(`[\x{7f}-\x{9f}]`)

// escapeControls replaces the rawControls in JSON with their \u escapes.
func escapeControls(encoded []byte) []byte {
	return rawControls.ReplaceAllFunc(encoded, func(c []byte) []byte {
		return fmt.Appendf(nil, `\u%04x`, bytes.Runes(c)[0])
	})
}

// printJSON prints v as one JSON value.
func (o *options) printJSON(v any) error {
	text, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return fmt.Errorf("print: %w", err)
	}
	if _, err := o.out.Write(append(escapeControls(text), '\n')); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// print prints v as JSON if JSON output was requested, and calls text otherwise.
func (o *options) print(v any, text func() error) error {
	if o.json() {
		return o.printJSON(v)
	}
	return text()
}

// sayf prints a line of text unless the output format is JSON.
func (o *options) sayf(format string, args ...any) {
	if !o.json() {
		fmt.Fprintf(o.out, format+"\n", args...)
	}
}

// Environment is what a command takes from its process and its machine.
type Environment struct {
	// Version is the program's release.
	Version string
	// In, Out and ErrOut are the standard streams.
	In          io.Reader
	Out, ErrOut io.Writer
	// ProgressDelay is how long a command waits before it shows progress.
	ProgressDelay time.Duration
	// NodeFile is the node's configuration file. Empty means the default file, if it exists.
	NodeFile string
	// Systemctl is nil if systemd is not running.
	Systemctl Systemctl
}

// Systemctl runs systemctl, and returns its output.
type Systemctl func(ctx context.Context, args ...string) (string, error)

// Main runs the command line in this process's environment, and returns the exit code.
func Main(version string, args []string, out, errOut io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	env := Environment{
		Version:       version,
		In:            os.Stdin,
		Out:           out,
		ErrOut:        errOut,
		ProgressDelay: defaultProgressDelay,
		Systemctl:     findSystemctl(),
	}
	return Run(ctx, env, args)
}

// Run is like Main in any environment. The command reaches the network through the platform of ctx.
func Run(ctx context.Context, env Environment, args []string) int {
	o := &options{
		release:       env.Version,
		in:            env.In,
		out:           env.Out,
		errOut:        env.ErrOut,
		progressDelay: env.ProgressDelay,
		pollInterval:  defaultPoll,
		localFile:     env.NodeFile,
		machine:       machine{systemctl: env.Systemctl},
	}
	return execute(ctx, o, args)
}

// execute runs a command line, prints its error if it has one, and returns the exit code.
func execute(ctx context.Context, o *options, args []string) int {
	root := newRoot(o)
	root.SetArgs(args)

	// Without this, the help of an unknown command is the general help, with exit code 0.
	var unknown error
	help := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		helpCommand, _, _ := root.Find([]string{"help"})
		_, unmatched, _ := root.Find(helpCommand.Flags().Args())
		switch {
		case len(unmatched) == 1 && cmd == root && namesManual(unmatched[0]): // holdfast help PAGE
			unknown = printManual(o, manual.Link(unmatched[0]))
		case len(unmatched) > 0 && cmd.HasSubCommands(): // holdfast help UNKNOWN
			unknown = unknownCommand(cmd, unmatched)
		case onlyGroups(cmd) && cmd.Flags().NArg() > 0: // holdfast UNKNOWN --help
			unknown = unknownCommand(cmd, cmd.Flags().Args())
		default:
			help(cmd, args)
		}
	})
	ran, err := root.ExecuteContextC(api.WithWarnings(ctx, func(text string) { o.warn([]string{text}) }))

	// With JSON, the epilogue precedes the error, which programs expect in the last line. With
	// text, it is deferred until after the error, because people read the end of the output.
	if o.json() {
		fmt.Fprint(o.errOut, o.epilogue)
	} else if o.epilogue != "" {
		defer fmt.Fprint(o.errOut, "\n"+o.epilogue)
	}

	if err == nil {
		err = unknown
	}
	if err == nil {
		return ExitOK
	}
	err = ifAboutTimeZone(err, args)
	if unknownFlag, ok := errors.AsType[*pflag.NotExistError](err); ok && err.Error() == unknownFlag.Error() {
		err = fmt.Errorf("%w: see `%s --help`", err, ran.CommandPath())
	}

	// The errors of commands all have a code, so one without it is about the command line.
	exit := ExitUsage
	if coded, ok := errors.AsType[*exitError](err); ok {
		exit = coded.code
	}
	if !errors.Is(err, errSilent) {
		o.printError(err, exit)
	}
	return exit
}

// printError prints the error that has ended a command. As JSON it goes to standard error too,
// because the command may already have printed its one value to standard output.
func (o *options) printError(err error, exit int) {
	if !o.json() {
		fmt.Fprintln(o.errOut, "holdfast:", err)
		return
	}

	failure := api.ErrorFrom(err)
	// Failed is the code of an error without a cause. For a usage error, there is a better one.
	if failure.Code == cause.Failed && exit == ExitUsage {
		failure.Code = cause.Invalid
	}
	text, _ := json.Marshal(failure) // strings and numbers can always be encoded
	fmt.Fprintf(o.errOut, "%s\n", escapeControls(text))
}

// ifInterrupted adds what becomes of a command's work to an interruption. It returns any other
// error as it is.
func ifInterrupted(err error, outcome string) error {
	if !errors.Is(err, context.Canceled) {
		return err
	}
	return withCode(ExitFailed, cause.Errorf(cause.Interrupted, "interrupted; %s", outcome))
}

// repeatToFinish is the outcome of a command that may have stopped between two steps.
const repeatToFinish = "the change may have been made in part: run the command again"

// withDefaultCode attaches an exit code to a command's error if it has none.
func withDefaultCode(err error) error {
	_, hasCode := errors.AsType[*exitError](err)
	switch {
	case err == nil || hasCode:
		return err
	case errors.Is(err, context.Canceled):
		return withCode(ExitFailed, cause.Errorf(cause.Interrupted, "interrupted"))
	case api.ErrorFrom(err).Status == http.StatusBadRequest:
		// The node has found the request invalid. The HTTP status is tested instead of the error's
		// code, because the statuses 405 and 413 have the same code.
		return withCode(ExitUsage, err)
	}
	return withCode(ExitFailed, err)
}

func newRoot(o *options) *cobra.Command {
	root := &cobra.Command{
		Use:   "holdfast",
		Short: "A highly available NFS server",
		Long: `Holdfast is a highly available NFS server. By default, every acknowledged write is on the disks of a
majority of nodes. If the node that serves a volume fails, another takes over within a second, and
clients keep their open files and locks.

Commands talk to the node on this machine. To use another node, add --node and --cert.

Exit code: see the help of each command.`,
		Example: `  holdfast demo                             # run a test cluster on this machine
  holdfast init --cluster office            # create a cluster
  holdfast node add                         # print the command for the next machine
  holdfast volume add main --address 10.0.0.50/24 --export /data --mode 0777 --client '10.0.0.0/24:rw'
  holdfast status                           # check the cluster's health`,
		Version:       o.release,
		SilenceUsage:  true,
		SilenceErrors: true,
		PersistentPreRunE: func(*cobra.Command, []string) error {
			if o.outputFormat != "text" && o.outputFormat != "json" {
				return fmt.Errorf("unknown output format %q: use -o text or -o json", o.outputFormat)
			}
			return nil
		},
	}
	root.SetOut(o.out)
	root.SetErr(o.errOut)

	root.PersistentFlags().StringVarP(&o.outputFormat, "output", "o", "text", "output `format`: text or json")
	root.PersistentFlags().StringVar(&o.data, "data", "",
		"data `directory` of this machine's node (default: $HOLDFAST_DATA, or the setting in "+config.DefaultLocalPath+
			", or "+config.DefaultData+")")
	root.PersistentFlags().StringVar(&o.remoteNode, "node", "",
		"`address` of another node to use, as host or host:port; needs --cert")
	root.PersistentFlags().StringVar(&o.certFile, "cert", "",
		"`file` with your certificate, from `holdfast cert add` (default: $HOLDFAST_CERT)")

	root.AddGroup(
		&cobra.Group{ID: "begin", Title: "Get started:"},
		&cobra.Group{ID: "look", Title: "Monitor:"},
		&cobra.Group{ID: "configure", Title: "Configure:"},
		&cobra.Group{ID: "operate", Title: "Operate:"},
	)
	addToGroup(root, "begin", newDoctor(o))
	addToGroup(root, "look", newStatus(o), newWeb(o), newEvents(o), newVersion(o), newExplain(o), newClients(o),
		newTop(o), newAudit(o))
	addToGroup(root, "configure", newVolume(o), newExport(o), newQuota(o), newGroup(o), newNode(o), newConfig(o),
		newAlert(o), newCert(o), newUser(o))
	addToGroup(root, "operate", newMove(o), newStandby(o), newUnstandby(o), newDrill(o), newSnapshot(o), newBackup(o),
		newMirror(o), newRecover(o))
	o.machine.o = o
	o.machine.addCommands(root)

	walk(root, finish)
	// Cobra's template does not wrap the descriptions of flags.
	wrappedUsages := fmt.Sprintf(".FlagUsagesWrapped %d", helpWidth)
	root.SetUsageTemplate(strings.ReplaceAll(withoutAliases(root.UsageTemplate()), ".FlagUsages", wrappedUsages))
	return root
}

// addToGroup adds commands under a heading of the help.
func addToGroup(root *cobra.Command, group string, commands ...*cobra.Command) {
	for _, c := range commands {
		c.GroupID = group
		root.AddCommand(c)
	}
}

func walk(c *cobra.Command, f func(*cobra.Command)) {
	f(c)
	for _, sub := range c.Commands() {
		walk(sub, f)
	}
}

// finish adds the behavior common to all commands: an exit code for every error, and a usage error
// for a command that only groups subcommands.
func finish(command *cobra.Command) {
	addSynonyms(command)
	command.Flags().SortFlags = false
	command.Long = fill(command.Long, helpWidth)
	addManualLink(command)

	// Cobra's errors about arguments do not say how to use the command.
	if check := command.Args; check != nil && command.HasParent() {
		command.Args = func(cmd *cobra.Command, args []string) error {
			if check(cmd, args) == nil {
				return nil
			}
			if cmd.HasSubCommands() && len(args) > 0 {
				return unknownCommand(cmd, args)
			}
			return usagef("%s: usage is `%s`, see `%s --help`",
				argumentProblem(cmd, check, args), cmd.UseLine(), cmd.CommandPath())
		}
	}

	if run := command.RunE; run != nil {
		command.RunE = func(cmd *cobra.Command, args []string) error {
			return withDefaultCode(ifGuess(run(cmd, args), cmd, args))
		}
	}
	if command.ValidArgsFunction == nil && command.ValidArgs == nil && command.HasParent() {
		command.ValidArgsFunction = cobra.NoFileCompletions
	}
	if command.HasSubCommands() && command.RunE == nil {
		requireSubcommand(command)
	}
}

// groupsCommands is the annotation of a command that does nothing but have subcommands.
const groupsCommands = "groups-commands"

func onlyGroups(command *cobra.Command) bool { return command.Annotations[groupsCommands] != "" }

// requireSubcommand makes a missing or unknown subcommand a usage error. Without this, a mistyped
// subcommand prints the help and exits with 0.
func requireSubcommand(parent *cobra.Command) {
	parent.Annotations = map[string]string{groupsCommands: "true"}
	parent.Args = cobra.ArbitraryArgs
	parent.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) > 0:
			return unknownCommand(cmd, args)
		case cmd.HasParent():
			return usagef("%s needs a subcommand: see `%s --help`", cmd.Name(), cmd.CommandPath())
		}
		return cmd.Help()
	}

	// The flags of a mistyped subcommand are unknown to its parent, but the name is the mistake.
	parent.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if cmd == parent && cmd.Flags().NArg() > 0 {
			return unknownCommand(cmd, cmd.Flags().Args())
		}
		return err
	})
}

// dataDir returns the local node's data directory from the command line, the environment or the
// node's configuration file, in that order.
func (o *options) dataDir() string {
	for _, dir := range []string{o.data, os.Getenv("HOLDFAST_DATA")} {
		if dir != "" {
			return dir
		}
	}
	return o.local().Data
}

// local returns the node's configuration file with defaults applied. If the file is invalid, it
// returns the defaults; `serve` also reads the file and reports the error.
func (o *options) local() *config.Local {
	if l, err := config.LoadLocal(o.localFile); err == nil {
		return l
	}
	return &config.Local{Data: config.DefaultData, Listen: fmt.Sprintf(":%d", config.DefaultPort)}
}
