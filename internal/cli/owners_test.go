//go:build integration

package cli

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// TestInitKeepsOwners forms a cluster on a disk with files that are to be adopted.
func TestInitKeepsOwners(t *testing.T) {
	data := t.TempDir()
	file := filepath.Join(data, "diary")
	err := errors.Join(os.Chown(data, 901, 901), os.WriteFile(file, nil, 0o600), os.Chown(file, 1000, 1000))
	if err != nil {
		t.Fatal(err)
	}

	code, out, errOut := run("init", "--data", data, "--name", "a", "--peer", "127.0.0.12:7430")
	info, err := os.Stat(file)
	if code != ExitOK || err != nil {
		t.Fatalf("init: got exit code %d, and %v for the file; want 0 and no error\n%s%s", code, err, out, errOut)
	}
	if uid, _, _ := ownerOf(info); uid != 1000 {
		t.Errorf("the file belongs to %d, want 1000", uid)
	}
}

// TestChownDataDir covers root creating a node in a data directory that the service's user owns.
func TestChownDataDir(t *testing.T) {
	const user = 12345
	dir := t.TempDir()
	if err := os.Chown(dir, user, user); err != nil {
		t.Fatal(err)
	}

	if code, _, errOut := run("init", "--name", "a", "--peer", "127.0.0.11", "--data", dir); code != ExitOK {
		t.Fatalf("init: got exit code %d, want 0: %s", code, errOut)
	}

	files := 0
	err := filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err != nil {
			return err
		}

		files++
		info, err := e.Info()
		if err != nil {
			return err
		}
		if uid, gid, ok := ownerOf(info); !ok || uid != user || gid != user {
			t.Errorf("%s belongs to %d:%d, want %d:%d", path, uid, gid, user, user)
		}
		return nil
	})
	if err != nil || files < 5 {
		t.Errorf("the data directory: got %d files and error %v, want at least 5 files", files, err)
	}
}
