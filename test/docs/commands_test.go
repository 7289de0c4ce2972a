//go:build docs

package docs

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestCloudAgents checks the parameters that the manual passes to other clouds' agents against the
// metadata in the installed agents.
func TestCloudAgents(t *testing.T) {
	uses := regexp.MustCompile(`--agent 'heartbeat:(\S+) ([^']*)'`).FindAllStringSubmatch(documents(t)["docs/how-to/move-addresses-in-a-cloud.md"], -1)
	if len(uses) == 0 {
		t.Fatal("the page uses no agent")
	}
	for _, use := range uses {
		t.Run(use[1], func(t *testing.T) {
			agent, err := os.ReadFile("/usr/lib/ocf/resource.d/heartbeat/" + use[1])
			if err != nil {
				t.Fatalf("the agent is not installed: %v", err)
			}
			for p := range strings.FieldsSeq(use[2]) {
				if name, _, _ := strings.Cut(p, "="); !strings.Contains(string(agent), `<parameter name="`+name+`"`) {
					t.Errorf("there is no parameter %s", name)
				}
			}
			for _, required := range regexp.MustCompile(`<parameter name="(\w+)"[^>]* required="1"`).FindAllSubmatch(agent, -1) {
				if !strings.Contains(use[2], string(required[1])+"=") {
					t.Errorf("the parameter %s is missing", required[1])
				}
			}
		})
	}
}

func init() { programs = append(programs, "cloud/aws/cmd/holdfast-aws", "test/lab/writer") }

// TestCommands runs the commands of each scenario.
func TestCommands(t *testing.T) {
	for _, scenario := range scenarios {
		t.Run(scenario.name, func(t *testing.T) { follow(t, scenario.pages...) })
	}
}
