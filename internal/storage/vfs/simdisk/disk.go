// Package simdisk provides an in-memory disk for tests and the simulator.
package simdisk

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"

	"holdfast/internal/storage/vfs"
)

// Disk is an in-memory disk that simulates the worst behavior permitted of a real disk. Crash
// discards non-durable changes in any combination that a power failure allows. It keeps any subset
// of the 512-byte sectors written since the last Sync, any length that the file has had since then,
// and any prefix of each directory's name changes. Tests inject faults with AddFault, SetFree,
// SetNoFiles, FlipBit and StopAfter.
//
// A Disk starts no goroutines and derives every choice from its seed, so a given sequence of calls
// always has the same outcome. Its methods may be called concurrently.
type Disk struct {
	mu      sync.Mutex
	rand    *rand.Rand
	root    *node
	pending []dirOp // name changes that are not durable yet, oldest first
	epoch   int     // counts crashes; handles of an earlier epoch are dead

	faults    []*fault
	stopAfter int // operations until the power fails; 0 means never
	stopped   bool
	torn      bool
	harsh     bool

	capacity      int64 // bytes; 0: no limit
	noFiles       bool  // no more files can be created
	used          int64 // bytes of pages held
	externalBytes int64 // bytes used by other consumers of the disk; see Take
	counters      Counters
}

// Counters counts the operations on a Disk, including failed calls.
type Counters struct {
	Reads, Writes, Syncs, DirSyncs int
	WriteSyncs                     int // calls that count as a write and as a sync
	BytesRead, BytesWritten        int64
}

// node is a file or directory, independent of its names.
type node struct {
	dir     bool
	entries map[string]*node // a directory's entries
	durable map[string]*node // the entries that would survive a crash now

	content        // a file's data
	name    string // base name, for matching faults
	links   int
	handles int
}

// dirOp is a set of directory entry changes that take effect atomically.
type dirOp []dirChange

// dirChange sets a directory entry, or removes it if to is nil.
type dirChange struct {
	dir  *node
	name string
	to   *node
}

// New returns an empty disk without limits. seed determines its random choices.
func New(seed uint64) *Disk {
	return &Disk{
		rand: rand.New(rand.NewPCG(seed, 0x686f6c6466617374)),
		root: newDir(),
	}
}

func newDir() *node {
	return &node{dir: true, entries: map[string]*node{}, durable: map[string]*node{}, links: 1}
}

func newFile() *node { return &node{content: newContent()} }

// clean turns name into a path from the root.
func clean(name string) string { return path.Clean("/" + name) }

func pathError(op, name string, err error) error {
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// lookup returns the node at name or nil.
func (s *Disk) lookup(name string) *node {
	n := s.root
	for part := range strings.SplitSeq(strings.Trim(clean(name), "/"), "/") {
		if part == "" {
			continue
		}
		if n == nil || !n.dir {
			return nil
		}
		n = n.entries[part]
	}
	return n
}

// parent returns the parent directory and the base name of name, which need not exist.
func (s *Disk) parent(op, name string) (*node, string, error) {
	dir, base := path.Split(clean(name))
	n := s.lookup(dir)
	if n == nil || base == "" {
		return nil, "", pathError(op, name, fs.ErrNotExist)
	}
	if !n.dir {
		return nil, "", pathError(op, name, syscall.ENOTDIR)
	}
	return n, base, nil
}

// change applies op to the current names and records it as pending.
func (s *Disk) change(op dirOp) {
	for _, c := range op { // first, so that a file that is renamed is not released on the way
		if c.to != nil {
			c.to.links++
		}
	}
	for _, c := range op {
		if old := c.dir.entries[c.name]; old != nil {
			old.links--
			s.release(old)
		}
		if c.to == nil {
			delete(c.dir.entries, c.name)
			continue
		}
		c.dir.entries[c.name] = c.to
		c.to.name = c.name
	}
	s.pending = append(s.pending, op)
}

// release frees a file's space once it has no links and no open handles.
func (s *Disk) release(n *node) {
	if !n.dir && n.links == 0 && n.handles == 0 {
		s.used -= n.allocated()
	}
}

// Open implements FS.
func (s *Disk) Open(name string) (vfs.File, error) { return s.open("open", name, false, false) }

// Create implements FS.
func (s *Disk) Create(name string) (vfs.File, error) { return s.open("create", name, true, true) }

// OpenOrCreate opens a file, creating it if necessary.
func (s *Disk) OpenOrCreate(name string) (vfs.File, error) { return s.open("open", name, true, false) }

func (s *Disk) open(op, name string, create, empty bool) (vfs.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.check(OpOpen, op, name); err != nil {
		return nil, err
	}
	dir, base, err := s.parent(op, name)
	if err != nil {
		return nil, err
	}
	n := dir.entries[base]
	switch {
	case n == nil && !create:
		return nil, pathError(op, name, fs.ErrNotExist)
	case n == nil && s.noFiles:
		return nil, pathError(op, name, syscall.ENOSPC)
	case n == nil:
		n = newFile()
		if err := s.changeNames(op, name, dirOp{{dir, base, n}}); err != nil {
			return nil, err
		}
	case n.dir:
		return nil, pathError(op, name, syscall.EISDIR)
	case empty:
		n.truncate(s, 0)
	}
	n.handles++
	return &simFile{sim: s, node: n, name: name, epoch: s.epoch}, nil
}

// changeNames calls change, subject to injected faults and power failures.
func (s *Disk) changeNames(op, name string, names dirOp) error {
	if err := s.check(OpNames, op, name); err != nil {
		return err
	}
	if s.powerFails() {
		if s.rand.IntN(2) == 0 {
			s.change(names)
		}
		return pathError(op, name, ErrStopped)
	}
	s.change(names)
	return nil
}

// Rename implements FS.
func (s *Disk) Rename(oldName, newName string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	from, oldBase, err := s.parent("rename", oldName)
	if err != nil {
		return err
	}
	to, newBase, err := s.parent("rename", newName)
	if err != nil {
		return err
	}
	n := from.entries[oldBase]
	if n == nil {
		return pathError("rename", oldName, fs.ErrNotExist)
	}
	if target := to.entries[newBase]; target != nil && (target.dir || n.dir) {
		return pathError("rename", newName, syscall.EEXIST)
	}
	if clean(oldName) == clean(newName) {
		return s.check(OpNames, "rename", oldName)
	}
	return s.changeNames("rename", oldName, dirOp{{from, oldBase, nil}, {to, newBase, n}})
}

// Remove implements FS.
func (s *Disk) Remove(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	dir, base, err := s.parent("remove", name)
	if err != nil {
		return err
	}
	n := dir.entries[base]
	if n == nil {
		return pathError("remove", name, fs.ErrNotExist)
	}
	if len(n.entries) > 0 {
		return pathError("remove", name, syscall.ENOTEMPTY)
	}
	return s.changeNames("remove", name, dirOp{{dir, base, nil}})
}

// MkdirAll implements FS.
func (s *Disk) MkdirAll(dir string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.root
	for part := range strings.SplitSeq(strings.Trim(clean(dir), "/"), "/") {
		if part == "" {
			continue
		}
		next := n.entries[part]
		if next == nil {
			next = newDir()
			next.links = 0
			if err := s.changeNames("mkdir", dir, dirOp{{n, part, next}}); err != nil {
				return err
			}
		}
		if !next.dir {
			return pathError("mkdir", dir, syscall.ENOTDIR)
		}
		n = next
	}
	return nil
}

// List implements FS.
func (s *Disk) List(dir string) ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.check(OpOpen, "list", dir); err != nil {
		return nil, err
	}
	n := s.lookup(dir)
	if n == nil {
		return nil, pathError("list", dir, fs.ErrNotExist)
	}
	if !n.dir {
		return nil, pathError("list", dir, syscall.ENOTDIR)
	}
	return sortedKeys(n.entries), nil
}

// Stat implements FS.
func (s *Disk) Stat(name string) (vfs.Info, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.check(OpOpen, "stat", name); err != nil {
		return vfs.Info{}, err
	}
	n := s.lookup(name)
	if n == nil {
		return vfs.Info{}, pathError("stat", name, fs.ErrNotExist)
	}
	if n.dir {
		return vfs.Info{Dir: true}, nil
	}
	return vfs.Info{Size: n.size, Allocated: n.allocated()}, nil
}

// SyncDir implements FS.
func (s *Disk) SyncDir(dir string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counters.DirSyncs++
	if err := s.check(OpSyncDir, "syncdir", dir); err != nil {
		return err
	}
	n := s.lookup(dir)
	if n == nil || !n.dir {
		return pathError("syncdir", dir, fs.ErrNotExist)
	}
	fails := s.powerFails()
	if !fails || s.rand.IntN(2) == 0 {
		s.settle(n)
	}
	if fails {
		return pathError("syncdir", dir, ErrStopped)
	}
	return nil
}

// settle makes the pending changes in dir durable, along with earlier changes in any other
// directory that those changes touch.
func (s *Disk) settle(dir *node) {
	touched := map[*node]bool{dir: true}
	keep := make([]bool, len(s.pending))
	for i, op := range slices.Backward(s.pending) {
		keep[i] = !slices.ContainsFunc(op, func(c dirChange) bool { return touched[c.dir] })
		if !keep[i] {
			for _, c := range op {
				touched[c.dir] = true
			}
		}
	}
	var rest []dirOp
	for i, op := range s.pending {
		if keep[i] {
			rest = append(rest, op)
			continue
		}
		op.settle()
	}
	s.pending = rest
}

func (op dirOp) settle() {
	for _, c := range op {
		if c.to == nil {
			delete(c.dir.durable, c.name)
		} else {
			c.dir.durable[c.name] = c.to
		}
	}
}

// Space returns the free and total bytes. A Disk without a limit reports a total of 1 TiB.
func (s *Disk) Space(dir string) (free, total uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.check(OpOpen, "statfs", dir); err != nil {
		return 0, 0, err
	}
	capacity := s.capacity
	if capacity == 0 {
		capacity = 1 << 40
	}
	return uint64(max(capacity-s.used-s.externalBytes, 0)), uint64(capacity), nil
}

// SetCapacity sets the total size of the disk in bytes.
func (s *Disk) SetCapacity(bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.capacity = bytes
}

// Take adds bytes, which may be negative, to the space used by other consumers of the disk. That
// usage may exceed the capacity, which leaves no space for files.
func (s *Disk) Take(bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.externalBytes += bytes
}

// Excess returns the number of bytes by which usage exceeds the capacity, or 0.
func (s *Disk) Excess() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.capacity == 0 {
		return 0
	}
	return max(s.used+s.externalBytes-s.capacity, 0)
}

// Files returns the number of files and directories.
func (s *Disk) Files() (n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.root.count()
}

func (n *node) count() (all uint64) {
	for _, below := range n.entries {
		all += 1 + below.count()
	}
	return all
}

// Counters returns the current counts.
func (s *Disk) Counters() Counters {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.counters
}

// String lists every file with its length, for the log of a failed test.
func (s *Disk) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var b strings.Builder
	s.walk("/", s.root, func(name string, n *node) { fmt.Fprintf(&b, "%s %d\n", name, n.size) })
	return b.String()
}

// walk calls fn for every file below n in order of names.
func (s *Disk) walk(name string, n *node, fn func(string, *node)) {
	if !n.dir {
		fn(name, n)
		return
	}
	for _, k := range sortedKeys(n.entries) {
		s.walk(path.Join(name, k), n.entries[k], fn)
	}
}
