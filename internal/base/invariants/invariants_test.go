package invariants

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestViolationCannotBeRecovered(t *testing.T) {
	const isChild = "HOLDFAST_TEST_VIOLATION"
	if os.Getenv(isChild) != "" {
		Catch(func() { Failf("intercepted") })

		defer func() { _ = recover() }()
		Failf("%d is odd", 2)
		return
	}

	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run", t.Name())
	child.Env = append(os.Environ(), isChild+"=1")
	output, err := child.CombinedOutput()

	const want = Heading + "2 is odd"
	if err == nil || !strings.Contains(string(output), want) {
		t.Errorf("the process ended with %v and the output %q, want a failure with %q", err, output, want)
	}
}
