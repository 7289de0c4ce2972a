package cli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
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

// TestSwitch checks a server's files without a cluster, switches, and goes back.
func TestSwitch(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "a")
		const address = "127.0.0.1:2049"
		dir := site.Dir
		node := site.on("a")
		data := site.Nodes[0].Dir
		files := filepath.Join(dir, "files")
		file := filepath.Join(dir, "cluster.yaml")
		writeFiles(t, dir, map[string]string{"files/team/report": "hello", "cluster.yaml": fmt.Sprintf(`
volumes:
  - name: main
    adopt: %[1]s
    address: {kind: listen}
    listen: %[2]s
    reserve: 64MiB
    exports:
      - {path: %[1]s/team, clients: [{match: 127.0.0.1, options: [rw, insecure, no_root_squash]}]}
`, files, address)})

		outside := filepath.Join(dir, "outside")
		if err := os.Link(filepath.Join(files, "team/report"), outside); err != nil {
			t.Fatal(err)
		}
		mentions(t, node(ExitAttention, "switch", "-f", file, "--dry-run"), "No node is running", "hard links outside",
			"1 file", "Expect an outage")
		if _, err := os.Stat(data); err == nil {
			t.Error("the dry run created the data directory, want nothing changed")
		}

		site.initAndJoin()
		mentions(t, node(ExitAttention, "switch", "-f", file, "--force"), "hard links outside", "nothing was changed")
		mentions(t, node(ExitUsage, "config", "apply", "-f", file), "holdfast switch")

		if err := os.Remove(outside); err != nil {
			t.Fatal(err)
		}
		// Whatever else runs on this machine must not fail the test.
		mentions(t, node(ExitOK, "switch", "-f", file, "--force"), "1 file", "the switch is complete")
		mentions(t, node(ExitOK, "switch", "-f", file, "--force"), "Volume main: Holdfast serves the clients.")
		node(ExitOK, "config", "diff", "-f", file)

		// Another run neither ignores files nor undoes later changes.
		writeFiles(t, files, map[string]string{"stray": ""})
		mentions(t, node(ExitAttention, "switch", "-f", file, "--force"), "has files that are not in it")
		if err := os.Remove(filepath.Join(files, "stray")); err != nil {
			t.Fatal(err)
		}
		node(ExitOK, "volume", "set", "main", "--size", "1GiB")
		mentions(t, node(ExitAttention, "switch", "-f", file, "--force"), "changes what the cluster already has")

		mount, err := nfsclient.Mount(site.Nodes[0].Context(), nfsclient.Config{
			Address: address,
			Export:  files + "/team",
		})
		if err != nil {
			t.Fatal(err)
		}
		_, _, err = mount.Lookup(t.Context(), mount.Root(), "report")
		if err := errors.Join(err, mount.Close(t.Context())); err != nil {
			t.Fatal(err)
		}

		mentions(t, node(ExitOK, "volume", "release", "main", files, "--yes=main"), "\n  "+files+"/team 127.0.0.1(")
		if text, err := os.ReadFile(filepath.Join(files, "team/report")); string(text) != "hello" {
			t.Errorf(`the released file: got %q and error %v, want "hello"`, text, err)
		}
	})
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
