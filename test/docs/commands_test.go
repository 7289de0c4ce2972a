//go:build docs

package docs

import (
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// TestCloudAgents checks the parameters that the manual passes to other clouds' agents against the
// metadata in the installed agents.
func TestCloudAgents(t *testing.T) {
	page := documents(t)["docs/clouds/move-addresses-in-a-cloud.md"]
	uses := regexp.MustCompile(`--agent 'heartbeat:(\S+) ([^']*)'`).FindAllStringSubmatch(page, -1)
	if len(uses) == 0 {
		t.Fatal("the page uses no agent, want at least one")
	}

	requiredParameter := regexp.MustCompile(`<parameter name="(\w+)"[^>]* required="1"`)
	for _, use := range uses {
		agentName, parameters := use[1], use[2]
		t.Run(agentName, func(t *testing.T) {
			agent, err := os.ReadFile("/usr/lib/ocf/resource.d/heartbeat/" + agentName)
			if err != nil {
				t.Fatalf("the agent is not installed: %v", err)
			}

			for parameter := range strings.FieldsSeq(parameters) {
				name, _, _ := strings.Cut(parameter, "=")
				if !strings.Contains(string(agent), `<parameter name="`+name+`"`) {
					t.Errorf("the page passes the parameter %s, which the agent does not have", name)
				}
			}
			for _, required := range requiredParameter.FindAllSubmatch(agent, -1) {
				if !strings.Contains(parameters, string(required[1])+"=") {
					t.Errorf("the page omits the parameter %s, which the agent requires", required[1])
				}
			}
		})
	}
}

func init() { programs = append(programs, "cloud/aws/cmd/holdfast-aws", "test/lab/writer") }

// TestCommands runs the commands of each page on new machines, so that no page depends on another.
func TestCommands(t *testing.T) {
	for _, page := range pagesWithCommands(t) {
		name := strings.TrimSuffix(path.Base(page), ".md")
		t.Run(name, func(t *testing.T) { follow(t, page) })
	}
}
