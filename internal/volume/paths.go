package volume

import (
	"context"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/volume/content"
)

// pathCheckInterval is the number of records that Holders scans between cancellation checks.
const pathCheckInterval = 4096

// Paths finds a path for each of the inodes. A file does not record its names, so this may scan all
// directory entries. If ctx is canceled, it returns the paths found so far. It takes no lock.
func (v *Volume) Paths(ctx context.Context, inos []Ino) (map[Ino]string, error) {
	return new(PathFinder).Find(v, inos, func() bool { return ctx.Err() == nil })
}

// maxHolders is the number of files that Holders names for one storage.
const maxHolders = 8

// Holders says what needs the given blocks, for each storage that they are in. That is the path of
// a file, unless the blocks are or were shared. It is then a list of files and of exports whose
// snapshots have them. Like Paths, it may read all metadata, and returns what it has found when ctx
// is canceled.
func (v *Volume) Holders(ctx context.Context, blocks []content.Range) (map[Ino]string, error) {
	files, datasets := map[Ino][]Ino{}, map[Ino][]string{}
	var shared []content.Range
	err := v.inspect(func(tx *Tx) error {
		for _, r := range blocks {
			if n, errno := tx.record(Ino(r.File)); errno == OK && n.mapped {
				shared = append(shared, r)
			} else {
				files[Ino(r.File)] = []Ino{Ino(r.File)}
			}
		}
		return nil
	})
	for from, more := (versionKey{}), len(shared) > 0; more && err == nil && ctx.Err() == nil; {
		err = v.inspect(func(tx *Tx) error {
			seen := 0
			more = false
			tx.scanVersions(from, versionKey{ino: allInodes}, func(k versionKey, born uint64, body []byte) bool {
				if from, seen = k, seen+1; seen > pathCheckInterval || k.kind != versionExtent {
					more = seen > pathCheckInterval
					return !more
				}
				e, ok := tx.decodeExtent(k, born, body)
				has := e.stored()
				if !ok || !slices.ContainsFunc(shared, func(r content.Range) bool { return r.File == has.File && r.First < has.End && has.First < r.End }) {
					return ok
				}
				if k.epoch == liveEpoch {
					files[e.file] = appendFew(files[e.file], k.ino)
				} else if n, errno := tx.record(k.ino); errno == OK && tx.dataset(n.dataset) != nil {
					datasets[e.file] = appendFew(datasets[e.file], "snapshots of "+tx.dataset(n.dataset).Path)
				}
				return true
			})
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	paths, err := v.Paths(ctx, slices.Concat(slices.Collect(maps.Values(files))...))
	holders := map[Ino]string{}
	for _, r := range blocks {
		var names []string
		for _, ino := range files[Ino(r.File)] {
			if paths[ino] != "" {
				names = append(names, paths[ino])
			}
		}
		holders[Ino(r.File)] = strings.Join(append(names, datasets[Ino(r.File)]...), ", ")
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
