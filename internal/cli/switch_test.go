package cli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func writeFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// mentions checks that out contains each of the texts.
func mentions(t *testing.T, out string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(out, text) {
			t.Errorf("want %q in the output, got:\n%s", text, out)
		}
	}
}

// TestSwitchChecksExports checks the directory against the exports, without a cluster.
func TestSwitchChecksExports(t *testing.T) {
	dir := t.TempDir()
	writeFiles(t, dir, map[string]string{"files/team/report": "", "other/report": ""})
	if err := errors.Join(os.Symlink("team", dir+"/files/link"), os.Mkdir(dir+"/empty", 0o755)); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct{ adopt, export, want string }{
		{"/files", "/other", "clients would find it empty"},
		{"/files", "/files/link", "symbolic link"},
		{"/files", "", "nothing there but files"},
		{"/empty", "/empty", "is empty"},
		{"/nosuch", "/nosuch", "no such file"},
	} {
		const format = `volumes: [{name: main, adopt: %s, address: {kind: listen}, listen: "127.0.0.1:12049", ` +
			`exports: [{path: %s, clients: [{match: 127.0.0.1}]}]}]`
		writeFiles(t, dir, map[string]string{"cluster.yaml": fmt.Sprintf(format, dir+tt.adopt, dir+tt.export)})

		code, out, errOut := run("switch", "-f", dir+"/cluster.yaml", "--dry-run", "--data", dir+"/data")
		mentions(t, out+errOut, tt.want)
		if code != ExitAttention {
			t.Errorf("%+v: got exit code %d, want %d", tt, code, ExitAttention)
		}
	}
}
