package volume

import (
	"context"
	"fmt"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
)

// DefragmentBytes is about the space that a Defragmenter takes before it frees as much.
const DefragmentBytes = 32 << 20

// DefragmentPosition is the place from which a Defragmenter goes on. It stays valid across
// restarts. The zero value is the beginning.
type DefragmentPosition struct {
	Ino   schema.Ino `json:"inode,omitzero"`
	Block uint64     `json:"block,omitzero"`
}

// DefragmentStep is the result of one step of a Defragmenter.
type DefragmentStep struct {
	// Bytes is about how much the step has read, and MovedBytes how much it has given new places.
	Bytes, MovedBytes uint64
	// Resume is the position from which a new Defragmenter would miss nothing.
	Resume DefragmentPosition
	// Done is set after the last step.
	Done bool
}

// Defragmenter makes one pass over the files of a replica, and rewrites the parts that lie in many
// places. See content.Move for why that is safe. It can be abandoned after any step, and must be
// after an error. A volume must have only one at a time.
type Defragmenter struct {
	v     *Volume
	since uint64

	// The files that remain are candidates, the first of them from block on, and then the inodes
	// from unlisted on.
	candidates []schema.Ino
	block      uint64
	unlisted   schema.Ino
	resume     DefragmentPosition

	move        *content.Move // nil before the first step
	copiedBytes uint64        // since the last commit
}

// CanDefragment reports whether a Defragmenter may be used. Blocks without checksums must stay in
// their home objects. It never waits for the disk.
func (v *Volume) CanDefragment() bool {
	return v.Version() >= clusterversion.Bundles && !v.Blocks.Unsealed()
}

// NewDefragmenter returns a Defragmenter for the files that have changed after the index since.
func NewDefragmenter(v *Volume, since uint64, from DefragmentPosition) *Defragmenter {
	d := &Defragmenter{v: v, since: since, unlisted: from.Ino, resume: from}
	if from.Block > 0 {
		d.candidates = []schema.Ino{from.Ino}
		d.block = from.Block
		d.unlisted++
	}
	return d
}

// Stop makes the next step finish the moves that have begun, so that their extra space is freed.
func (d *Defragmenter) Stop() { d.copiedBytes = DefragmentBytes }

// Step does a bounded amount of work. Unless an error is that of ctx, txn.ErrInvalid or damage,
// it means that the disk has failed.
func (d *Defragmenter) Step(ctx context.Context) (step DefragmentStep, err error) {
	atEnd := len(d.candidates) == 0 && d.unlisted == schema.AllInodes
	switch {
	case d.move == nil:
		err = d.begin(ctx)
	case atEnd || d.copiedBytes >= DefragmentBytes:
		step.MovedBytes, err = d.commit(ctx)
		step.Done = atEnd
	case len(d.candidates) == 0:
		step.Bytes, err = d.list(ctx)
	default:
		step.Bytes, err = d.copyNext(ctx)
	}
	if err != nil {
		err = fmt.Errorf("volume %s: defragment: %w", d.v.base.Name, err)
		return DefragmentStep{}, d.v.base.ReportDamage(err, false /* stops */)
	}

	if !d.move.Pending() {
		d.resume = DefragmentPosition{Ino: d.unlisted}
		if len(d.candidates) > 0 {
			d.resume = DefragmentPosition{Ino: d.candidates[0], Block: d.block}
		}
	}
	step.Resume = d.resume
	return step, nil
}

// begin frees the space that an earlier Defragmenter may have left in use.
func (d *Defragmenter) begin(ctx context.Context) error {
	var ops []content.Op
	err := d.v.Blocks.ViewBlocks(func(records *content.Txn) {
		d.move = records.BeginMove()
		ops = records.Ops
	})
	if err != nil {
		return err
	}

	if err := content.Apply(ops, d.v.base.Store, d.v.base.Packs); err != nil {
		return err
	}
	return d.vacate(ctx)
}

// list finds the candidates among the next inodes.
func (d *Defragmenter) list(ctx context.Context) (bytes uint64, err error) {
	var page []*schema.Inode
	err = d.v.base.MetadataDisk.Each(ctx, 1, func(int) (err error) {
		page, err = readInodePage(d.v.base.Store, d.unlisted, schema.AllInodes, inodesPerPage)
		return err
	})
	if err != nil {
		return 0, err
	}
	for _, inode := range page {
		if filedata.MayBeScattered(inode) && inode.ChangedAfter(d.since) {
			d.candidates = append(d.candidates, inode.Ino)
		}
	}

	d.unlisted = schema.AllInodes
	if len(page) == inodesPerPage {
		d.unlisted = page[inodesPerPage-1].Ino + 1
	}
	return uint64(len(page)) * schema.UsualInodeBytes, nil
}

// copyNext copies the next scattered part of the candidates, unless it finds none for a while.
func (d *Defragmenter) copyNext(ctx context.Context) (bytes uint64, err error) {
	const (
		partsPerStep = 32
		recordBytes  = 2 << 10 // for one part
	)
	for i := 0; i < partsPerStep && len(d.candidates) > 0; i++ {
		var ranges []content.Range
		ranges, d.block, err = d.v.Blocks.Scattered(d.candidates[0], d.block)
		if err != nil {
			return 0, err
		}
		if d.block == 0 {
			d.candidates = d.candidates[1:]
		}

		bytes += recordBytes
		if len(ranges) > 0 {
			return bytes + content.Bytes(ranges), d.copy(ctx, ranges)
		}
	}
	return bytes, nil
}

// copy writes ranges one after another. Damaged blocks stay where they are, for the scrub to find.
func (d *Defragmenter) copy(ctx context.Context, ranges []content.Range) error {
	buf := filedata.RangeBuffers.Get().(*filedata.RangeBuffer)
	defer filedata.RangeBuffers.Put(buf)

	var ops []content.Op
	add := func(plan *content.Plan, data []byte, faults *content.Faults) error {
		ops = d.move.Copy(ops, plan, data, faults)
		return nil
	}

	// All ranges fit in buf, so their data is still there afterward.
	if err := d.v.Blocks.ReadRanges(ctx, ranges, buf[:], add); err != nil {
		return err
	}

	d.copiedBytes += content.Bytes(ranges)
	base := &d.v.base
	return base.Disk.Each(ctx, len(ops), func(i int) error { return ops[i].Run(base.Store, base.Packs) })
}

// commit makes the copies take the place of the originals, and frees those.
func (d *Defragmenter) commit(ctx context.Context) (movedBytes uint64, err error) {
	d.copiedBytes = 0
	if !d.move.Pending() {
		return 0, nil
	}

	if err := d.v.base.Store.SyncObjects(ctx); err != nil {
		return 0, err
	}
	movedBytes, err = d.record()
	if err != nil {
		return 0, err
	}

	// The checkpoint frees the old places in packs and bundles. It also keeps a replay from writing
	// to those in home objects.
	if _, err := d.v.Checkpoint(ctx); err != nil {
		return 0, err
	}
	return movedBytes, d.vacate(ctx)
}

// record records the new places of all copies.
func (d *Defragmenter) record() (movedBytes uint64, err error) {
	// A checkpoint goes by log indexes, so it would take these changes for older than its flush.
	d.v.checkpointMu.Lock()
	defer d.v.checkpointMu.Unlock()

	const runsPerStep = 16
	for d.move.Pending() && err == nil {
		err = d.v.Blocks.ChangeLocal(func(records *content.Txn) {
			movedBytes += records.Record(d.move, runsPerStep) * content.BlockBytes
		})
	}
	return movedBytes, err
}

// vacate frees the parts of home objects that blocks have moved out of.
func (d *Defragmenter) vacate(ctx context.Context) error {
	base := &d.v.base
	vacated, err := content.Vacated(base.Store)
	if err != nil || len(vacated) == 0 {
		return err
	}

	// A crash must not bring back a record that refers to them.
	if err := base.Store.FlushMeta(ctx); err != nil {
		return err
	}

	// Later entries may wait for these changes, so the steps are short.
	const holesPerStep = 8
	for step := range slices.Chunk(vacated, holesPerStep) {
		if err := ctx.Err(); err != nil {
			return err
		}

		var index uint64
		base.BetweenEntries(func() {
			err = d.v.Blocks.ViewBlocks(func(records *content.Txn) {
				records.Vacate(step)
				if records.Err() == nil {
					index = base.PostponeLocal(records.Ops)
				}
			})
		})
		if err != nil {
			return err
		}
		if err := base.WriteBacklog(index); err != nil {
			return err
		}
	}
	return sweeperOf(d.v).markFreed(ctx, vacated)
}
