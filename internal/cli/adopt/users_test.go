package adopt

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestUsers finds a program that is using a directory.
func TestUsers(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if users := Users(dir, "/"); len(users) > 0 {
		t.Errorf("found users %q of an unused directory", users)
	}
	cmd := exec.Command("cat")
	cmd.Dir = dir
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if users := Users(dir, "/"); len(users) != 1 || !strings.Contains(users[0], "process") {
		t.Errorf("found were %q", users)
	}
	if users := Users(filepath.Dir(dir), dir); len(users) > 0 {
		t.Errorf("in the data directory, found were %q", users)
	}
	if err := in.Close(); err != nil {
		t.Error(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}

// TestExported parses the status files of the kernel's NFS server.
func TestExported(t *testing.T) {
	dir := t.TempDir()
	threads, table := filepath.Join(dir, "threads"), filepath.Join(dir, "etab")
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(table, "/srv/a\\040b\t10.0.0.0/24(rw)\n/srv/a\\040b\tclient(ro)\n/srv\t*(ro)\n/home\t*(rw)\n")
	if found := exported("/srv/a b", threads, table); found != nil {
		t.Errorf("without a server, %q is exported", found)
	}
	write(threads, "8\n")
	if found := exported("/srv/a b/c", threads, table); !slices.Equal(found, []string{"/srv/a b", "/srv"}) {
		t.Errorf("exported is %q", found)
	}
	write(threads, "0\n")
	if found := exported("/srv", threads, table); found != nil {
		t.Errorf("after the server has stopped, %q is exported", found)
	}
}
