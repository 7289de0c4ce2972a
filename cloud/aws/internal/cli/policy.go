package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/boot"
	"holdfast/cloud/aws/internal/fence"
	"holdfast/cloud/aws/internal/publish"
	"holdfast/internal/cluster/config"
)

// specPermissions lists the calls that a cluster's configuration causes. The error names every
// invalid agent.
func specPermissions(spec *config.Spec, scope amazon.Scope) ([]amazon.Permission, error) {
	var all []amazon.Permission
	var errs []error
	addAgent := func(owner, name string, with []string) {
		permissions, err := agentPermissions(name, with, scope)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", owner, err))
			return
		}
		all = append(all, permissions...)
	}

	for i := range spec.Volumes {
		volume := &spec.Volumes[i]
		addAgent("volume "+volume.Name, volume.Address.Agent, volume.Address.With)
	}
	for i := range spec.Groups {
		for _, resource := range spec.Groups[i].Resources {
			addAgent("group "+spec.Groups[i].Name, resource.OCF, resource.With)
		}
	}

	for _, node := range spec.Nodes {
		if node.Fence.Agent != fence.Name {
			continue
		}
		request, err := fence.Parse(node.Fence.With)
		if err != nil {
			errs = append(errs, fmt.Errorf("node %s: %w", node.Name, err))
			continue
		}
		all = append(all, request.Permissions()...)
	}
	return all, errors.Join(errs...)
}

// agentPermissions lists the calls to AWS that a resource agent makes. name is PROVIDER:AGENT, and
// with holds the agent's parameters as name=value. It ignores the agents of other providers.
func agentPermissions(name string, with []string, scope amazon.Scope) ([]amazon.Permission, error) {
	provider, kind, _ := strings.Cut(name, ":")
	if provider != publish.Provider {
		return nil, nil
	}

	agent := publish.FindAgent(kind)
	if agent == nil {
		return nil, fmt.Errorf("there is no agent %s", name)
	}
	target, err := agent.Parse(with)
	if err != nil {
		return nil, err
	}
	return target.Permissions(scope), nil
}

// source says where a command finds the configuration.
type source struct{ file, data string }

func (s *source) register(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&s.file, "file", "f", "",
		"cluster `file` to read (default: the configuration of this machine)")
	cmd.Flags().StringVar(&s.data, "data", "", "data `directory` of the local node (default: as for holdfast)")
}

// permissions lists the calls that the configuration causes. It also returns the settings of
// `boot`, if they apply.
func (s *source) permissions(
	ctx context.Context, scope amazon.Scope,
) (all []amazon.Permission, booted *boot.Settings, err error) {
	spec, booted, err := s.load(ctx)
	if err != nil {
		return nil, nil, err
	}

	all, err = specPermissions(spec, scope)
	if booted != nil {
		all = append(all, booted.Permissions(scope)...)
	}
	if err == nil && len(all) == 0 {
		err = errors.New("the configuration does not use AWS, and needs no permissions")
	}
	return all, booted, err
}

// load reads the cluster file that --file names. Without that flag, it returns the local node's
// configuration and the saved settings of `boot`. Either is enough: the configuration is empty if
// the node does not answer, and the settings are nil if `boot` has never run.
func (s *source) load(ctx context.Context) (*config.Spec, *boot.Settings, error) {
	if s.file != "" {
		text, err := os.ReadFile(s.file)
		if err != nil {
			return nil, nil, err
		}
		spec, err := config.ParseSpec(s.file, text)
		return spec, nil, err
	}

	bootSettings, err := savedSettings()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, err
	}
	spec, err := s.nodeSpec(ctx)
	if err != nil && bootSettings == nil {
		return nil, nil, fmt.Errorf("no configuration was found; start the node, or name a file with -f: %w", err)
	}
	return spec, bootSettings, nil
}

// nodeSpec returns the local node's configuration, which is empty after an error.
func (s *source) nodeSpec(ctx context.Context) (*config.Spec, error) {
	data := s.data
	if data == "" {
		local, err := config.LoadLocal("" /* the default file */)
		if err != nil {
			return new(config.Spec), err
		}
		data = local.Data
	}

	node := client.Local(data)
	defer node.Close()
	cfg, err := node.Config(ctx)
	return &cfg.Spec, err
}

func newPolicy() *cobra.Command {
	var from source
	var scope amazon.Scope
	cmd := &cobra.Command{
		Use:   "policy",
		Short: "Print the IAM policy that a configuration needs",
		Long: `Print an IAM policy for the instances' role that allows the calls that a configuration causes, and no
others. It makes no call to AWS, so it can run on any machine.

Exit code: 0 if a policy was printed, 2 if the command line is invalid, 1 otherwise.`,
		Example: "  holdfast-aws policy --vpc vpc-1234abcd\n  holdfast-aws policy -f cluster.yaml --vpc vpc-1234abcd",
		Args:    cobra.NoArgs,
		PersistentPreRunE: func(*cobra.Command, []string) error {
			if scope.VPC != "" && !amazon.IsID("vpc", scope.VPC) {
				return fmt.Errorf("--vpc: %q is not the ID of a VPC", scope.VPC)
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, _, err := from.permissions(cmd.Context(), scope)
			if err != nil {
				return failed(err)
			}
			return printPolicy(cmd, all)
		},
	}

	from.register(cmd)
	cmd.PersistentFlags().StringVar(&scope.VPC, "vpc", "",
		"allow changes only to route tables and interfaces in the VPC with this `ID`")
	cmd.PersistentFlags().StringVar(&scope.Group, "group", "",
		"allow boot to stop only instances of the Auto Scaling group with this `name`")

	var settings boot.Settings
	forBoot := &cobra.Command{
		Use:     "boot FLAGS",
		Short:   "Print the IAM policy that holdfast-aws boot needs with these flags",
		Example: "  holdfast-aws policy boot --volume-tag Name=nfs --route 172.16.0.1 --vpc vpc-1234abcd --group nfs",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := settings.Validate(); err != nil {
				return err
			}
			return printPolicy(cmd, settings.Permissions(scope))
		},
	}
	bootFlags(forBoot.Flags(), &settings)
	cmd.AddCommand(forBoot)
	return cmd
}

// printPolicy prints the policy for the permissions, and names the flags that would narrow it.
func printPolicy(cmd *cobra.Command, all []amazon.Permission) error {
	text, err := amazon.Policy(all)
	if err != nil {
		return failed(err)
	}

	limits := []struct{ flag, kind string }{
		{flag: "vpc", kind: "route-table"},
		{flag: "vpc", kind: "network-interface"},
		{flag: "group", kind: "instance"},
	}
	for _, limit := range limits {
		if grantsEvery(all, limit.kind) {
			fmt.Fprintf(cmd.ErrOrStderr(), "note: without --%s, the policy covers every %s in the account\n",
				limit.flag, strings.ReplaceAll(limit.kind, "-", " "))
		}
	}

	_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s\n", text)
	return failed(err)
}

// grantsEvery reports whether a permission covers every EC2 resource of a kind unconditionally.
func grantsEvery(all []amazon.Permission, kind string) bool {
	for _, permission := range all {
		for _, grant := range permission.Grants {
			if grant.Resource == amazon.EC2ARN(kind, "*") && grant.Condition == nil {
				return true
			}
		}
	}
	return false
}

// checkTimeout limits all dry runs together.
const checkTimeout = time.Minute

func newCheck() *cobra.Command {
	var from source
	var output string
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Check this instance's permissions by dry runs",
		Long: `Try each call that the configuration causes, in a form that changes nothing, and name the calls for
which AWS has no such form. With --other-zone, also show the age of the newest snapshot. Run it on
every instance; ` + "`holdfast doctor`" + ` does so too.

Exit code: 0 if no problem was found, 3 if one was, 2 if the command line is invalid, 1 otherwise.`,
		Example: "  holdfast-aws check\n  holdfast-aws check -f cluster.yaml -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if output != "text" && output != "json" {
				return errors.New("--output must be text or json")
			}

			ctx, cancel := context.WithTimeout(cmd.Context(), checkTimeout)
			defer cancel()
			all, bootSettings, err := from.permissions(ctx, amazon.Scope{})
			if err != nil {
				return failed(err)
			}
			cloud, err := amazon.Connect(ctx)
			if err != nil {
				return failed(err)
			}

			findings := tryPermissions(ctx, cloud, all)
			if bootSettings != nil && bootSettings.OtherZone > 0 {
				findings = append(findings, checkSnapshot(ctx, cloud, bootSettings))
			}
			return printFindings(cmd, findings, output == "json")
		},
	}

	from.register(cmd)
	cmd.Flags().StringVarP(&output, "output", "o", "text", "output `format`: text or json")
	return cmd
}

// printFindings prints the findings, and returns a failure if one of them is a problem.
func printFindings(cmd *cobra.Command, findings []api.Finding, asJSON bool) error {
	if asJSON {
		if err := json.NewEncoder(cmd.OutOrStdout()).Encode(findings); err != nil {
			return failed(err)
		}
	} else {
		for _, finding := range findings {
			fmt.Fprintf(cmd.OutOrStdout(), "%-8s %s: %s\n", finding.Status, finding.Name, finding.Found)
			if finding.Advice != "" {
				fmt.Fprintf(cmd.OutOrStdout(), "         -> %s\n", finding.Advice)
			}
		}
	}

	isProblem := func(finding api.Finding) bool { return finding.Status == api.FindingProblem }
	if slices.ContainsFunc(findings, isProblem) {
		return failure{error: errors.New("a check has failed"), code: exitAttention}
	}
	return nil
}

// tryPermissions makes a dry run for each permission. It returns one finding for all the dry runs
// together, and a second one if some permissions could not be tried.
func tryPermissions(ctx context.Context, cloud *amazon.Client, all []amazon.Permission) []api.Finding {
	began := time.Now()
	var allowed, problems, untried []string
	for _, permission := range all {
		if permission.Try == nil {
			untried = append(untried, permission.Action+" (AWS has no dry run)")
			continue
		}
		err := permission.Verify(ctx, cloud)
		switch {
		case err == nil:
			allowed = append(allowed, permission.Action)
		case errors.Is(err, amazon.ErrNothingToTry):
			untried = append(untried, fmt.Sprintf("%s (%v)", permission.Action, err))
		default:
			problems = append(problems, amazon.Text(err))
		}
	}

	list := func(items []string, separator string) string {
		slices.Sort(items)
		return strings.Join(slices.Compact(items), separator)
	}
	finding := api.Finding{
		ID:     "aws",
		Name:   "AWS permissions",
		Status: api.FindingOK,
		Found:  "allowed: " + list(allowed, ", "),
		Took:   time.Since(began),
	}
	if len(problems) > 0 {
		finding.Status = api.FindingProblem
		finding.Found = list(problems, ". ")
		finding.Advice = "compare the instance's role with `holdfast-aws policy`, and check the agents' parameters"
	}

	if len(untried) == 0 {
		return []api.Finding{finding}
	}
	skipped := api.Finding{
		ID:     "aws-untried",
		Name:   "AWS permissions",
		Status: api.FindingSkipped,
		Found:  "not checked: " + list(untried, ", "),
		Advice: "test a failover once",
	}
	return []api.Finding{finding, skipped}
}

// checkSnapshot reports what the failure of the volume's zone would lose.
func checkSnapshot(ctx context.Context, cloud *amazon.Client, settings *boot.Settings) api.Finding {
	finding := api.Finding{ID: "aws-snapshot", Name: "EBS snapshot", Status: api.FindingOK}
	problem := func(err error) api.Finding {
		finding.Status = api.FindingProblem
		finding.Found = amazon.Text(err)
		finding.Advice = "until there is a recent snapshot, the server cannot survive the loss of its zone"
		return finding
	}

	volume, err := settings.Selector().Find(ctx, cloud)
	if err != nil {
		return problem(err)
	}
	_, description, err := settings.Selector().RecentSnapshot(ctx, cloud, volume, settings.OtherZone)
	if err != nil {
		return problem(err)
	}

	finding.Found = "the newest is " + description
	return finding
}
