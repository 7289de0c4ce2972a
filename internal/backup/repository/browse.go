package repository

import (
	"context"
	"errors"
	"fmt"
	"path"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// maxScannedEntries is the number of records after which a page of List ends, however few names
// have matched.
const maxScannedEntries = 200_000

// File is an entry of a directory. Its Attr lacks the extended attributes.
type File struct {
	Name string
	Attr snapdiff.FileAttr
}

// ReadEach opens some of the Backups in turn, until visit returns false. The readers share a cache,
// because backups share most of their tables. If err is set, only the reader's Backup is valid.
func (r *Repository) ReadEach(ctx context.Context, backups []Backup, visit func(rd *Reader, err error) bool) {
	frames := r.newFrameReader()
	for _, backup := range backups {
		contents, err := r.readManifest(ctx, backup.Manifest)
		reader := &Reader{Backup: backup, Source: contents.Source, trees: contents.Exports, frames: frames}
		if !visit(reader, err) {
			return
		}
	}
}

// Trail returns the top directory of an export and the file for each name of a path in it, as far
// as they exist. It leaves out their extended attributes.
func (rd *Reader) Trail(ctx context.Context, export string, names []string) (trail []snapdiff.FileAttr, _ error) {
	walk, id, err := rd.find(ctx, Selection{Export: export})
	if errors.Is(err, ErrNotFound) {
		return nil, nil
	}

	for err == nil && id != 0 {
		var attr snapdiff.FileAttr
		attr, err = walk.basicAttributes(ctx, id)
		trail = append(trail, attr)
		if err != nil || len(names) == 0 {
			break
		}

		id, err = walk.lookup(ctx, id, names[0])
		names = names[1:]
	}
	return trail, err
}

// List returns up to limit matching entries of a directory, in order from the name from on. next is
// where the next page starts, or "".
func (rd *Reader) List(
	ctx context.Context, dir Selection, from string, limit int, match func(name string) bool,
) (files []File, next string, _ error) {
	walk, id, err := rd.find(ctx, dir)
	if err != nil {
		return nil, "", err
	}
	attr, err := walk.basicAttributes(ctx, id)
	if err != nil {
		return nil, "", err
	}
	if attr.Type != schema.TypeDir {
		return nil, "", fmt.Errorf("directory %q %w in backup %s",
			path.Join(dir.Export, dir.Path), ErrNotFound, rd.Name)
	}

	records := walk.entriesFrom(ctx, id, from)
	for scanned := 0; ; scanned++ {
		rec, err := records()
		if rec == nil || err != nil {
			return files, "", err
		}

		wanted := rec.child != 0 && match(rec.name)
		if scanned == maxScannedEntries || (wanted && len(files) == limit) {
			return files, rec.name, nil
		}
		if !wanted {
			continue
		}

		attr, err := walk.basicAttributes(ctx, rec.child)
		if err != nil {
			return nil, "", err
		}
		files = append(files, File{Name: rec.name, Attr: attr})
	}
}

func (w *walker) basicAttributes(ctx context.Context, id schema.FileID) (snapdiff.FileAttr, error) {
	inode, _, err := w.inode(ctx, id)
	if err != nil {
		return snapdiff.FileAttr{}, err
	}

	attr := *inode.attr
	attr.Xattrs = nil
	return attr, nil
}

// entriesFrom returns the records of a directory, without reading the entries before a name.
func (w *walker) entriesFrom(ctx context.Context, dir schema.FileID, name string) source {
	var tables []source
	for _, index := range w.indexes {
		head := w.frames.scanTable(ctx, index, dir, dir)
		rest := w.frames.scanTableFrom(ctx, index, key{id: dir, kind: kindEntry, name: name}, dir)

		// The inode cannot be skipped, because it may hide the entries of older tables.
		started := false
		tables = append(tables, func() (*record, error) {
			if started {
				return rest()
			}
			started = true

			first, err := head()
			if first == nil || first.kind == kindInode {
				return first, err
			}
			return rest()
		})
	}
	return merged(tables)
}
