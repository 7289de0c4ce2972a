// Package simdisk provides an in-memory disk for tests and the simulator.
package simdisk

import (
	"fmt"
	"io/fs"
	"iter"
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
	mu         sync.Mutex
	rand       *rand.Rand
	root       *node
	pending    []dirOp // name changes that are not durable yet, oldest first
	crashCount int     // counts crashes; handles opened before the last one are dead

	faults    []*fault
	stopAfter int // operations until the power fails; 0 means never
	stopped   bool
	torn      bool
	harsh     bool

	capacity      int64 // bytes; 0: no limit
	noFiles       bool  // no more files can be created
	usedBytes     int64 // bytes of pages held
	externalBytes int64 // bytes used by other consumers of the disk; see AddExternalUsage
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
	isDir          bool
	entries        map[string]*node // a directory's entries
	durableEntries map[string]*node // the entries that would survive a crash now

	content        // a file's data
	name    string // base name, for matching faults
	links   int
	handles int
}

// dirOp is a set of directory entry changes that take effect atomically.
type dirOp []dirChange

// dirChange sets a directory entry, or removes it if target is nil.
type dirChange struct {
	dir    *node
	name   string
	target *node
}

// New returns an empty disk without limits. seed determines its random choices.
func New(seed uint64) *Disk {
	const stream = 0x686f6c6466617374 // "holdfast" in ASCII
	return &Disk{
		rand: rand.New(rand.NewPCG(seed, stream)),
		root: newDir(),
	}
}

func newDir() *node {
	return &node{isDir: true, entries: map[string]*node{}, durableEntries: map[string]*node{}, links: 1}
}

func newFile() *node { return &node{content: newContent()} }

// clean turns name into a path from the root.
func clean(name string) string { return path.Clean("/" + name) }

// components yields the names on the path from the root to name.
func components(name string) iter.Seq[string] {
	return strings.FieldsFuncSeq(clean(name), func(r rune) bool { return r == '/' })
}

func pathError(op, name string, err error) error {
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// lookup returns the node at name or nil.
func (s *Disk) lookup(name string) *node {
	current := s.root
	for part := range components(name) {
		if current == nil || !current.isDir {
			return nil
		}
		current = current.entries[part]
	}
	return current
}

// parent returns the parent directory and the base name of name, which need not exist.
func (s *Disk) parent(op, name string) (*node, string, error) {
	dir, base := path.Split(clean(name))
	parent := s.lookup(dir)
	if parent == nil || base == "" {
		return nil, "", pathError(op, name, fs.ErrNotExist)
	}
	if !parent.isDir {
		return nil, "", pathError(op, name, syscall.ENOTDIR)
	}
	return parent, base, nil
}

// change applies op to the current names and records it as pending.
func (s *Disk) change(op dirOp) {
	// The new links are counted first, so that a file that is renamed is not released on the way.
	for _, change := range op {
		if change.target != nil {
			change.target.links++
		}
	}

	for _, change := range op {
		if old := change.dir.entries[change.name]; old != nil {
			old.links--
			s.release(old)
		}
		if change.target == nil {
			delete(change.dir.entries, change.name)
			continue
		}
		change.dir.entries[change.name] = change.target
		change.target.name = change.name
	}

	s.pending = append(s.pending, op)
}

// release frees a file's space once it has no links and no open handles.
func (s *Disk) release(n *node) {
	if !n.isDir && n.links == 0 && n.handles == 0 {
		s.usedBytes -= n.allocated()
	}
}

// Open implements FS.
func (s *Disk) Open(name string) (vfs.File, error) {
	return s.open("open", name, false /* create */, false /* truncate */)
}

// Create implements FS.
func (s *Disk) Create(name string) (vfs.File, error) {
	return s.open("create", name, true /* create */, true /* truncate */)
}

// OpenOrCreate opens a file, creating it if necessary.
func (s *Disk) OpenOrCreate(name string) (vfs.File, error) {
	return s.open("open", name, true /* create */, false /* truncate */)
}

func (s *Disk) open(op, name string, create, truncate bool) (vfs.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := s.check(OpOpen, op, name); err != nil {
		return nil, err
	}
	dir, base, err := s.parent(op, name)
	if err != nil {
		return nil, err
	}

	file := dir.entries[base]
	switch {
	case file == nil && !create:
		return nil, pathError(op, name, fs.ErrNotExist)
	case file == nil && s.noFiles:
		return nil, pathError(op, name, syscall.ENOSPC)
	case file == nil:
		file = newFile()
		if err := s.changeNames(op, name, dirOp{{dir: dir, name: base, target: file}}); err != nil {
			return nil, err
		}
	case file.isDir:
		return nil, pathError(op, name, syscall.EISDIR)
	case truncate:
		file.truncate(s, 0)
	}

	file.handles++
	return &simFile{sim: s, node: file, name: name, crashCount: s.crashCount}, nil
}

// changeNames calls change, subject to injected faults and power failures. A change that a power
// failure interrupts may or may not take effect. op and name describe it in errors, and faults are
// matched against name.
func (s *Disk) changeNames(op, name string, names dirOp) error {
	if err := s.check(OpNames, op, name); err != nil {
		return err
	}

	if interrupted := s.powerFails(); interrupted {
		if s.coinToss() {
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

	source := from.entries[oldBase]
	if source == nil {
		return pathError("rename", oldName, fs.ErrNotExist)
	}
	if target := to.entries[newBase]; target != nil {
		// Only a file can replace another, and only a file can be replaced.
		if target.isDir || source.isDir {
			return pathError("rename", newName, syscall.EEXIST)
		}
	}

	if clean(oldName) == clean(newName) {
		// Nothing changes, but the call can still meet a fault or a stopped disk.
		return s.check(OpNames, "rename", oldName)
	}
	unlink := dirChange{dir: from, name: oldBase}
	link := dirChange{dir: to, name: newBase, target: source}
	return s.changeNames("rename", oldName, dirOp{unlink, link})
}

// Remove implements FS.
func (s *Disk) Remove(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	dir, base, err := s.parent("remove", name)
	if err != nil {
		return err
	}
	target := dir.entries[base]
	if target == nil {
		return pathError("remove", name, fs.ErrNotExist)
	}
	if len(target.entries) > 0 {
		return pathError("remove", name, syscall.ENOTEMPTY)
	}

	return s.changeNames("remove", name, dirOp{{dir: dir, name: base}})
}

// MkdirAll implements FS.
func (s *Disk) MkdirAll(dir string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	parent := s.root
	for part := range components(dir) {
		next := parent.entries[part]
		if next == nil {
			next = newDir()
			next.links = 0 // change counts the link
			if err := s.changeNames("mkdir", dir, dirOp{{dir: parent, name: part, target: next}}); err != nil {
				return err
			}
		}
		if !next.isDir {
			return pathError("mkdir", dir, syscall.ENOTDIR)
		}
		parent = next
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
	target := s.lookup(dir)
	if target == nil {
		return nil, pathError("list", dir, fs.ErrNotExist)
	}
	if !target.isDir {
		return nil, pathError("list", dir, syscall.ENOTDIR)
	}
	return sortedKeys(target.entries), nil
}

// Stat implements FS.
func (s *Disk) Stat(name string) (vfs.Info, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := s.check(OpOpen, "stat", name); err != nil {
		return vfs.Info{}, err
	}
	target := s.lookup(name)
	if target == nil {
		return vfs.Info{}, pathError("stat", name, fs.ErrNotExist)
	}
	if target.isDir {
		return vfs.Info{Dir: true}, nil
	}
	return vfs.Info{Size: target.size, Allocated: target.allocated()}, nil
}

// SyncDir implements FS.
func (s *Disk) SyncDir(dir string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.counters.DirSyncs++
	if err := s.check(OpSyncDir, "syncdir", dir); err != nil {
		return err
	}
	target := s.lookup(dir)
	if target == nil || !target.isDir {
		return pathError("syncdir", dir, fs.ErrNotExist)
	}

	// A sync that a power failure interrupts may or may not have taken effect.
	interrupted := s.powerFails()
	if !interrupted || s.coinToss() {
		s.settle(target)
	}
	if interrupted {
		return pathError("syncdir", dir, ErrStopped)
	}
	return nil
}

// settle makes the pending changes in dir durable, along with earlier changes in any other
// directory that those changes touch.
func (s *Disk) settle(dir *node) {
	// A change depends only on earlier ones, so one pass from the newest finds all that must
	// settle.
	touched := map[*node]bool{dir: true}
	settles := make([]bool, len(s.pending))
	for i, op := range slices.Backward(s.pending) {
		settles[i] = op.touches(touched)
		if settles[i] {
			for _, change := range op {
				touched[change.dir] = true
			}
		}
	}

	var rest []dirOp
	for i, op := range s.pending {
		if settles[i] {
			op.settle()
		} else {
			rest = append(rest, op)
		}
	}
	s.pending = rest
}

// touches reports whether op changes any of dirs.
func (op dirOp) touches(dirs map[*node]bool) bool {
	return slices.ContainsFunc(op, func(change dirChange) bool { return dirs[change.dir] })
}

// settle makes op durable.
func (op dirOp) settle() {
	for _, change := range op {
		if change.target == nil {
			delete(change.dir.durableEntries, change.name)
		} else {
			change.dir.durableEntries[change.name] = change.target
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
	available := max(capacity-s.usedBytes-s.externalBytes, 0)
	return uint64(available), uint64(capacity), nil
}

// SetCapacity sets the total size of the disk in bytes.
func (s *Disk) SetCapacity(bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.capacity = bytes
}

// AddExternalUsage adds bytes, which may be negative, to the space used by other consumers of the
// disk. That usage may exceed the capacity, which leaves no space for files.
func (s *Disk) AddExternalUsage(bytes int64) {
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
	return max(s.usedBytes+s.externalBytes-s.capacity, 0)
}

// Files returns the number of files and directories.
func (s *Disk) Files() (n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.root.count()
}

// count returns the number of files and directories below n.
func (n *node) count() (total uint64) {
	for _, child := range n.entries {
		total += 1 + child.count()
	}
	return total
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
	if !n.isDir {
		fn(name, n)
		return
	}
	for _, base := range sortedKeys(n.entries) {
		s.walk(path.Join(name, base), n.entries[base], fn)
	}
}
