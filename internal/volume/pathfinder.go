package volume

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"holdfast/internal/storage/store"
)

// Places remembers the directory entries through which files were last found or named, in 1 MiB
// for all volumes of a node. Its contents are only hints for a PathFinder, which verifies them, so
// collisions and torn updates do no harm. The zero value is empty.
type Places [1 << 16]struct{ dir, cookie atomic.Uint64 }

func (p *Places) index(volume uint32, ino Ino) uint64 {
	const spread = 40503 // the length divided by the golden ratio
	return (uint64(ino) + uint64(volume)*spread) % uint64(len(p))
}

// notePlace records that a directory entry names ino.
func (v *Volume) notePlace(ino Ino, dir Ino, cookie uint64) {
	if v.places == nil {
		return
	}
	// Most lookups repeat an earlier one, and should not write to shared memory.
	if p := &v.places[v.places.index(v.id, ino)]; p.cookie.Load() != cookie || p.dir.Load() != uint64(dir) {
		p.dir.Store(uint64(dir))
		p.cookie.Store(cookie)
	}
}

func (v *Volume) notedPlace(ino Ino) direntID {
	if v.places == nil {
		return direntID{}
	}
	p := &v.places[v.places.index(v.id, ino)]
	return direntID{Ino(p.dir.Load()), p.cookie.Load()}
}

const (
	// maxKnownPlaces limits the memory of a PathFinder.
	maxKnownPlaces = 2048
	// maxFoundDepth is the depth from which a PathFinder gives up on a file.
	maxFoundDepth = 256
	// searchBatch is the number of entries that a search reads before it asks whether to continue.
	searchBatch = 64
	// maxSiblings is the number of entries among which a directory is sought in its parent.
	maxSiblings = 4096
)

// PathFinder finds the paths of files repeatedly and at limited cost. It serves one volume and one
// caller at a time. The zero value is ready for use.
type PathFinder struct {
	known map[Ino]direntID
	next  []byte // the key at which the search continues; nil for the first
}

// Find returns the current paths of some of the inodes. It reads a snapshot, so it delays
// writes only while the store takes that.
//
// Files that were recently used by name or found before cost a few reads. For the others, Find
// searches the volume's directories for as long as search returns true, and the next call continues
// that search.
func (f *PathFinder) Find(v *Volume, inos []Ino, search func() bool) (map[Ino]string, error) {
	meta, err := v.store.SnapshotMeta()
	if err != nil {
		return nil, fmt.Errorf("volume: look for paths: %w", err)
	}
	defer meta.Close()
	if f.known == nil || len(f.known) > maxKnownPlaces {
		f.known = map[Ino]direntID{}
	}
	s := pathSearch{PathFinder: f, v: v, meta: meta, search: search, names: map[Ino]placedName{}, wanted: map[Ino]bool{}}
	paths := make(map[Ino]string, len(inos))
	for {
		for _, ino := range inos {
			if path := s.path(ino); path != "" {
				paths[ino] = path
			}
		}
		if s.err != nil {
			return nil, fmt.Errorf("volume: look for paths: %w", s.err)
		}
		if !s.continueSearch() {
			return paths, nil
		}
	}
}

// pathSearch is one call of PathFinder.Find.
type pathSearch struct {
	*PathFinder
	v      *Volume
	meta   store.MetaSnapshot
	search func() bool
	names  map[Ino]placedName // the zero value if the inode was sought in vain
	wanted map[Ino]bool       // inodes whose name only a search can find
	err    error
}

type placedName struct {
	dir  Ino
	name string
}

// path returns the path of ino, or "" if a name in it is unknown.
func (s *pathSearch) path(ino Ino) string {
	var names []string
	for ino != RootIno {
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
func (s *pathSearch) locate(ino Ino) {
	found := false
	check := func(at direntID, d *dirent) bool {
		if found = d.ino == ino; found {
			s.record(at, d)
		}
		return !found
	}
	for _, at := range []direntID{s.known[ino], s.v.notedPlace(ino)} {
		if at.dir == 0 {
			continue
		}
		if s.scan(direntKey(at.dir, at.cookie), direntKey(at.dir, at.cookie+1), check); found {
			return
		}
	}
	var n *Inode
	s.fail(s.meta.Scan(inodeKey(ino), append(inodeKey(ino), 0), func(_, value []byte) bool {
		var err error
		n, err = decodeInode(ino, value)
		s.fail(err)
		return false
	}))
	if n == nil || n.Nlink == 0 {
		return // it has no name
	}
	if n.Type == TypeDir && s.search() {
		siblings := 0
		s.scan(direntKey(n.Parent, 0), direntKey(n.Parent+1, 0), func(at direntID, d *dirent) bool {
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
	first, end := []byte{prefixDirent}, []byte{prefixDirent + 1}
	if s.next == nil {
		s.next = first
	}
	stopped, read := len(s.wanted) == 0 || !s.search(), 0
	for _, span := range [][2][]byte{{s.next, end}, {first, s.next}} {
		if stopped || bytes.Equal(span[0], span[1]) {
			break
		}
		s.scan(span[0], span[1], func(at direntID, d *dirent) bool {
			if s.wanted[d.ino] {
				s.record(at, d)
				found = true
			}
			read++
			if stopped = len(s.wanted) == 0 || read%searchBatch == 0 && !s.search(); stopped {
				s.next = direntKey(at.dir, at.cookie+1)
			}
			return !stopped
		})
	}
	return found || s.err != nil
}

func (s *pathSearch) record(at direntID, d *dirent) {
	s.known[d.ino], s.names[d.ino] = at, placedName{at.dir, d.name}
	delete(s.wanted, d.ino)
}

// scan calls fn for the directory entries with keys in [lo, hi), until it returns false.
func (s *pathSearch) scan(lo, hi []byte, fn func(at direntID, d *dirent) bool) {
	var d dirent
	s.fail(s.meta.Scan(lo, hi, func(key, value []byte) bool {
		var err error
		d, err = decodeDirent(value)
		s.fail(err)
		return err == nil && fn(direntID{inoOfKey(key), cookieOfKey(key)}, &d)
	}))
}

func (s *pathSearch) fail(err error) {
	if s.err == nil {
		s.err = err
	}
}
