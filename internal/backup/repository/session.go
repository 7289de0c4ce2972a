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
	repo       *Repository
	lastID     objectID
	catalog    catalog
	savedAt    time.Time // when the catalog was last read or written
	addedBytes uint64    // bytes that the catalog does not count yet
}

// sessionOf returns the session that wrote an object, given its name within its directory.
func sessionOf(name string) (uint64, bool) {
	const digits = 16
	session, err := strconv.ParseUint(name[:min(len(name), digits)], 16, 64)
	return session, err == nil && len(name) >= digits
}

// nextSession returns a session number above last. The high half counts, and the low half is
// random, so that two writers that have seen the same last session get different numbers.
func nextSession(last uint64) uint64 {
	count := last>>32 + 1
	return count<<32 | uint64(rand.Uint32())
}

// lastSession returns the last session that has an object in a directory, or 0.
func (r *Repository) lastSession(ctx context.Context, dir string) (last uint64, err error) {
	names, err := r.bucket.List(ctx, dir)
	for _, name := range names {
		if session, ok := sessionOf(name); ok {
			last = max(last, session)
		}
	}
	return last, err
}

// Claim starts a session, which supersedes those of all earlier writers. It writes the first
// catalog of a new repository, and rebuilds a lost catalog from the manifests. If the repository
// was opened with an offered key, that becomes its current one.
func (r *Repository) Claim(ctx context.Context) (*Session, error) {
	if r.keyOffered {
		if err := r.ConfirmKey(ctx); err != nil {
			return nil, err
		}
	}

	lastClaimant, err := r.lastSession(ctx, sessionsDir)
	if err != nil {
		return nil, err
	}
	// A copy of the repository may have lost the claims, which are empty objects.
	lastCatalogWriter, err := r.lastSession(ctx, catalogsDir)
	if err != nil {
		return nil, err
	}

	session := &Session{
		repo:    r,
		lastID:  objectID{Session: nextSession(max(lastClaimant, lastCatalogWriter))},
		savedAt: time.Now(),
	}
	if err := r.bucket.Put(ctx, session.claimName(), nil); err != nil {
		return nil, err
	}

	// A new key is confirmed before its first claim. Either this check notices that key, or its
	// claim will supersede this one.
	if err := r.checkKeyFits(ctx); err != nil {
		return nil, err
	}

	// The catalog must be read after the claim: see "Writers" in the package's documentation.
	session.catalog, err = r.readCatalog(ctx)
	catalogDamaged := errors.Is(err, ErrDamaged)
	catalogMissing := err == nil && lastCatalogWriter == 0
	needsNewCatalog := catalogDamaged || catalogMissing
	if !needsNewCatalog {
		return session, err
	}

	if backups := r.recoverList(ctx); backups != nil {
		damage := damaged("the catalog of %s was lost, and has been rebuilt", r.bucket)
		session.catalog = catalog{Backups: backups, Damage: damage.Error()}
		return session, session.commit(ctx)
	}
	if catalogDamaged {
		return nil, fmt.Errorf("%w, and the catalog cannot be rebuilt: use a new location", err)
	}

	// The repository seems to be new. Without this check, the packs of backups whose catalog was
	// lost would be deleted.
	lastPackWriter, err := r.lastSession(ctx, packsDir)
	if err != nil {
		return nil, err
	}
	if lastPackWriter != 0 {
		return nil, damaged("%s has data but no catalog: restore its directory %q, or use a new location",
			r.bucket, catalogsDir)
	}
	return session, session.commit(ctx)
}

// recoverList returns the backups of a repository that has lost its catalog, or nil unless every
// manifest is accounted for. The objects of an unlisted backup would be deleted.
func (r *Repository) recoverList(ctx context.Context) []Backup {
	backups, err := r.Backups(ctx)
	names, listErr := r.bucket.List(ctx, manifestsDir)
	if err != nil || listErr != nil {
		return nil
	}

	for _, name := range names {
		// Matching by prefix also accounts for the spare copy.
		owns := func(backup Backup) bool { return strings.HasPrefix(manifestsDir+"/"+name, backup.Manifest) }
		if !slices.ContainsFunc(backups, owns) {
			return nil
		}
	}
	return backups
}

// claimName returns the name of the object by which s has claimed the repository.
func (s *Session) claimName() string { return fmt.Sprintf("%s/%016x", sessionsDir, s.lastID.Session) }

func (s *Session) newID() objectID {
	s.lastID.Number++
	return s.lastID
}

// commit writes the catalog, and deletes the earlier ones. It returns ErrSuperseded, and deletes
// nothing, if another writer has claimed the repository. The bytes uploaded since the last commit
// move from s.addedBytes to the unfinished backup, if there is one.
func (s *Session) commit(ctx context.Context) error {
	if pending := s.catalog.Pending; pending != nil {
		pending.Backup.AddedBytes += s.addedBytes
		s.addedBytes = 0
	}

	name := s.newID().in(catalogsDir)
	for _, suffix := range []string{firstSuffix, spareSuffix} {
		if err := s.repo.putJSON(ctx, name+suffix, &s.catalog); err != nil {
			return err
		}
	}
	s.savedAt = time.Now()

	// Deleting is safe only if every later writer will start from this catalog or a successor.
	last, err := s.repo.lastSession(ctx, sessionsDir)
	if err != nil {
		return err
	}
	if last != s.lastID.Session {
		return ErrSuperseded
	}

	needed := func(object string) bool { return object == name+firstSuffix || object == name+spareSuffix }
	return s.sweep(ctx, catalogsDir, 0 /* spared */, needed)
}

// Backups returns the complete backups, oldest first.
func (s *Session) Backups() []Backup { return slices.Clone(s.catalog.Backups) }

// Pending returns the unfinished backup and its exports, if there is one.
func (s *Session) Pending() (backup Backup, exports []string) {
	pending := s.catalog.Pending
	if pending == nil {
		return Backup{}, nil
	}

	for i := range pending.Exports {
		exports = append(exports, pending.Exports[i].Path)
	}
	begun := pending.Backup
	return Backup{Name: begun.Name, ID: begun.ID, Time: begun.Time, Omitted: begun.Omitted}, exports
}

// Begin records the ID of a backup before its snapshots are taken. If a volume later has a snapshot
// for which Knows is false, the repository must have lost that backup.
func (s *Session) Begin(ctx context.Context, id string) error {
	s.catalog.Begun = id
	return s.commit(ctx)
}

// Knows reports whether a backup is complete, unfinished, or the last to have begun.
func (s *Session) Knows(id string) bool {
	pending, _ := s.Pending()
	return id == s.catalog.Begun || id == pending.ID || slices.ContainsFunc(s.catalog.Backups, hasID(id))
}

// NoteVerified sets Backup.Damaged for the backups whose IDs are keys of damaged. The flags are
// saved with the next change to the catalog.
func (s *Session) NoteVerified(damaged map[string]bool) {
	for i, backup := range s.catalog.Backups {
		if isDamaged, ok := damaged[backup.ID]; ok {
			s.catalog.Backups[i].Damaged = isDamaged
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
func (s *Session) MarkDamaged(ctx context.Context, backup Backup, why error) error {
	s.markDamaged(backup, why)
	return s.commit(ctx)
}

// markDamaged is like MarkDamaged, but does not write the catalog.
func (s *Session) markDamaged(backup Backup, why error) {
	s.NoteVerified(map[string]bool{backup.ID: true})

	backups := s.catalog.Backups
	i := slices.IndexFunc(backups, hasID(backup.ID))
	if i < 0 {
		return
	}
	// A later full backup shares nothing with the damaged one, so the newest is not affected.
	if slices.ContainsFunc(backups[i+1:], func(later Backup) bool { return later.Full }) {
		return
	}

	s.catalog.Damage = fmt.Sprintf("backup %s: %v", backup.Name, why)
	if pending := s.catalog.Pending; pending != nil && !pending.Backup.Full {
		// The unfinished backup builds on the damaged one, and must start over.
		s.catalog.Pending = nil
	}
}

// Export is an export of which a snapshot is to be saved.
type Export struct {
	Path  string
	Usage exportfs.Usage
	// HasBase means that the snapshot of the newest backup still exists, and is to be used.
	HasBase bool
	// Expect, if not nil, is told the arguments that Send will get, before any export is sent.
	Expect func(base string, cursor []byte)
	// Send is snapdiff.Send for this export and snapshot.
	Send func(base string, cursor []byte, yield func(changes []snapdiff.Change, cursor []byte) error) error
}

// Save adds a backup, of which backup gives the name, the ID and the time. If the unfinished backup
// has this ID, Save continues it. source describes the volume, and is stored in the manifest. The
// result is backup with its totals and its manifest filled in.
func (s *Session) Save(ctx context.Context, backup Backup, source *Source, exports []Export) (Backup, error) {
	baseID, baseTrees, err := s.base(ctx, exports)
	if err != nil {
		return backup, err
	}

	pending := s.catalog.Pending
	resuming := pending != nil && pending.Backup.ID == backup.ID
	if !resuming {
		backup.Full = len(baseTrees) == 0
		pending = &progress{Backup: backup}
		s.catalog.Pending = pending
	}
	backup.Full = pending.Backup.Full

	// The catalog shares the trees, so that each checkpoint records their progress.
	trees := make([]tree, len(exports))
	for i, export := range exports {
		trees[i] = startingTree(export, baseID, baseTrees, pending.Exports)
		if export.Expect != nil && !trees[i].Done {
			export.Expect(trees[i].Base, trees[i].Cursor)
		}
	}
	pending.Exports = trees

	for i, export := range exports {
		if err := s.saveTree(ctx, &trees[i], &export); err != nil {
			return backup, fmt.Errorf("export %s: %w", export.Path, err)
		}
		backup.Files += export.Usage.Files
		backup.Bytes += export.Usage.Bytes
	}

	backup.Manifest = s.newID().in(manifestsDir)
	backup.AddedBytes = s.catalog.Pending.Backup.AddedBytes + s.addedBytes
	s.addedBytes = 0
	contents := &manifest{Backup: backup, Exports: trees, Source: source}
	for _, name := range []string{backup.Manifest, backup.Manifest + spareSuffix} {
		if err := s.repo.putJSON(ctx, name, contents); err != nil {
			return backup, err
		}
	}

	s.catalog.Backups = append(s.catalog.Backups, backup)
	s.catalog.Pending = nil
	s.catalog.Unpruned = true
	// A backup that follows damage is a full one (see base), so the newest is intact again.
	s.catalog.Damage = ""
	return backup, s.commit(ctx)
}

// base returns the ID and the trees of the newest backup, or nothing if a backup of exports cannot
// build on it.
func (s *Session) base(ctx context.Context, exports []Export) (id string, trees []tree, err error) {
	backups := s.catalog.Backups
	hasBase := slices.ContainsFunc(exports, func(export Export) bool { return export.HasBase })
	newestIntact := len(backups) > 0 && s.catalog.Damage == ""
	if !newestIntact || !hasBase {
		return "", nil, nil
	}

	newest := backups[len(backups)-1]
	contents, err := s.repo.readManifest(ctx, newest.Manifest)
	if err != nil && !errors.Is(err, ErrDamaged) {
		return "", nil, err
	}
	if contents.Source == nil {
		// The manifest is damaged, or so old that its files lack their numbers.
		return "", nil, nil
	}
	return newest.ID, contents.Exports, nil
}

// startingTree returns the tree to which the changes of an export are added: that of the unfinished
// backup if it can be continued, or else that of the base, or else an empty one. baseID and
// baseTrees describe the backup that the new one builds on, and pendingTrees the unfinished one.
func startingTree(export Export, baseID string, baseTrees, pendingTrees []tree) tree {
	start := tree{Path: export.Path}
	if base := findTree(baseTrees, export.Path); base != nil && export.HasBase {
		start.Tables = base.Tables
		start.Excess = base.Excess
		start.Base = baseID
	}

	pending := findTree(pendingTrees, export.Path)
	if pending == nil {
		return start
	}
	if baseGone := pending.Base != "" && pending.Base != start.Base; baseGone {
		return start
	}
	return *pending
}

func findTree(all []tree, path string) *tree {
	return lists.Find(all, func(t *tree) bool { return t.Path == path })
}

// checkpointDue reports whether it is time to save the progress of a backup in the catalog.
func (s *Session) checkpointDue() bool { return time.Since(s.savedAt) >= s.repo.limits.checkpoint }

// saveTree brings a tree up to the export's snapshot.
func (s *Session) saveTree(ctx context.Context, tree *tree, export *Export) error {
	// The tree is already done if an interrupted backup got past this export.
	if !tree.Done {
		writer := &treeWriter{session: s, tree: tree, data: s.newDataWriter()}
		defer writer.data.abandon()

		add := func(changes []snapdiff.Change, cursor []byte) error { return writer.add(ctx, changes, cursor) }
		if err := export.Send(tree.Base, tree.Cursor, add); err != nil {
			return err
		}
		if err := writer.flush(ctx); err != nil {
			return err
		}

		// Base and Cursor only serve to resume an unfinished export.
		tree.Base = ""
		tree.Cursor = nil
		tree.Done = true
	}

	if err := s.compact(ctx, tree, export.Usage.Bytes); err != nil {
		return err
	}
	if !s.checkpointDue() {
		return nil
	}
	return s.commit(ctx)
}

// treeWriter turns changes into tables.
type treeWriter struct {
	session *Session
	tree    *tree
	data    *dataWriter
	records memtable
}

// add collects a batch of changes. If memory is full or a checkpoint is due, it stores what it has
// collected, and the cursor from which an interrupted backup continues.
func (w *treeWriter) add(ctx context.Context, changes []snapdiff.Change, cursor []byte) error {
	for i := range changes {
		if err := w.addChange(ctx, &changes[i]); err != nil {
			return err
		}
	}

	limit := w.session.repo.limits.memoryBytes
	if w.records.bytes < limit && !w.session.checkpointDue() {
		return nil
	}
	// Names do not arrive in order, so tables that share a directory cannot be concatenated.
	if endsInDirectory(changes) && w.records.bytes < limit*3/2 {
		return nil
	}

	if err := w.flush(ctx); err != nil {
		return err
	}
	w.tree.Cursor = bytes.Clone(cursor)
	return w.session.commit(ctx)
}

// endsInDirectory reports whether the last changes are part of the listing of a directory.
func endsInDirectory(changes []snapdiff.Change) bool {
	last := len(changes) - 1
	return last > 0 && changes[last].Kind == snapdiff.ChangeLink && changes[last-1].ID == changes[last].ID
}

// addChange turns a change into records. File data goes to the packs right away.
func (w *treeWriter) addChange(ctx context.Context, change *snapdiff.Change) error {
	extent := key{id: change.ID, kind: kindExtent, off: change.Off}
	switch change.Kind {
	case snapdiff.ChangeInode, snapdiff.ChangeGone:
		w.records.setInode(change)
	case snapdiff.ChangeLink:
		w.records.setEntry(change.ID, change.Name, change.Child)
	case snapdiff.ChangeUnlink:
		w.records.setEntry(change.ID, change.Name, 0 /* child */)
	case snapdiff.ChangeZero:
		return w.records.setExtent(record{key: extent, len: change.Len})
	case snapdiff.ChangeLost:
		return w.records.setExtent(record{key: extent, len: change.Len, skip: skipLost})
	case snapdiff.ChangeData:
		return w.data.write(ctx, extent, change.Data, w.records.setExtent)
	default:
		return fmt.Errorf("unknown kind of change %d", change.Kind)
	}
	return nil
}

// flush adds a table with the changes so far.
func (w *treeWriter) flush(ctx context.Context) error {
	if err := w.data.flush(ctx); err != nil {
		return err
	}
	if len(w.records.files) == 0 {
		return nil
	}

	total := func(pack objectID) uint64 { return w.data.totals[pack] }
	written, _, err := w.session.writeTable(ctx, total, w.records.each)
	if err != nil {
		return err
	}

	// Clip forces a copy, because the slice may be shared with the tree of the base backup.
	w.tree.Tables = append(slices.Clip(w.tree.Tables), written)
	w.records = memtable{}
	clear(w.data.totals)
	return w.session.mergeSimilar(ctx, w.tree)
}

// Prune deletes the backups for which keep reports false, except for the newest, and frees the
// space that no backup needs, including an unfinished one's. It first checks that the newest backup
// has all its objects. Before it deletes a backup, it also reads some of the newest one's packs
// (see readBack). If either check fails, no backup is deleted: see Damage.
func (s *Session) Prune(ctx context.Context, keep func(backup Backup) bool) error {
	s.catalog.Pending = nil
	return s.MakeRoom(ctx, keep)
}

// MakeRoom is like Prune, but keeps what the unfinished backup needs to continue.
func (s *Session) MakeRoom(ctx context.Context, keep func(backup Backup) bool) error {
	needs := s.repo.newMarker()
	if err := s.expire(ctx, needs, keep); err != nil {
		return err
	}
	if pending := s.catalog.Pending; pending != nil {
		err := needs.mark(ctx, pending.Exports)
		if errors.Is(err, ErrDamaged) {
			s.catalog.Pending = nil
		} else if err != nil {
			return err
		}
	}

	// No object may be deleted while the stored catalog still refers to it.
	s.catalog.Unpruned = true
	if err := s.commit(ctx); err != nil {
		return err
	}

	var spared uint64 // the last session whose objects are all kept
	for _, backup := range s.catalog.Backups {
		err := needs.markBackup(ctx, backup)
		if errors.Is(err, ErrDamaged) {
			// The objects of a damaged backup cannot all be listed, but may be worth salvaging. All
			// objects of the session that wrote it, and of earlier sessions, are therefore kept.
			writerSession, _ := sessionOf(strings.TrimPrefix(backup.Manifest, manifestsDir+"/"))
			spared = max(spared, writerSession)
		} else if err != nil {
			return fmt.Errorf("backup %s: %w", backup.Name, err)
		}
		needs.add(backup.Manifest, true /* spare */)
	}
	needs.objects[s.claimName()] = true

	for _, dir := range []string{manifestsDir, packsDir, sessionsDir} {
		if err := s.sweep(ctx, dir, spared, needs.has); err != nil {
			return err
		}
	}
	s.catalog.Unpruned = false
	return s.commit(ctx)
}

// expire takes the backups for which keep reports false out of the catalog, except for the newest.
// If the newest is damaged, all of them stay. It marks the packs of the newest backup in needs.
func (s *Session) expire(ctx context.Context, needs *marker, keep func(Backup) bool) error {
	backups := s.catalog.Backups
	if len(backups) == 0 {
		return nil
	}

	newest := backups[len(backups)-1]
	err := s.checkNewest(ctx, needs, keep)
	if errors.Is(err, ErrDamaged) {
		s.markDamaged(newest, err)
	} else if err != nil {
		return fmt.Errorf("backup %s: %w", newest.Name, err)
	}
	if s.catalog.Damage != "" {
		return nil
	}

	expired := func(backup Backup) bool { return backup.ID != newest.ID && !keep(backup) }
	s.catalog.Backups = slices.DeleteFunc(backups, expired)
	return nil
}

// checkNewest marks the packs of the newest backup in needs, and checks that they exist. If keep
// reports false for an older backup, which is thus about to expire, it also calls readBack.
func (s *Session) checkNewest(ctx context.Context, needs *marker, keep func(Backup) bool) error {
	backups := s.catalog.Backups
	newest := len(backups) - 1
	if err := needs.markBackup(ctx, backups[newest]); err != nil {
		return err
	}
	if err := s.checkPacks(ctx, needs.packs); err != nil {
		return err
	}

	expired := func(backup Backup) bool { return !keep(backup) }
	if s.catalog.Damage != "" || !slices.ContainsFunc(backups[:newest], expired) {
		return nil
	}
	return s.readBack(ctx, needs.packs)
}

// marker collects the objects that tables need.
type marker struct {
	frames  *frameReader
	tables  map[place]bool
	packs   packSet
	objects map[string]bool // other than packs
}

func (r *Repository) newMarker() *marker {
	return &marker{frames: r.newFrameReader(), tables: map[place]bool{}, packs: packSet{}, objects: map[string]bool{}}
}

// has reports whether an object is marked.
func (m *marker) has(name string) bool {
	return m.objects[name] || (strings.HasPrefix(name, packsDir) && m.packs.has(name))
}

// each yields the names of the marked objects.
func (m *marker) each(yield func(name string) bool) {
	for _, name := range slices.Sorted(maps.Keys(m.objects)) {
		if !yield(name) {
			return
		}
	}
	m.packs.after("")(yield)
}

// add marks an object that is no pack, and its spare copy if spare is set.
func (m *marker) add(name string, spare bool) {
	m.objects[name] = true
	if spare {
		m.objects[name+spareSuffix] = true
	}
}

// markBackup marks the packs of a backup, but not its manifest.
func (m *marker) markBackup(ctx context.Context, backup Backup) error {
	contents, err := m.frames.repo.readManifest(ctx, backup.Manifest)
	if err != nil {
		return err
	}
	return m.mark(ctx, contents.Exports)
}

// mark marks the packs that hold the indexes, the records and the file data of trees.
func (m *marker) mark(ctx context.Context, trees []tree) error {
	for _, tree := range trees {
		for _, table := range tree.Tables {
			if m.tables[table.Index] {
				continue
			}
			index, err := m.frames.index(ctx, table)
			if err != nil {
				return err
			}

			m.tables[table.Index] = true
			m.packs.add(table.Index.Pack, table.Spare)
			for block := range index.eachBlock {
				m.packs.add(block.frame.Pack, table.Spare)
			}
			for id := range index.eachPack {
				m.packs.add(id, false /* spare */)
			}
		}
	}
	return nil
}

// readBack checks packs of the newest backup that were written since the last call. Older backups
// do not expire if it finds damage. There must be an older backup.
func (s *Session) readBack(ctx context.Context, packs packSet) error {
	// The oldest backup may be the first full one, whose size must not keep the changes since then
	// from being read completely.
	backups := s.catalog.Backups
	if err := s.readBackThrough(ctx, packs, backups[0], true /* maySample */); err != nil {
		return err
	}

	// A later full backup shares nothing with the older ones, so their expiry deletes the only
	// other copy of all data. It is no routine, and often follows damage.
	replacesAll := slices.ContainsFunc(backups[1:], func(backup Backup) bool {
		return backup.Full && endOfPacks(backup) > s.catalog.ReadBack
	})
	return s.readBackThrough(ctx, packs, backups[len(backups)-1], !replacesAll)
}

// endOfPacks returns a name that sorts after those of a backup's packs, and before those of later
// ones. Names sort in the order in which the objects were written.
func endOfPacks(backup Backup) string {
	return packsDir + strings.TrimPrefix(backup.Manifest, manifestsDir)
}

// readBackThrough is like readBack for the packs that were written up to the end of a backup.
//
// If those are most of all packs, it may read an evenly spread sample. That still finds storage
// that does not keep what it gets, whereas terabytes would take days, and are often charged for.
func (s *Session) readBackThrough(ctx context.Context, packs packSet, backup Backup, maySample bool) error {
	end := endOfPacks(backup)
	unread := packs.countAfter(s.catalog.ReadBack) - packs.countAfter(end)
	stride := 1
	if maySample && unread > packs.countAfter("")/2 {
		stride = (unread + samplePacks - 1) / samplePacks
	}

	for name := range packs.after(s.catalog.ReadBack) {
		if name > end {
			break
		}
		unread--
		if unread%stride == 0 {
			if _, err := s.repo.checkObject(ctx, name); err != nil {
				return err
			}
		}
		s.catalog.ReadBack = name
	}
	return nil
}

// samplePacks is the largest sample that readBackThrough takes, which is about 1 GiB.
const samplePacks = 64

// checkPacks returns an error if a needed pack is missing, as after a bucket's own expiry rule.
func (s *Session) checkPacks(ctx context.Context, needed packSet) error {
	names, err := s.repo.bucket.List(ctx, packsDir)
	if err != nil {
		return err
	}

	missing := maps.Clone(needed)
	for _, name := range names {
		missing.remove(name)
	}
	for name := range missing.after("") {
		return damaged("%s is missing from %s", name, s.repo.bucket)
	}
	return nil
}

// sweep deletes the objects in a directory that are not needed. It keeps those of later sessions,
// which another writer may be using, and those of the sessions up to spared.
func (s *Session) sweep(ctx context.Context, dir string, spared uint64, needed func(object string) bool) error {
	names, err := s.repo.bucket.List(ctx, dir)
	if err != nil {
		return err
	}

	for _, name := range names {
		object := dir + "/" + name
		session, ok := sessionOf(name)
		if !ok || needed(object) {
			continue
		}
		fromLaterWriter := session > s.lastID.Session
		if fromLaterWriter || session <= spared {
			continue
		}
		if err := s.repo.bucket.Delete(ctx, object); err != nil {
			return err
		}
	}
	return nil
}
