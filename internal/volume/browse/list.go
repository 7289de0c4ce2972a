package browse

import (
	"cmp"
	"maps"
	"slices"

	"holdfast/internal/base/pace"
	"holdfast/internal/volume/schema"
)

const (
	// maxScanned is the number of records after which a page ends, however few names have matched.
	maxScanned = 200_000
	// stepRecords is about the number of records in memory. They are divided among the eras.
	stepRecords = 1 << 14
)

// Query selects a page of a directory.
type Query struct {
	Path string
	// In lists the snapshots to look in, oldest first. The last that has a name supplies its file.
	In []*schema.Snapshot
	// From is 0, or the Next of the previous page.
	From uint64
	// Limit is exceeded only to keep the names with one hash together.
	Limit int
	Match func(name string) bool
}

// Page is a part of a directory, in the order of the names' hashes.
type Page struct {
	Files []*File
	// Next is 0 on the last page.
	Next uint64
}

// listed is a name whose inode has not been read yet.
type listed struct {
	// position is the first cookie for the name's hash. The exact one may differ between snapshots.
	position uint64
	name     string
	ino      schema.Ino
	in       *schema.Snapshot
}

// List returns a page, and whether the path is a directory in any of the snapshots.
func (v *View) List(query Query) (page Page, found bool) {
	dirs := v.resolve(query.Path, query.In)
	maps.DeleteFunc(dirs, func(ino schema.Ino, snapshots []*schema.Snapshot) bool {
		dir := v.file(ino, snapshots[len(snapshots)-1])
		return dir == nil || dir.Attr.Type != schema.TypeDir
	})

	for scanned := 0; query.From < schema.EndCookie; {
		if scanned >= maxScanned {
			page.Next = query.From
			break
		}
		pace.TurnstileFrom(v.ctx).Yield(v.ctx)

		names, end, records := v.readNames(dirs, &query)
		for i, entry := range names {
			startsHash := i == 0 || names[i-1].position != entry.position
			if startsHash && len(page.Files) >= query.Limit {
				page.Next = entry.position
				return page, true
			}
			if file := v.file(entry.ino, entry.in); file != nil {
				file.Name = entry.name
				page.Files = append(page.Files, file)
			}
		}
		query.From = end
		scanned += records
	}
	return page, len(dirs) > 0
}

// readNames returns the matching names from query.From to an end of its choice, in order, and the
// number of records that it has read.
func (v *View) readNames(dirs holders, query *Query) (names []listed, end uint64, records int) {
	const minPerEra = 16
	perEra := max(stepRecords/(len(v.Snapshots)+1), minPerEra)

	end = schema.EndCookie
	newest := map[string]listed{}
	v.scan(dirs, query.From, func(cookie uint64, entry *schema.Dirent, seenBy []*schema.Snapshot, earlier int) bool {
		records++
		position := cookie &^ schema.MaxOrdinal
		if earlier >= perEra && position > query.From {
			end = min(end, position)
		}
		if position >= end {
			return false
		}

		if len(seenBy) > 0 && query.Match(entry.Name) {
			in := seenBy[len(seenBy)-1]
			if other, known := newest[entry.Name]; !known || compareAge(other.in, in) < 0 {
				newest[entry.Name] = listed{position: position, name: entry.Name, ino: entry.Ino, in: in}
			}
		}
		return true
	})

	// An era that was read later may have moved the end before some of the names.
	for _, entry := range newest {
		if entry.position < end {
			names = append(names, entry)
		}
	}
	slices.SortFunc(names, func(a, b listed) int { return cmp.Compare(a.position, b.position) })
	return names, end, records
}
