//go:build packaging || release

package packaging

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// shell runs a script in a directory of the host, and returns its output. The test stops if the
// script fails.
func shell(t *testing.T, dir, script string, args ...string) string {
	t.Helper()
	out, err := tryShell(dir, script, args...)
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", script, args, err, out)
	}
	return out
}

func tryShell(dir, script string, args ...string) (string, error) {
	cmd := exec.Command("bash", append([]string{"-euo", "pipefail", "-c", script, "bash"}, args...)...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// newCheckout commits a copy of the working tree to a new repository, and returns its directory.
func newCheckout(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	shell(t, "..", `git ls-files -z --cached --others --exclude-standard |
			tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$1"
		cd "$1"
		export GIT_CONFIG_GLOBAL=/dev/null
		git init --quiet
		git add --all --force
		git -c user.name=Test -c user.email=test@example.org commit --quiet --message copy`, dir)
	return dir
}

func readText(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// contains checks that a text has all the given parts.
func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%.3000s", part, text)
		}
	}
}
