//go:build long

package life

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestBugsAreFound compiles the deliberate bugs in, and runs each scenario with its bug.
func TestBugsAreFound(t *testing.T) {
	dir := t.ArtifactDir()
	write := func(name string, content []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}

	replace := map[string]string{}
	for path, content := range editedFiles(t) {
		replace[path] = write(fmt.Sprint(len(replace), ".txt"), []byte(content))
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}

	program := filepath.Join(dir, "life.test")
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-o", program, "-vet", "off",
		"-tags", "invariants,integration", "-overlay", write("overlay.json", overlay))
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("compile the bugs: %v\n%s", err, out)
	}

	for _, test := range scenarios {
		t.Run(test.name, func(t *testing.T) {
			pattern := "^TestScenarios$/^" + strings.ReplaceAll(test.name, " ", "_") + "$"
			run := exec.CommandContext(t.Context(), program, "-test.run", pattern, "-test.v", "-narrate")
			run.Env = append(os.Environ(), bugVariable+"="+test.bug)
			out, _ := run.CombinedOutput() // it is meant to fail

			if want := fmt.Sprintf("The rule %q is broken", test.rule); !strings.Contains(string(out), want) {
				t.Errorf("with the bug %q: want %q, got:\n%s", test.bug, want, out)
			}
		})
	}
}
