package core

import (
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/wal"
)

// minChecksumBytes is the entry size from which the leader computes the checksum once for the logs
// of all members. An entry that is corrupted in transit is then not stored as valid.
//
// Raft's entries have no field for a checksum, so it travels in the Context of a MsgApp, which Raft
// ignores. Each large entry takes four bytes. A log that receives no checksum computes its own.
const minChecksumBytes = 128 << 10

// checksums holds the known checksums of large entries.
type checksums struct{ wal.Sums }

// compute caches the checksums of the proposed entries until the end of the current call.
func (cs *checksums) compute(data [][]byte) {
	for _, d := range data {
		if len(d) >= minChecksumBytes {
			cs.Compute(d)
		}
	}
}

// attach adds the checksums of its large entries to a MsgApp, if all of them are known.
func (cs *checksums) attach(m *raftpb.Message) {
	var context []byte
	for i := range m.Entries {
		if d := m.Entries[i].Data; len(d) >= minChecksumBytes {
			sum, ok := cs.Of(d)
			if !ok {
				return
			}
			context = appendSum(context, sum)
		}
	}
	m.Context = context
}

// learn caches the checksums from a MsgApp until the end of the current call.
func (cs *checksums) learn(m *raftpb.Message) {
	context := m.Context
	for i := range m.Entries {
		if d := m.Entries[i].Data; len(d) >= minChecksumBytes {
			sum, rest, ok := cutSum(context)
			if !ok {
				return
			}
			cs.Sums, context = append(cs.Sums, wal.Sum{Data: d, CRC: sum}), rest
		}
	}
}
