package volume

import (
	"testing"

	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// TestHotRecordsNeedNoDatabase repeats lookups, an overwrite and a read that scans chunks.
func TestHotRecordsNeedNoDatabase(t *testing.T) {
	node := newDiskSite(t, func(*Builder) []schema.DirEntry { return nil })
	disk := node.store.(*diskstore.Disk)
	data := noise(1, 4*content.ChunkBlocks*content.BlockBytes)
	node.do(func(tx *Tx) {
		root := node.inodeIn(tx, schema.RootIno)
		file := must(t)(tx.Tree.Create(nil, root, "file", schema.TypeFile, namespace.CreateAttr{}))
		must(t)(tx.Files.Write(nil, file, 0, data))
	})

	lookUp := func(tx *Tx, name string) (*schema.Inode, nfsstatus.Status) {
		return tx.Tree.Lookup(nil, node.inodeIn(tx, schema.RootIno), name)
	}
	round := func() (lookups, iterators uint64) {
		// Staged changes would answer the reads without any cache.
		if err := disk.FlushMeta(t.Context()); err != nil {
			t.Fatal(err)
		}

		err := node.v.readYielding(0 /* now */, txn.OwnFiles, func(tx *Tx) {
			if _, status := lookUp(tx, "missing"); status != nfsstatus.ErrNoEnt {
				t.Errorf("Lookup of a missing name: got %v, want %v", status, nfsstatus.ErrNoEnt)
			}
			_, _, status := tx.Files.Read(must(t)(lookUp(tx, "file")), 0, data)
			must(t)(nil, status)
		})
		if err != nil {
			t.Fatal(err)
		}

		node.do(func(tx *Tx) {
			must(t)(tx.Files.Write(nil, must(t)(lookUp(tx, "file")), 0, data[:content.BlockBytes]))
		})
		return disk.Misses()
	}

	coldLookups, coldIterators := round()
	lookups, iterators := round()
	if lookups != coldLookups || iterators != coldIterators {
		t.Errorf("the second round needed %d lookups and %d iterators, want none",
			lookups-coldLookups, iterators-coldIterators)
	}
}
