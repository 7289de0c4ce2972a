//go:build invariants

package content

import (
	"strings"
	"testing"

	"holdfast/internal/base/invariants"
	"holdfast/internal/storage/store"
)

func TestAssertionsFire(t *testing.T) {
	tests := []struct {
		name    string
		corrupt func(txn *Txn)
		want    string
	}{
		{
			name:    "buffer reused",
			corrupt: func(txn *Txn) { txn.Ops[0].data[0]++ },
			want:    "without its checksum",
		},
		{
			name:    "stale version",
			corrupt: func(txn *Txn) { txn.index++ },
			want:    "invalid chunk",
		},
		{
			name:    "patch lost",
			corrupt: func(txn *Txn) { txn.records.Delete(Key(PrefixPatch, 1, 1)) },
			want:    "but its chunk says true",
		},
		{
			name:    "range added twice",
			corrupt: func(txn *Txn) { txn.addExtent(PrefixAllocated, 1, extent{first: 5, end: 9}) },
			want:    "overlap",
		},
		{
			name:    "held pack overwritten",
			corrupt: func(txn *Txn) { txn.Ops[0].object |= packBit },
			want:    "which the log holds",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var txn Txn
			txn.Begin(store.NewMem(), heldPacks{}, 1 /* index */, 0 /* missing */)
			file := File{ID: 1}
			txn.Write(&file, 0, make([]byte, 2*BlockBytes), nil /* bulk */)
			txn.Write(&file, BlockBytes+1, []byte("patch"), nil /* bulk */)
			txn.addExtent(PrefixAllocated, file.ID, extent{first: 4, end: 8})
			txn.AssertEntry()

			test.corrupt(&txn)
			got := invariants.Catch(txn.AssertEntry)
			if !strings.Contains(string(got), test.want) {
				t.Errorf("the violation is %q, want one with %q", got, test.want)
			}
		})
	}
}

// heldPacks is a log that releases no pack.
type heldPacks struct{ NoPacks }

func (heldPacks) Holds(uint64) bool { return true }
