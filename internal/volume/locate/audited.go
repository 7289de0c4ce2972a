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
	batchRecords = 1 << 12
	batchBytes   = 1 << 20
	batchNames   = 1 << 14
	// maxLaterRecords limits the records after a batch whose removals and renames are undone.
	maxLaterRecords = 1 << 17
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
// Find does, and then goes back through the records and undoes each removal and rename. As in Find,
// search is asked whether a scan of all directories may go on.
//
// A path can have 64 KiB, so only those of one record exist at a time.
func (f *Finder) Trail(base *txn.Base, after uint64, search func() bool, visit func(*Audited)) error {
	meta, err := base.Store.SnapshotMeta()
	if err != nil {
		return err
	}
	defer meta.Close()

	limit := batchRecords
	for {
		lookup := f.begin(base, meta, search, maxKnownAudited)
		records := lookup.readBatch(after, limit)
		fitting := lookup.findNames(records)
		if lookup.err != nil {
			return lookup.err
		}
		if fitting < len(records) {
			// The paths have too many names, so a shorter batch is read.
			limit = fitting
			continue
		}

		for _, record := range slices.Backward(records) {
			record.Path = lookup.placePath(record.At, record.Ino)
			record.NewPath = lookup.placePath(record.To, 0 /* ino */)
			visit(&record)
			record.undo(lookup.names)
		}

		// Opens are logged late, so the next batch may need the name of a file removed in this one.
		f.removedInLastBatch = lookup.removedInBatch
		return lookup.err
	}
}

// scanTrail calls fn for the records from the given number on, and their stored sizes, until it
// returns false.
func (s *pathSearch) scanTrail(first uint64, fn func(record *Audited, size int) bool) {
	var decoder xdr.Decoder
	var record Audited
	err := s.meta.Scan(schema.AuditKey(first), schema.AuditKey(math.MaxUint64), func(key, value []byte) bool {
		decoder.Reset(value)
		record.Decode(&decoder)
		if decoder.Err() != nil {
			s.fail(fmt.Errorf("%w: %w", content.ErrCorrupt, decoder.Err()))
			return false
		}

		// The record's number is stored only in the last eight bytes of its key.
		schema.ReadNumbers(key[len(key)-8:], &record.Seq)
		return fn(&record, len(value))
	})
	s.fail(err)
}

// readBatch returns up to limit records that follow the number after. It reads up to
// maxLaterRecords more, to note in s.laterRemovalSeq which inodes lose a name after the batch.
func (s *pathSearch) readBatch(after uint64, limit int) (records []Audited) {
	s.laterRemovalSeq = map[schema.Ino]uint64{}
	bytes, later := 0, 0
	s.scanTrail(after+1, func(record *Audited, size int) bool {
		if len(records) < limit && bytes < batchBytes {
			records = append(records, *record)
			bytes += size
			return true
		}

		// Only the first such record counts, since it has the name that the inode had before.
		if record.removesName() {
			s.laterRemovalSeq[record.Ino] = cmp.Or(s.laterRemovalSeq[record.Ino], record.Seq)
			s.laterRemovalSeq[record.Replaced] = cmp.Or(s.laterRemovalSeq[record.Replaced], record.Seq)
		}
		later++
		return later < maxLaterRecords
	})
	return records
}

// undoLater reports whether a record after the batch has taken a name from ino. If so, it enters
// that name in s.names, because the inode still had it at the end of the batch.
func (s *pathSearch) undoLater(ino schema.Ino) bool {
	seq, found := s.laterRemovalSeq[ino]
	if !found {
		return false
	}

	s.scanTrail(seq, func(record *Audited, _ int) bool {
		at := record.At
		if record.Replaced == ino {
			at = record.To
		}
		s.names[ino] = placedName{dir: at.Dir, name: at.Name}
		return false // only the record seq is needed
	})
	return true
}

// findNames finds the names in the paths of the records. If there are more than batchNames, it
// stops, and returns the number of records whose names fit.
func (s *pathSearch) findNames(records []Audited) (fitting int) {
	s.soughtInodes = map[schema.Ino]bool{}
	s.listedDirs = map[schema.Ino]bool{}
	s.removedInBatch = map[schema.Ino]placedName{}

	given := map[schema.Ino]schema.Place{}
	for i := range records {
		record := &records[i]
		record.undo(s.removedInBatch)
		record.trackName(given)
		for _, ino := range record.pathInodes() {
			// An inode that loses a name after the batch gets it from that record (undoLater).
			if s.laterRemovalSeq[ino] == 0 {
				s.soughtInodes[ino] = true
			}
		}
	}

	// Each round follows the paths upward as far as it can, which fills s.names. The search then
	// looks for the names at which they have stopped.
	for s.err == nil {
		done := map[schema.Ino]bool{0: true} // 0 stands for no inode
		for i := range records {
			// The first record is always taken, so that the batch is never empty.
			if i > 0 && len(s.names) > batchNames {
				return i
			}
			for _, ino := range records[i].pathInodes() {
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

// pathInodes returns the inodes whose paths the record needs. Either may be 0.
func (r *Audited) pathInodes() [2]schema.Ino {
	// A record without a place needs the path of the file itself, and not that of a directory.
	if r.At == (schema.Place{}) {
		return [2]schema.Ino{r.Ino.Real(), r.To.Dir.Real()}
	}
	return [2]schema.Ino{r.At.Dir.Real(), r.To.Dir.Real()}
}

// removesName reports whether the record's operation has taken a name from a file.
func (r *Audited) removesName() bool {
	unlinks := r.Op == schema.AuditRemove || r.Op == schema.AuditRename
	return unlinks && r.Status == nfsstatus.OK
}

// trackName notes in given the name that the record gives to its file. If the record has no place,
// it gets the name noted earlier. The file's current name would not do, because it may be a hard
// link that did not exist yet.
func (r *Audited) trackName(given map[schema.Ino]schema.Place) {
	if r.At == (schema.Place{}) {
		r.At = given[r.Ino]
		return
	}
	if r.Status != nfsstatus.OK {
		return
	}

	switch r.Op {
	case schema.AuditCreate:
		given[r.Ino] = r.At
	case schema.AuditRename:
		given[r.Ino] = r.To
		delete(given, r.Replaced)
	case schema.AuditRemove:
		delete(given, r.Ino)
	}
}

// undo enters in names the old name of the file that the record has removed or renamed, and the
// name of the file that a rename has replaced.
func (r *Audited) undo(names map[schema.Ino]placedName) {
	if !r.removesName() {
		return
	}
	names[r.Ino] = placedName{dir: r.At.Dir, name: r.At.Name}
	if r.Replaced != 0 {
		names[r.Replaced] = placedName{dir: r.To.Dir, name: r.To.Name}
	}
}

// placePath returns the path of a place, or of ino if the place is zero.
func (s *pathSearch) placePath(at schema.Place, ino schema.Ino) string {
	switch {
	case at.Dir != 0:
		return strings.TrimSuffix(s.pathOrNumber(at.Dir), "/") + "/" + at.Name
	case at.Name != "":
		// Without a directory, the name is already a whole path.
		return at.Name
	case ino != 0:
		return s.pathOrNumber(ino)
	default:
		return ""
	}
}

// pathOrNumber returns the path of ino, or "inode N" if that is unknown.
func (s *pathSearch) pathOrNumber(ino schema.Ino) string {
	if path := s.path(ino.Real()); path != "" {
		return path
	}
	return fmt.Sprintf("inode %d", ino.Real())
}

// seekInDir seeks ino in the directory dir. The first time, it notes all sought inodes there, so
// that a directory is read once for any number of its files.
func (s *pathSearch) seekInDir(dir, ino schema.Ino) (found bool) {
	firstTime := !s.listedDirs[dir]
	if !firstTime && s.soughtInodes[ino] {
		return false // the first reading would have found it
	}

	s.listedDirs[dir] = true
	s.scan(schema.DirentKey(dir, 0), schema.DirentKey(dir+1, 0), func(at schema.DirentID, entry *schema.Dirent) bool {
		switch {
		case entry.Ino == ino:
			found = true
			s.noteName(at, entry)
			return firstTime // the first reading goes on for the other sought inodes
		case firstTime && s.soughtInodes[entry.Ino]:
			if s.names[entry.Ino].name == "" {
				s.noteName(at, entry)
			}
		}
		return true
	})
	return found
}
