package repository

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/base/lists"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
)

// ErrSuperseded means that another writer has claimed the repository.
var ErrSuperseded = errors.New("another node has started to write to the repository")

// Session is the right to write to a repository until the next call of Claim by anyone. It is not
// safe for concurrent use, and must be dropped after an error other than that of Export.Send.
type Session struct {
	r       *Repository
	last    objectID
	catalog catalog
	saved   time.Time // when the catalog was last read or written
	added   uint64    // bytes that the catalog does not count yet
}

// sessionOf returns the session that wrote an object, given its name within its directory.
func sessionOf(name string) (uint64, bool) {
	const digits = 16
	n, err := strconv.ParseUint(name[:min(len(name), digits)], 16, 64)
	return n, err == nil && len(name) >= digits
}

func (r *Repository) lastSession(ctx context.Context, dir string) (last uint64, err error) {
	names, err := r.bucket.List(ctx, dir)
	for _, name := range names {
		if n, ok := sessionOf(name); ok {
			last = max(last, n)
		}
	}
	return last, err
}

// Claim starts a session.
func (r *Repository) Claim(ctx context.Context) (*Session, error) {
	claimed, err := r.lastSession(ctx, sessionsDir)
	if err != nil {
		return nil, err
	}
	// A copy of the repository may have lost the claims, which are empty objects.
	wrote, err := r.lastSession(ctx, catalogsDir)
	if err != nil {
		return nil, err
	}
	s := &Session{r: r, last: objectID{Session: (max(claimed, wrote)>>32+1)<<32 | uint64(rand.Uint32())}, saved: time.Now()}
	if err := r.bucket.Put(ctx, s.claim(), nil); err != nil {
		return nil, err
	}
	if s.catalog, err = r.readCatalog(ctx); errors.Is(err, ErrDamaged) || (err == nil && wrote == 0) {
		if all := r.recoverList(ctx); all != nil {
			s.catalog = catalog{Backups: all, Damage: damaged("the catalog of %s was lost, and has been rebuilt", r.bucket).Error()}
			return s, s.commit(ctx)
		}
	}
	if errors.Is(err, ErrDamaged) {
		return nil, fmt.Errorf("%w, and the catalog cannot be rebuilt: use a new location", err)
	} else if err != nil || wrote != 0 {
		return s, err
	}
	// Without this check, the packs of backups whose catalog was lost would be deleted.
	if packs, err := r.lastSession(ctx, packsDir); err != nil {
		return nil, err
	} else if packs != 0 {
		return nil, damaged("%s has data but no catalog: restore its directory %q, or use a new location", r.bucket, catalogsDir)
	}
	return s, s.commit(ctx)
}

// recoverList returns the backups of a repository that has lost its catalog, or nil unless every
// manifest is accounted for. The objects of an unlisted backup would be deleted.
func (r *Repository) recoverList(ctx context.Context) []Backup {
	all, err := r.Backups(ctx)
	names, listErr := r.bucket.List(ctx, manifestsDir)
	if err != nil || listErr != nil || slices.ContainsFunc(names, func(name string) bool {
		return !slices.ContainsFunc(all, func(b Backup) bool { return strings.HasPrefix(manifestsDir+"/"+name, b.Manifest) })
	}) {
		return nil
	}
	return all
}

func (s *Session) claim() string { return fmt.Sprintf("%s/%016x", sessionsDir, s.last.Session) }

func (s *Session) newID() objectID {
	s.last.Number++
	return s.last
}

// commit writes the catalog.
func (s *Session) commit(ctx context.Context) error {
	if p := s.catalog.Pending; p != nil {
		p.Backup.AddedBytes = p.Backup.AddedBytes + s.added
		s.added = 0
	}
	name := s.newID().in(catalogsDir)
	for _, suffix := range []string{"-a", "-b"} {
		if err := s.r.putJSON(ctx, name+suffix, &s.catalog); err != nil {
			return err
		}
	}
	s.saved = time.Now()
	if last, err := s.r.lastSession(ctx, sessionsDir); err != nil {
		return err
	} else if last != s.last.Session {
		return ErrSuperseded
	}
	return s.sweep(ctx, catalogsDir, 0, map[string]bool{name + "-a": true, name + "-b": true})
}

// Backups returns the complete backups, oldest first.
func (s *Session) Backups() []Backup { return slices.Clone(s.catalog.Backups) }

// Pending returns the unfinished backup and its exports, if there is one.
func (s *Session) Pending() (b Backup, exports []string) {
	if p := s.catalog.Pending; p != nil {
		for i := range p.Exports {
			exports = append(exports, p.Exports[i].Path)
		}
		b = Backup{Name: p.Backup.Name, ID: p.Backup.ID, Time: p.Backup.Time, Omitted: p.Backup.Omitted}
	}
	return b, exports
}

// Begin records the ID of a backup before its snapshots are taken, so that a snapshot that the
// repository does not know proves a loss.
func (s *Session) Begin(ctx context.Context, id string) error {
	s.catalog.Begun = id
	return s.commit(ctx)
}

// Knows reports whether a backup is complete, unfinished, or the last to have begun.
func (s *Session) Knows(id string) bool {
	pending, _ := s.Pending()
	return id == s.catalog.Begun || id == pending.ID || slices.ContainsFunc(s.catalog.Backups, func(b Backup) bool { return b.ID == id })
}

// NoteVerified sets Backup.Damaged by ID. It is saved with the next change to the catalog.
func (s *Session) NoteVerified(damaged map[string]bool) {
	for i, b := range s.catalog.Backups {
		if is, ok := damaged[b.ID]; ok {
			s.catalog.Backups[i].Damaged = is
		}
	}
}

// NeedsPruning reports whether Prune has yet to succeed after the last backup.
func (s *Session) NeedsPruning() bool { return s.catalog.Unpruned }

// Damage returns an ErrDamaged if the newest backup is known to be damaged. No backup expires then,
// and the next one is a full one.
func (s *Session) Damage() error {
	if s.catalog.Damage == "" {
		return nil
	}
	return recordedDamage(s.catalog.Damage)
}

// MarkDamaged records that a backup is damaged, and so are presumably those that build on it.
func (s *Session) MarkDamaged(ctx context.Context, b Backup, why error) error {
	s.markDamaged(b, why)
	return s.commit(ctx)
}

func (s *Session) markDamaged(b Backup, why error) {
	s.NoteVerified(map[string]bool{b.ID: true})
	c := &s.catalog
	i := slices.IndexFunc(c.Backups, func(o Backup) bool { return o.ID == b.ID })
	if i < 0 || slices.ContainsFunc(c.Backups[i+1:], func(o Backup) bool { return o.Full }) {
		return
	}
	c.Damage = fmt.Sprintf("backup %s: %v", b.Name, why)
	if c.Pending != nil && !c.Pending.Backup.Full {
		c.Pending = nil
	}
}

// Export is an export of which a snapshot is to be saved.
type Export struct {
	Path  string
	Usage exportfs.Usage
	// HasBase means that the snapshot of the newest backup still exists, and is to be used.
	HasBase bool
	// Send is snapdiff.Send for this export and snapshot.
	Send func(base string, cursor []byte, yield func(changes []snapdiff.Change, cursor []byte) error) error
}

// Save adds a backup, of which b gives the name, the ID and the time. If the unfinished backup has
// this ID, Save continues it.
func (s *Session) Save(ctx context.Context, b Backup, source *Source, exports []Export) (Backup, error) {
	c := &s.catalog
	var base string
	var before []tree
	if n := len(c.Backups); n > 0 && c.Damage == "" && slices.ContainsFunc(exports, func(x Export) bool { return x.HasBase }) {
		base = c.Backups[n-1].ID
		// If the manifest is damaged, or so old that its files lack their numbers, all exports
		// start from nothing.
		m, err := s.r.readManifest(ctx, c.Backups[n-1].Manifest)
		if err != nil && !errors.Is(err, ErrDamaged) {
			return b, err
		} else if m.Source != nil {
			before = m.Exports
		}
	}
	if c.Pending == nil || c.Pending.Backup.ID != b.ID {
		b.Full = len(before) == 0
		c.Pending = &progress{Backup: b}
	}
	b.Full = c.Pending.Backup.Full
	trees := make([]tree, len(exports))
	for i, x := range exports {
		trees[i].Path = x.Path
		if t := findTree(before, x.Path); t != nil && x.HasBase {
			trees[i].Tables, trees[i].Excess, trees[i].Base = t.Tables, t.Excess, base
		}
		if t := findTree(c.Pending.Exports, x.Path); t != nil && (t.Base == "" || t.Base == trees[i].Base) {
			trees[i] = *t
		}
	}
	c.Pending.Exports = trees
	for i, x := range exports {
		if err := s.saveTree(ctx, &trees[i], &x); err != nil {
			return b, fmt.Errorf("export %s: %w", x.Path, err)
		}
		b.Files = b.Files + x.Usage.Files
		b.Bytes = b.Bytes + x.Usage.Bytes
	}
	b.Manifest = s.newID().in(manifestsDir)
	b.AddedBytes = c.Pending.Backup.AddedBytes + s.added
	s.added = 0
	for _, name := range []string{b.Manifest, b.Manifest + spareSuffix} {
		if err := s.r.putJSON(ctx, name, &manifest{b, trees, source}); err != nil {
			return b, err
		}
	}
	c.Backups = append(c.Backups, b)
	c.Pending = nil
	c.Unpruned = true
	c.Damage = ""
	return b, s.commit(ctx)
}

func findTree(all []tree, path string) *tree {
	return lists.Find(all, func(t *tree) bool { return t.Path == path })
}

func (s *Session) checkpointDue() bool { return time.Since(s.saved) >= s.r.limits.checkpoint }

// saveTree brings a tree up to the export's snapshot.
func (s *Session) saveTree(ctx context.Context, t *tree, x *Export) error {
	if !t.Done {
		w := &treeWriter{s: s, tree: t, data: s.newDataWriter()}
		defer w.data.wait() // flush reports it, unless there is another error
		err := x.Send(t.Base, t.Cursor, func(changes []snapdiff.Change, cursor []byte) error { return w.add(ctx, changes, cursor) })
		if err == nil {
			err = w.flush(ctx)
		}
		if err != nil {
			return err
		}
		t.Base = ""
		t.Cursor = nil
		t.Done = true
	}
	if err := s.compact(ctx, t, x.Usage.Bytes); err != nil || !s.checkpointDue() {
		return err
	}
	return s.commit(ctx)
}

// treeWriter turns changes into tables.
type treeWriter struct {
	s       *Session
	tree    *tree
	data    *dataWriter
	records memtable
}

func (w *treeWriter) add(ctx context.Context, changes []snapdiff.Change, cursor []byte) (err error) {
	for i := 0; i < len(changes) && err == nil; i++ {
		c := &changes[i]
		switch extent := (key{id: c.ID, kind: kindExtent, off: c.Off}); c.Kind {
		case snapdiff.ChangeInode, snapdiff.ChangeGone:
			w.records.setInode(c)
		case snapdiff.ChangeLink:
			w.records.setEntry(c.ID, c.Name, c.Child)
		case snapdiff.ChangeUnlink:
			w.records.setEntry(c.ID, c.Name, 0)
		case snapdiff.ChangeZero:
			err = w.records.setExtent(record{key: extent, len: c.Len})
		case snapdiff.ChangeLost:
			err = w.records.setExtent(record{key: extent, len: c.Len, skip: skipLost})
		case snapdiff.ChangeData:
			err = w.data.write(ctx, extent, c.Data, w.records.setExtent)
		default:
			err = fmt.Errorf("unknown kind of change %d", c.Kind)
		}
	}
	if err != nil || (w.records.bytes < w.s.r.limits.memory && !w.s.checkpointDue()) {
		return err
	}
	if err := w.flush(ctx); err != nil {
		return err
	}
	w.tree.Cursor = bytes.Clone(cursor)
	return w.s.commit(ctx)
}

// flush adds a table with the changes so far.
func (w *treeWriter) flush(ctx context.Context) error {
	if err := w.data.flush(ctx); err != nil || len(w.records.files) == 0 {
		return err
	}
	t, _, err := w.s.writeTable(ctx, func(id objectID) uint64 { return w.data.totals[id] }, w.records.each)
	if err != nil {
		return err
	}
	w.records, w.tree.Tables = memtable{}, append(slices.Clip(w.tree.Tables), t)
	clear(w.data.totals)
	return w.s.mergeSimilar(ctx, w.tree)
}

// Prune deletes the backups for which keep reports false, except for the newest, and frees the
// space that no backup needs, including an unfinished one's. It first checks that the newest backup
// has all its objects, and before it deletes a backup, it reads the new ones back: see Damage.
func (s *Session) Prune(ctx context.Context, keep func(b Backup) bool) error {
	s.catalog.Pending = nil
	return s.MakeRoom(ctx, keep)
}

// MakeRoom is like Prune, but keeps what the unfinished backup needs to continue.
func (s *Session) MakeRoom(ctx context.Context, keep func(b Backup) bool) error {
	c := &s.catalog
	m := s.r.newMarker()
	if len(c.Backups) > 0 {
		newest := c.Backups[len(c.Backups)-1]
		err := m.markBackup(ctx, newest)
		if err == nil {
			err = s.checkPacks(ctx, m.objects)
		}
		if err == nil && c.Damage == "" && slices.ContainsFunc(c.Backups[:len(c.Backups)-1], func(b Backup) bool { return !keep(b) }) {
			err = s.readBack(ctx, m.objects)
		}
		if errors.Is(err, ErrDamaged) {
			s.markDamaged(newest, err)
		} else if err != nil {
			return fmt.Errorf("backup %s: %w", newest.Name, err)
		}
		c.Backups = slices.DeleteFunc(c.Backups, func(b Backup) bool { return c.Damage == "" && b.ID != newest.ID && !keep(b) })
	}
	if c.Pending != nil {
		if err := m.mark(ctx, c.Pending.Exports); errors.Is(err, ErrDamaged) {
			c.Pending = nil
		} else if err != nil {
			return err
		}
	}
	c.Unpruned = true
	if err := s.commit(ctx); err != nil {
		return err
	}
	var spared uint64
	for _, b := range c.Backups {
		if err := m.markBackup(ctx, b); errors.Is(err, ErrDamaged) {
			// What remains of it may be worth salvaging, and is among the objects that precede it.
			wrote, _ := sessionOf(strings.TrimPrefix(b.Manifest, manifestsDir+"/"))
			spared = max(spared, wrote)
		} else if err != nil {
			return fmt.Errorf("backup %s: %w", b.Name, err)
		}
		m.add(b.Manifest, true)
	}
	m.objects[s.claim()] = true
	for _, dir := range []string{manifestsDir, packsDir, sessionsDir} {
		if err := s.sweep(ctx, dir, spared, m.objects); err != nil {
			return err
		}
	}
	c.Unpruned = false
	return s.commit(ctx)
}

// marker collects the objects that tables need.
type marker struct {
	f       *frameReader
	tables  map[place]bool
	objects map[string]bool
}

func (r *Repository) newMarker() *marker {
	return &marker{f: r.newFrameReader(), tables: map[place]bool{}, objects: map[string]bool{}}
}

func (m *marker) add(name string, spare bool) {
	m.objects[name] = true
	if spare {
		m.objects[name+spareSuffix] = true
	}
}

func (m *marker) markBackup(ctx context.Context, b Backup) error {
	list, err := m.f.r.readManifest(ctx, b.Manifest)
	if err != nil {
		return err
	}
	return m.mark(ctx, list.Exports)
}

func (m *marker) mark(ctx context.Context, trees []tree) error {
	for _, tree := range trees {
		for _, t := range tree.Tables {
			if m.tables[t.Index] {
				continue
			}
			x, err := m.f.index(ctx, t)
			if err != nil {
				return err
			}
			m.tables[t.Index] = true
			m.add(t.Index.Pack.in(packsDir), t.Spare)
			for _, b := range x.blocks {
				m.add(b.at.Pack.in(packsDir), t.Spare)
			}
			for id := range x.packs {
				m.objects[id.in(packsDir)] = true
			}
		}
	}
	return nil
}

// readBack checks those of the packs that have not been read since they were written.
func (s *Session) readBack(ctx context.Context, packs map[string]bool) error {
	for _, name := range slices.Sorted(maps.Keys(packs)) {
		if name > s.catalog.ReadBack {
			if _, err := s.r.checkObject(ctx, name); err != nil {
				return err
			}
			s.catalog.ReadBack = name
		}
	}
	return nil
}

// checkPacks returns an error if a needed pack is missing, as after a bucket's own expiry rule.
func (s *Session) checkPacks(ctx context.Context, needed map[string]bool) error {
	names, err := s.r.bucket.List(ctx, packsDir)
	if err != nil {
		return err
	}
	missing := maps.Clone(needed)
	for _, name := range names {
		delete(missing, packsDir+"/"+name)
	}
	if len(missing) > 0 {
		return damaged("%s is missing from %s", slices.Min(slices.Collect(maps.Keys(missing))), s.r.bucket)
	}
	return nil
}

// sweep deletes the objects of this and earlier sessions in a directory that are not needed, except
// for those up to the session spared.
func (s *Session) sweep(ctx context.Context, dir string, spared uint64, needed map[string]bool) error {
	names, err := s.r.bucket.List(ctx, dir)
	for i := 0; i < len(names) && err == nil; i++ {
		if n, ok := sessionOf(names[i]); ok && n > spared && n <= s.last.Session && !needed[dir+"/"+names[i]] {
			err = s.r.bucket.Delete(ctx, dir+"/"+names[i])
		}
	}
	return err
}
