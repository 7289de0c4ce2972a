package volume

import (
	"context"
	"fmt"
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
)

// unpackStepBytes is the amount of data that Unpack copies before it frees the originals.
const unpackStepBytes = 16 << 20

// Unpack verifies all file data, and moves it so that the object with a Plain file's number is a
// copy of the file, apart from its patches and from zeros after its end. It returns the blocks that
// are damaged or missing, by file. progress is called with the bytes verified so far.
//
// Nothing else may change the volume meanwhile. Unpack can be repeated after a crash.
func (v *Volume) Unpack(
	ctx context.Context, progress func(bytes uint64),
) (lost map[schema.Ino][]content.Range, err error) {
	u := unpacker{v: v, lost: map[schema.Ino][]content.Range{}, buf: new(filedata.RangeBuffer)}
	if err := u.run(ctx, progress); err != nil {
		return nil, fmt.Errorf("volume %s: gather the file data: %w", v.base.Name, err)
	}
	return u.lost, nil
}

// unpacker holds the state of one call of Unpack.
type unpacker struct {
	v             *Volume
	buf           *filedata.RangeBuffer
	lost          map[schema.Ino][]content.Range
	copied        []content.Range // since the last call of free
	verifiedBytes uint64
}

func (u *unpacker) run(ctx context.Context, progress func(bytes uint64)) error {
	// Replaying the log would write to the old places.
	if _, err := u.v.Checkpoint(ctx); err != nil {
		return err
	}

	err := eachInode(u.v.base.Store, 0 /* first */, schema.AllInodes, func(inode *schema.Inode) error {
		if !inode.HasBlocks() {
			return nil
		}
		return u.unpackFile(ctx, inode, progress)
	})
	if err != nil {
		return err
	}
	return u.free(ctx)
}

// unpackFile copies the written blocks of a file to its own object, and then trims that object.
func (u *unpacker) unpackFile(ctx context.Context, inode *schema.Inode, progress func(bytes uint64)) error {
	file := inode.File()
	rest := content.Range{File: file.ID, End: content.BlocksTo(file.Size)}
	for rest.First < rest.End {
		var ranges []content.Range
		err := u.v.Blocks.ViewBlocks(func(blocks *content.Txn) {
			ranges, rest.First = blocks.WrittenRanges(rest, 0 /* since */, content.MaxRangeBlocks)
		})
		if err != nil {
			return err
		}

		for _, written := range ranges {
			if err := u.copyHome(ctx, inode.Ino, written); err != nil {
				return err
			}
			u.verifiedBytes += written.Blocks() * content.BlockBytes
			progress(u.verifiedBytes)
		}
	}

	// The object may still hold old bytes in the file's holes and beyond its end.
	var ops []content.Op
	err := u.v.Blocks.ViewBlocks(func(blocks *content.Txn) {
		blocks.Trim(&file)
		ops = blocks.Ops
	})
	if err != nil {
		return err
	}
	return content.Apply(ops, u.v.base.Store, u.v.base.Packs)
}

// copyHome verifies some blocks of a file, notes those that are lost, and copies the others to the
// file's own object.
func (u *unpacker) copyHome(ctx context.Context, ino schema.Ino, blocks content.Range) error {
	plan, faults, err := u.v.Blocks.ReadBlocks(blocks, content.Cache, u.buf[:])
	if err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if faults.Any() {
		u.lost[ino] = slices.Concat(u.lost[ino], faults.Damaged, faults.Missing)
	}

	ops, copied := plan.CopyHome(u.buf[:], &faults)
	u.copied = append(u.copied, copied...)
	if err := content.Apply(ops, u.v.base.Store, u.v.base.Packs); err != nil {
		return err
	}

	// Freeing the originals as it goes keeps Unpack from needing the space twice.
	if content.Bytes(u.copied) >= unpackStepBytes {
		return u.free(ctx)
	}
	return nil
}

// free frees the originals of the blocks that have been copied.
func (u *unpacker) free(ctx context.Context) error {
	// The copies must be durable before the records refer to them.
	if err := u.v.base.Store.SyncObjects(ctx); err != nil {
		return err
	}

	err := u.v.Blocks.ChangeLocal(func(blocks *content.Txn) {
		for _, copied := range u.copied {
			blocks.MovedHome(copied)
		}
	})
	u.copied = nil
	if err != nil {
		return err
	}

	// The checkpoint sweeps the packs that held the originals.
	_, err = u.v.Checkpoint(ctx)
	return err
}
