package locate

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/base/abridge"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
)

const (
	// maxKnownPlaces limits the memory of a Finder.
	maxKnownPlaces = 2048
	// maxFoundDepth is the depth from which a Finder gives up on a file.
	maxFoundDepth = 256
	// SearchBatch is the number of entries that a search reads before it asks whether to continue.
	SearchBatch = 64
	// maxSiblings is the number of entries among which a directory is sought in its parent.
	maxSiblings = 4096
	// Find seeks no more paths once it has maxFoundBytes of them, or has read maxFoundNames names.
	maxFoundBytes = 4 << 20
	maxFoundNames = 1 << 15
)

// Finder finds the paths of files repeatedly and at limited cost. It serves one volume and one
// caller at a time. The zero value is ready for use.
type Finder struct {
	knownPlaces map[schema.Ino]schema.DirentID
	resumeKey   []byte // the key at which the search continues; nil for the first
	// removedInLastBatch has the names that the records of the previous call of Trail have taken
	// away.
	removedInLastBatch map[schema.Ino]placedName
}

// Find returns the current paths of some of the inodes. It reads a store.MetaSnapshot, so it delays
// writes only while the store takes that.
//
// Files that were recently used by name or found before cost a few reads. For the others, Find
// searches the volume's directories for as long as search returns true, and the next call continues
// that search. Long paths are abridged.
func (f *Finder) Find(base *txn.Base, inos []schema.Ino, search func() bool) (map[schema.Ino]string, error) {
	meta, err := base.Store.SnapshotMeta()
	if err != nil {
		return nil, fmt.Errorf("volume: look for paths: %w", err)
	}
	defer meta.Close()

	lookup := f.begin(base, meta, search, maxKnownPlaces)
	paths := make(map[schema.Ino]string, len(inos))
	room := maxFoundBytes
	full := func() bool { return room <= 0 || len(lookup.names) >= maxFoundNames }

	// Each round builds the paths whose names are known, and then searches for the missing names.
	for {
		for _, ino := range inos {
			if paths[ino] != "" || full() {
				continue
			}
			if path := lookup.path(ino); path != "" {
				paths[ino] = abridge.Path(path)
				room -= abridge.Size(paths[ino])
			}
		}
		if lookup.err != nil {
			return nil, fmt.Errorf("volume: look for paths: %w", lookup.err)
		}

		if full() {
			return paths, nil
		}
		if !lookup.continueSearch() {
			return paths, nil
		}
	}
}

// begin starts a search. It forgets the places that earlier ones have found if they are more than
// maxKnown. search reports whether the search may go on scanning directories.
func (f *Finder) begin(base *txn.Base, meta store.MetaSnapshot, search func() bool, maxKnown int) *pathSearch {
	if f.knownPlaces == nil || len(f.knownPlaces) > maxKnown {
		f.knownPlaces = map[schema.Ino]schema.DirentID{}
	}
	return &pathSearch{
		Finder:      f,
		base:        base,
		meta:        meta,
		maySearch:   search,
		names:       map[schema.Ino]placedName{},
		needsSearch: map[schema.Ino]bool{},
	}
}

// pathSearch is one call of Finder.Find or Finder.Trail.
type pathSearch struct {
	*Finder
	base        *txn.Base
	meta        store.MetaSnapshot
	maySearch   func() bool
	names       map[schema.Ino]placedName // the zero value if the inode was sought in vain
	needsSearch map[schema.Ino]bool       // inodes whose name only a search can find
	err         error

	// The following fields are set only by Trail.
	soughtInodes, listedDirs map[schema.Ino]bool
	removedInBatch           map[schema.Ino]placedName
	// laterRemovalSeq has the first record after the batch that takes a name from each inode.
	laterRemovalSeq map[schema.Ino]uint64
}

// placedName is the name of an inode, with the directory that it is in.
type placedName struct {
	dir  schema.Ino
	name string
}

// path returns the path of ino, or "" if a name in it is unknown.
func (s *pathSearch) path(ino schema.Ino) string {
	var names []string
	for ino != schema.RootIno {
		at, tried := s.names[ino]
		if !tried {
			// The empty name stays if locate fails, so that the attempt is not repeated.
			s.names[ino] = placedName{}
			s.locate(ino)
			at = s.names[ino]
		}
		if at.name == "" || len(names) == maxFoundDepth {
			return ""
		}
		names = append(names, at.name)
		ino = at.dir
	}

	slices.Reverse(names)
	return "/" + strings.Join(names, "/")
}

// locate looks for the name of ino in likely places, and enters it in s.names. If that fails, it
// adds ino to s.needsSearch, for continueSearch.
func (s *pathSearch) locate(ino schema.Ino) {
	if s.undoLater(ino) {
		return
	}

	found := false
	check := func(at schema.DirentID, entry *schema.Dirent) bool {
		found = entry.Ino == ino
		if found {
			s.noteName(at, entry)
		}
		return !found
	}

	// An earlier search or a client's lookup may have left a hint, which may be out of date.
	for _, at := range []schema.DirentID{s.knownPlaces[ino], s.base.NotedPlace(ino)} {
		if at.Dir == 0 {
			continue
		}
		s.scan(schema.DirentKey(at.Dir, at.Cookie), schema.DirentKey(at.Dir, at.Cookie+1), check)
		if found {
			return
		}
	}

	inode := s.readInode(ino)
	if inode == nil || inode.Nlink == 0 {
		// It has no name. The leader logs opens late, so one can follow the removal of its file.
		s.names[ino] = cmp.Or(s.removedInBatch[ino], s.removedInLastBatch[ino])
		return
	}

	// Trail reads the whole parent of any file. Find reads the parent only if ino is a directory,
	// and only its first maxSiblings entries.
	forTrail := s.soughtInodes != nil
	if forTrail {
		found = s.seekInDir(inode.Parent, ino)
	} else if inode.Type == schema.TypeDir && s.maySearch() {
		siblings := 0
		first := schema.DirentKey(inode.Parent, 0)
		end := schema.DirentKey(inode.Parent+1, 0)
		s.scan(first, end, func(at schema.DirentID, entry *schema.Dirent) bool {
			siblings++
			return check(at, entry) && siblings < maxSiblings
		})
	}
	if !found {
		s.needsSearch[ino] = true
	}
}

// readInode returns an inode, or nil if there is none.
func (s *pathSearch) readInode(ino schema.Ino) *schema.Inode {
	// The snapshot is read by scanning. Appending a zero byte gives the next possible key, so the
	// range has only this inode.
	var inode *schema.Inode
	afterKey := append(schema.InodeKey(ino), 0)
	err := s.meta.Scan(schema.InodeKey(ino), afterKey, func(_, value []byte) bool {
		var err error
		inode, err = schema.DecodeInode(ino, value)
		s.fail(err)
		return false
	})
	s.fail(err)
	return inode
}

// continueSearch scans the volume's directory entries for the inodes in s.needsSearch, for as long
// as s.maySearch allows, and reads each entry once at most. It returns true if it has found a name,
// and also after an error, so that the caller does another round and sees s.err.
func (s *pathSearch) continueSearch() (found bool) {
	first := []byte{schema.PrefixDirent}
	end := []byte{schema.PrefixDirent + 1}
	if s.resumeKey == nil {
		s.resumeKey = first
	}

	stopped := len(s.needsSearch) == 0 || !s.maySearch()
	read := 0

	// The search starts where the last one stopped, and wraps around.
	spans := []struct{ from, to []byte }{{from: s.resumeKey, to: end}, {from: first, to: s.resumeKey}}
	for _, span := range spans {
		if stopped || bytes.Equal(span.from, span.to) {
			break
		}

		s.scan(span.from, span.to, func(place schema.DirentID, entry *schema.Dirent) bool {
			if s.needsSearch[entry.Ino] {
				s.noteName(place, entry)
				found = true
			}

			read++
			stopped = len(s.needsSearch) == 0
			if !stopped && read%SearchBatch == 0 {
				stopped = !s.maySearch()
			}
			if stopped {
				s.resumeKey = schema.DirentKey(place.Dir, place.Cookie+1)
			}
			return !stopped
		})
	}
	return found || s.err != nil
}

// noteName notes the name of an inode for this search, and its place for later ones.
func (s *pathSearch) noteName(at schema.DirentID, entry *schema.Dirent) {
	s.knownPlaces[entry.Ino] = at
	s.names[entry.Ino] = placedName{dir: at.Dir, name: entry.Name}
	delete(s.needsSearch, entry.Ino)
}

// scan calls fn for the directory entries with keys in [lo, hi), until it returns false.
func (s *pathSearch) scan(lo, hi []byte, fn func(at schema.DirentID, entry *schema.Dirent) bool) {
	var entry schema.Dirent
	err := s.meta.Scan(lo, hi, func(key, value []byte) bool {
		var err error
		entry, err = schema.DecodeDirent(value)
		if err != nil {
			s.fail(err)
			return false
		}
		return fn(schema.DirentID{Dir: schema.InoOfKey(key), Cookie: schema.CookieOfKey(key)}, &entry)
	})
	s.fail(err)
}

// fail keeps the first error. err may be nil.
func (s *pathSearch) fail(err error) {
	if s.err == nil {
		s.err = err
	}
}
