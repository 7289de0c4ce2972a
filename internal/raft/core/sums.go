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

// SumsFor returns the checksum that proposing data needs, if any, for FairQueue.AddSums. It lets a
// driver do that work without holding up the Core.
func SumsFor(data []byte) (sums wal.Sums) {
	if len(data) >= minChecksumBytes {
		sums.Compute(data)
	}
	return sums
}

// preparedSums holds the checksums of waiting proposals, by the address of their data.
type preparedSums map[*byte]wal.Sum

// compute caches the checksums of the proposed entries until the end of the current call. It takes
// them out of prepared if they are there, because their buffers are going to be reused.
func (cs *checksums) compute(data [][]byte, prepared preparedSums) {
	for _, payload := range data {
		if len(payload) < minChecksumBytes {
			continue
		}

		if sum, ok := prepared[&payload[0]]; ok {
			delete(prepared, &payload[0])
			cs.Sums = append(cs.Sums, sum)
		} else {
			cs.Compute(payload)
		}
	}
}

// attach adds the checksums of its large entries to a MsgApp, if all of them are known.
func (cs *checksums) attach(msg *raftpb.Message) {
	var context []byte
	for i := range msg.Entries {
		data := msg.Entries[i].Data
		if len(data) < minChecksumBytes {
			continue
		}

		sum, ok := cs.Of(data)
		if !ok {
			// The receiver matches checksums to entries by their order, so none may be left out.
			return
		}
		context = appendSum(context, sum)
	}
	msg.Context = context
}

// learn caches the checksums from a MsgApp until the end of the current call.
func (cs *checksums) learn(msg *raftpb.Message) {
	context := msg.Context
	for i := range msg.Entries {
		data := msg.Entries[i].Data
		if len(data) < minChecksumBytes {
			continue
		}

		sum, rest, ok := cutSum(context)
		if !ok {
			return
		}
		cs.Sums = append(cs.Sums, wal.Sum{Data: data, CRC: sum})
		context = rest
	}
}
