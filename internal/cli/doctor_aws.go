package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
)

// awsProgram makes all calls to AWS. It is packaged separately.
const awsProgram = "holdfast-aws"

// usesAWS reports whether a configuration names one of the agents of awsProgram.
func usesAWS(s *config.Spec) bool {
	agent := func(name string) bool { return strings.HasPrefix(name, "holdfast:aws-") }
	return slices.ContainsFunc(s.Volumes, func(v config.VolumeSpec) bool { return agent(v.Address.Agent) }) ||
		slices.ContainsFunc(s.Nodes, func(n config.NodeSpec) bool { return n.Fence.Agent == "fence_holdfast_aws" }) ||
		slices.ContainsFunc(s.Groups, func(g config.GroupSpec) bool {
			return slices.ContainsFunc(g.Resources, func(r config.GroupResource) bool { return agent(r.OCF) })
		})
}

// examineAWS checks this machine's AWS permissions if the configuration needs any. This command
// runs the check, because the node's process must not use the machine's credentials.
func (o *options) examineAWS(ctx context.Context, c *client.Client) ([]api.Finding, error) {
	only := func(status api.FindingStatus, found, advice string) ([]api.Finding, error) {
		return []api.Finding{{ID: "aws", Name: "AWS permissions", Status: status, Found: found, Advice: advice}}, nil
	}
	cfg, err := c.Config(ctx)
	if api.HTTPStatus(err) == http.StatusServiceUnavailable { // the other findings may say why
		return only(api.FindingSkipped, err.Error(), "")
	} else if err != nil || !usesAWS(&cfg.Spec) {
		return nil, err
	}
	if o.node != "" {
		return only(api.FindingSkipped, "they can be checked only on the node itself", "run `holdfast doctor` there")
	}
	cmd := platform.Command(ctx, awsProgram, "check", "--data", o.dataDir(), "--output", "json")
	var complaint bytes.Buffer
	cmd.Stderr = &complaint
	out, err := cmd.Output()
	var results []api.Finding
	switch {
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, os.ErrNotExist):
		return only(api.FindingProblem, "the configuration uses AWS, but "+awsProgram+" is not installed", "install the package "+awsProgram)
	case json.Unmarshal(out, &results) != nil:
		return only(api.FindingProblem, fmt.Sprintf("%s check failed (%v): %s", awsProgram, err, bytes.TrimSpace(complaint.Bytes())), "")
	}
	return results, nil
}
