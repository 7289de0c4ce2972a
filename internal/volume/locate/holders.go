package locate

import (
	"context"
	"slices"
	"strings"

	"holdfast/internal/base/abridge"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// pathCheckInterval is the number of records that Holders scans between cancellation checks.
const pathCheckInterval = 4096

// Paths finds a path for each of the inodes. A file does not record its names, so this may scan all
// directory entries. If ctx is canceled, it returns the paths found so far. It takes no lock.
func Paths(ctx context.Context, base *txn.Base, inos []schema.Ino) (map[schema.Ino]string, error) {
	return new(Finder).Find(base, inos, func() bool { return ctx.Err() == nil })
}

// maxHolders is the number of files that Holders names for one storage.
const maxHolders = 8

// Holders describes what uses the given blocks. The result's keys are storages: the inode numbers
// under which the blocks are stored. A description is the path of a file, unless the blocks are or
// were shared. It is then a list of files and of exports whose snapshots have them. Like Paths, it
// may read all metadata, and returns what it has found when ctx is canceled.
func Holders(ctx context.Context, base *txn.Base, blocks []content.Range) (map[schema.Ino]string, error) {
	search := holderSearch{files: map[schema.Ino][]schema.Ino{}, snapshots: map[schema.Ino][]string{}}
	err := base.Inspect(func(tx *txn.Tx) error {
		for _, span := range blocks {
			storage := schema.Ino(span.File)
			// Only the blocks of a mapped file can be shared. Others belong to the file whose
			// number the storage has.
			if inode, status := tx.Record(storage); status == nfsstatus.OK && inode.Mapped {
				search.sharedBlocks = append(search.sharedBlocks, span)
			} else {
				search.files[storage] = []schema.Ino{storage}
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	more := len(search.sharedBlocks) > 0
	for more && ctx.Err() == nil {
		err := filedata.Inspect(base, func(tx *txn.Tx, files *filedata.Files) error {
			more = search.step(tx, files)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}

	var inos []schema.Ino
	for _, files := range search.files {
		inos = append(inos, files...)
	}
	paths, err := Paths(ctx, base, inos)

	holders := map[schema.Ino]string{}
	for _, span := range blocks {
		storage := schema.Ino(span.File)
		holders[storage] = search.describe(storage, paths)
	}
	return holders, err
}

// holderSearch is one call of Holders.
type holderSearch struct {
	sharedBlocks []content.Range   // the blocks to which the extents of any file may refer
	nextVersion  schema.VersionKey // where the next step starts

	// These are the holders that have been found, by storage.
	files     map[schema.Ino][]schema.Ino
	snapshots map[schema.Ino][]string
}

// step scans the next records for extents that refer to the shared blocks, and reports whether more
// are left.
func (s *holderSearch) step(tx *txn.Tx, files *filedata.Files) (more bool) {
	seen := 0
	end := schema.VersionKey{Ino: schema.AllInodes}
	tx.ScanVersions(s.nextVersion, end, func(key schema.VersionKey, born uint64, body []byte) bool {
		s.nextVersion = key
		seen++
		if seen > pathCheckInterval {
			more = true
			return false
		}
		if key.Kind != schema.VersionExtent {
			return true
		}

		extent, ok := files.DecodeExtent(key, born, body)
		if ok && s.overlaps(extent.Stored()) {
			s.addHolder(tx, extent.File, key)
		}
		return ok
	})
	return more
}

// overlaps reports whether stored has any of the shared blocks.
func (s *holderSearch) overlaps(stored content.Range) bool {
	return slices.ContainsFunc(s.sharedBlocks, func(span content.Range) bool {
		return span.File == stored.File && span.First < stored.End && stored.First < span.End
	})
}

// addHolder notes that the extent with the given key refers to a storage. The holder of a current
// extent is its file, and that of an old one is the snapshots of the file's dataset.
func (s *holderSearch) addHolder(tx *txn.Tx, storage schema.Ino, key schema.VersionKey) {
	if key.Era == schema.LiveEra {
		s.files[storage] = appendFew(s.files[storage], key.Ino)
		return
	}

	inode, status := tx.Record(key.Ino)
	if status != nfsstatus.OK {
		return
	}
	if dataset := tx.Datasets.Get(inode.Dataset); dataset != nil {
		s.snapshots[storage] = appendFew(s.snapshots[storage], "snapshots of "+dataset.Path)
	}
}

// describe lists the holders of a storage, without the files whose paths are unknown.
func (s *holderSearch) describe(storage schema.Ino, paths map[schema.Ino]string) string {
	var names []string
	for _, ino := range s.files[storage] {
		if paths[ino] != "" {
			names = append(names, paths[ino])
		}
	}
	names = append(names, s.snapshots[storage]...)
	return abridge.Path(strings.Join(names, ", "))
}

// appendFew appends an item to a list of at most maxHolders different ones.
func appendFew[T comparable](all []T, item T) []T {
	if len(all) == maxHolders || slices.Contains(all, item) {
		return all
	}
	return append(all, item)
}
