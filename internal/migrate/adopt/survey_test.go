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
	b := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range []struct {
		tag, perm uint16
		id        uint32
	}{{1, 7, 0xffffffff}, {2, 7, 1000}, {4, 4, 0xffffffff}, {16, 7, 0xffffffff}, {32, 0, 0xffffffff}} {
		b = binary.LittleEndian.AppendUint16(b, e.tag)
		b = binary.LittleEndian.AppendUint16(b, e.perm)
		b = binary.LittleEndian.AppendUint32(b, e.id)
	}
	return b
}

func TestObstacles(t *testing.T) {
	o := newFixture(t)
	outside := filepath.Join(filepath.Dir(o.Dir), "outside")
	if err := os.Link(filepath.Join(o.Dir, "hello"), outside); err != nil {
		t.Fatal(err)
	}
	s, err := o.Scan(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	if len(s.Obstacles) != 1 || !strings.Contains(s.Obstacles[0], "hello") || s.Dirs != 3 {
		t.Errorf("%+v", s)
	}
	for dir, possible := range map[string]bool{
		o.Dir: true, o.Data: false, filepath.Join(o.Data, "volumes"): false, filepath.Join(o.Data, "people"): true, filepath.Dir(filepath.Dir(o.Data)): false,
		outside: false,
	} {
		if dir != outside {
			if err := os.MkdirAll(dir, 0o755); err != nil {
				t.Fatal(err)
			}
		}
		at := Options{Data: o.Data, Dir: dir}
		if err := at.Check(); (err == nil) != possible {
			t.Errorf("%s: %v", dir, err)
		}
	}
}

// TestConcurrentChange modifies a file while the directory is being adopted.
func TestConcurrentChange(t *testing.T) {
	o := newFixture(t)
	o.step = func(name string) error {
		if name != "store" {
			return nil
		}
		return os.WriteFile(filepath.Join(o.Dir, "new"), []byte("in the last moment"), 0o644)
	}
	if a, err := o.Begin(context.Background()); err == nil || !strings.Contains(err.Error(), "changed during the operation") {
		t.Errorf("%+v, %v", a, err)
	}
	if text, err := os.ReadFile(filepath.Join(o.Dir, "new")); err != nil || string(text) != "in the last moment" {
		t.Errorf("the new file has %q, %v", text, err)
	}
}
