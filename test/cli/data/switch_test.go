package data

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/clitest"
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

// TestSwitch checks a server's files without a cluster, switches, and goes back.
func TestSwitch(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a")
		const address = "127.0.0.1:2049"
		dir := site.Dir
		node := site.On("a")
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
		clitest.Mentions(t, node(cli.ExitAttention, "switch", "-f", file, "--dry-run"),
			"No node is running", "hard links outside", "1 file", "Expect an outage")
		if _, err := os.Stat(data); err == nil {
			t.Error("the dry run created the data directory, want nothing changed")
		}

		site.InitAndJoin()
		clitest.Mentions(t, node(cli.ExitAttention, "switch", "-f", file, "--force"),
			"hard links outside", "nothing was changed")
		clitest.Mentions(t, node(cli.ExitUsage, "config", "apply", "-f", file), "holdfast switch")

		if err := os.Remove(outside); err != nil {
			t.Fatal(err)
		}
		// Whatever else runs on this machine must not fail the test.
		clitest.Mentions(t, node(cli.ExitOK, "switch", "-f", file, "--force"), "1 file", "the switch is complete")
		clitest.Mentions(t, node(cli.ExitOK, "switch", "-f", file, "--force"),
			"Volume main: Holdfast serves the clients.")
		node(cli.ExitOK, "config", "diff", "-f", file)

		// Another run neither ignores files nor undoes later changes.
		writeFiles(t, files, map[string]string{"stray": ""})
		clitest.Mentions(t, node(cli.ExitAttention, "switch", "-f", file, "--force"), "has files that are not in it")
		if err := os.Remove(filepath.Join(files, "stray")); err != nil {
			t.Fatal(err)
		}
		node(cli.ExitOK, "volume", "set", "main", "--size", "1GiB")
		clitest.Mentions(t, node(cli.ExitAttention, "switch", "-f", file, "--force"),
			"changes what the cluster already has")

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

		clitest.Mentions(t, node(cli.ExitOK, "volume", "release", "main", files, "--yes=main"),
			"\n  "+files+"/team 127.0.0.1(")
		if text, err := os.ReadFile(filepath.Join(files, "team/report")); string(text) != "hello" {
			t.Errorf(`the released file: got %q and error %v, want "hello"`, text, err)
		}
	})
}
