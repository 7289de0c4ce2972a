package adopt

import (
	"os/exec"
	"path/filepath"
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
