package copier

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"hash/fnv"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"holdfast/internal/base/buffers"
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
	version uint64 // see versionOf
	ways    uint64 // tree.waysSum
	losses  uint64
	left    uint64 // the bytes at the end that have not been copied yet
	// seen is the time at which the version was first listed, if it was read so soon afterwards
	// that a later change could have the same timestamps. It is 0 otherwise.
	seen uint64
}

func (s *stamp) encode() string {
	return string(schema.AppendUvarints(nil, s.version, s.ways, s.losses, s.left, s.seen))
}

// stampOf returns the zero value if n is nil or has no stamp.
func stampOf(n *schema.Inode) (s stamp) {
	if n != nil {
		schema.CutUvarints([]byte(n.Former.Decode().Stamp), &s.version, &s.ways, &s.losses, &s.left, &s.seen)
	}
	return s
}

// versionOf returns a digest of the attributes that show a change. The change attribute is not
// among them, because XFS raises it whenever a file is read or flushed.
func versionOf(a *nfsclient.Attr) uint64 {
	b := make([]byte, 0, 64)
	for _, v := range [...]uint64{uint64(a.Ctime), uint64(a.Mtime), a.Size, uint64(a.Mode), uint64(a.UID), uint64(a.GID)} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	h := fnv.New64a()
	h.Write(b)
	return h.Sum64()
}

// isCurrent reports whether n needs no work to be like f. If so, it reports its losses again.
func (t *tree) isCurrent(f *file, n *schema.Inode) bool {
	s := stampOf(n)
	if s != (stamp{version: versionOf(&f.attr), ways: uint64(t.waysSum), losses: s.losses &^ curable}) {
		return false
	}
	t.report(f.path, s.losses)
	return true
}

// The time after which a change gets a new timestamp. Some file systems count in seconds. Linux
// also sets the time before it writes the data, so that a recent change may still be under way.
const (
	coarseTick = 2 * time.Second
	fineTick   = 20 * time.Millisecond
)

// distance returns how long after its listing a file must be read for its attributes to vouch for
// the data. The predecessor's clock may be wrong, so ours alone proves nothing.
func (t *tree) distance(f *file) time.Duration {
	var newest int64
	t.update(func() { newest = t.newest })
	switch ctime := f.attr.Ctime; {
	case ctime > f.listed.Add(-coarseTick).UnixNano():
		return coarseTick
	case ctime <= newest-int64(coarseTick):
		return 0
	case ctime%int64(time.Second) == 0:
		return coarseTick
	}
	return fineTick
}

// findHandles sets f.handles. One is empty if its way does not lead to the file.
func (t *tree) findHandles(ctx context.Context, f *file) error {
	for i := len(f.handles); i < len(t.ways); i++ {
		h := f.attr.Handle
		if i > 0 && f.dir.handles[i] == "" {
			h = ""
		} else if i > 0 {
			var a nfsclient.Attr
			var err error
			if h, a, err = t.reader(t.ways[i]).Lookup(ctx, f.dir.handles[i], f.name); err != nil && !refused(err) {
				return err
			}
			if err != nil || (a.FileID != f.attr.FileID && f.attr.FSID == t.ways[0].attr.FSID) {
				h = ""
				if !t.isUnchanged(ctx, f) {
					return errChanging
				}
			}
		}
		f.handles = append(f.handles, h)
	}
	return nil
}

// former returns the change that records the identity of f and a stamp.
func (t *tree) former(f *file, s stamp) snapdiff.Change {
	id := schema.FormerFile{Number: f.attr.FileID, Stamp: s.encode()}
	for i, w := range t.ways {
		if h := string(f.handles[i]); w.via != 0 && schema.CanInherit(h) && f.attr.FSID == t.ways[0].attr.FSID {
			id.Handles = append(id.Handles, schema.FormerHandle{Via: w.via, Export: exportfs.ID(t.path), Bytes: h})
		}
	}
	return snapdiff.Change{Kind: snapdiff.ChangeFormer, ID: f.id, Attr: snapdiff.FileAttr{Former: id.Encode()}}
}

// sync makes the volume's file like f, and gives it the name.
func (t *tree) sync(ctx context.Context, f *file) (err error) {
	if err := t.dropName(ctx, f); err != nil {
		return err
	}
	n, _, err := t.local.File(f.id)
	if err != nil {
		return err
	}
	var link []snapdiff.Change
	if f.named != f.id { // a listing can have a name twice
		link = []snapdiff.Change{{Kind: snapdiff.ChangeUnlink, ID: f.dir.id, Name: f.name}, {Kind: snapdiff.ChangeLink, ID: f.dir.id, Name: f.name, Child: f.id}}
	}
	was := stampOf(n)
	now := stamp{version: versionOf(&f.attr), ways: uint64(t.waysSum)}
	var differs atomic.Bool
	differs.Store(link != nil || was.version != now.version || was.ways != now.ways || was.left > 0)
	defer func() { // a file that can never be copied must not make each pass look incomplete
		if err == nil && differs.Load() && t.mode != pruning {
			t.changed(f.path)
		}
	}()
	current := t.isCurrent(f, n)
	if f.attr.Type == nfsclient.TypeDir || (!current && t.mode == copying) {
		err = t.findHandles(ctx, f)
	}
	switch {
	case err != nil || t.mode == pruning:
		return err
	case current:
		return t.write(ctx, link...)
	case t.mode == counting:
		if differs.Load() && f.attr.Type == nfsclient.TypeFile {
			t.update(func() { t.res.ReadBytes += f.attr.Size })
		}
		return nil
	}

	c := fileCopy{tree: t, f: f, fresh: n == nil, differs: &differs}
	if f.attr.Type == nfsclient.TypeFile {
		c.size = f.attr.Size
	}
	if was.version == now.version && was.seen == 0 {
		c.off = c.size - min(was.left, c.size)
	} else {
		seen := f.listed
		if was.version == now.version && int64(was.seen) < seen.UnixNano() {
			seen = time.Unix(0, int64(was.seen))
		}
		// It is cheaper to read a small file again in the next pass than to wait.
		if pause := time.Until(seen.Add(t.distance(f))); pause > fineTick && c.size <= maxChunks*chunkBytes {
			now.seen = uint64(seen.UnixNano())
		} else if !wait.Pause(ctx, pause) {
			return context.Cause(ctx)
		}
	}
	if err := t.rate.WaitN(ctx, content.BlockBytes); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	inode := snapdiff.Change{Kind: snapdiff.ChangeInode, ID: f.id}
	if inode.Attr, now.losses, err = t.attributes(ctx, f); err != nil {
		return err
	}
	if inode.Attr.Type == schema.TypeSymlink && (inode.Attr.Size == 0 || inode.Attr.Size > schema.MaxSymlinkBytes || strings.Contains(inode.Attr.Target, "\x00")) {
		differs.Store(false)
		t.problem(f.path, "left out, because the target of the symbolic link is invalid")
		return nil
	}
	if slices.Contains(f.handles, "") {
		now.losses |= lostHandle
	}
	t.report(f.path, now.losses)
	return c.run(ctx, inode, now, link)
}

// fileCopy copies the data of a file.
type fileCopy struct {
	*tree
	f         *file
	fresh     bool // the volume has none of it
	off, size uint64
	differs   *atomic.Bool // from what the volume had
}

// run writes the file. Its first chunk goes into one batch with the inode and the name, so that a
// small file needs only that, and an unreadable one does not appear.
func (c *fileCopy) run(ctx context.Context, inode snapdiff.Change, s stamp, link []snapdiff.Change) error {
	end := min(c.off+chunkBytes, c.size)
	s.left = c.size - end
	if err := c.chunk(ctx, c.off, end, []snapdiff.Change{inode}, append(link, c.former(c.f, s))); err != nil {
		return err
	}
	slots := make(chan struct{}, maxChunks)
	for c.off = end; c.off < c.size; {
		var g group
		g.ctx, g.fail = context.WithCancelCause(ctx)
		for i := 0; i < stampChunks && c.off < c.size && g.ctx.Err() == nil; i++ {
			if err := c.skipHole(g.ctx); err != nil {
				g.fail(err)
			}
			off, end := c.off, min(c.off+chunkBytes, c.size)
			g.start(slots, func() error { return c.chunk(g.ctx, off, end, nil, nil) })
			c.off = end
		}
		err := g.wait()
		g.fail(nil)
		if err != nil {
			return err
		}
		s.left = c.size - c.off
		if err := c.write(ctx, c.former(c.f, s)); err != nil {
			return err
		}
	}
	return nil
}

// skipHole advances c.off over a hole that the predecessor tells of.
func (c *fileCopy) skipHole(ctx context.Context) error {
	if c.f.attr.Used >= c.size {
		return nil
	}
	off := c.off
	end, err := c.reader(c.ways[0]).NextData(ctx, c.f.attr.Handle, off)
	end = min(end/content.BlockBytes*content.BlockBytes, c.size)
	if err != nil || end <= off {
		return err
	}
	c.off = end
	if has, err := c.local.HasData(c.f.id, off, end); err != nil || !has {
		return err
	}
	return c.write(ctx, snapdiff.Change{Kind: snapdiff.ChangeZero, ID: c.f.id, Off: off, Len: end - off})
}

var zeros [content.BlockBytes]byte

// chunk writes the blocks of [off, end) that differ, between two other lists of changes. Blocks of
// zeros become holes.
func (c *fileCopy) chunk(ctx context.Context, off, end uint64, changes, after []snapdiff.Change) error {
	size := int(end - off)
	if size == 0 {
		return c.write(ctx, append(changes, after...)...)
	}
	if err := c.rate.WaitN(ctx, size); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	if err := c.buffered.Acquire(ctx, int64(size)); err != nil {
		return context.Cause(ctx)
	}
	defer c.buffered.Release(int64(size))
	data := buffers.Get(size)[:size]
	defer buffers.Put(data)
	if n, err := c.reader(c.ways[0]).ReadAt(ctx, c.f.attr.Handle, data, off); err != nil || n < size {
		return cmp.Or(err, errChanging)
	}
	var have []byte
	known := true
	written := 0
	before := len(changes)
	if !c.fresh {
		have = buffers.Get(size)[:size]
		defer buffers.Put(have)
		var err error
		if known, err = c.local.Read(c.f.id, off, have); err != nil {
			return err
		}
	}
	for at := 0; at < size; at += content.BlockBytes {
		block := data[at:min(at+content.BlockBytes, size)]
		next := snapdiff.Change{Kind: snapdiff.ChangeData, ID: c.f.id, Off: off + uint64(at)}
		if bytes.Equal(block, zeros[:len(block)]) {
			next.Kind = snapdiff.ChangeZero
		}
		if (c.fresh && next.Kind == snapdiff.ChangeZero) || (!c.fresh && known && bytes.Equal(block, have[at:][:len(block)])) {
			continue
		}
		if last := len(changes) - 1; last < before || changes[last].Kind != next.Kind || changes[last].Off+changes[last].Len != next.Off {
			changes = append(changes, next)
		}
		run := &changes[len(changes)-1]
		run.Len += uint64(len(block))
		if run.Kind == snapdiff.ChangeData {
			run.Data = data[run.Off-off:][:run.Len]
			written = written + len(block)
		}
	}
	if len(changes) > before {
		c.differs.Store(true)
	}
	c.update(func() {
		c.res.ReadBytes = c.res.ReadBytes + uint64(size)
		c.res.WrittenBytes = c.res.WrittenBytes + uint64(written)
	})
	return c.write(ctx, slices.Concat(changes, after)...)
}
