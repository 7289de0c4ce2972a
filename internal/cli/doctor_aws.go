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
func usesAWS(spec *config.Spec) bool {
	const agentPrefix = "holdfast:aws-"
	inVolume := func(v config.VolumeSpec) bool { return strings.HasPrefix(v.Address.Agent, agentPrefix) }
	inNode := func(n config.NodeSpec) bool { return n.Fence.Agent == "fence_holdfast_aws" }
	inResource := func(r config.GroupResource) bool { return strings.HasPrefix(r.OCF, agentPrefix) }
	inGroup := func(g config.GroupSpec) bool { return slices.ContainsFunc(g.Resources, inResource) }

	return slices.ContainsFunc(spec.Volumes, inVolume) ||
		slices.ContainsFunc(spec.Nodes, inNode) ||
		slices.ContainsFunc(spec.Groups, inGroup)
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
	}
	if err != nil {
		return nil, err
	}
	if !usesAWS(&cfg.Spec) {
		return nil, nil
	}
	if o.remoteNode != "" {
		return only(api.FindingSkipped, "they can be checked only on the node itself", "run `holdfast doctor` there")
	}

	cmd := platform.Command(ctx, awsProgram, "check", "--data", o.dataDir(), "--output", "json")
	var complaint bytes.Buffer
	cmd.Stderr = &complaint
	out, err := cmd.Output()
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return only(api.FindingProblem, "the configuration uses AWS, but "+awsProgram+" is not installed",
			"install the package "+awsProgram)
	}

	// If the program has printed findings, they are used even if it exited with an error.
	var results []api.Finding
	if parseErr := json.Unmarshal(out, &results); parseErr != nil {
		found := fmt.Sprintf("%s check failed (%v): %s", awsProgram, err, bytes.TrimSpace(complaint.Bytes()))
		return only(api.FindingProblem, found, "")
	}
	return results, nil
}
