package core

import (
	"encoding/binary"

	"holdfast/internal/storage/wal"
)

// summedBytes is the entry size from which the leader computes the checksum once for the logs of
// all members. An entry that is corrupted in transit is then not stored as valid.
//
// Raft's entries have no field for a checksum, so it travels in the Context of a MsgApp, which Raft
// and earlier releases ignore. Each large entry takes four bytes. A log that receives no checksum
// computes its own.
const summedBytes = 128 << 10

// computeSums caches the checksums of the proposed entries until the end of the current call.
func (c *Core) computeSums(data [][]byte) {
	for _, d := range data {
		if len(d) >= summedBytes {
			c.sums.Compute(d)
		}
	}
}

// attachSums adds the checksums of its large entries to a MsgApp, if all of them are known.
func (c *Core) attachSums(m *Message) {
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

// learnSums caches the checksums from a MsgApp until the end of the current call.
func (c *Core) learnSums(m *Message) {
	context := m.Context
	for i := 0; i < len(m.Entries) && len(context) >= 4; i++ {
		if d := m.Entries[i].Data; len(d) >= summedBytes {
			c.sums = append(c.sums, wal.Sum{Data: d, CRC: binary.BigEndian.Uint32(context)})
			context = context[4:]
		}
	}
}
