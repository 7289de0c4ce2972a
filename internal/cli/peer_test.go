package cli

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestPeer covers nodes whose peer address is not where the service listens.
func TestPeer(t *testing.T) {
	for _, tt := range []struct {
		listen, given, want string
		refused             bool
	}{
		{":7420", "", ":7420", false},
		{":7420", "127.0.0.11", "127.0.0.11:7420", false},
		{":7420", "127.0.0.11:7430", "127.0.0.11:7430", true},
		{":7430", "", ":7430", false},
		{":7430", "a.example.com", "a.example.com:7430", false},
		{"127.0.0.12:7430", "", "127.0.0.12:7430", false},
		{"127.0.0.12:7430", "127.0.0.11", "127.0.0.11:7430", true},
		{"0.0.0.0:7430", "", ":7430", false},
		{"[::]:7430", "::1", "[::1]:7430", false},
	} {
		t.Run(tt.listen+" "+tt.given, func(t *testing.T) {
			dir := t.TempDir()
			file := filepath.Join(dir, "holdfast.yaml")
			text := "data: " + dir + "\nlisten: '" + tt.listen + "'\nmetrics: none\n"
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			m := &machine{
				o:         &options{localFile: file},
				systemctl: func(context.Context, ...string) (string, error) { return "loaded", nil },
			}

			if got := m.peer(tt.given); got != tt.want {
				t.Errorf("peer address: got %s, want %s", got, tt.want)
			}

			err := m.checkPeer(t.Context(), &newNodeFlags{peer: tt.given})
			refused := err != nil
			if refused != tt.refused {
				t.Errorf("checkPeer: got %v, want a refusal: %t", err, tt.refused)
			}
			if refused && !strings.Contains(err.Error(), file) {
				t.Errorf("checkPeer: got %v, want it to name %s", err, file)
			}

			if err := m.checkPeer(t.Context(), &newNodeFlags{peer: tt.given, noStart: true}); err != nil {
				t.Errorf("with --no-start: %v", err)
			}
		})
	}
}
