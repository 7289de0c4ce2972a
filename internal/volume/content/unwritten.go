package content

import (
	"bytes"
	"slices"

	"holdfast/internal/storage/store"
)

// Unwritten is a store whose ReadObject also returns data that has yet to be written to it.
//
// Changes other than writes need not be added. They only free blocks, and a block that is used
// again is first written as a whole.
type Unwritten struct {
	store.Store
	plan   *Plan
	writes []Op // the newest first; each within one block
	// replaced marks the plan's blocks to which older writes no longer matter.
	replaced []bool
}

// NewUnwritten returns a store from which to read plan.
func NewUnwritten(objects store.Store, plan *Plan) *Unwritten {
	return &Unwritten{Store: objects, plan: plan, replaced: make([]bool, plan.Blocks())}
}

// Needs reports whether Add would copy anything of op. It does not look at the data of op.
func (u *Unwritten) Needs(op *Op) bool {
	if op.kind != opWrite && op.kind != opShare && op.kind != opZero {
		return false
	}

	for _, where := range u.plan.places {
		from := max(op.off, where.off)
		end := min(op.off+op.length, where.offsetOf(where.end))
		if where.object != op.object || from >= end {
			continue
		}

		first := where.first - u.plan.First
		blocks := u.replaced[first+(from-where.off)/BlockBytes : first+BlocksTo(end-where.off)]
		if slices.Contains(blocks, false) {
			return true
		}
	}
	return false
}

// Add copies the data that op writes to the plan's blocks. The calls must begin with the newest
// change, and precede the reads. It does no harm if op is carried out in between.
func (u *Unwritten) Add(op *Op) {
	data := op.data
	if op.kind == opZero {
		data = zeros[:op.length]
	}

	for _, where := range u.plan.places {
		if where.object != op.object {
			continue
		}

		from := max(op.off, where.off)
		end := min(op.off+uint64(len(data)), where.offsetOf(where.end))
		for from < end {
			block := where.first + (from-where.off)/BlockBytes
			to := min(end, where.offsetOf(block+1))
			if replaced := &u.replaced[block-u.plan.First]; !*replaced {
				part := bytes.Clone(data[from-op.off : to-op.off])
				u.writes = append(u.writes, Op{kind: opWrite, object: op.object, off: from, data: part})

				// An entry that writes the first byte of a block goes on to write all of it.
				*replaced = from == where.offsetOf(block)
			}
			from = to
		}
	}
}

// ReadObject implements store.Store.
func (u *Unwritten) ReadObject(id uint64, off int64, buf []byte) error {
	if err := u.Store.ReadObject(id, off, buf); err != nil {
		return err
	}

	start := uint64(off)
	for _, write := range slices.Backward(u.writes) {
		from := max(write.off, start)
		to := min(write.off+uint64(len(write.data)), start+uint64(len(buf)))
		if write.object == id && from < to {
			copy(buf[from-start:], write.data[from-write.off:to-write.off])
		}
	}
	return nil
}
