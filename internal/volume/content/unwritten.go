package content

import (
	"bytes"

	"holdfast/internal/storage/store"
)

// Unwritten is a store whose ReadObject also returns data that has yet to be written to it.
//
// Changes other than writes need not be added. They only free blocks, and a block that is used
// again is first written as a whole.
type Unwritten struct {
	store.Store
	writes []Op
}

// Add copies the data that op writes to the blocks of plan. The calls must be in the order of the
// changes, and precede the reads. It does no harm if op is carried out in between.
func (u *Unwritten) Add(op *Op, plan *Plan) {
	data := op.data
	if op.kind == opZero {
		data = zeros[:op.length]
	}

	for _, where := range plan.places {
		from := max(op.off, where.off)
		to := min(op.off+uint64(len(data)), where.offsetOf(where.end))
		if where.object == op.object && from < to {
			part := bytes.Clone(data[from-op.off : to-op.off])
			u.writes = append(u.writes, Op{kind: opWrite, object: op.object, off: from, data: part})
		}
	}
}

// ReadObject implements store.Store.
func (u *Unwritten) ReadObject(id uint64, off int64, buf []byte) error {
	if err := u.Store.ReadObject(id, off, buf); err != nil {
		return err
	}

	start := uint64(off)
	for _, write := range u.writes {
		from := max(write.off, start)
		to := min(write.off+uint64(len(write.data)), start+uint64(len(buf)))
		if write.object == id && from < to {
			copy(buf[from-start:], write.data[from-write.off:to-write.off])
		}
	}
	return nil
}
