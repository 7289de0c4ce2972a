package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"holdfast/client/api"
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
		write("go.mod", module+"\nrequire holdfast v0.0.0\nreplace holdfast => "+strconv.Quote(root)+"\n"),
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

// TestBriefStatusOfOldNode checks that a node without the parameter "fresh" is asked for a status
// that it does not cache.
func TestBriefStatusOfOldNode(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch query := r.URL.Query(); {
		case query.Has("fresh"):
			http.Error(w, `{"error": "unknown parameter"}`, http.StatusBadRequest)
		case query.Has("brief"):
			fmt.Fprint(w, `{"revision": 1}`)
		default:
			fmt.Fprint(w, `{"revision": 2}`)
		}
	}))
	defer server.Close()

	dial := func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
	}
	client := (*Client)(api.NewConn("a", "" /* by */, dial))
	defer client.Close()

	status, err := client.BriefStatus(t.Context(), false /* local */)
	if err != nil || status.Revision != 2 {
		t.Errorf("got revision %d, %v; want 2", status.Revision, err)
	}
}
