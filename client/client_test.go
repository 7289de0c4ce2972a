package client

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/network/identity"
	"holdfast/internal/raft/durable"
)

// TestOtherModule builds the example as a program in a module of its own, which cannot import
// internal packages, and checks that it does not depend on Raft or Pebble.
func TestOtherModule(t *testing.T) {
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	read := func(name string) string {
		b, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}

	dir := t.TempDir()
	write := func(name, text string) error { return os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600) }
	module := strings.Replace(read("go.mod"), "module holdfast", "module example.com/other", 1)
	asProgram := strings.NewReplacer("package client_test", "package main", "func Example", "func main")
	err = errors.Join(
		write("go.mod", module+"\nrequire holdfast v0.0.0\nreplace holdfast => "+root+"\n"),
		write("go.sum", read("go.sum")),
		write("main.go", asProgram.Replace(read("client/example_test.go"))),
	)
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "-export", ".") // -export compiles
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "holdfast/client\n") {
		t.Fatalf("go list: want success and holdfast/client among the dependencies, got %v:\n%s", err, out)
	}

	for line := range strings.Lines(string(out)) {
		if strings.Contains(line, "raft") || strings.Contains(line, "pebble") {
			t.Errorf("the client depends on %s, want neither Raft nor Pebble", strings.TrimSpace(line))
		}
	}
}

func TestWitnessBit(t *testing.T) {
	if (identity.Peer{Node: durable.WitnessBit | 3}).RefuseWitness() == nil {
		t.Error("RefuseWitness accepts a node with durable.WitnessBit, so Remote would not recognize a witness")
	}
}
