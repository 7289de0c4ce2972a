package copier

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/fnv"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"holdfast/internal/base/buffers"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsclient"
)

const (
	chunkBytes = snapdiff.MaxBatchData
	// maxChunks is the number of a file's chunks that are copied at once.
	maxChunks = 16
	// stampChunks is how many chunks are copied between two stamps, at which a pass can resume.
	stampChunks = 128
)

// stamp says what the volume has of a file.
type stamp struct {
	version       uint64 // see versionOf
	waysSum       uint64 // tree.waysSum
	losses        uint64
	uncopiedBytes uint64 // the bytes at the end that have not been copied yet
	// unstableSinceNS is the time at which the version was first listed, if it was read so soon
	// afterwards that a later change could have the same timestamps. It is 0 otherwise.
	unstableSinceNS uint64
}

func (s *stamp) encode() string {
	return string(schema.AppendUvarints(nil, s.version, s.waysSum, s.losses, s.uncopiedBytes, s.unstableSinceNS))
}

// stampOf returns the zero value if inode is nil or has no stamp.
func stampOf(inode *schema.Inode) (stored stamp) {
	if inode != nil {
		encoded := []byte(inode.Former.Decode().Stamp)
		schema.CutUvarints(encoded, &stored.version, &stored.waysSum, &stored.losses, &stored.uncopiedBytes,
			&stored.unstableSinceNS)
	}
	return stored
}

// versionOf returns a digest of the attributes that show a change. The change attribute is not
// among them, because XFS raises it whenever a file is read or flushed.
func versionOf(attr *nfsclient.Attr) uint64 {
	fields := [...]uint64{
		uint64(attr.Ctime), uint64(attr.Mtime), attr.Size, uint64(attr.Mode), uint64(attr.UID), uint64(attr.GID),
	}
	encoded := make([]byte, 0, 64)
	for _, field := range fields {
		encoded = binary.BigEndian.AppendUint64(encoded, field)
	}

	digest := fnv.New64a()
	digest.Write(encoded)
	return digest.Sum64()
}

// isCurrent reports whether inode, the volume's copy of source, is up to date. If so, it also adds
// the losses in the file's stamp to this pass's result, because the file will not be examined
// again.
func (t *tree) isCurrent(source *file, inode *schema.Inode) bool {
	stored := stampOf(inode)

	// The stamps differ if data is left to copy, if the file was read too soon after a change, or
	// if it has a loss that is worth another attempt.
	finished := stamp{
		version: versionOf(&source.attr),
		waysSum: uint64(t.waysSum),
		losses:  stored.losses &^ curableLosses,
	}
	if stored != finished {
		return false
	}

	t.reportLosses(source.path, stored.losses)
	return true
}

// The time after which a change gets a new timestamp. Some file systems count in seconds. Linux
// also sets the time before it writes the data, so that a recent change may still be under way.
const (
	coarseTick = 2 * time.Second
	fineTick   = 20 * time.Millisecond
)

// readDelay returns how long after its listing a file must be left before it is read, so that any
// later change gets a new ctime and is noticed by the next pass. The predecessor's clock may be
// wrong, so this node's clock alone cannot prove that a ctime is old.
func (t *tree) readDelay(source *file) time.Duration {
	var newest int64
	t.withLock(func() { newest = t.newestCtime })

	ctime := source.attr.Ctime
	switch {
	case ctime > source.listedAt.Add(-coarseTick).UnixNano():
		// By this node's clock, the file has only just changed.
		return coarseTick
	case ctime <= newest-int64(coarseTick):
		// Another file proves that the predecessor's clock has moved on.
		return 0
	case ctime%int64(time.Second) == 0:
		// The file system seems to count in seconds.
		return coarseTick
	}
	return fineTick
}

// findHandles sets source.handles. One is empty if its way does not lead to the file.
func (t *tree) findHandles(ctx context.Context, source *file) error {
	for i := len(source.handles); i < len(t.ways); i++ {
		handle, err := t.findHandle(ctx, source, i)
		if err != nil {
			return err
		}
		source.handles = append(source.handles, handle)
	}
	return nil
}

// findHandle returns the handle of a file in one of t.ways, or "" if that does not lead to it.
func (t *tree) findHandle(ctx context.Context, source *file, wayIndex int) (nfsclient.Handle, error) {
	if wayIndex == 0 {
		return source.attr.Handle, nil
	}
	dirHandle := source.dir.handles[wayIndex]
	if dirHandle == "" {
		return "", nil
	}

	handle, attr, err := t.reader(t.ways[wayIndex]).Lookup(ctx, dirHandle, source.name)
	if err != nil && !isRefusal(err) {
		return "", err
	}

	// The fileid of a mount point may depend on the way, so it is not compared.
	otherFile := attr.FileID != source.attr.FileID && t.inFileSystem(&source.attr)
	if err == nil && !otherFile {
		return handle, nil
	}

	// The way is not to blame if the file has been removed or replaced since it was listed.
	if !t.isUnchanged(ctx, source) {
		return "", errChanging
	}
	return "", nil
}

// formerChange returns the change that stores a file's stamp, together with the fileid and the
// handles by which the predecessor's clients know it.
func (t *tree) formerChange(source *file, progress stamp) snapdiff.Change {
	identity := schema.FormerFile{Number: source.attr.FileID, Stamp: progress.encode()}
	for i, route := range t.ways {
		handle := string(source.handles[i])
		inheritable := route.keepsHandles() && schema.CanInherit(handle) && t.inFileSystem(&source.attr)
		if inheritable {
			kept := schema.FormerHandle{Via: route.via, Export: exportfs.ID(t.path), Bytes: handle}
			identity.Handles = append(identity.Handles, kept)
		}
	}

	return snapdiff.Change{
		Kind: snapdiff.ChangeFormer,
		ID:   source.id,
		Attr: snapdiff.FileAttr{Former: identity.Encode()},
	}
}

// sync brings the volume's copy of a file up to date with source, and links it into its directory
// as source.name. A counting pass only counts the difference, and a pruning pass only takes that
// name from any other file.
func (t *tree) sync(ctx context.Context, source *file) (err error) {
	if err := t.dropName(ctx, source); err != nil {
		return err
	}
	inode, _, err := t.local.File(source.id)
	if err != nil {
		return err
	}

	var link []snapdiff.Change
	needsName := source.nameHolder != source.id
	if needsName {
		// The name is removed first, because a listing can have it twice.
		link = []snapdiff.Change{
			source.unlinkChange(),
			{Kind: snapdiff.ChangeLink, ID: source.dir.id, Name: source.name, Child: source.id},
		}
	}

	stored := stampOf(inode)
	wanted := stamp{version: versionOf(&source.attr), waysSum: uint64(t.waysSum)}
	outdated := stored.version != wanted.version || stored.waysSum != wanted.waysSum || stored.uncopiedBytes > 0
	var differs atomic.Bool
	differs.Store(outdated || needsName)

	// Only a success counts as a change: a file that can never be copied must not make each pass
	// look incomplete.
	defer func() {
		if err == nil && differs.Load() && t.mode != pruning {
			t.noteChange(source.path)
		}
	}()

	// A directory always needs its handles, because those of its entries are looked up in them.
	current := t.isCurrent(source, inode)
	willCopy := !current && t.mode == copying
	if willCopy || source.attr.Type == nfsclient.TypeDir {
		if err := t.findHandles(ctx, source); err != nil {
			return err
		}
	}

	switch {
	case t.mode == pruning:
		return nil
	case current:
		return t.write(ctx, link...)
	case t.mode == counting:
		if differs.Load() && source.attr.Type == nfsclient.TypeFile {
			t.withLock(func() { t.result.ReadBytes += source.attr.Size })
		}
		return nil
	}

	job := fileCopy{tree: t, source: source, isNewFile: inode == nil, differs: &differs}
	if source.attr.Type == nfsclient.TypeFile {
		job.size = source.attr.Size
	}
	return job.run(ctx, stored, wanted, link)
}

// fileCopy copies the attributes and the data of a file.
type fileCopy struct {
	*tree
	source    *file
	isNewFile bool // the volume has none of it
	off, size uint64
	differs   *atomic.Bool // from what the volume had
}

// run copies the file. stored is the stamp that the volume has, and wanted the one of the version
// to copy. link has the changes that give the file its name.
func (c *fileCopy) run(ctx context.Context, stored, wanted stamp, link []snapdiff.Change) (err error) {
	// What was copied before can be trusted unless it was read too soon after a change.
	readTooSoon := stored.unstableSinceNS != 0
	resumable := stored.version == wanted.version && !readTooSoon
	if resumable {
		c.off = c.size - min(stored.uncopiedBytes, c.size)
	} else {
		wanted.unstableSinceNS, err = c.awaitStable(ctx, stored, wanted.version)
		if err != nil {
			return err
		}
	}

	// The attributes count as one block toward the rate.
	if err := c.throttle(ctx, content.BlockBytes); err != nil {
		return err
	}
	inode := snapdiff.Change{Kind: snapdiff.ChangeInode, ID: c.source.id}
	inode.Attr, wanted.losses, err = c.attributes(ctx, c.source)
	if err != nil {
		return err
	}
	if inode.Attr.Type == schema.TypeSymlink && !hasValidTarget(&inode.Attr) {
		c.differs.Store(false) // or every pass would count it as a change
		c.noteProblem(c.source.path, "left out, because the target of the symbolic link is invalid")
		return nil
	}

	if slices.Contains(c.source.handles, "") {
		wanted.losses |= lostHandle
	}
	c.reportLosses(c.source.path, wanted.losses)
	return c.writeFile(ctx, inode, wanted, link)
}

// hasValidTarget reports whether the volume can store the target of a symbolic link.
func hasValidTarget(symlink *snapdiff.FileAttr) bool {
	return symlink.Size > 0 && symlink.Size <= schema.MaxSymlinkBytes && !strings.Contains(symlink.Target, "\x00")
}

// awaitStable waits until any further change to the file would show in its timestamps, and returns
// 0. If that is not worth the wait, it returns the time at which this version was first listed, for
// stamp.unstableSinceNS, so that the next pass reads the file again. stored is the stamp in the
// volume, and version is the versionOf the file as it was just listed.
func (c *fileCopy) awaitStable(ctx context.Context, stored stamp, version uint64) (seen uint64, err error) {
	firstListed := c.source.listedAt
	listedBefore := stored.version == version && int64(stored.unstableSinceNS) < firstListed.UnixNano()
	if listedBefore {
		firstListed = time.Unix(0, int64(stored.unstableSinceNS))
	}
	pause := time.Until(firstListed.Add(c.readDelay(c.source)))

	// It is cheaper to read a small file again in the next pass than to wait.
	small := c.size <= maxChunks*chunkBytes
	if small && pause > fineTick {
		return uint64(firstListed.UnixNano()), nil
	}
	if !wait.Pause(ctx, pause) {
		return 0, context.Cause(ctx)
	}
	return 0, nil
}

// throttle waits until the pass may read size more bytes.
func (p *pass) throttle(ctx context.Context, size int) error {
	pace.TurnstileFrom(ctx).Yield(ctx)

	err := p.rate.WaitN(ctx, size)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// writeFile writes the file from c.off on, and keeps its stamp up to date. The first chunk goes
// into one batch with the inode and the name, so that a small file needs only that, and an
// unreadable one does not appear. inode is the change that sets the attributes, link has the
// changes that name the file, and progress is the stamp to store.
func (c *fileCopy) writeFile(ctx context.Context, inode snapdiff.Change, progress stamp, link []snapdiff.Change) error {
	end := min(c.off+chunkBytes, c.size)
	progress.uncopiedBytes = c.size - end
	after := append(slices.Clip(link), c.formerChange(c.source, progress))
	if err := c.copyChunk(ctx, c.off, end, []snapdiff.Change{inode}, after); err != nil {
		return err
	}
	c.off = end

	slots := make(chan struct{}, maxChunks)
	for c.off < c.size {
		if err := c.copyChunks(ctx, slots); err != nil {
			return err
		}

		progress.uncopiedBytes = c.size - c.off
		if err := c.write(ctx, c.formerChange(c.source, progress)); err != nil {
			return err
		}
	}
	return nil
}

// copyChunks copies up to stampChunks chunks concurrently, and advances c.off past them.
func (c *fileCopy) copyChunks(ctx context.Context, slots chan struct{}) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	chunks := group{ctx: ctx, fail: fail}
	for range stampChunks {
		if c.off >= c.size || ctx.Err() != nil {
			break
		}
		if err := c.skipHole(ctx); err != nil {
			fail(err)
		}

		off := c.off
		end := min(off+chunkBytes, c.size)
		chunks.start(slots, func() error { return c.copyChunk(ctx, off, end, nil /* before */, nil /* after */) })
		c.off = end
	}
	return chunks.wait()
}

// skipHole advances c.off over a hole that the predecessor reports, and makes it one in the volume
// too.
func (c *fileCopy) skipHole(ctx context.Context) error {
	sparse := c.source.attr.Used < c.size
	if !sparse {
		return nil
	}

	off := c.off
	nextData, err := c.mainReader().NextData(ctx, c.source.attr.Handle, off)
	if err != nil {
		return err
	}
	blockStart := nextData - nextData%content.BlockBytes
	end := min(blockStart, c.size)
	if end <= off {
		return nil
	}
	c.off = end

	hasData, err := c.local.HasData(c.source.id, off, end)
	if err != nil || !hasData {
		return err
	}
	return c.write(ctx, snapdiff.Change{Kind: snapdiff.ChangeZero, ID: c.source.id, Off: off, Len: end - off})
}

var zeros [content.BlockBytes]byte

// copyChunk reads [off, end) from the predecessor, and writes the blocks that differ from the
// volume's. Blocks of zeros become holes. The changes in before and after are applied around those
// writes, and only if the read has succeeded.
func (c *fileCopy) copyChunk(ctx context.Context, off, end uint64, before, after []snapdiff.Change) error {
	size := int(end - off)
	if size == 0 {
		return c.write(ctx, append(before, after...)...)
	}

	if err := c.throttle(ctx, size); err != nil {
		return err
	}
	if err := c.bufferBudget.Acquire(ctx, int64(size)); err != nil {
		return context.Cause(ctx)
	}
	defer c.bufferBudget.Release(int64(size))

	data := buffers.Get(size)[:size]
	defer buffers.Put(data)
	n, err := c.mainReader().ReadAt(ctx, c.source.attr.Handle, data, off)
	if err != nil {
		return err
	}
	if n < size {
		return errChanging // the file has shrunk since it was listed
	}

	var stored []byte
	if !c.isNewFile {
		buf := buffers.Get(size)[:size]
		defer buffers.Put(buf)
		readable, err := c.local.Read(c.source.id, off, buf)
		if err != nil {
			return err
		}
		if readable {
			stored = buf
		}
	}

	changes, written := c.diffBlocks(off, data, stored)
	if len(changes) > 0 {
		c.differs.Store(true)
	}
	c.withLock(func() {
		c.result.ReadBytes += uint64(size)
		c.result.WrittenBytes += uint64(written)
	})
	return c.write(ctx, slices.Concat(before, changes, after)...)
}

// diffBlocks returns the changes that make the file's content at off equal to data, and the number
// of bytes that they write. stored is what the volume has there, or nil if the file is new or
// unreadable.
func (c *fileCopy) diffBlocks(off uint64, data, stored []byte) (changes []snapdiff.Change, written int) {
	for start := 0; start < len(data); start += content.BlockBytes {
		end := min(start+content.BlockBytes, len(data))
		block := data[start:end]
		isZero := bytes.Equal(block, zeros[:len(block)])
		if c.isNewFile && isZero {
			continue // a new file is a hole already
		}
		if stored != nil && bytes.Equal(block, stored[start:end]) {
			continue
		}

		next := snapdiff.Change{Kind: snapdiff.ChangeData, ID: c.source.id, Off: off + uint64(start)}
		if isZero {
			next.Kind = snapdiff.ChangeZero
		}
		if !continuesLast(changes, &next) {
			changes = append(changes, next)
		}

		last := &changes[len(changes)-1]
		last.Len += uint64(len(block))
		if !isZero {
			last.Data = data[last.Off-off : end]
			written += len(block)
		}
	}
	return changes, written
}

// continuesLast reports whether next has the kind of the last change, and starts where that ends.
func continuesLast(changes []snapdiff.Change, next *snapdiff.Change) bool {
	if len(changes) == 0 {
		return false
	}
	last := &changes[len(changes)-1]
	return last.Kind == next.Kind && last.Off+last.Len == next.Off
}
