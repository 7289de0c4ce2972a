//go:build invariants

package txn

import (
	"strings"
	"testing"

	"holdfast/internal/base/invariants"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

func TestAssertionsFire(t *testing.T) {
	tests := []struct {
		name    string
		corrupt func(tx *Tx)
		want    string
	}{
		{
			name:    "inode changed in place",
			corrupt: func(tx *Tx) { tx.Inodes[tx.State.NextIno].Used += content.BlockBytes },
			want:    "is accounted as",
		},
		{
			name:    "file counted twice",
			corrupt: func(tx *Tx) { tx.State.Inodes++ },
			want:    "adds 1 files, but counts 2",
		},
		{
			name:    "growth without admission",
			corrupt: func(tx *Tx) { tx.Space.Room.Full = true },
			want:    "to full disks",
		},
		{
			name: "content is checked too",
			corrupt: func(tx *Tx) {
				data := make([]byte, content.BlockBytes)
				tx.Blocks.Write(&content.File{ID: 1}, 0, data, nil /* bulk */)
				data[0]++
			},
			want: "without its checksum",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			base := &Base{Store: store.NewMem(), Packs: content.NoPacks{}}
			base.Cache.Inodes = NewInodes(DefaultInodesBytes)
			base.Reset()
			if err := base.Format(); err != nil {
				t.Fatal(err)
			}

			var tx Tx
			tx.BeginApply(base, 1 /* index */, 1 /* stamp */, nil /* entry */)
			root := &schema.Inode{Ino: schema.RootIno, Dataset: schema.RootIno}
			tx.put(tx.NewInode(root, schema.TypeFile))
			tx.Space.assertEntry()

			test.corrupt(&tx)
			got := invariants.Catch(func() {
				if err := tx.Commit(); err != nil {
					t.Error(err)
				}
			})
			if !strings.Contains(string(got), test.want) {
				t.Errorf("the violation is %q, want one with %q", got, test.want)
			}
		})
	}
}
