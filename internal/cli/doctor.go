package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"holdfast/client/api"
)

// serviceCheck is the ID of the finding that says why no node has answered. It is always printed,
// because a machine that has lost its data passes all other checks.
const serviceCheck = "service"

func newDoctor(o *options) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Check this machine for problems, or write a bug report",
		Long: `Check the machine's disk, clock, memory, kernel, ports, firewall, host names and connections to
other nodes. Run it before ` + "`holdfast init`" + ` or ` + "`holdfast join`" +
			` to see whether the machine is fit to be
a node. On a node, it also uses the cluster's information, and checks any AWS permissions that the
configuration needs by dry runs. It changes nothing.

Exit code: 0 if there is no problem, 3 if something needs attention, 1 if the checks could not run.`,
		Example: "  holdfast doctor\n  holdfast doctor --all\n  holdfast --node b.example.com --cert admin.pem doctor",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			results, err := o.examine(cmd)
			if err != nil {
				return err
			}
			if err := o.print(results, func() error { return printDoctor(o, results, all) }); err != nil {
				return err
			}

			for _, finding := range results {
				if finding.Status == api.FindingWarning || finding.Status == api.FindingProblem {
					return withCode(ExitAttention, errSilent)
				}
			}
			return nil
		},
	}

	cmd.Flags().BoolVar(&all, "all", false, "also print checks that passed or were skipped")
	cmd.AddCommand(newChecklist(o))
	return cmd
}

// examine asks the node to run the checks, or runs them itself if no node is running.
func (o *options) examine(cmd *cobra.Command) ([]api.Finding, error) {
	conn, err := o.client()
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	// Without --node, the command must also work before this machine has a node.
	if o.remoteNode == "" {
		ctx, cancel := context.WithTimeout(cmd.Context(), askTimeout)
		defer cancel()
		if _, err := conn.BriefStatus(ctx, true /* local */); err != nil {
			return withProgress(cmd.Context(), o, "checking the machine", o.machine.examine)
		}
	}

	askNode := func(ctx context.Context) ([]api.Finding, error) {
		results, err := conn.Doctor(ctx)
		if err != nil {
			return nil, err
		}
		cloud, err := o.examineAWS(ctx, conn)
		return append(results, cloud...), err
	}
	return withProgress(cmd.Context(), o, "the node is checking its machine", askNode)
}

// findingMarks has the label that precedes a finding of each status. All are equally wide.
var findingMarks = map[api.FindingStatus]cell{
	api.FindingOK:      {"ok       ", good},
	api.FindingWarning: {"WARNING  ", warn},
	api.FindingProblem: {"PROBLEM  ", bad},
	api.FindingSkipped: {"skipped  ", plain},
}

// printDoctor prints the findings that need attention, or all of them, and a summary.
func printDoctor(o *options, results []api.Finding, all bool) error {
	colors := o.painter()
	counts := map[api.FindingStatus]int{}
	for _, finding := range results {
		counts[finding.Status]++
		harmless := finding.Status == api.FindingOK || finding.Status == api.FindingSkipped
		if harmless && !all && finding.ID != serviceCheck {
			continue
		}

		mark := findingMarks[finding.Status]
		fmt.Fprintf(o.out, "%s%s: %s\n", colors.paint(mark.style, mark.text), finding.Name, finding.Found)
		if finding.Advice != "" {
			fmt.Fprintf(o.out, "         -> %s\n", finding.Advice)
		}
	}

	hint := ""
	if counts[api.FindingSkipped] > 0 && !all {
		hint = " (--all lists them)"
	}
	problems := count(counts[api.FindingProblem], "problem", "problems")
	warnings := count(counts[api.FindingWarning], "warning", "warnings")
	_, err := fmt.Fprintf(o.out, "%s, %s; %d checks passed, %d skipped%s\n",
		problems, warnings, counts[api.FindingOK], counts[api.FindingSkipped], hint)
	if err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}
