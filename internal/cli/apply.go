package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/examples"
	"holdfast/internal/cluster/config"
)

// plan describes the changes that a file would make.
type plan struct {
	Revision uint64          `json:"revision"` // revision of the configuration that the file was compared with
	Changes  []config.Change `json:"changes"`
	// Findings lists what the nodes lack for the changes.
	Findings []api.Finding `json:"findings,omitempty"`

	spec *config.Spec
	// adopted names the volumes that do not exist yet and are to be made of existing files.
	adopted []string
	// warnings are for `config diff`. When the file is applied, the cluster returns them.
	warnings []string
}

// dangerous reports whether any change needs confirmation.
func (p *plan) dangerous() bool {
	return slices.ContainsFunc(p.Changes, func(c config.Change) bool { return c.Danger != "" })
}

// specFile is a valid specification with its source.
type specFile struct {
	name string
	text []byte
	spec *config.Spec
}

func (o *options) readSpec(name string) (f specFile, err error) {
	if f.text, err = o.readFile(name); err != nil {
		return f, withCode(ExitUsage, err)
	}
	if f.spec, err = config.ParseSpec(name, f.text); err != nil {
		return f, withCode(ExitUsage, err)
	}
	f.name = name
	for _, note := range f.spec.DropIgnoredOptions() {
		fmt.Fprintln(o.errOut, note)
	}
	return f, nil
}

// makePlan reads a specification and compares it with the current configuration.
func (o *options) makePlan(ctx context.Context, c *client.Client, file string) (*plan, error) {
	f, err := o.readSpec(file)
	if err != nil {
		return nil, err
	}
	return o.planFor(ctx, c, f)
}

// planFor compares a specification with the current configuration.
func (o *options) planFor(ctx context.Context, c *client.Client, f specFile) (*plan, error) {
	spec := f.spec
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
		return nil, withCode(ExitUsage, config.Locate(f.name, f.text, wrong))
	}
	next := spec.WithClaimsOf(&cfg.Spec)
	p := &plan{Revision: cfg.Revision, Changes: config.Diff(&cfg.Spec, next), spec: spec}
	p.warnings = next.NestingWarnings(&cfg.Spec)
	if p.Changes == nil {
		p.Changes = []config.Change{}
	}
	for i := range spec.Volumes {
		if v := &spec.Volumes[i]; v.Adopt != "" && cfg.Spec.Volume(v.Name) == nil {
			p.adopted = append(p.adopted, v.Name)
		}
	}
	return p, nil
}

// inspect asks the nodes what they lack for the changes, whether or not the cluster would accept
// them.
func (p *plan) inspect(cmd *cobra.Command, o *options) error {
	if len(p.Changes) == 0 {
		return nil
	}
	var err error
	p.Findings, err = askSaying(cmd, o, "asking the nodes whether they have what the file names", func(ctx context.Context, c *client.Client) ([]api.Finding, error) {
		return c.Inspect(ctx, *p.spec)
	})
	return err
}

// warnOfFindings prints findings as warnings.
func (o *options) warnOfFindings(findings []api.Finding) {
	for i := range findings {
		fmt.Fprintln(o.errOut, "warning:", findings[i].String())
	}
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

func newConfig(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Show, compare, apply and import configuration files",
		Long: `One YAML file can describe the cluster's volumes, exports, failover groups, node settings and channels
for alerts. It has every setting, including those that have no flag.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast config show > cluster.yaml
  holdfast config diff -f cluster.yaml
  holdfast config apply -f cluster.yaml`,
	}
	cmd.AddCommand(newConfigShow(o), newDiff(o), newApply(o), newImport(o))
	return cmd
}

func newApply(o *options) *cobra.Command {
	var file string
	var remove, dry, yes, force, noWait bool
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Apply a configuration file",
		Long: `Change the cluster's volumes, exports, failover groups, node settings and channels for alerts to match
a file. Either everything changes or nothing does. If a volume has Kubernetes claims, they stay as
they are, and the file's are ignored.

The changes are printed first. Harmful changes, which reduce a volume's redundancy or cut off
clients, need confirmation on a terminal, or --yes.

A file that omits an existing volume is refused; with --delete, the volume is deleted with all its
data. The nodes are asked whether they have the agents, units, devices and networks that the file
names. If one is missing, or no node could serve a new address, the file is refused unless you add
--force. The command returns when new addresses respond.

Nothing is applied if the configuration changes in the meantime. ` + "`holdfast config show`" + ` prints the current configuration as a file.

Exit code: 0 if the configuration now matches the file (with --dry-run: if it could be applied), 2
if the file is invalid or the changes were not confirmed, 1 otherwise.`,
		Example: `  holdfast config show > cluster.yaml
  holdfast config apply -f cluster.yaml --dry-run
  holdfast config apply -f cluster.yaml --yes`,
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
			if err := o.showPlan(p, false); err != nil || len(p.Changes) == 0 {
				return err
			}
			q := api.ApplyRequest{Base: p.Revision, Spec: *p.spec, Delete: remove, Confirm: yes, Force: force, DryRun: dry || (p.dangerous() && !yes) || len(p.adopted) > 0}
			apply := func(ctx context.Context, c *client.Client) (api.Change, error) { return c.Apply(ctx, q) }
			if q.DryRun {
				res, err := o.change(cmd, apply)
				p.Findings = res.Findings
				o.warnOfFindings(p.Findings)
				if len(p.adopted) > 0 {
					err = usagef("nothing was applied, because volume %s is to be made of existing files: use `holdfast switch -f %s`", p.adopted[0], file)
				}
				if dry && o.json() {
					return cmp.Or(err, o.printJSON(p))
				}
				if err != nil || dry {
					return err
				}
				if err := o.confirmPlan(cmd.Context()); err != nil {
					return err
				}
				q.DryRun = false
				q.Confirm = true
			}
			res, err := o.change(cmd, apply)
			if err != nil {
				return err
			}
			if p.Findings == nil {
				o.warnOfFindings(res.Findings)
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
				return o.printJSON(plan{Revision: res.Revision, Changes: p.Changes, Findings: res.Findings})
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
		Long: `Show what ` + "`holdfast config apply`" + ` would change. + marks an addition, - a removal and ~ a change. A line
with ! warns that the change above it can do harm. The nodes are asked whether they have the agents,
units, devices and networks that the changes name, unless your certificate is read-only.

Exit code: as for diff(1), 0 if there are no changes, 1 if there are, 2 if the comparison failed or a
node lacks something.`,
		Example: "  holdfast config diff -f cluster.yaml\n  git show HEAD~1:cluster.yaml | holdfast config diff -f -",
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
			if err := p.inspect(cmd, o); err != nil && api.HTTPStatus(err) != http.StatusForbidden {
				return withCode(ExitUsage, err)
			}
			if err := o.showPlan(p, true); err != nil {
				return withCode(ExitUsage, err)
			}
			o.warn(p.warnings)
			o.warnOfFindings(p.Findings)
			if hasStatus(p.Findings, api.FindingProblem) {
				return usagef("the nodes lack what the file needs")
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

func newConfigShow(o *options) *cobra.Command {
	var example bool
	cmd := &cobra.Command{
		Use:   "show",
		Short: "Print the configuration as a file",
		Long: `Print the configuration as a file for ` + "`holdfast config apply`" + `, omitting default values.

With --example, print a commented file with the common keys instead. This works without a node.

Exit code: 0 if the file was printed, 1 if the node did not respond.`,
		Example: `  holdfast config show > cluster.yaml
  holdfast config show --example | less`,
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
	cmd.Flags().BoolVar(&example, "example", false, "print a file with the common keys and comments")
	return cmd
}

func fileExists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

func hasStatus(findings []api.Finding, statuses ...api.FindingStatus) bool {
	return slices.ContainsFunc(findings, func(f api.Finding) bool { return slices.Contains(statuses, f.Status) })
}
