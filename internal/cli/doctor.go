package cli

import (
	"context"
	"fmt"
	"os"
	"os/user"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster/config"
)

// serviceUser is the user that the systemd unit runs a node as.
const serviceUser = "holdfast"

func newDoctor(o *options) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Check this machine for problems",
		Long: `Check the machine's disk, clock, memory, kernel, ports, firewall, host names and connections to
other nodes. Run it before ` + "`holdfast init`" + ` or ` + "`holdfast join`" + ` to see whether the machine is fit to be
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
			for _, r := range results {
				if r.Status == doctor.Warning || r.Status == doctor.Problem {
					return withCode(ExitAttention, errSilent)
				}
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "also print checks that passed or were skipped")
	return cmd
}

// examine asks the node to run the checks, or runs them itself if no node is running.
func (o *options) examine(cmd *cobra.Command) ([]doctor.Result, error) {
	c, err := o.client()
	if err != nil {
		return nil, err
	}
	defer c.Close()
	if o.node == "" {
		ctx, cancel := context.WithTimeout(cmd.Context(), askTimeout)
		defer cancel()
		if _, err := c.Status(ctx, true); err != nil {
			return withProgress(cmd.Context(), o, "checking the machine", func(ctx context.Context) ([]doctor.Result, error) {
				return doctor.Run(ctx, o.machine()), nil
			})
		}
	}
	return withProgress(cmd.Context(), o, "the node is checking its machine", func(ctx context.Context) ([]doctor.Result, error) {
		results, err := c.Doctor(ctx)
		if err != nil {
			return nil, err
		}
		cloud, err := o.examineAWS(ctx, c)
		return append(results, cloud...), err
	})
}

// machine returns the doctor configuration for a machine with no running node.
func (o *options) machine() doctor.Config {
	var as *user.User
	if os.Geteuid() == 0 {
		as, _ = user.Lookup(serviceUser) // the user exists if the package is installed
	}
	return doctor.Config{
		User: as, Data: o.dataDir(), Disks: o.local().Disks, Reserve: uint64(config.NewVolume("").Reserve),
		Listen: o.local().Listen, NFS: []string{fmt.Sprintf(":%d", config.DefaultNFSPort)}, Portmap: true, Cache: uint64(o.local().Cache),
	}
}

func printDoctor(o *options, results []doctor.Result, all bool) error {
	p := o.painter()
	counts := map[doctor.Status]int{}
	for _, r := range results {
		counts[r.Status]++
		mark := map[doctor.Status]cell{
			doctor.OK: {"ok       ", good}, doctor.Warning: {"WARNING  ", warn}, doctor.Problem: {"PROBLEM  ", bad}, doctor.Skipped: {"skipped  ", plain},
		}[r.Status]
		if (r.Status == doctor.OK || r.Status == doctor.Skipped) && !all {
			continue
		}
		fmt.Fprintf(o.out, "%s%s: %s\n", p.paint(mark.style, mark.text), r.Name, r.Found)
		if r.Advice != "" {
			fmt.Fprintf(o.out, "         -> %s\n", r.Advice)
		}
	}
	which := ""
	if counts[doctor.Skipped] > 0 && !all {
		which = " (--all lists them)"
	}
	_, err := fmt.Fprintf(o.out, "%s, %s; %d checks passed, %d were skipped%s\n",
		count(counts[doctor.Problem], "problem", "problems"), count(counts[doctor.Warning], "warning", "warnings"), counts[doctor.OK], counts[doctor.Skipped], which)
	if err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}
