package lab

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"holdfast/internal/base/invariants"
)

// buildTags returns the tags for the programs that the lab builds. They have assertions if the test
// itself has, so that measurements can do without.
func buildTags() string {
	if invariants.Enabled {
		return "invariants"
	}
	return ""
}

// reportViolations fails the test if a process has ended with a broken invariant. The test may not
// have noticed, because a cluster survives the loss of a node.
func (l *Lab) reportViolations(t testing.TB) {
	for _, pattern := range []string{"*.log", "*.console", "shared/*.log"} {
		paths, _ := filepath.Glob(filepath.Join(l.Dir, pattern)) // the patterns are valid
		for _, path := range paths {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Errorf("search for broken invariants: %v", err)
			}
			if at := bytes.Index(text, []byte(invariants.Heading)); at >= 0 {
				t.Errorf("%s: %.3000s", filepath.Base(path), text[at:])
			}
		}
	}
}
