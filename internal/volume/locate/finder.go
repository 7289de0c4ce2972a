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
	known map[schema.Ino]schema.DirentID
	next  []byte // the key at which the search continues; nil for the first
	// removed has the names that the records of the previous call of Trail have taken away.
	removed map[schema.Ino]placedName
}

// Find returns the current paths of some of the inodes. It reads a snapshot, so it delays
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
	s := f.begin(base, meta, search, maxKnownPlaces)
	paths := make(map[schema.Ino]string, len(inos))
	room := maxFoundBytes
	full := func() bool { return room <= 0 || len(s.names) >= maxFoundNames }
	for {
		for _, ino := range inos {
			if paths[ino] != "" || full() {
				continue
			}
			if path := s.path(ino); path != "" {
				paths[ino] = abridge.Path(path)
				room -= abridge.Size(paths[ino])
			}
		}
		if s.err != nil {
			return nil, fmt.Errorf("volume: look for paths: %w", s.err)
		}
		if full() || !s.continueSearch() {
			return paths, nil
		}
	}
}

func (f *Finder) begin(base *txn.Base, meta store.MetaSnapshot, search func() bool, maxKnown int) *pathSearch {
	if f.known == nil || len(f.known) > maxKnown {
		f.known = map[schema.Ino]schema.DirentID{}
	}
	return &pathSearch{Finder: f, base: base, meta: meta, search: search, names: map[schema.Ino]placedName{}, wanted: map[schema.Ino]bool{}}
}

// pathSearch is one call of Finder.Find or Finder.Trail.
type pathSearch struct {
	*Finder
	base   *txn.Base
	meta   store.MetaSnapshot
	search func() bool
	names  map[schema.Ino]placedName // the zero value if the inode was sought in vain
	wanted map[schema.Ino]bool       // inodes whose name only a search can find
	err    error

	// The following fields are set only by Trail.
	sought, listed map[schema.Ino]bool
	removed        map[schema.Ino]placedName
	// later has the first record after the batch that takes a name from each inode.
	later map[schema.Ino]uint64
}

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
			s.names[ino] = placedName{}
			s.locate(ino)
			at = s.names[ino]
		}
		if at.name == "" || len(names) == maxFoundDepth {
			return ""
		}
		ino, names = at.dir, append(names, at.name)
	}
	slices.Reverse(names)
	return "/" + strings.Join(names, "/")
}

// locate finds the name of ino in a likely place, or else leaves it to the search.
func (s *pathSearch) locate(ino schema.Ino) {
	if s.undoLater(ino) {
		return
	}

	found := false
	check := func(at schema.DirentID, d *schema.Dirent) bool {
		if found = d.Ino == ino; found {
			s.record(at, d)
		}
		return !found
	}
	for _, at := range []schema.DirentID{s.known[ino], s.base.NotedPlace(ino)} {
		if at.Dir == 0 {
			continue
		}
		s.scan(schema.DirentKey(at.Dir, at.Cookie), schema.DirentKey(at.Dir, at.Cookie+1), check)
		if found {
			return
		}
	}
	var n *schema.Inode
	s.fail(s.meta.Scan(schema.InodeKey(ino), append(schema.InodeKey(ino), 0), func(_, value []byte) bool {
		var err error
		n, err = schema.DecodeInode(ino, value)
		s.fail(err)
		return false
	}))
	if n == nil || n.Nlink == 0 {
		// It has no name. The leader logs opens late, so one can follow the removal of its file.
		s.names[ino] = cmp.Or(s.removed[ino], s.Finder.removed[ino])
		return
	}
	if s.sought != nil {
		found = s.list(n.Parent, ino)
	} else if n.Type == schema.TypeDir && s.search() {
		siblings := 0
		s.scan(schema.DirentKey(n.Parent, 0), schema.DirentKey(n.Parent+1, 0), func(at schema.DirentID, d *schema.Dirent) bool {
			siblings++
			return check(at, d) && siblings < maxSiblings
		})
	}
	if !found {
		s.wanted[ino] = true
	}
}

// continueSearch looks for the wanted inodes, once around the volume at most. It reports whether it
// has found any.
func (s *pathSearch) continueSearch() (found bool) {
	first := []byte{schema.PrefixDirent}
	end := []byte{schema.PrefixDirent + 1}
	if s.next == nil {
		s.next = first
	}
	stopped := len(s.wanted) == 0 || !s.search()
	read := 0
	for _, span := range [][2][]byte{{s.next, end}, {first, s.next}} {
		if stopped || bytes.Equal(span[0], span[1]) {
			break
		}
		s.scan(span[0], span[1], func(at schema.DirentID, d *schema.Dirent) bool {
			if s.wanted[d.Ino] {
				s.record(at, d)
				found = true
			}
			read++
			if stopped = len(s.wanted) == 0 || (read%SearchBatch == 0 && !s.search()); stopped {
				s.next = schema.DirentKey(at.Dir, at.Cookie+1)
			}
			return !stopped
		})
	}
	return found || s.err != nil
}

func (s *pathSearch) record(at schema.DirentID, d *schema.Dirent) {
	s.known[d.Ino], s.names[d.Ino] = at, placedName{at.Dir, d.Name}
	delete(s.wanted, d.Ino)
}

// scan calls fn for the directory entries with keys in [lo, hi), until it returns false.
func (s *pathSearch) scan(lo, hi []byte, fn func(at schema.DirentID, d *schema.Dirent) bool) {
	var d schema.Dirent
	s.fail(s.meta.Scan(lo, hi, func(key, value []byte) bool {
		var err error
		d, err = schema.DecodeDirent(value)
		s.fail(err)
		return err == nil && fn(schema.DirentID{Dir: schema.InoOfKey(key), Cookie: schema.CookieOfKey(key)}, &d)
	}))
}

func (s *pathSearch) fail(err error) {
	if s.err == nil {
		s.err = err
	}
}
