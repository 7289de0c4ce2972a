package snapdiff

import (
	"context"
	"slices"
	"unsafe"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
)

// stepsPerFreeze is the number of a differ's steps after which it takes a new view of the metadata.
// An old one keeps the store from freeing space, and a new one has to read ahead again.
const stepsPerFreeze = 2048

// producer runs the differ of a Send.
type producer struct {
	base    *txn.Base
	options *SendOptions
	differ  differ
	begun   bool // the differ has its order

	frozen *txn.Frozen // nil before the first step, and for current files
	steps  int         // since it was made
}

func newProducer(base *txn.Base, options *SendOptions) (*producer, error) {
	p := &producer{base: base, options: options}
	p.differ = differ{sentFiles: sentFiles{}, liveIndex: options.LiveIndex}
	if !p.differ.seek(options) {
		return nil, schema.Refuse(cause.Invalid, "the position in the snapshot is malformed")
	}
	return p, nil
}

// release drops the view of the metadata.
func (p *producer) release() {
	if p.frozen != nil {
		_ = p.frozen.Close() // nothing was written
		p.frozen = nil
	}
}

// mark returns a ChangeMark that is no later than the records of the following steps.
func (p *producer) mark() (mark uint64) {
	if p.frozen != nil {
		return p.frozen.Mark
	}
	p.base.View(func() { mark = p.base.ChangeMark() })
	return mark
}

// step runs the differ for a short while, and reports whether it has emitted the last change.
func (p *producer) step(ctx context.Context) (done bool, err error) {
	if p.differ.readsLiveFiles() {
		return differStep(ctx, p.base, &p.differ, p.options.Path, p.options.snapshots)
	}

	if p.frozen == nil || p.steps == stepsPerFreeze {
		p.release()
		p.steps = 0
		if p.frozen, err = p.base.Freeze(ctx); err != nil {
			return false, err
		}
	}
	p.steps++

	err = filedata.Inspect(&p.frozen.Base, func(tx *txn.Tx, files *filedata.Files) error {
		differ := &p.differ
		if refusal := differ.attach(tx, files, p.options.Path, p.options.snapshots); refusal != nil {
			return refusal
		}
		p.begin()

		done = differ.run()
		return differ.failure(ctx)
	})
	return done, err
}

// begin prepares the differ, unless that has been done.
func (p *producer) begin() {
	if p.begun {
		return
	}
	p.begun = true

	if len(p.options.Cursor) == 0 {
		p.differ.order = p.differ.chooseOrder(p.options.EarlyNames)
	}
	p.differ.idsAreNumbers = !p.differ.hasOrigins()
}

// fill replaces the content of a window with at least one batch, and with more until they take
// limit bytes of memory.
func (p *producer) fill(ctx context.Context, w *window, limit int) error {
	*w = window{changes: w.changes[:0], reads: w.reads[:0], requests: w.requests[:0], buf: w.buf}
	p.differ.emit = func(change *Change) bool { return w.add(&p.differ, change) }
	mark := p.mark()

	// A pass by number may find nothing to send for minutes. It then ends the window anyway, so
	// that the receiver sees progress.
	steps := 0
	goesOn := func() bool { return !w.last && (p.differ.order == orderWalk || steps < stepsPerFreeze) }

	for goesOn() && (len(w.batches) == 0 || w.bytes < limit) {
		w.open = openBatch{first: len(w.changes), bytesLeft: MaxBatchData}
		for ; goesOn() && !w.open.full; steps++ {
			var err error
			if w.last, err = p.step(ctx); err != nil {
				return err
			}
		}

		cursor := p.differ.position()
		w.batches = append(w.batches, windowBatch{first: w.open.first, end: len(w.changes), cursor: cursor})
		w.bytes += len(cursor)
	}
	return w.read(ctx, p.base, mark)
}

// window holds consecutive batches, whose data is read at once, in the order of the disk.
type window struct {
	changes []Change
	batches []windowBatch
	open    openBatch
	last    bool // no window follows
	bytes   int  // about its memory

	requests []content.Request
	reads    []windowRead // one for each request
	blocks   uint64       // in all requests
	buf      []byte
}

// windowBatch is a range of window.changes.
type windowBatch struct {
	first, end int
	cursor     []byte
}

// openBatch is the batch that is being collected.
type openBatch struct {
	first     int
	bytesLeft uint64 // bytes that the batch can still take
	full      bool
}

// windowRead says which change a request is for, and has the patch of that change's extent.
type windowRead struct {
	change int
	patch  []byte
}

// add takes a change from the differ, or returns false if the batch is full. It shortens data that
// is yet to be read to the whole blocks that fit.
func (w *window) add(differ *differ, change *Change) bool {
	batch := &w.open
	unread := change.source != nil
	blocksLeft := batch.bytesLeft / content.BlockBytes
	if unread && change.Len > batch.bytesLeft && blocksLeft > 0 {
		change.Len = blocksLeft * content.BlockBytes
	}

	size := uint64(change.Attr.Bytes())
	if change.Kind == ChangeData {
		size = change.Len
	}
	// The first change is taken whatever its size, since no other batch would have more room.
	count := len(w.changes) - batch.first
	tooLarge := count > 0 && size > batch.bytesLeft
	batch.full = tooLarge || count == MaxBatchChanges
	if batch.full {
		return false
	}
	batch.bytesLeft -= min(size, batch.bytesLeft)

	// The batch must not keep inodes of snapshots, which include their extended attributes.
	change.before = nil
	change.after = nil
	if unread {
		w.plan(differ, change)
		change.unread = change.source.Ino
		change.source = nil
		size = schema.RoundUp(size, content.BlockBytes)
	}
	w.changes = append(w.changes, *change)
	w.bytes += int(size) + int(unsafe.Sizeof(*change))
	return true
}

// plan adds the request for the data of the next change.
func (w *window) plan(differ *differ, change *Change) {
	extent := differ.extent.Clip(0, content.BlocksTo(change.Off+change.Len))
	plan := differ.tx.Blocks.Plan(extent.Stored())
	w.requests = append(w.requests, content.Request{Plan: plan})
	w.reads = append(w.reads, windowRead{change: len(w.changes), patch: extent.Patch})
	w.blocks += plan.Blocks()
}

// read gives the changes their data. Those whose blocks are damaged, or have moved since the mark,
// stay unread.
func (w *window) read(ctx context.Context, base *txn.Base, mark uint64) error {
	w.buf = slices.Grow(w.buf[:0], int(w.blocks*content.BlockBytes))
	var used uint64
	for i := range w.requests {
		end := used + w.requests[i].Plan.Blocks()*content.BlockBytes
		w.requests[i].Buf = w.buf[used:end:end]
		used = end
	}
	if err := base.ReadPlans(ctx, w.requests, txn.ReadOptions{From: content.Cache, Mark: mark}); err != nil {
		return err
	}

	for i, request := range w.requests {
		if !request.Failed {
			// The extent's patch is newer than those of the storage, so it comes last.
			request.Plan.Patch(request.Buf)
			content.LayPatch(request.Buf, w.reads[i].patch)

			change := &w.changes[w.reads[i].change]
			change.Data = request.Buf[:change.Len:change.Len]
			change.unread = 0
		}
		request.Plan.Release()
	}
	return nil
}
