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

// specPermissions lists the calls that a cluster's configuration causes.
func specPermissions(spec *config.Spec, scope amazon.Scope) (all []amazon.Permission, err error) {
	agent := func(owner, name string, with []string) {
		provider, kind, _ := strings.Cut(name, ":")
		if provider != publish.Provider {
			return
		}
		a := publish.Named(kind)
		if a == nil {
			err = errors.Join(err, fmt.Errorf("%s: there is no agent %s", owner, name))
			return
		}
		if t, bad := a.Parse(with); bad != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", owner, bad))
		} else {
			all = append(all, t.Permissions(scope)...)
		}
	}
	for i := range spec.Volumes {
		v := &spec.Volumes[i]
		agent("volume "+v.Name, v.Address.Agent, v.Address.With)
	}
	for i := range spec.Groups {
		for _, r := range spec.Groups[i].Resources {
			agent("group "+spec.Groups[i].Name, r.OCF, r.With)
		}
	}
	for _, n := range spec.Nodes {
		if n.Fence.Agent != fence.Name {
			continue
		}
		if r, bad := fence.Parse(n.Fence.With); bad != nil {
			err = errors.Join(err, fmt.Errorf("node %s: %w", n.Name, bad))
		} else {
			all = append(all, r.Permissions()...)
		}
	}
	return all, err
}

// source says where a command finds the configuration.
type source struct{ file, data string }

func (s *source) register(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&s.file, "file", "f", "", "cluster `file` to read (default: the configuration of this machine)")
	cmd.Flags().StringVar(&s.data, "data", "", "data `directory` of the local node (default: as for holdfast)")
}

// permissions lists the calls that the configuration causes. It also returns the settings of
// `boot`, if they apply.
func (s *source) permissions(ctx context.Context, scope amazon.Scope) (all []amazon.Permission, booted *boot.Settings, err error) {
	var spec *config.Spec
	if s.file != "" {
		text, err := os.ReadFile(s.file)
		if err != nil {
			return nil, nil, err
		}
		if spec, err = config.ParseSpec(s.file, text); err != nil {
			return nil, nil, err
		}
	} else {
		if booted, err = savedSettings(); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, nil, err
		}
		if spec, err = s.nodeSpec(ctx); err != nil && booted == nil {
			return nil, nil, fmt.Errorf("no configuration was found; start the node, or name a file with -f: %w", err)
		}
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

// nodeSpec returns the local node's configuration, which is empty after an error.
func (s *source) nodeSpec(ctx context.Context) (*config.Spec, error) {
	data := s.data
	if data == "" {
		local, err := config.LoadLocal("")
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
	show := func(cmd *cobra.Command, all []amazon.Permission) error {
		text, err := amazon.Policy(all)
		if err != nil {
			return failed(err)
		}
		for _, wide := range []struct{ flag, kind string }{{"vpc", "route-table"}, {"vpc", "network-interface"}, {"group", "instance"}} {
			if slices.ContainsFunc(all, func(p amazon.Permission) bool {
				return slices.ContainsFunc(p.Grants, func(g amazon.Grant) bool { return g.Resource == amazon.EC2(wide.kind, "*") && g.Condition == nil })
			}) {
				fmt.Fprintf(cmd.ErrOrStderr(), "note: without --%s, the policy covers every %s in the account\n", wide.flag, strings.ReplaceAll(wide.kind, "-", " "))
			}
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s\n", text)
		return failed(err)
	}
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
			return show(cmd, all)
		},
	}
	from.register(cmd)
	cmd.PersistentFlags().StringVar(&scope.VPC, "vpc", "", "allow changes only to route tables and interfaces in the VPC with this `ID`")
	cmd.PersistentFlags().StringVar(&scope.Group, "group", "", "allow boot to stop only instances of the Auto Scaling group with this `name`")

	var s boot.Settings
	forBoot := &cobra.Command{
		Use:     "boot FLAGS",
		Short:   "Print the IAM policy that holdfast-aws boot needs with these flags",
		Example: "  holdfast-aws policy boot --volume-tag Name=nfs --route 172.16.0.1 --vpc vpc-1234abcd --group nfs",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.Validate(); err != nil {
				return err
			}
			return show(cmd, s.Permissions(scope))
		},
	}
	bootFlags(forBoot.Flags(), &s)
	cmd.AddCommand(forBoot)
	return cmd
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
			all, booted, err := from.permissions(ctx, amazon.Scope{})
			if err != nil {
				return failed(err)
			}
			c, err := amazon.Connect(ctx)
			if err != nil {
				return failed(err)
			}
			found := tryPermissions(ctx, c, all)
			if booted != nil && booted.OtherZone > 0 {
				found = append(found, checkSnapshot(ctx, c, booted))
			}
			return printFindings(cmd, found, output == "json")
		},
	}
	from.register(cmd)
	cmd.Flags().StringVarP(&output, "output", "o", "text", "output `format`: text or json")
	return cmd
}

func printFindings(cmd *cobra.Command, found []api.Finding, asJSON bool) error {
	if asJSON {
		if err := json.NewEncoder(cmd.OutOrStdout()).Encode(found); err != nil {
			return failed(err)
		}
	} else {
		for _, f := range found {
			fmt.Fprintf(cmd.OutOrStdout(), "%-8s %s: %s\n", f.Status, f.Name, f.Found)
			if f.Advice != "" {
				fmt.Fprintf(cmd.OutOrStdout(), "         -> %s\n", f.Advice)
			}
		}
	}
	if slices.ContainsFunc(found, func(f api.Finding) bool { return f.Status == api.FindingProblem }) {
		return failure{errors.New("a check has failed"), exitAttention}
	}
	return nil
}

// tryPermissions makes the dry runs.
func tryPermissions(ctx context.Context, c *amazon.Client, all []amazon.Permission) []api.Finding {
	began := time.Now()
	var allowed, problems, untried []string
	for _, p := range all {
		if p.Try == nil {
			untried = append(untried, p.Action+" (AWS has no dry run)")
			continue
		}
		switch err := p.Verify(ctx, c); {
		case err == nil:
			allowed = append(allowed, p.Action)
		case errors.Is(err, amazon.ErrNothingToTry):
			untried = append(untried, fmt.Sprintf("%s (%v)", p.Action, err))
		default:
			problems = append(problems, amazon.Text(err))
		}
	}
	list := func(items []string, separator string) string {
		slices.Sort(items)
		return strings.Join(slices.Compact(items), separator)
	}
	f := api.Finding{ID: "aws", Name: "AWS permissions", Status: api.FindingOK, Found: "allowed: " + list(allowed, ", "), Took: time.Since(began)}
	if len(problems) > 0 {
		f.Status, f.Found, f.Advice = api.FindingProblem, list(problems, ". "), "compare the instance's role with `holdfast-aws policy`, and check the agents' parameters"
	}
	if len(untried) == 0 {
		return []api.Finding{f}
	}
	return []api.Finding{f, {ID: "aws-untried", Name: "AWS permissions", Status: api.FindingSkipped, Found: "not checked: " + list(untried, ", "), Advice: "test a failover once"}}
}

// checkSnapshot reports what the failure of the volume's zone would lose.
func checkSnapshot(ctx context.Context, c *amazon.Client, s *boot.Settings) api.Finding {
	f := api.Finding{ID: "aws-snapshot", Name: "EBS snapshot", Status: api.FindingOK}
	v, err := s.Selector().Find(ctx, c)
	if err == nil {
		_, f.Found, err = s.Selector().Usable(ctx, c, v, s.OtherZone)
		f.Found = "the newest is " + f.Found
	}
	if err != nil {
		f.Status, f.Found, f.Advice = api.FindingProblem, amazon.Text(err), "until there is a recent snapshot, the server cannot survive the loss of its zone"
	}
	return f
}
