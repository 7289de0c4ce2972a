package volume

import (
	"cmp"
	"context"
	"errors"

	"holdfast/internal/volume/audit"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
)

// eachFile calls fn for each file that has blocks.
func (r *Restorer) eachFile(fn func(n *Inode) error) error {
	return eachInode(r.store, 0, schema.AllInodes, func(n *Inode) error {
		if !n.HasBlocks() {
			return nil
		}
		return fn(n)
	})
}

// verifyFile checks the restored data of a file against its checksums, frees the data that the
// copies left in its holes, and reserves its allocated ranges.
func (r *Restorer) verifyFile(ctx context.Context, n *Inode) error {
	buf := filedata.RangeBuffers.Get().(*filedata.RangeBuffer)
	defer filedata.RangeBuffers.Put(buf)
	var t content.Txn
	t.Begin(r.store, content.NoPacks{}, r.index, 0)
	f := n.File()
	for rest := (content.Range{File: f.ID, End: content.BlocksTo(f.Size)}); rest.First < rest.End; {
		var ranges []content.Range
		ranges, rest.First = t.Written(rest, 0, content.MaxRangeBlocks)
		for _, blocks := range ranges {
			faults, err := t.Plan(blocks, false).Read(r.store, content.Cache, buf[:blocks.Blocks()*content.BlockBytes])
			if err := cmp.Or(t.Err(), err, faults.Cause, ctx.Err()); err != nil {
				return err
			}
			if faults.Any() {
				return audit.BadStructure("%v", &filedata.BlockError{Faults: faults})
			}
		}
	}
	t.Trim(&f)
	for i := range t.Ops {
		if err := t.Ops[i].Run(r.store, content.NoPacks{}); err != nil {
			return err
		}
	}
	return t.Err()
}

// adoptStep is the amount of data whose records are committed together.
const adoptStep = 256 << 20

// adopt records that the object of n holds data in the given ranges, which must be sorted.
func (r *Restorer) adopt(n *Inode, data []DataRange) error {
	f := content.File{ID: uint64(n.Ino), Size: n.Size}
	var t content.Txn
	t.Begin(r.store, content.NoPacks{}, builtIndex, 0)
	publish := func() error {
		before := len(r.batch.Ops)
		t.Publish(&r.batch)
		for _, op := range r.batch.Ops[before:] {
			r.bytes += len(op.Key) + len(op.Value)
		}
		return t.Err()
	}
	for _, d := range data {
		for from, to := d.From, min(d.To, n.Size); from < to; from += adoptStep {
			if t.Adopt(&f, from, min(from+adoptStep, to)); t.Changes() < installChanges {
				continue
			}
			if err := cmp.Or(publish(), r.commit()); err != nil {
				return err
			}
			t.Begin(r.store, content.NoPacks{}, builtIndex, 0)
		}
	}
	n.SetFile(&f)
	if !r.unsealed && f.Blocks > 0 {
		r.unsealed = true
		r.batch.Set(schema.KeyUnsealed, []byte{1})
	}
	return publish()
}

// removeStrayObjects removes the objects that the metadata does not reference. No entry may be
// applied meanwhile.
func (v *Volume) removeStrayObjects() error {
	var failed error
	err := v.base.Store.ListObjects(func(id uint64) bool {
		var used bool
		if pack, ok := content.IsPack(id); ok {
			var t content.Txn
			t.Begin(v.base.Store, v.base.Packs, 0, 0)
			used, failed = t.UsesPack(pack), t.Err()
		} else {
			var n *Inode
			n, failed = schema.LoadInode(v.base.Store, Ino(id))
			used = n != nil && n.HasBlocks()
		}
		if failed == nil && !used {
			failed = v.base.Store.RemoveObject(id)
		}
		return failed == nil
	})
	return errors.Join(failed, err)
}
