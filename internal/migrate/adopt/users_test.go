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
	if users := ProgramsUsing(dir, "/"); len(users) > 0 {
		t.Errorf("an unused directory: got the users %q, want none", users)
	}

	cmd := exec.Command("cat")
	cmd.Dir = dir
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	if users := ProgramsUsing(dir, "/"); len(users) != 1 || !strings.Contains(users[0], "process") {
		t.Errorf("the working directory of cat: got the users %q, want one process", users)
	}
	if users := ProgramsUsing(filepath.Dir(dir), dir); len(users) > 0 {
		t.Errorf("with cat in the data directory: got the users %q, want none", users)
	}

	if err := stdin.Close(); err != nil {
		t.Error(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}
