package volume

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
)

// pathCheckInterval is the number of names that a search scans between cancellation checks.
const pathCheckInterval = 4096

// Paths finds a path for each of the inodes. A file does not record its names, so this scans all
// directory entries. If ctx is canceled, it returns the paths found so far. It takes no lock.
func (v *Volume) Paths(ctx context.Context, inos []Ino) (map[Ino]string, error) {
	if len(inos) == 0 {
		return map[Ino]string{}, nil
	}
	meta, err := v.store.SnapshotMeta()
	if err != nil {
		return nil, fmt.Errorf("volume: look for paths: %w", err)
	}
	defer meta.Close()
	wanted := make(map[Ino]bool, len(inos))
	for _, ino := range inos {
		wanted[ino] = true
	}
	found := make(map[Ino]string, len(inos))
	dirs := map[Ino]string{RootIno: ""}
	names, bad := 0, error(nil)
	err = meta.Scan([]byte{prefixDirent}, []byte{prefixDirent + 1}, func(key, value []byte) bool {
		if names++; names%pathCheckInterval == 0 && ctx.Err() != nil {
			return false
		}
		d, err := decodeDirent(value)
		if err != nil {
			bad = err
			return false
		}
		if wanted[d.ino] && found[d.ino] == "" {
			var dir string
			if dir, bad = dirPath(meta, inoOfKey(key), dirs); bad == nil {
				found[d.ino] = dir + "/" + d.name
			}
		}
		return bad == nil && len(found) < len(wanted)
	})
	if err == nil {
		err = bad
	}
	if err != nil {
		return nil, fmt.Errorf("volume: look for paths: %w", err)
	}
	return found, nil
}

// dirPath returns the path of a directory. known caches earlier results.
func dirPath(meta store.MetaSnapshot, dir Ino, known map[Ino]string) (string, error) {
	var below []string
	at := dir
	for ; ; at = parentOf(meta, at) {
		if path, ok := known[at]; ok {
			below = append(below, path)
			break
		}
		name, err := nameIn(meta, parentOf(meta, at), at)
		if err != nil {
			return "", err
		}
		below = append(below, name)
	}
	var path strings.Builder
	path.WriteString(below[len(below)-1])
	for i := len(below) - 2; i >= 0; i-- {
		path.WriteString("/" + below[i])
	}
	known[dir] = path.String()
	return path.String(), nil
}

// parentOf returns the parent of a directory, or the root if the directory does not exist.
func parentOf(meta store.MetaSnapshot, dir Ino) Ino {
	parent := RootIno
	_ = meta.Scan(inodeKey(dir), inodeKey(dir+1), func(_, value []byte) bool {
		if n, err := decodeInode(dir, value); err == nil {
			parent = n.Parent
		}
		return false
	})
	return parent
}

// nameIn returns the name of an inode in a directory.
func nameIn(meta store.MetaSnapshot, dir, ino Ino) (name string, err error) {
	name = "?"
	scanErr := meta.Scan(direntKey(dir, 0), direntKey(dir+1, 0), func(_, value []byte) bool {
		var d dirent
		if d, err = decodeDirent(value); err == nil && d.ino == ino {
			name = d.name
			return false
		}
		return err == nil
	})
	if err == nil {
		err = scanErr
	}
	return name, err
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
