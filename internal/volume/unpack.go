package volume

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
)

// unpackStep is the amount of data that Unpack copies before it frees the originals.
const unpackStep = 16 << 20

// Unpack verifies all file data, and moves it so that the object with a Plain file's number is a
// copy of the file, apart from its patches and from zeros after its end. It returns the blocks that
// are damaged or missing, by file. progress is called with the bytes verified so far.
//
// Nothing else may change the volume meanwhile. Unpack can be repeated after a crash.
func (v *Volume) Unpack(ctx context.Context, progress func(bytes uint64)) (lost map[schema.Ino][]content.Range, err error) {
	u := unpacker{v: v, lost: map[schema.Ino][]content.Range{}, buf: new(filedata.RangeBuffer)}
	// Replaying the log would write to the old places.
	if _, err = v.Checkpoint(ctx); err == nil {
		err = eachInode(v.base.Store, 0, schema.AllInodes, func(n *schema.Inode) error {
			if !n.HasBlocks() {
				return nil
			}
			return u.file(ctx, n, progress)
		})
	}
	if err == nil {
		err = u.free(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("volume %s: gather the file data: %w", v.base.Name, err)
	}
	return u.lost, nil
}

type unpacker struct {
	v        *Volume
	buf      *filedata.RangeBuffer
	lost     map[schema.Ino][]content.Range
	copied   []content.Range // since the last call of free
	verified uint64
}

func (u *unpacker) file(ctx context.Context, n *schema.Inode, progress func(bytes uint64)) error {
	v, f := u.v, n.File()
	for rest := (content.Range{File: f.ID, End: content.BlocksTo(f.Size)}); rest.First < rest.End; {
		var ranges []content.Range
		if err := v.Blocks.ViewBlocks(func(t *content.Txn) { ranges, rest.First = t.Written(rest, 0, content.MaxRangeBlocks) }); err != nil {
			return err
		}
		for _, r := range ranges {
			plan, faults, err := v.Blocks.ReadBlocks(r, content.Cache, u.buf[:])
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return err
			}
			if faults.Any() {
				u.lost[n.Ino] = slices.Concat(u.lost[n.Ino], faults.Damaged, faults.Missing)
			}
			ops, copied := plan.CopyHome(u.buf[:], &faults)
			u.copied, err = append(u.copied, copied...), content.Apply(ops, v.base.Store, v.base.Packs)
			if err == nil && content.Bytes(u.copied) >= unpackStep {
				err = u.free(ctx)
			}
			if err != nil {
				return err
			}
			u.verified += r.Blocks() * content.BlockBytes
			progress(u.verified)
		}
	}
	var ops []content.Op
	if err := v.Blocks.ViewBlocks(func(t *content.Txn) { t.Trim(&f); ops = t.Ops }); err != nil {
		return err
	}
	return content.Apply(ops, v.base.Store, v.base.Packs)
}

// free frees the originals of the blocks that have been copied.
func (u *unpacker) free(ctx context.Context) error {
	v := u.v
	if err := v.base.Store.SyncObjects(ctx); err != nil {
		return err
	}
	v.base.ApplyMu.Lock()
	err := v.Blocks.ChangeLocal(func(t *content.Txn) {
		for _, r := range u.copied {
			t.MovedHome(r)
		}
	})
	v.base.ApplyMu.Unlock()
	u.copied = nil
	if err == nil {
		_, err = v.Checkpoint(ctx)
	}
	return err
}
