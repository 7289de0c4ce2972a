package grouprunner

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/cluster/config"
)

// TestProgramsRepeatNoSecret has stand-ins that fail, and print what they were given.
func TestProgramsRepeatNoSecret(t *testing.T) {
	script := filepath.Join(t.TempDir(), "fence_echo")
	const source = "#!/bin/sh\necho refused $OCF_RESKEY_community $PW $(cat); exit 1\n"
	if err := os.WriteFile(script, []byte(source), 0o700); err != nil {
		t.Fatal(err)
	}
	with := []string{"community=SECRET"}

	var runner Runner
	runner.cfg.FenceAgents = filepath.Dir(script)
	_, fenceErr := runner.runFenceAgent(t.Context(), &config.Fence{Agent: "fence_echo", With: with}, "status")

	agent := newAgent(programTracker{stateDir: t.TempDir()}, "test", "echo", "1", with)
	agent.path = script
	agentErr := agent.do(t.Context(), "monitor")

	_, commandErr := program{ExecResource: config.ExecResource{Check: "PW=SECRET " + script}}.check(t.Context())

	for _, err := range []error{fenceErr, agentErr, commandErr} {
		if text := fmt.Sprint(err); strings.Contains(text, "SECRET") || !strings.Contains(text, "[hidden]") {
			t.Errorf("the secret is not hidden in %q", text)
		}
	}
}
