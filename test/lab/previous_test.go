//go:build faults || browser

package lab

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"holdfast/test/compat"
)

// previousRelease builds the commit $LAB_PREVIOUS, or else release 1.1.
func previousRelease(t *testing.T) string {
	t.Helper()
	return buildCommit(t, cmp.Or(os.Getenv("LAB_PREVIOUS"), compat.Release11))
}

// firstRelease builds release 1.0, from which every 1.x release must upgrade directly.
func firstRelease(t *testing.T) string {
	t.Helper()
	return buildCommit(t, compat.Release10)
}

// buildCommit returns the path of the program that is built from a commit.
func buildCommit(t *testing.T, commit string) string {
	t.Helper()
	if err := run("git", "cat-file", "-e", commit+"^{commit}"); err != nil {
		t.Fatalf("this clone lacks commit %s; run `git fetch --unshallow`: %v", commit, err)
	}

	const script = `git -C ../.. archive "$0" | tar -xC "$1"
		go -C "$1" build -ldflags "-w -X main.version=previous" ./cmd/holdfast`
	dir := t.TempDir()
	mustAll(t, run("sh", "-ec", script, commit, dir))
	return filepath.Join(dir, "holdfast")
}

// restartCleanly stops a node cleanly and starts it with the cluster's current binary.
func restartCleanly(node *Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), longWait)
	defer cancel()
	if err := node.Process.Stop(ctx); err != nil {
		return fmt.Errorf("stop node %s: %w\n%s", node.Name, err, node.Log(20))
	}
	return node.Start()
}
