package locate

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

const (
	// maxKnownAudited replaces maxKnownPlaces for Finder.Trail.
	maxKnownAudited = 1 << 16
	// A batch of records ends at batchRecords, at batchBytes of their stored form, or when their
	// paths have batchNames different names, each of which can have 255 bytes.
	batchRecords, batchBytes, batchNames = 1 << 12, 1 << 20, 1 << 14
	// maxLater limits the records after a batch whose removals and renames are undone.
	maxLater = 1 << 17
)

// Audited is a record of the audit log with its number and paths. A directory or file whose name is
// unknown appears as "inode N".
type Audited struct {
	schema.AuditRecord
	Seq           uint64
	Path, NewPath string
}

// Trail reads a batch of the stored records that follow the number after, and visits them from the
// last to the first. Each has the paths that it had at its time: Trail finds the current names, as
// Find does, and then goes back through the records and undoes each removal and rename.
//
// A path can have 64 KiB, so only those of one record exist at a time.
func (f *Finder) Trail(base *txn.Base, after uint64, search func() bool, visit func(*Audited)) error {
	meta, err := base.Store.SnapshotMeta()
	if err != nil {
		return err
	}
	defer meta.Close()

	for limit := batchRecords; ; {
		s := f.begin(base, meta, search, maxKnownAudited)
		records := s.readBatch(after, limit)
		fitting := s.findNames(records)
		if s.err != nil {
			return s.err
		}
		if fitting < len(records) {
			limit = fitting
			continue
		}

		for _, r := range slices.Backward(records) {
			r.Path = s.placePath(r.At, r.Ino)
			r.NewPath = s.placePath(r.To, 0)
			visit(&r)
			r.undo(s.names)
		}
		f.removed = s.removed
		return s.err
	}
}

// scanTrail calls fn for the records from the given number on, and their stored sizes, until it
// returns false.
func (s *pathSearch) scanTrail(first uint64, fn func(r *Audited, size int) bool) {
	var d xdr.Decoder
	var r Audited
	s.fail(s.meta.Scan(schema.AuditKey(first), schema.AuditKey(math.MaxUint64), func(key, value []byte) bool {
		d.Reset(value)
		r.Decode(&d)
		if d.Err() != nil {
			s.fail(fmt.Errorf("%w: %w", content.ErrCorrupt, d.Err()))
			return false
		}
		schema.ReadNumbers(key[len(key)-8:], &r.Seq)
		return fn(&r, len(value))
	}))
}

// readBatch returns up to limit records, and notes which inodes lose a name after them.
func (s *pathSearch) readBatch(after uint64, limit int) (records []Audited) {
	s.later = map[schema.Ino]uint64{}
	bytes, later := 0, 0
	s.scanTrail(after+1, func(r *Audited, size int) bool {
		if len(records) < limit && bytes < batchBytes {
			records = append(records, *r)
			bytes += size
			return true
		}

		if r.takesName() {
			s.later[r.Ino] = cmp.Or(s.later[r.Ino], r.Seq)
			s.later[r.Replaced] = cmp.Or(s.later[r.Replaced], r.Seq)
		}
		later++
		return later < maxLater
	})
	return records
}

// undoLater reports whether a record after the batch has taken a name from ino, and restores it.
func (s *pathSearch) undoLater(ino schema.Ino) bool {
	seq, found := s.later[ino]
	if !found {
		return false
	}

	s.scanTrail(seq, func(r *Audited, _ int) bool {
		at := r.At
		if r.Replaced == ino {
			at = r.To
		}
		s.names[ino] = placedName{at.Dir, at.Name}
		return false
	})
	return true
}

// findNames finds the names in the paths of the records. If they are too many, it stops, and
// returns the number of records whose names fit.
func (s *pathSearch) findNames(records []Audited) (fitting int) {
	s.sought = map[schema.Ino]bool{}
	s.listed = map[schema.Ino]bool{}
	s.removed = map[schema.Ino]placedName{}
	given := map[schema.Ino]schema.Place{}
	for i := range records {
		r := &records[i]
		r.undo(s.removed)
		r.follow(given)
		for _, ino := range r.located() {
			if s.later[ino] == 0 {
				s.sought[ino] = true
			}
		}
	}

	for s.err == nil {
		done := map[schema.Ino]bool{0: true}
		for i := range records {
			if i > 0 && len(s.names) > batchNames {
				return i
			}
			for _, ino := range records[i].located() {
				if !done[ino] {
					done[ino] = true
					s.path(ino)
				}
			}
		}
		if !s.continueSearch() {
			break
		}
	}
	return len(records)
}

// located returns the inodes whose paths the record needs. Either may be 0.
func (r *Audited) located() [2]schema.Ino {
	if r.At == (schema.Place{}) {
		return [2]schema.Ino{r.Ino.Real(), r.To.Dir.Real()}
	}
	return [2]schema.Ino{r.At.Dir.Real(), r.To.Dir.Real()}
}

// takesName reports whether the record's operation has taken a name from a file.
func (r *Audited) takesName() bool {
	return r.Status == nfsstatus.OK && (r.Op == schema.AuditRemove || r.Op == schema.AuditRename)
}

// follow keeps track of the names that the records give to files, and fills them in. The state
// after the last record may have other hard links, which did not exist yet.
func (r *Audited) follow(given map[schema.Ino]schema.Place) {
	switch done := r.Status == nfsstatus.OK; {
	case r.At == schema.Place{}:
		r.At = given[r.Ino]
	case done && r.Op == schema.AuditCreate:
		given[r.Ino] = r.At
	case done && r.Op == schema.AuditRename:
		given[r.Ino] = r.To
		delete(given, r.Replaced)
	case done && r.Op == schema.AuditRemove:
		delete(given, r.Ino)
	}
}

// undo sets the names that the record's operation has taken away.
func (r *Audited) undo(names map[schema.Ino]placedName) {
	if !r.takesName() {
		return
	}
	names[r.Ino] = (placedName{r.At.Dir, r.At.Name})
	if r.Replaced != 0 {
		names[r.Replaced] = placedName{r.To.Dir, r.To.Name}
	}
}

// placePath returns the path of a place, or of ino if the place is zero.
func (s *pathSearch) placePath(at schema.Place, ino schema.Ino) string {
	name := ""
	if at.Dir != 0 {
		ino, name = at.Dir, "/"+at.Name
	} else if at.Name != "" || ino == 0 {
		return at.Name
	}
	path := s.path(ino.Real())
	switch {
	case path == "":
		path = fmt.Sprintf("inode %d", ino.Real())
	case name != "":
		path = strings.TrimSuffix(path, "/")
	}
	return path + name
}

// list seeks ino in the directory dir. The first time, it notes all sought inodes there, so that a
// directory is read once for any number of its files.
func (s *pathSearch) list(dir, ino schema.Ino) (found bool) {
	all := !s.listed[dir]
	if !all && s.sought[ino] {
		return false
	}
	s.listed[dir] = true
	s.scan(schema.DirentKey(dir, 0), schema.DirentKey(dir+1, 0), func(at schema.DirentID, d *schema.Dirent) bool {
		found = found || d.Ino == ino
		if d.Ino == ino || (all && s.sought[d.Ino] && s.names[d.Ino].name == "") {
			s.record(at, d)
		}
		return all || !found
	})
	return found
}
