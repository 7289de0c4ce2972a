package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/calendar"
	"holdfast/internal/cli/forming"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
)

const (
	secretVariable = "HOLDFAST_SECRET"
	// Each attempt costs a TLS handshake with every machine, so form polls less often than other
	// commands.
	formPollFactor = 5
	minFormPoll    = 200 * time.Millisecond
)

// formOptions are the flags of form.
type formOptions struct {
	cluster, name, secretFile string
	replace                   []string
	serve                     bool
	initialFile, tokenFile    string
	timeout                   time.Duration
	timing                    config.Timing
}

func newForm(host *machine) *cobra.Command {
	var flags formOptions
	cmd := &cobra.Command{
		Use:   "form NAME=HOST[:PORT][,zone=ZONE][,witness]...",
		Short: "Form or extend a cluster without an administrator",
		Long: `Make the listed machines a cluster. Run the same command on all of them, in any order, and as often as
you like. Each run waits for the others. List every machine of the cluster.

A cluster is created only when all listed machines confirm that they have none. If a cluster exists,
the runs on its data nodes invite the machines that it lacks. A blank machine takes the place of a
lost node only if a data node's run has --replace. No node is ever removed.

The machines recognize each other by a random secret of at least 32 characters, from --secret-file
or $` + secretVariable + `. The cluster does not store it, so later runs may use another one.

If holdfast.service is installed, the command starts it. Otherwise it waits until you start the
node. Zones apply when a node joins, and --tick when the cluster is created.

With --serve, the command is a container's main process. It waits without a time limit, runs the
node as ` + "`holdfast serve`" + ` does and with its exit codes, and keeps inviting the machines that the
cluster lacks. It can also create the first volume, and a provisioner for it. The token has the form
holdfast_USER_SECRET, where SECRET is at least 26 random letters and digits.

Exit code: 0 if all listed machines are nodes and the cluster has a leader; 2 if the command line or
the secret is malformed; 1 otherwise, as when the machines have different secrets.`,
		Example: `  (umask 077; head -c 32 /dev/urandom | base64 > secret)   # once; copy it to all machines
  holdfast node form --secret-file secret a=10.0.0.11 b=10.0.0.12 c=10.0.0.13
  holdfast node form --secret-file secret a=10.0.0.11,zone=east b=10.0.0.12,zone=west w=10.0.0.19,witness
  holdfast node form --secret-file secret a=10.0.0.11 b=10.0.0.12 c=10.0.0.13 --replace c
  holdfast node form --serve --initial cluster.yaml a=10.0.0.11 b=10.0.0.12 c=10.0.0.13 --replace a,b,c`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			run, opts, err := host.prepareForm(cmd.Context(), &flags, args)
			if err != nil {
				return withCode(ExitUsage, err)
			}
			if err := host.refuseExposedKeys(); err != nil {
				return err
			}
			if flags.serve {
				return host.formAndServe(cmd.Context(), run, opts, &flags)
			}

			timedOut := fmt.Errorf("timed out after %v", flags.timeout)
			ctx, cancel := context.WithTimeoutCause(cmd.Context(), flags.timeout, timedOut)
			defer cancel()
			return host.form(ctx, run, opts, flags.replace)
		},
	}

	cmd.Flags().StringVar(&flags.secretFile, "secret-file", "",
		"`file` that holds the secret, or - for standard input (default: $"+secretVariable+")")
	cmd.Flags().StringVar(&flags.cluster, "cluster", "holdfast", "`name` of the cluster")
	cmd.Flags().StringVar(&flags.name, "name", "",
		"`name` of this machine in the list (default: the entry with its address or host name)")
	cmd.Flags().StringSliceVar(&flags.replace, "replace", nil,
		"let blank machines take the place of these lost `nodes`")
	durationVar(cmd.Flags(), &flags.timeout, "timeout", 10*time.Minute, time.Second, maxDuration,
		"how long to wait for the other machines")
	cmd.Flags().BoolVar(&flags.serve, "serve", false, "run the node in this process")
	cmd.Flags().StringVar(&flags.initialFile, "initial", "",
		"with --serve: apply this `file` if the cluster has no configuration yet")
	cmd.Flags().StringVar(&flags.tokenFile, "provisioner-token", "",
		"with --initial: let the token in this `file` provision the first volume")
	cmd.MarkFlagsMutuallyExclusive("serve", "timeout")
	tickFlag(cmd, &flags.timing)
	return cmd
}

// prepareForm validates the command line and the secret. It returns the run that forms the cluster,
// and the options for creating this machine's node. machines has the command's arguments, one for
// each machine.
func (m *machine) prepareForm(
	ctx context.Context, flags *formOptions, machines []string,
) (run *forming.Run, opts join.Options, err error) {
	lacksServe := flags.initialFile != "" && !flags.serve
	lacksInitial := flags.tokenFile != "" && flags.initialFile == ""
	if lacksServe || lacksInitial {
		return nil, opts, errors.New("--provisioner-token requires --initial, which requires --serve; " +
			"otherwise use `holdfast config apply` and `holdfast user add`")
	}

	run = &forming.Run{Poll: max(formPollFactor*m.o.pollInterval, minFormPoll)}
	if run.Plan, err = forming.ParsePlan(flags.cluster, machines); err != nil {
		return nil, opts, err
	}
	for _, name := range flags.replace {
		if _, err := run.Plan.Named(name); err != nil {
			return nil, opts, fmt.Errorf("--replace: %w", err)
		}
	}

	if flags.name != "" {
		run.Self, err = run.Plan.Named(flags.name)
	} else {
		run.Self, err = run.Plan.Local(ctx)
	}
	if err != nil {
		return nil, opts, err
	}

	secret, err := m.readSecret(flags.secretFile)
	if err != nil {
		return nil, opts, err
	}
	if run.Key, err = forming.NewKey(flags.cluster, secret); err != nil {
		return nil, opts, err
	}

	opts = join.Options{Data: m.o.dataDir(), Release: m.o.release, Timing: flags.timing}
	opts.TimeZone = calendar.MachineZone()
	return run, opts, opts.Timing.Validate()
}

// readSecret returns the secret from a file, from standard input for "-", or from the environment.
func (m *machine) readSecret(file string) (string, error) {
	if file == "" {
		if secret := os.Getenv(secretVariable); secret != "" {
			return secret, nil
		}
		return "", errors.New("the machines need a common secret: specify it with --secret-file or $" + secretVariable)
	}

	in := m.o.in
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return "", fmt.Errorf("read the secret: %w", err)
		}
		defer f.Close()

		const worldReadable = 0o004
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() && info.Mode()&worldReadable != 0 {
			return "", fmt.Errorf("all users can read the secret in %s: restrict it with `chmod 600`", file)
		}
		in = f
	}

	secret, err := io.ReadAll(io.LimitReader(in, maxTokenBytes))
	if err != nil {
		return "", fmt.Errorf("read the secret: %w", err)
	}
	return string(secret), nil
}

// formOutput is the JSON output of form.
type formOutput struct {
	*identity.Identity
	Action  forming.Action `json:"action"`
	Started bool           `json:"started"`
	forming.Completion
	// Changed reports whether this run did anything.
	Changed bool `json:"changed"`
}

// formActionTexts has the words between "this machine" and the node's name for each action.
var formActionTexts = map[forming.Action]string{
	forming.ActionNone:    "is already",
	forming.ActionCreated: "created the cluster, and is",
	forming.ActionJoined:  "joined, and is",
}

// form makes this machine a node, starts it, and waits until all listed machines are nodes. replace
// names the lost nodes whose place a blank machine may take.
func (m *machine) form(ctx context.Context, run *forming.Run, opts join.Options, replace []string) (err error) {
	if err := m.checkPeer(ctx, &newNodeFlags{peer: run.Self.Peer}); err != nil {
		return err
	}

	line := m.o.progress()
	defer line.end()
	run.Progress = line.say
	var res formOutput
	if res.Identity, res.Action, err = run.Enter(ctx, opts); err != nil {
		return err
	}
	line.end()
	m.o.sayf("this machine %s node %s of cluster %s", formActionTexts[res.Action], res.Name, res.ClusterName)

	c := client.Local(opts.Data)
	defer c.Close()
	// An earlier run may have been interrupted before it started the node.
	if _, err := c.BriefStatus(ctx, true /* local */); err != nil {
		if res.Started, err = m.startFormed(ctx, res.PeerAddress); err != nil {
			return err
		}
	}

	if res.Completion, err = run.Complete(ctx, c, replace); err != nil {
		return err
	}
	line.end()

	res.Changed = res.Action != forming.ActionNone || res.Started || len(res.Invited) > 0
	return m.o.print(res, func() error {
		if len(res.Invited) > 0 {
			m.o.sayf("invited %s", api.List(res.Invited))
		}
		m.o.sayf("all listed machines are nodes")
		if len(res.Down) > 0 {
			m.o.sayf("not responding: %s; see `holdfast status`", api.List(res.Down))
		}
		return nil
	})
}

// startFormed starts the node's systemd service. If that is not installed, it prints the command
// that runs the node at the address peer, and started is false.
func (m *machine) startFormed(ctx context.Context, peer string) (started bool, err error) {
	if err := chownDataDir(m.o.dataDir()); err != nil {
		return false, err
	}

	if !m.serviceInstalled(ctx) {
		m.o.sayf("start the node, and leave this command running: %s", m.serveCommand(peer))
		return false, nil
	}
	if _, err := m.systemctl(ctx, "enable", "--now", unit); err != nil {
		return false, fmt.Errorf("start %s: %w; see its log: journalctl -u holdfast", unit, err)
	}
	return true, nil
}
