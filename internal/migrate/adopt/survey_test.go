package adopt

import (
	"context"
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// hostACL returns a POSIX ACL in the kernel's format: full access for the owner and user 1000, read
// access for the group, and none for others.
func hostACL() []byte {
	const noID = 0xffffffff
	entries := []struct {
		tag, perm uint16
		id        uint32
	}{
		{tag: 1, perm: 7, id: noID},  // owner
		{tag: 2, perm: 7, id: 1000},  // named user
		{tag: 4, perm: 4, id: noID},  // group
		{tag: 16, perm: 7, id: noID}, // mask
		{tag: 32, perm: 0, id: noID}, // others
	}

	value := binary.LittleEndian.AppendUint32(nil, 2 /* version */)
	for _, entry := range entries {
		value = binary.LittleEndian.AppendUint16(value, entry.tag)
		value = binary.LittleEndian.AppendUint16(value, entry.perm)
		value = binary.LittleEndian.AppendUint32(value, entry.id)
	}
	return value
}

func TestObstacles(t *testing.T) {
	env := newFixture(t)
	outside := filepath.Join(filepath.Dir(env.Dir), "outside")
	if err := os.Link(filepath.Join(env.Dir, "hello"), outside); err != nil {
		t.Fatal(err)
	}

	survey, err := env.Scan(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	if len(survey.Obstacles) != 1 || !strings.Contains(survey.Obstacles[0], "hello") || survey.Dirs != 3 {
		t.Errorf("got the survey %+v, want 3 directories and one obstacle that names hello", survey)
	}

	for dir, possible := range map[string]bool{
		env.Dir:                              true,
		env.Data:                             false,
		filepath.Join(env.Data, "volumes"):   false,
		filepath.Join(env.Data, "people"):    true,
		filepath.Dir(filepath.Dir(env.Data)): false,
		outside:                              false,
	} {
		if dir != outside {
			if err := os.MkdirAll(dir, 0o755); err != nil {
				t.Fatal(err)
			}
		}
		options := Options{Data: env.Data, Dir: dir}
		if err := options.Check(); (err == nil) != possible {
			t.Errorf("Check of %s: got %v, want success: %t", dir, err, possible)
		}
	}
}

// TestConcurrentChange modifies a file while the directory is being adopted.
func TestConcurrentChange(t *testing.T) {
	env := newFixture(t)
	env.stepHook = func(name string) error {
		if name != "store" {
			return nil
		}
		return os.WriteFile(filepath.Join(env.Dir, "new"), []byte("in the last moment"), 0o644)
	}

	const want = "changed during the operation"
	if attempt, err := env.Begin(context.Background()); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("Begin: got %+v, %v; want an error with %q", attempt, err, want)
	}
	if text, err := os.ReadFile(filepath.Join(env.Dir, "new")); err != nil || string(text) != "in the last moment" {
		t.Errorf(`the new file: got %q, %v; want "in the last moment"`, text, err)
	}
}
