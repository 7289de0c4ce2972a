package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newCertRotate(o *options) *cobra.Command {
	var request api.RotateRequest
	var yes bool

	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the cluster's certificate authority and keys",
		Long: `Replace the certificate authority, the cluster key and each node's own key, while clients stay
mounted. Do this when a node's disk has left your hands, or before the authority expires.

The keys on old disks, join tokens and sessions of the web page end at once. The command then lists
the administrators, users, CSI drivers, mirrors and TLS clients that rely on the old keys. They keep
working until you have given them new ones and run the command with --finish.

A node that is down must be named with --without. It can return later: see ` + "`holdfast node readmit`" + `.
If the command is interrupted, run it again.

Exit code: 0 if the step was taken; 3 if a node has not confirmed it, or if the keys had been
replaced already and only --finish remains; 2 if confirmation is missing; 1 otherwise.`,
		Example: `  holdfast cert rotate
  holdfast cert rotate --without c
  holdfast cert rotate --dry-run   # who needs something new?
  holdfast cert rotate --finish`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if request.Finish && !request.DryRun && !yes {
				if err := confirmFinish(cmd, o); err != nil {
					return err
				}
			}

			result, err := requestRotation(cmd, o, request)
			if err != nil {
				return err
			}
			if err := o.print(result, func() error { return printRotation(o, request, &result) }); err != nil {
				return err
			}
			return rotationOutcome(request, &result)
		},
	}

	flags := cmd.Flags()
	flags.StringSliceVar(&request.Without, "without", nil, "`nodes` that are down, and will be shut out")
	flags.BoolVar(&request.Finish, "finish", false, "end the old certificates, passwords and API tokens")
	flags.BoolVar(&request.DryRun, "dry-run", false, "only list who is affected")
	flags.BoolVar(&yes, "yes", false, "do not ask before --finish ends anyone's access")
	return cmd
}

func requestRotation(cmd *cobra.Command, o *options, request api.RotateRequest) (api.Rotation, error) {
	result, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Rotation, error) {
		return c.Rotate(ctx, request)
	})
	if request.DryRun {
		return result, err
	}
	return result, ifInterrupted(err, repeatToFinish)
}

// confirmFinish asks before a rotation is finished while anyone may still rely on the old keys.
func confirmFinish(cmd *cobra.Command, o *options) error {
	plan, err := requestRotation(cmd, o, api.RotateRequest{Finish: true, DryRun: true})
	if err != nil || len(plan.Bearers) == 0 {
		return err
	}

	fmt.Fprintln(o.errOut, "These will lose access, unless they use a replacement already:")
	if err := printBearers(o, o.errOut, plan.Bearers); err != nil {
		return err
	}
	return o.confirmYes(cmd, false /* yes */)
}

func printBearers(o *options, w io.Writer, bearers []api.Bearer) error {
	t := newTable("KIND", "NAME", "REPLACEMENT")
	for _, bearer := range bearers {
		t.row(bearer.Kind, printable(bearer.Name), api.Printable(bearer.Remedy))
	}
	return t.print(w, o.painter())
}

func printRotation(o *options, request api.RotateRequest, result *api.Rotation) error {
	rotated := timeText(result.Authority.Rotated)
	switch {
	case request.Finish && !result.Authority.AcceptsOld:
		o.sayf("No certificate, password or token from before %s is accepted.", rotated)
		o.sayf("Browsers, programs and NFS clients should stop trusting the old authority too: " +
			"give them identity/ca.crt, or the output of `holdfast volume keys show VOLUME --authority`, once more.")
		return nil
	case result.Changed:
		o.sayf("The cluster has new keys. It no longer accepts the old keys, join tokens and web sessions.")
	case result.Authority.AcceptsOld:
		o.sayf("The keys were replaced at %s.", rotated)
	default:
		o.sayf("The keys can be replaced. Nothing was changed.")
	}
	for _, name := range result.ShutOut {
		o.sayf("Node %s gets no new keys until you run `holdfast node readmit %[1]s`.", name)
	}

	if len(result.Bearers) > 0 {
		o.sayf("\nThese rely on the old keys, and keep working until the rotation is finished:")
		if err := printBearers(o, o.out, result.Bearers); err != nil {
			return err
		}
	}
	for _, bearer := range result.Bearers {
		if bearer.Forgeable {
			o.sayf("The certificate of %s is from release 1.0, and can be forged with an old disk, "+
				"so the rotation ends its right to administer. "+
				"After a theft, run `holdfast cert revoke %s` now.", printable(bearer.Name), bearer.Serial)
		}
	}
	if len(result.Secrets) > 0 {
		o.sayf("\nAfter a theft, also change these, which the cluster cannot do for you:\n  %s",
			strings.Join(result.Secrets, "\n  "))
	}

	if result.Authority.AcceptsOld {
		o.sayf("\nBrowsers and other machines that trust the cluster's authority need the new one. " +
			"When all are ready, run:\n  holdfast cert rotate --finish")
	}
	return nil
}

// rotationOutcome returns an error unless the request has had its full effect.
func rotationOutcome(request api.RotateRequest, result *api.Rotation) error {
	switch {
	case len(result.Unconfirmed) > 0:
		return withCode(ExitAttention, fmt.Errorf(
			"not all nodes have confirmed the change; they accept the old keys until they have caught up: %s",
			api.Printable(strings.Join(result.Unconfirmed, "; "))))
	case !result.Changed && !request.DryRun && !request.Finish:
		return withCode(ExitAttention, errors.New(
			"the keys were not replaced again, because the last rotation must be finished first"))
	default:
		return nil
	}
}

func newNodeReadmit(o *options) *cobra.Command {
	var flags tokenFlags
	cmd := &cobra.Command{
		Use:   "readmit NAME",
		Short: "Print the command that gives new keys to a node that is shut out",
		Long: `Create a token for a node that was down during ` + "`holdfast cert rotate`" + `, or was restored from an
older image, and print the command to run there. The node keeps its copies.

Run this on another data node. Only that node accepts the token, and only until it restarts. A node
that has missed a rotation can be readmitted even while the cluster has no majority.

Exit code: 0 if the token was created, 1 otherwise.`,
		Example:           "  holdfast node readmit c",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.TokenResult, error) {
				return c.Readmit(ctx, args[0], api.ReadmitRequest{Lifetime: flags.lifetime})
			})
			if err != nil {
				return err
			}

			return o.print(res, func() error {
				fmt.Fprintf(o.out, "Start node %s, and run this there as root before %s:\n\n",
					args[0], timeText(res.Expires))
				fmt.Fprintf(o.out, "  holdfast join %s --token %s\n", res.Address, res.Token)
				return nil
			})
		},
	}
	flags.registerLifetime(cmd)
	return cmd
}

// suggestRotation reminds the administrator of what a departing data node takes with it. The
// cluster cannot tell whether its disks will be wiped.
func (o *options) suggestRotation(node string) {
	o.sayf("The data directory of node %s has the cluster's keys. Unless you wipe that disk, "+
		"run `holdfast cert rotate` once the node is gone.", node)
}
