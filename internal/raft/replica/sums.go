package replica

import (
	"encoding/binary"

	"holdfast/internal/storage/wal"
)

// summedBytes is from what size on an entry's checksum is computed once, by the leader, for the
// logs of all members. So an entry that is damaged on its way is not stored as a good one.
//
// Raft's entries have no place for it. It travels in the Context of a MsgApp, which raft and
// earlier releases ignore: four bytes for each entry of that size. Without it a log computes its
// own.
const summedBytes = 128 << 10

// computeSums notes the checksums of what is being proposed, until the end of the call.
func (c *Core) computeSums(data [][]byte) {
	for _, d := range data {
		if len(d) >= summedBytes {
			c.sums.Compute(d)
		}
	}
}

// tellSums puts into a MsgApp the checksums of its large entries, if all are known.
func (c *Core) tellSums(m *Message) {
	var context []byte
	for i := range m.Entries {
		if d := m.Entries[i].Data; len(d) >= summedBytes {
			sum, ok := c.sums.Of(d)
			if !ok {
				return
			}
			context = binary.BigEndian.AppendUint32(context, sum)
		}
	}
	m.Context = context
}

// learnSums notes the checksums that a MsgApp brings, until the end of the call.
func (c *Core) learnSums(m *Message) {
	context := m.Context
	for i := 0; i < len(m.Entries) && len(context) >= 4; i++ {
		if d := m.Entries[i].Data; len(d) >= summedBytes {
			c.sums = append(c.sums, wal.Sum{Data: d, CRC: binary.BigEndian.Uint32(context)})
			context = context[4:]
		}
	}
}
