package grouprunner

import (
	"strings"
	"testing"
)

// TestOutputErrors checks that an error has an exit status and output only if the program did.
func TestOutputErrors(t *testing.T) {
	for script, want := range map[string]string{
		"exit 3":              "/bin/sh exited with status 3",
		"echo no >&2; exit 3": "/bin/sh exited with status 3 (no)",
		"kill -9 $$":          "signal: killed",
	} {
		_, err := output(t.Context(), nil, "/bin/sh", "-c", script)
		if err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%s: got %v, want an error that ends with %q", script, err, want)
		}
	}
}
