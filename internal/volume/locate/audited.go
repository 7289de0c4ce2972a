package locate

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// maxKnownAudited replaces maxKnownPlaces for Finder.Name.
const maxKnownAudited = 1 << 16

// Audited is a record of the audit log with its number and paths. A directory or file whose name is
// unknown appears as "inode N".
type Audited struct {
	schema.AuditRecord
	Seq           uint64
	Path, NewPath string
}

// Name sets the paths of the records to those that they had at their time. meta must be the state
// after the last of them. Name finds the names in that state, and then goes back through the
// records and undoes each removal and rename.
func (f *Finder) Name(base *txn.Base, meta store.MetaSnapshot, records []Audited, search func() bool) error {
	s := f.begin(base, meta, search, maxKnownAudited)
	s.sought, s.listed, s.removed = map[schema.Ino]bool{}, map[schema.Ino]bool{}, map[schema.Ino]placedName{}
	given := map[schema.Ino]schema.Place{}
	for i := range records {
		r := &records[i]
		r.undo(s.removed)
		r.follow(given)
		if s.sought[r.At.Dir.Real()], s.sought[r.To.Dir.Real()] = true, true; r.At == (schema.Place{}) {
			s.sought[r.Ino.Real()] = true
		}
	}
	delete(s.sought, 0)
	for inos := slices.Collect(maps.Keys(s.sought)); s.err == nil; {
		for _, ino := range inos {
			s.path(ino)
		}
		if !s.continueSearch() {
			break
		}
	}
	for i := len(records) - 1; i >= 0; i-- {
		r := &records[i]
		r.Path, r.NewPath = s.placePath(r.At, r.Ino), s.placePath(r.To, 0)
		r.undo(s.names)
	}
	f.removed = s.removed
	return s.err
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
	if r.Status != nfsstatus.OK || r.Op != schema.AuditRemove && r.Op != schema.AuditRename {
		return
	}
	if names[r.Ino] = (placedName{r.At.Dir, r.At.Name}); r.Replaced != 0 {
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
		if found = found || d.Ino == ino; d.Ino == ino || all && s.sought[d.Ino] && s.names[d.Ino].name == "" {
			s.record(at, d)
		}
		return all || !found
	})
	return found
}
