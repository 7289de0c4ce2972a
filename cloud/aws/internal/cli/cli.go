// Package cli holds the commands of holdfast-aws.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/fence"
	"holdfast/cloud/aws/internal/publish"
)

// Exit codes, as for holdfast.
const (
	exitFailed    = 1
	exitUsage     = 2
	exitAttention = 3
)

// agentState is the resource agents' state directory.
const agentState = "/run/holdfast-aws"

// failure is an error of a command whose arguments were valid.
type failure struct {
	error
	code int
}

// failed marks err as a failure of the command's work, because Main takes an unmarked error for a
// mistake in the command line. It returns nil if err is nil.
func failed(err error) error {
	if err == nil {
		return nil
	}
	return failure{error: err, code: exitFailed}
}

// connect is amazon.Connect without its options, which is the signature that the agents take.
func connect(ctx context.Context) (*amazon.Client, error) { return amazon.Connect(ctx) }

// Main runs the program and returns its exit code. If args[0] is the name of a resource agent or of
// the fence agent, the program acts as that agent.
func Main(ctx context.Context, version string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	name := filepath.Base(args[0])
	if agent := publish.FindAgent(name); agent != nil {
		return agent.Run(ctx, &publish.Call{
			Action:   strings.Join(args[1:], " "),
			Environ:  os.Environ(),
			StateDir: agentState,
			Connect:  connect,
			Stdout:   stdout,
			Stderr:   stderr,
		})
	}
	if name == fence.Name {
		return runFence(ctx, args[1:], stdin, stdout, stderr)
	}

	root := Command(version)
	root.SetArgs(args[1:])
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)

	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return 0
	}
	if f, ok := errors.AsType[failure](err); ok {
		fmt.Fprintln(stderr, "holdfast-aws:", amazon.Text(f.error))
		return f.code
	}

	// Any error that is not marked as a failure concerns the command line.
	fmt.Fprintf(stderr, "holdfast-aws: %v\nSee '%s --help'.\n", err, cmd.CommandPath())
	return exitUsage
}

// runFence runs the fence agent and returns its exit code. It reads the parameters from standard
// input or, for use by hand, from the arguments.
func runFence(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	switch strings.Join(args, " ") {
	case "-h", "--help":
		fmt.Fprintf(stdout, "usage: %s action=status|off|on|reboot|metadata plug=INSTANCE-ID "+
			"[power_timeout=SECONDS]\nWithout arguments, it reads them from standard input, one per line. "+
			"See holdfast-aws(8).\n", fence.Name)
		return 0
	case "-o metadata":
		// This is how Pacemaker asks a fence agent to describe itself.
		args = []string{"action=metadata"}
	case "":
		text, err := io.ReadAll(stdin)
		if err != nil {
			fmt.Fprintln(stderr, err)
			return exitFailed
		}
		args = strings.Split(string(text), "\n")
	}

	request, err := fence.Parse(args)
	if err != nil {
		fmt.Fprintln(stderr, err)
		return exitFailed // A fence agent's code 2 would mean that the instance is off.
	}
	return request.Run(ctx, connect, stdout, stderr)
}

// Command returns the command tree.
func Command(version string) *cobra.Command {
	root := &cobra.Command{
		Use:   "holdfast-aws",
		Short: "Run Holdfast on Amazon EC2",
		Long: `Make the calls to AWS that Holdfast needs, with the instance's role. Under other names, this program
is also a set of resource agents and a fence agent, which holdfast-groups.service runs:

  holdfast:aws-route    ip=IP [tables=ID,...] [vpc=ID] [interface=NAME]
  holdfast:aws-address  ip=IP [interface=NAME]
  holdfast:aws-route53  zone=ID name=NAME [ttl=SECONDS] [ip=IP] [interface=NAME]
  fence_holdfast_aws    plug=INSTANCE-ID [power_timeout=SECONDS]

Exit code: 0 on success, 1 on failure, 2 if the command line is invalid, 3 if a check found a problem.`,
		Example: `  holdfast-aws boot --volume-tag Name=nfs --mount /mnt/nfs --route 172.16.0.1
  holdfast-aws policy -f cluster.yaml --vpc vpc-1234abcd
  holdfast-aws check`,
		Version:       version,
		SilenceErrors: true,
		SilenceUsage:  true,
	}

	root.AddCommand(
		withManual(newBoot(), "holdfast help failover-groups/cloud-disk#write-the-boot-script"),
		withManual(newWatch(), "holdfast help failover-groups/cloud-disk#if-the-instance-runs-but-nfs-does-not"),
		withManual(newPolicy(), "holdfast help clouds/move-addresses-in-a-cloud#permissions"),
		withManual(newCheck(), "holdfast help clouds/move-addresses-in-a-cloud#permissions"),
	)
	return withManual(root, "holdfast help clouds/move-addresses-in-a-cloud#aws")
}

// withManual ends a command's description with the way to its place in the manual.
func withManual(command *cobra.Command, way string) *cobra.Command {
	command.Long += "\n\nManual: " + way
	return command
}
