package locate

import (
	"context"
	"maps"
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

// Holders says what needs the given blocks, for each storage that they are in. That is the path of
// a file, unless the blocks are or were shared. It is then a list of files and of exports whose
// snapshots have them. Like Paths, it may read all metadata, and returns what it has found when ctx
// is canceled.
func Holders(ctx context.Context, base *txn.Base, blocks []content.Range) (map[schema.Ino]string, error) {
	users := map[schema.Ino][]schema.Ino{}
	datasets := map[schema.Ino][]string{}
	var shared []content.Range
	err := base.Inspect(func(tx *txn.Tx) error {
		for _, r := range blocks {
			if n, errno := tx.Record(schema.Ino(r.File)); errno == nfsstatus.OK && n.Mapped {
				shared = append(shared, r)
			} else {
				users[schema.Ino(r.File)] = []schema.Ino{schema.Ino(r.File)}
			}
		}
		return nil
	})
	for from, more := (schema.VersionKey{}), len(shared) > 0; more && err == nil && ctx.Err() == nil; {
		err = filedata.Inspect(base, func(tx *txn.Tx, files *filedata.Files) error {
			seen := 0
			more = false
			tx.ScanVersions(from, schema.VersionKey{Ino: schema.AllInodes}, func(k schema.VersionKey, born uint64, body []byte) bool {
				from, seen = k, seen+1
				if seen > pathCheckInterval || k.Kind != schema.VersionExtent {
					more = seen > pathCheckInterval
					return !more
				}
				e, ok := files.DecodeExtent(k, born, body)
				has := e.Stored()
				if !ok || !slices.ContainsFunc(shared, func(r content.Range) bool { return r.File == has.File && r.First < has.End && has.First < r.End }) {
					return ok
				}
				if k.Epoch == schema.LiveEpoch {
					users[e.File] = appendFew(users[e.File], k.Ino)
				} else if n, errno := tx.Record(k.Ino); errno == nfsstatus.OK && tx.Datasets.Get(n.Dataset) != nil {
					datasets[e.File] = appendFew(datasets[e.File], "snapshots of "+tx.Datasets.Get(n.Dataset).Path)
				}
				return true
			})
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	paths, err := Paths(ctx, base, slices.Concat(slices.Collect(maps.Values(users))...))
	holders := map[schema.Ino]string{}
	for _, r := range blocks {
		var names []string
		for _, ino := range users[schema.Ino(r.File)] {
			if paths[ino] != "" {
				names = append(names, paths[ino])
			}
		}
		names = append(names, datasets[schema.Ino(r.File)]...)
		holders[schema.Ino(r.File)] = abridge.Path(strings.Join(names, ", "))
	}
	return holders, err
}

// appendFew appends an item to a list of at most maxHolders different ones.
func appendFew[T comparable](all []T, item T) []T {
	if len(all) == maxHolders || slices.Contains(all, item) {
		return all
	}
	return append(all, item)
}
