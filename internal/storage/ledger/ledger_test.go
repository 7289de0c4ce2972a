package ledger

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestGroupLedger checks that the ledger persists memberships and rejects invalid content.
func TestGroupLedger(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "groups.json")
	if err := os.WriteFile(file, []byte(`{"0":{},"3":{"since":17}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	b, err := Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	if p, ok := b.Get(3); !ok || p != (Entry{Since: 17}) {
		t.Errorf("group 3 is %+v, %v", p, ok)
	}
	again := Entry{Since: 40, Generation: 2}
	for _, err := range []error{b.Remove(3), b.Add(3, again), b.Add(3, Entry{Since: 50, Generation: 9}), b.Add(4, Entry{Since: 41})} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if b, err = Load(dir); err != nil {
		t.Fatal(err)
	}
	if p, ok := b.Get(3); !ok || p != again || len(b.List()) != 3 {
		t.Errorf("group 3 is %+v, %v, of %d", p, ok, len(b.List()))
	}
	if err := os.WriteFile(file, []byte(`{"3":"x"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(dir); err == nil || !strings.Contains(err.Error(), "groups.json") {
		t.Errorf("a damaged file: %v", err)
	}
}

// TestFailedWrite checks that an entry that could not be written does not pass for a durable one.
func TestFailedWrite(t *testing.T) {
	b, err := Load(filepath.Join(t.TempDir(), "gone"))
	if err != nil {
		t.Fatal(err)
	}
	if first, second := b.Add(3, Entry{}), b.Add(3, Entry{}); first == nil || second == nil {
		t.Errorf("the errors are %v and %v", first, second)
	}
}
