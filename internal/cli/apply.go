package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/examples"
	"holdfast/internal/admin/api"
	"holdfast/internal/cluster/config"
)

// plan describes the changes that a file would make.
type plan struct {
	Revision uint64          `json:"revision"` // revision of the configuration that the file was compared with
	Changes  []config.Change `json:"changes"`

	spec *config.Spec
}

// dangerous reports whether any change needs confirmation.
func (p *plan) dangerous() bool {
	return slices.ContainsFunc(p.Changes, func(c config.Change) bool { return c.Danger != "" })
}

// makePlan reads a specification and compares it with the current configuration.
func (o *options) makePlan(ctx context.Context, c *client.Client, file string) (*plan, error) {
	text, err := o.readFile(file)
	if err != nil {
		return nil, withCode(ExitUsage, err)
	}
	spec, err := config.ParseSpec(file, text)
	if err != nil {
		return nil, withCode(ExitUsage, err)
	}
	for _, note := range spec.DropIgnoredOptions() {
		fmt.Fprintln(o.errOut, note)
	}
	cfg, err := o.config(ctx, c)
	if err != nil {
		return nil, err
	}
	var wrong config.Errors
	for _, err := range []error{spec.CheckCluster(cfg.Spec.Cluster), spec.CheckAgainst(nodeNames(cfg)), spec.CheckPorts(dataPeers(cfg))} {
		if errs := (config.Errors)(nil); errors.As(err, &errs) {
			wrong = append(wrong, errs...)
		}
	}
	if len(wrong) > 0 {
		return nil, withCode(ExitUsage, config.Locate(file, text, wrong))
	}
	p := &plan{Revision: cfg.Revision, Changes: config.Diff(&cfg.Spec, spec), spec: spec}
	if p.Changes == nil {
		p.Changes = []config.Change{}
	}
	return p, nil
}

// readFile reads a file, or standard input for "-".
func (o *options) readFile(name string) ([]byte, error) {
	if name == "" {
		return nil, errors.New("no file specified: use -f FILE, or -f - for standard input")
	}
	if name != "-" {
		return os.ReadFile(name)
	}
	b, err := io.ReadAll(o.in)
	if err != nil {
		return nil, fmt.Errorf("read standard input: %w", err)
	}
	return b, nil
}

func newApply(o *options) *cobra.Command {
	var file string
	var remove, dry, yes, force, noWait bool
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Apply a configuration file",
		Long: `Change the cluster's volumes, exports, failover groups and node settings to match a file. Either
everything changes or nothing does.

The changes are printed first. Harmful changes, which reduce a volume's redundancy or cut off
clients, need confirmation on a terminal, or --yes.

A file that omits an existing volume is refused; with --delete, the volume is deleted with all its
data. A new address that no node could serve is refused unless you add --force. The command returns
when new addresses respond.

Nothing is applied if the configuration changes in the meantime. ` + "`holdfast export-config`" + ` prints the current configuration as a file.

Exit code: 0 if the configuration now matches the file (with --dry-run: if it could be applied), 2
if the file is invalid or the changes were not confirmed, 1 otherwise.`,
		Example: `  holdfast export-config > cluster.yaml
  holdfast apply -f cluster.yaml --dry-run
  holdfast apply -f cluster.yaml --yes`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()
			p, err := o.makePlan(cmd.Context(), c, file)
			if err != nil {
				return err
			}
			if err := o.showPlan(p, dry); err != nil {
				return err
			}
			if len(p.Changes) == 0 {
				return nil
			}
			q := api.ApplyRequest{Base: p.Revision, Spec: *p.spec, Delete: remove, Confirm: yes, Force: force, DryRun: dry || p.dangerous() && !yes}
			apply := func(ctx context.Context, c *client.Client) (api.Change, error) { return c.Apply(ctx, q) }
			if q.DryRun {
				if _, err := o.change(cmd, apply); err != nil || dry {
					return err
				}
				if err := o.confirmPlan(cmd.Context()); err != nil {
					return err
				}
				q.DryRun, q.Confirm = false, true
			}
			res, err := o.change(cmd, apply)
			if err != nil {
				return err
			}
			for _, name := range res.NewAddresses {
				if noWait {
					break
				}
				if err := o.awaitServed(cmd, name, fmt.Sprintf("volume %s is configured", name)); err != nil {
					return err
				}
			}
			if len(res.NewAddresses) > 0 {
				o.warnOfLimits(cmd)
			}
			if o.json() {
				return o.printJSON(plan{Revision: res.Revision, Changes: p.Changes})
			}
			o.sayf("applied: the configuration is now at revision %d", res.Revision)
			return nil
		},
	}
	cmd.Flags().StringVarP(&file, "file", "f", "", "the `file`, YAML or JSON; - for standard input")
	cmd.Flags().BoolVar(&remove, "delete", false, "delete volumes that are missing from the file, with all their data")
	cmd.Flags().BoolVar(&dry, "dry-run", false, "print what would change, and change nothing")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "confirm changes that can do harm")
	forceFlag(cmd, &force)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting for new addresses to respond")
	return cmd
}

// showPlan prints the changes. JSON must be printed only once, so it is printed here only if last
// is set or nothing changes.
func (o *options) showPlan(p *plan, last bool) error {
	if o.json() {
		if last || len(p.Changes) == 0 {
			return o.printJSON(p)
		}
		return nil
	}
	if len(p.Changes) == 0 {
		o.sayf("nothing to change: the configuration already matches")
		return nil
	}
	_, err := io.WriteString(o.out, config.Render(p.Changes))
	return err
}

func (o *options) confirmPlan(ctx context.Context) error {
	word, ok, err := o.prompt(ctx, "Changes marked with ! can do harm. Type yes to continue: ")
	switch {
	case err != nil:
		return err
	case !ok:
		return usagef("nothing was applied, because the changes marked with ! can do harm: to confirm them, add --yes")
	case !strings.EqualFold(word, "yes"):
		return usagef("not confirmed: nothing was applied")
	}
	return nil
}

func newDiff(o *options) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "diff -f FILE",
		Short: "Show what a file would change",
		Long: `Show what ` + "`holdfast apply`" + ` would change. + marks an addition, - a removal and ~ a change. A line
with ! warns that the change above it can do harm.

Exit code: as for diff(1), 0 if there are no changes, 1 if there are, 2 if the comparison failed.`,
		Example: "  holdfast diff -f cluster.yaml\n  git show HEAD~1:cluster.yaml | holdfast diff -f -",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()
			p, err := o.makePlan(cmd.Context(), c, file)
			if err != nil {
				return withCode(ExitUsage, err)
			}
			if err := o.showPlan(p, true); err != nil {
				return withCode(ExitUsage, err)
			}
			if len(p.Changes) > 0 {
				return withCode(ExitFailed, errSilent)
			}
			return nil
		},
	}
	cmd.Flags().StringVarP(&file, "file", "f", "", "the `file`, YAML or JSON; - for standard input")
	return cmd
}

func newExportConfig(o *options) *cobra.Command {
	var example bool
	cmd := &cobra.Command{
		Use:   "export-config",
		Short: "Print the configuration as a file",
		Long: `Print the configuration as a file for ` + "`holdfast apply`" + `, omitting default values.

With --example, print a commented file with all keys instead. This works without a node.

Exit code: 0 if the file was printed, 1 if the node did not respond.`,
		Example: `  holdfast export-config > cluster.yaml
  holdfast export-config --example | less`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if example {
				_, err := io.WriteString(o.out, examples.Cluster)
				return err
			}
			cfg, err := ask(cmd, o, o.config)
			if err != nil {
				return err
			}
			spec := &cfg.Spec
			return o.print(spec, func() error {
				_, err := o.out.Write(spec.YAML())
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&example, "example", false, "print a file with all keys and comments")
	return cmd
}
