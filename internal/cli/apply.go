package cli

import (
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
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
)

// plan describes the changes that a file would make.
type plan struct {
	Revision uint64          `json:"revision"` // revision of the configuration that the file was compared with
	Changes  []config.Change `json:"changes"`
	// Findings lists what the nodes lack for the changes.
	Findings []api.Finding `json:"findings,omitempty"`

	spec *config.Spec
	// volumesToAdopt names the volumes that do not exist yet and are to be made of existing files.
	volumesToAdopt []string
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

// readSpec reads and validates a cluster file, and prints a note for each option that is ignored.
func (o *options) readSpec(name string) (file specFile, err error) {
	file.text, err = o.readFile(name)
	if err != nil {
		return file, withCode(ExitUsage, err)
	}
	file.spec, err = config.ParseSpec(name, file.text)
	if err != nil {
		return file, withCode(ExitUsage, err)
	}
	file.name = name

	for _, note := range file.spec.DropIgnoredOptions() {
		fmt.Fprintln(o.errOut, note)
	}
	return file, nil
}

// makePlan reads a specification and compares it with the current configuration.
func (o *options) makePlan(ctx context.Context, c *client.Client, file string) (*plan, error) {
	f, err := o.readSpec(file)
	if err != nil {
		return nil, err
	}
	return o.planFor(ctx, c, f)
}

// checkSecretsStored refuses a file that names a secret which the cluster lacks. A node's dry run
// accepts that, so a switch would find out only while clients wait.
func checkSecretsStored(ctx context.Context, c *client.Client, spec *config.Spec) error {
	uses := spec.SecretUses()
	if len(uses) == 0 {
		return nil // release 1.0 cannot list secrets
	}
	stored, err := c.Secrets(ctx)
	if err != nil {
		return fmt.Errorf("list the stored secrets: %w", err)
	}

	for _, use := range uses {
		fits := func(secret api.Secret) bool { return secret.Name == use.Name && secret.Kind == string(use.Kind) }
		if !slices.ContainsFunc(stored, fits) {
			return fmt.Errorf("the cluster has no secret %s of the kind %s: store it with "+
				"`holdfast config secret set %[1]s --kind %[2]s`", use.Name, use.Kind)
		}
	}
	return nil
}

// planFor compares a specification with the current configuration.
func (o *options) planFor(ctx context.Context, c *client.Client, file specFile) (*plan, error) {
	spec := file.spec
	cfg, err := o.config(ctx, c)
	if err != nil {
		return nil, err
	}

	checks := []error{
		spec.CheckCluster(cfg.Spec.Cluster),
		spec.CheckAgainst(nodeNames(cfg)),
		spec.CheckPorts(dataPeers(cfg)),
	}
	var wrong config.Errors
	for _, err := range checks {
		if errs, ok := errors.AsType[config.Errors](err); ok {
			wrong = append(wrong, errs...)
		}
	}
	if len(wrong) > 0 {
		return nil, withCode(ExitUsage, config.Locate(file.name, file.text, wrong))
	}
	if err := checkSecretsStored(ctx, c, spec); err != nil {
		return nil, err
	}

	// Kubernetes claims come and go without an administrator, so the file does not change them.
	next := spec.WithClaimsOf(&cfg.Spec)
	planned := &plan{Revision: cfg.Revision, Changes: config.Diff(&cfg.Spec, next), spec: spec}
	planned.warnings = warningsOf(ctx, c, cfg, spec, next)
	if planned.Changes == nil {
		planned.Changes = []config.Change{} // JSON must have [], not null
	}

	for i := range spec.Volumes {
		if v := &spec.Volumes[i]; v.Adopt != "" && cfg.Spec.Volume(v.Name) == nil {
			planned.volumesToAdopt = append(planned.volumesToAdopt, v.Name)
		}
	}
	return planned, nil
}

// warningsOf returns the drawbacks of applying the file's spec, which results in next. Only the
// volumes know which nested exports stay part of the enclosing ones, so the cluster is asked if
// that could make a warning needless.
func warningsOf(ctx context.Context, c *client.Client, cfg *api.Config, spec, next *config.Spec) []string {
	warnings := next.Warnings(&cfg.Spec, nil /* sharing */)

	mayShare := map[string]config.Sharing{}
	for i := range next.Volumes {
		mayShare[next.Volumes[i].Name] = next.Volumes[i].MayShare()
	}
	if slices.Equal(warnings, next.Warnings(&cfg.Spec, mayShare)) {
		return warnings
	}

	// The real request reports any error.
	change, err := c.Apply(ctx, api.ApplyRequest{Base: cfg.Revision, Spec: *spec, Force: true, DryRun: true})
	if err != nil {
		return warnings
	}
	return change.Warnings
}

// inspect asks the nodes what they lack for the planned changes, and stores their answers in
// p.Findings. It does not check whether the cluster would accept the changes.
func (p *plan) inspect(cmd *cobra.Command, o *options) error {
	if len(p.Changes) == 0 {
		return nil
	}

	inspect := func(ctx context.Context, c *client.Client) ([]api.Finding, error) { return c.Inspect(ctx, *p.spec) }
	findings, err := askSaying(cmd, o, "asking the nodes whether they have what the file names", inspect)
	p.Findings = findings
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
	cmd.AddCommand(newConfigShow(o), newDiff(o), newApply(o), newImport(o), newConfigSecret(o))
	return cmd
}

func newApply(o *options) *cobra.Command {
	var file string
	var deleteMissing, dryRun, yes, force, noWait bool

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

Nothing is applied if the configuration changes in the meantime. ` + "`holdfast config show`" + ` prints
the current configuration as a file.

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

			given, err := o.readSpec(file)
			if err != nil {
				return err
			}

			// A file that matches must not fail because something else changes, such as a claim.
			var planned *plan
			_, err = api.RetryStale(func() (_ api.Change, err error) {
				planned, err = o.planFor(cmd.Context(), c, given)
				if err == nil && len(planned.Changes) == 0 && !dryRun {
					err = o.confirmMatch(cmd, planned)
				}
				return api.Change{}, err
			})
			if err != nil {
				return err
			}
			if err := o.showPlan(planned, false /* isLastOutput */); err != nil {
				return err
			}
			if len(planned.Changes) == 0 {
				return nil
			}

			// Harmful changes get a dry run first, so that the user is not asked to confirm what
			// the cluster would refuse.
			unconfirmed := planned.dangerous() && !yes
			adopts := len(planned.volumesToAdopt) > 0
			request := api.ApplyRequest{
				Base:    planned.Revision,
				Spec:    *planned.spec,
				Delete:  deleteMissing,
				Confirm: yes,
				Force:   force,
				DryRun:  dryRun || unconfirmed || adopts,
			}
			apply := func(ctx context.Context, c *client.Client) (api.Change, error) { return c.Apply(ctx, request) }

			if request.DryRun {
				res, err := o.change(cmd, apply)
				planned.Findings = res.Findings
				o.warnOfFindings(planned.Findings)
				if adopts {
					err = usagef("nothing was applied, because volume %s is to be made of existing files: "+
						"use `holdfast switch -f %s`", planned.volumesToAdopt[0], file)
				}

				if dryRun && o.json() {
					printErr := o.printJSON(planned)
					if err == nil {
						err = printErr
					}
				}
				if err != nil || dryRun {
					return err
				}

				if err := o.confirmPlan(cmd.Context()); err != nil {
					return err
				}
				// The dry run has passed and the user has confirmed. The function apply shares
				// request, so its next call makes the changes.
				request.DryRun = false
				request.Confirm = true
			}

			res, err := o.change(cmd, apply)
			if err != nil {
				return err
			}
			dryRunPrintedFindings := planned.Findings != nil
			if !dryRunPrintedFindings {
				o.warnOfFindings(res.Findings)
			}

			if !noWait {
				for _, name := range res.NewAddresses {
					if err := o.awaitServed(cmd, name, fmt.Sprintf("volume %s is configured", name)); err != nil {
						return err
					}
				}
			}
			if len(res.NewAddresses) > 0 {
				o.warnOfLimits(cmd)
			}

			if o.json() {
				return o.printJSON(plan{Revision: res.Revision, Changes: planned.Changes, Findings: res.Findings})
			}
			o.sayf("applied: the configuration is now at revision %d", res.Revision)
			return nil
		},
	}

	cmd.Flags().StringVarP(&file, "file", "f", "", "the `file`, YAML or JSON; - for standard input")
	cmd.Flags().BoolVar(&deleteMissing, "delete", false,
		"delete volumes that are missing from the file, with all their data")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print what would change, and change nothing")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "confirm changes that can do harm")
	forceFlag(cmd, &force)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting for new addresses to respond")
	return cmd
}

// confirmMatch sends a file that changes nothing, because only the node can tell that no earlier
// change is still waiting to take effect.
func (o *options) confirmMatch(cmd *cobra.Command, planned *plan) error {
	_, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Change, error) {
		return c.Apply(ctx, api.ApplyRequest{Base: planned.Revision, Spec: *planned.spec})
	})
	return ignoreObjection(err)
}

// ignoreObjection returns the error of a request that changes nothing, unless the node merely
// objects to the settings or to the caller. That does not matter, since they are in force already.
func ignoreObjection(err error) error {
	if errors.Is(err, cause.Invalid) || errors.Is(err, cause.Conflict) || errors.Is(err, cause.Denied) {
		return nil
	}
	return err
}

// showPlan prints the planned changes. A command must print only one JSON value, so JSON is printed
// here only if the caller will print no other: if it sets isLastOutput, or if the plan has no
// changes.
func (o *options) showPlan(planned *plan, isLastOutput bool) error {
	if o.json() {
		if isLastOutput || len(planned.Changes) == 0 {
			return o.printJSON(planned)
		}
		return nil
	}

	if len(planned.Changes) == 0 {
		o.sayf("nothing to change: the configuration already matches")
		return nil
	}
	_, err := io.WriteString(o.out, config.Render(planned.Changes))
	return err
}

// confirmPlan asks the user to confirm the harmful changes that have just been printed.
func (o *options) confirmPlan(ctx context.Context) error {
	word, asked, err := o.prompt(ctx, "Changes marked with ! can do harm. Type yes to continue: ")
	switch {
	case err != nil:
		return err
	case !asked:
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
		Long: `Show what ` + "`holdfast config apply`" + ` would change. + marks an addition, - a removal and ~ a
change. A line with ! warns that the change above it can do harm. The nodes are asked whether they
have the agents, units, devices and networks that the changes name, unless your certificate is
read-only.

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

			planned, err := o.makePlan(cmd.Context(), c, file)
			if err != nil {
				return withCode(ExitUsage, err)
			}
			// A read-only certificate may compare the file, but not have the nodes inspected.
			if err := planned.inspect(cmd, o); err != nil && api.HTTPStatus(err) != http.StatusForbidden {
				return withCode(ExitUsage, err)
			}

			if err := o.showPlan(planned, true /* isLastOutput */); err != nil {
				return withCode(ExitUsage, err)
			}
			o.warn(planned.warnings)
			o.warnOfFindings(planned.Findings)

			if hasStatus(planned.Findings, api.FindingProblem) {
				return usagef("the nodes lack what the file needs")
			}
			if len(planned.Changes) > 0 {
				// As with diff(1), exit code 1 means that there are differences.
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

			cfg, err := ask(cmd, o, o.knownConfig)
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
