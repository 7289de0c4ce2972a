package api

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"holdfast/internal/network/identity"
)

func TestNoNode(t *testing.T) {
	dir := t.TempDir()
	_, err := OpStatus.Call(t.Context(), LocalConn(dir), StatusOptions{})
	if want := "no node is running on " + dir; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("without a socket: got %v, want an error with %q", err, want)
	}

	conn := LocalConn(dir)
	for _, tt := range []struct {
		err  error
		want string
	}{
		{syscall.ENOENT, "run `holdfast init` or `holdfast join`"},
		{syscall.ECONNREFUSED, "run `holdfast node replace`"},
		{syscall.EACCES, "run this command as root or as a member"},
		{syscall.EPERM, "run this command as root or as a member"},
		{io.ErrUnexpectedEOF, "request to the node at"},
	} {
		err := conn.explain(&net.OpError{Op: "dial", Net: "unix", Err: os.NewSyscallError("connect", tt.err)})
		if !errors.Is(err, tt.err) || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%v is explained as %q, want it wrapped with %q", tt.err, err, tt.want)
		}
	}

	// If a node was created in the directory, it only needs to be started.
	if err := os.Mkdir(identity.Dir(dir), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(identity.Dir(dir), "node.json"), []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := conn.explain(syscall.ECONNREFUSED); !strings.Contains(err.Error(), "systemctl start holdfast") {
		t.Errorf("a node that does not run is explained as %q, want `systemctl start holdfast`", err)
	}
}

// TestNotTheNode checks the case where another program responds on the socket.
func TestNotTheNode(t *testing.T) {
	for _, tt := range []struct {
		name    string
		handler http.HandlerFunc
		want    string
	}{
		{
			"an error without a message",
			func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "bad gateway", http.StatusBadGateway) },
			"responded with 502",
		},
		{"no JSON", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "hello") }, "read the response from"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			listener, err := net.Listen("unix", filepath.Join(dir, SocketName))
			if err != nil {
				t.Fatal(err)
			}
			server := httptest.Server{Listener: listener, Config: &http.Server{Handler: tt.handler}}
			server.Start()
			defer server.Close()

			_, err = OpStatus.Call(t.Context(), LocalConn(dir), StatusOptions{})
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("error %v, want %q", err, tt.want)
			}
		})
	}
}
