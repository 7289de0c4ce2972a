package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
)

// TestStoredState reads a state that an earlier build stored and checks that it keeps all its
// values, because nodes of both builds read it.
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
	// A new setting adds its default, but nothing that was stored may change.
	var was, is struct{ State any }
	err = errors.Join(err, json.Unmarshal(stored, &was), json.Unmarshal(again.Bytes(), &is))
	added := cmp.FilterPath(func(p cmp.Path) bool {
		old, _ := p.Last().Values()
		_, isKey := p.Last().(cmp.MapIndex)
		return isKey && !old.IsValid()
	}, cmp.Ignore())
	if err != nil || !cmp.Equal(was, is, added) {
		t.Errorf("it is written as\n%s\nand was\n%s\n%v", again.Bytes(), stored, err)
	}
	v := m.State().Volume("main")
	if v == nil || v.LastLeader != 2 || v.MemberID(2) == 2 || len(v.ReplicaNodes()) != 3 || v.Resource().Prefer[0] != "b" {
		t.Errorf("the volume is %+v", v)
	}
}

// TestOldFormatIsRefused checks both places in which a node can meet an old cluster version: the
// stored state, and the first entry of a log that has no checkpoint yet.
func TestOldFormatIsRefused(t *testing.T) {
	const old = clusterversion.Oldest - 1
	state := fmt.Appendf(nil, `{"version":%d}`, old)
	stored := fmt.Appendf(nil, `{"format":%d,"crc32c":%d,"state":%s}`, documentFormat, crc32.Checksum(state, castagnoli), state)
	if _, _, err := decodeDocument(stored); !errors.Is(err, ErrTooOld) {
		t.Errorf("the stored state: %v", err)
	}
	if _, _, err := new(State).apply(&Command{Init: &Init{ID: "c", Node: Node{Number: 1, MaxVersion: old}}}); !errors.Is(err, ErrTooOld) {
		t.Errorf("the first entry: %v", err)
	}
}
