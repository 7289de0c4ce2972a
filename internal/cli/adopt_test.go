package cli

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestAdopt adopts files on a running node and then accesses them from a client.
func TestAdopt(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		machines := newFleet(t, "a").initAndJoin()
		ctx, dir, node := machines.Nodes[0].Context(), machines.Dir, machines.on("a")
		data, files := machines.Nodes[0].Dir, filepath.Join(dir, "projects")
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
		at := "127.0.0.1:2049"
		adopt := []string{"volume", "adopt", files, "--listen", at, "--client", "127.0.0.1:rw,no_root_squash,insecure", "--reserve", "64MiB", "--export", "/srv/projects"}

		outside := filepath.Join(dir, "outside")
		if err := os.Link(filepath.Join(files, "hello"), outside); err != nil {
			t.Fatal(err)
		}
		if out := node(ExitAttention, "volume", "adopt", files, "--dry-run"); !strings.Contains(out, "2 files") || !strings.Contains(out, "outside the directory") {
			t.Error(out)
		}
		if out := node(ExitFailed, adopt...); !strings.Contains(out, "nothing was changed") {
			t.Error(out)
		}
		if err := os.Remove(outside); err != nil {
			t.Fatal(err)
		}
		node(ExitOK, "volume", "adopt", files, "--dry-run")
		node(ExitOK, "volume", "adopt", files, "--undo") // nothing to undo
		if out := node(ExitOK, adopt...); !strings.Contains(out, "2 files") || !strings.Contains(out, "/srv/projects") {
			t.Error(out)
		}
		if left, err := os.ReadDir(files); err != nil || len(left) > 0 {
			t.Errorf("in the directory there are %v, %v", left, err)
		}
		c, err := nfsclient.Mount(ctx, nfsclient.Config{Address: at, Export: "/srv/projects"})
		if err != nil {
			t.Fatal(err)
		}
		team, _, err := c.Lookup(ctx, c.Root(), "team")
		if err != nil {
			t.Fatal(err)
		}
		f, err := c.Open(ctx, team, "large", nfsclient.OpenOptions{})
		if err != nil {
			t.Fatal(err)
		}
		buf := make([]byte, 100_010)
		if n, eof, err := f.Read(ctx, buf, 0); n != 100_000 || !eof || err != nil || strings.Trim(string(buf[:n]), "x") != "" {
			t.Errorf("read %d bytes, %v", n, err)
		}
		if err := f.Write(ctx, []byte("more"), 100_000); err != nil {
			t.Error(err)
		}
		if err := errors.Join(f.Close(ctx), c.Close(ctx)); err != nil {
			t.Error(err)
		}
		node(ExitOK, "volume", "check", "projects")
		node(ExitOK, "status")
		node(ExitOK, "backup", "run", "projects", "--repository", t.TempDir())
		err = filepath.WalkDir(filepath.Join(data, "adopt"), func(path string, e fs.DirEntry, err error) error {
			if err == nil && !e.IsDir() {
				t.Errorf("%s is left", path)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
		fill()
		to := filepath.Join(dir, "out")
		if out := node(ExitUsage, "volume", "release", "projects", to); !strings.Contains(out, "--yes=projects") {
			t.Error(out)
		}
		if out := node(ExitFailed, "volume", "release", "projects", files, "--yes=projects"); !strings.Contains(out, "not empty") {
			t.Error(out)
		}
		if out := node(ExitFailed, adopt...); !strings.Contains(out, "volume projects already exists") {
			t.Error(out)
		}
		if out := node(ExitFailed, "volume", "adopt", data, "--dry-run"); !strings.Contains(out, "belongs to the node") {
			t.Error(out)
		}
		if out := node(ExitOK, "volume", "release", "projects", to, "--yes=projects"); !strings.Contains(out, to+"/srv/projects 127.0.0.1(rw,no_root_squash,insecure)") {
			t.Error(out)
		}
		if text, err := os.ReadFile(filepath.Join(to, "srv/projects/team/large")); err != nil || len(text) != 100_004 || !strings.HasSuffix(string(text), "xmore") {
			t.Errorf("the file has %d bytes, %v", len(text), err)
		}
		if left, err := os.ReadDir(filepath.Join(data, "release")); err != nil || len(left) > 0 {
			t.Errorf("%v is left, %v", left, err)
		}
		node(ExitFailed, "volume", "release", "projects", to)
		node(ExitOK, "status")
	})
}
