package cluster

import (
	"bytes"
	"os"
	"testing"

	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
)

// TestStoredState reads a state as an earlier build has stored it, and wants it to be written in
// the same bytes: nodes of both read it.
func TestStoredState(t *testing.T) {
	stored, err := os.ReadFile("testdata/state.json")
	if err != nil {
		t.Fatal(err)
	}
	fsys := simdisk.New(1)
	if err := vfs.WriteFile(fsys, "state.json", stored); err != nil {
		t.Fatal(err)
	}
	m, err := OpenMachine(fsys, "state.json", func(*State) {})
	if err != nil {
		t.Fatal(err)
	}
	var again bytes.Buffer
	s, err := m.Snapshot(0)
	if err == nil {
		_, err = s.WriteTo(&again)
	}
	if err != nil || !bytes.Equal(again.Bytes(), stored) {
		t.Errorf("it is written as\n%s\nand was\n%s\n%v", again.Bytes(), stored, err)
	}
	v := m.State().Volume("main")
	if v == nil || v.Led != 2 || v.MemberID(2) == 2 || len(v.Keepers()) != 3 || v.Resource().Prefer[0] != "b" {
		t.Errorf("the volume is %+v", v)
	}
}
