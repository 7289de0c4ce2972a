package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"holdfast/cloud/aws/internal/amazon/amazontest"
)

func invoke(t *testing.T, stdin string, args ...string) (code int, stdout, stderr string) {
	var out, errOut bytes.Buffer
	code = Main(t.Context(), "test", args, strings.NewReader(stdin), &out, &errOut)
	return code, out.String(), errOut.String()
}

func TestUsage(t *testing.T) {
	for line, says := range map[string]string{
		"boot":                  "--volume or --volume-tag",
		"boot --volume nfs":     "not the ID of a volume",
		"boot --volume-tag a=*": "without wildcards",
		"boot --volume vol-1":   "how clients find the server",
		"boot --volume vol-1 --route 172.16.0.1/32":                       "without a prefix length",
		"boot --volume vol-1 --route 172.16.0.1 --format":                 "needs --client",
		"boot --volume vol-1 --route 172.16.0.1 --format --client a:wr":   "--client a:wr",
		"boot --volume vol-1 --route 172.16.0.1 --adopt ../x --client a":  "relative to the top",
		"boot --volume vol-1 --address 10.0.0.50 --other-zone 1h":         "cannot leave its zone",
		"boot --volume vol-1 --dns-name nfs.example.com":                  "need each other",
		"policy boot --volume vol-1 --route 172.16.0.1 --vpc 10.0.0.0/16": "not the ID of a VPC",
	} {
		code, _, stderr := invoke(t, "", strings.Fields("holdfast-aws "+line)...)
		if code != exitUsage || !strings.Contains(stderr, says) {
			t.Errorf("%s: got exit code %d and %q, want %d and %q", line, code, stderr, exitUsage, says)
		}
	}
}

// TestPolicyAndCheck prints the policy for a cluster file, and checks instances with and without
// it.
func TestPolicyAndCheck(t *testing.T) {
	cloud := amazontest.New(t)
	self := cloud.Launch("a", "10.0.0.11/24", "")
	peer := cloud.Launch("b", "10.0.1.12/24", "")
	url := amazontest.Serve(t, cloud, self)
	t.Setenv("AWS_ENDPOINT_URL", url)
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", url)

	file := filepath.Join(t.TempDir(), "cluster.yaml")
	err := os.WriteFile(file, []byte(`
nodes:
  - {name: b, fence: {agent: fence_holdfast_aws, with: [plug=`+peer.ID+`]}}
volumes:
  - name: main
    exports: []
    address: {kind: agent, ip: 172.16.0.1/32, device: eth0, agent: "holdfast:aws-route", with: [ip=172.16.0.1]}
groups:
  - name: app
    resources:
      - {ocf: "holdfast:aws-route53", with: [zone=`+cloud.HostedZone+`, name=app.example.com]}
`), 0o600)
	if err != nil {
		t.Fatal(err)
	}

	code, policy, notes := invoke(t, "", "holdfast-aws", "policy", "-f", file, "--vpc", cloud.VPC)
	if code != 0 || notes != "" {
		t.Fatalf("policy: got exit code %d and the notes %q, want 0 and none", code, notes)
	}

	for _, tt := range []struct {
		without string
		code    int
		says    string
	}{
		{"nothing", 0, "not checked: route53:ChangeResourceRecordSets (AWS has no dry run)"},
		{"ec2:ReplaceRoute", exitAttention, "may not call ReplaceRoute"},
		{"ec2:StartInstances", exitAttention, "may not call StartInstances"},
		{cloud.VPC, exitAttention, "may not call CreateRoute"},
	} {
		if err := cloud.SetPolicy([]byte(strings.ReplaceAll(policy, tt.without, "other"))); err != nil {
			t.Fatal(err)
		}
		code, out, stderr := invoke(t, "", "holdfast-aws", "check", "-f", file)
		if code != tt.code || !strings.Contains(out, tt.says) {
			t.Errorf("check without %s: want exit code %d and %q, got %d and:\n%s%s",
				tt.without, tt.code, tt.says, code, out, stderr)
		}
	}

	code, out, stderr := invoke(t, "action=status\nplug="+peer.ID+"\n", "/usr/sbin/fence_holdfast_aws")
	if code != 0 {
		t.Errorf("the fence agent: got exit code %d, want 0\n%s%s", code, out, stderr)
	}

	isChange := func(call string) bool {
		return !strings.Contains(call, ":Describe") && !strings.Contains(call, ":List")
	}
	if calls := cloud.Calls(); slices.ContainsFunc(calls, isChange) {
		t.Errorf("the checks called %v, want only Describe and List calls", calls)
	}
}
