package data

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestAdopt adopts files on a running node and then accesses them from a client.
func TestAdopt(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		machines := clitest.NewFleet(t, "a").InitAndJoin()
		ctx := machines.Nodes[0].Context()
		dir := machines.Dir
		node := machines.On("a")
		data := machines.Nodes[0].Dir

		files := filepath.Join(dir, "projects")
		fill := func() {
			t.Helper()
			if err := os.MkdirAll(filepath.Join(files, "team"), 0o755); err != nil {
				t.Fatal(err)
			}
			for name, text := range map[string]string{"hello": "hello", "team/large": strings.Repeat("x", 100_000)} {
				if err := os.WriteFile(filepath.Join(files, name), []byte(text), 0o640); err != nil {
					t.Fatal(err)
				}
			}
		}
		fill()

		address := "127.0.0.1:2049"
		adopt := []string{
			"volume", "adopt", files, "--listen", address, "--client", "127.0.0.1:rw,no_root_squash,insecure",
			"--reserve", "64MiB", "--export", "/srv/projects",
		}

		// A hard link from outside the directory prevents the adoption.
		outside := filepath.Join(dir, "outside")
		if err := os.Link(filepath.Join(files, "hello"), outside); err != nil {
			t.Fatal(err)
		}
		clitest.Mentions(t, node(cli.ExitAttention, "volume", "adopt", files, "--dry-run"),
			"2 files", "outside the directory")
		clitest.Mentions(t, node(cli.ExitFailed, adopt...), "nothing was changed")

		if err := os.Remove(outside); err != nil {
			t.Fatal(err)
		}
		node(cli.ExitOK, "volume", "adopt", files, "--dry-run")
		node(cli.ExitOK, "volume", "adopt", files, "--undo") // nothing to undo
		clitest.Mentions(t, node(cli.ExitOK, adopt...), "2 files", "/srv/projects")
		if left, err := os.ReadDir(files); err != nil || len(left) > 0 {
			t.Errorf("the adopted directory: got %v and error %v, want it empty", left, err)
		}

		mount, err := nfsclient.Mount(ctx, nfsclient.Config{Address: address, Export: "/srv/projects"})
		if err != nil {
			t.Fatal(err)
		}
		team, _, err := mount.Lookup(ctx, mount.Root(), "team")
		if err != nil {
			t.Fatal(err)
		}
		file, err := mount.Open(ctx, team, "large", nfsclient.OpenOptions{})
		if err != nil {
			t.Fatal(err)
		}

		buf := make([]byte, 100_010)
		n, eof, err := file.Read(ctx, buf, 0)
		readAll := n == 100_000 && eof && err == nil
		if !readAll || strings.Trim(string(buf[:n]), "x") != "" {
			t.Errorf("READ: got %d bytes, EOF %t, error %v; want 100000 times x, and EOF", n, eof, err)
		}
		if err := file.Write(ctx, []byte("more"), 100_000); err != nil {
			t.Error(err)
		}
		if err := errors.Join(file.Close(ctx), mount.Close(ctx)); err != nil {
			t.Error(err)
		}

		node(cli.ExitOK, "volume", "check", "projects")
		node(cli.ExitOK, "status")
		node(cli.ExitOK, "backup", "run", "projects", "--repository", t.TempDir())

		err = filepath.WalkDir(filepath.Join(data, "adopt"), func(path string, e fs.DirEntry, err error) error {
			if err == nil && !e.IsDir() {
				t.Errorf("%s is left, want no files after the adoption", path)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}

		fill()
		released := filepath.Join(dir, "out")
		clitest.Mentions(t, node(cli.ExitUsage, "volume", "release", "projects", released), "--yes=projects")
		clitest.Mentions(t, node(cli.ExitFailed, "volume", "release", "projects", files, "--yes=projects"), "not empty")
		clitest.Mentions(t, node(cli.ExitFailed, adopt...), "volume projects already exists")
		clitest.Mentions(t, node(cli.ExitFailed, "volume", "adopt", data, "--dry-run"), "belongs to the node")

		out := node(cli.ExitOK, "volume", "release", "projects", released, "--yes=projects")
		clitest.Mentions(t, out, released+"/srv/projects 127.0.0.1(rw,no_root_squash,insecure)")
		text, err := os.ReadFile(filepath.Join(released, "srv/projects/team/large"))
		if err != nil || len(text) != 100_004 || !strings.HasSuffix(string(text), "xmore") {
			t.Errorf("the released file: got %d bytes and error %v, want 100004 that end in xmore", len(text), err)
		}
		if left, err := os.ReadDir(filepath.Join(data, "release")); err != nil || len(left) > 0 {
			t.Errorf("the node's release directory: got %v and error %v, want it empty", left, err)
		}

		node(cli.ExitFailed, "volume", "release", "projects", released)
		node(cli.ExitOK, "status")
	})
}
