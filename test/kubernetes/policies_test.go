//go:build kubernetes

package kubernetes

import (
	"os"
	"os/exec"
	"testing"
)

// TestPolicies installs the chart into an API server without nodes, and tries to create pods
// and to restart the servers.
func TestPolicies(t *testing.T) {
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), "unshare", "--net", "--pid", "--kill-child", "bash", "testdata/policies.sh",
		cache+"/holdfast-test", t.TempDir())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v; it needs `./dev setup kubernetes`\n%s", err, out)
	}
}
