package core

import (
	"encoding/binary"
	"hash/crc32"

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

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// digest returns a checksum of all that a follower takes from a MsgApp. It reads the data of an
// entry only if cs does not have its checksum.
func (cs *checksums) digest(msg *raftpb.Message) uint32 {
	var fields []byte
	for _, field := range [...]uint64{msg.Term, msg.LogTerm, msg.Index, msg.Commit, msg.Vote} {
		fields = binary.BigEndian.AppendUint64(fields, field)
	}
	fields = append(fields, msg.Context...)

	for i := range msg.Entries {
		entry := &msg.Entries[i]
		fields = binary.BigEndian.AppendUint64(fields, entry.Term)
		fields = append(fields, byte(entry.Type))
		fields = appendSum(fields, cs.Sum(entry.Data))
	}
	return crc32.Checksum(fields, castagnoli)
}

// sealedContext returns the context with which a MsgApp travels through a cascade: its digest, and
// then its own context. The entries must have their data (see wal.IsOutline).
//
// TLS protects each hop, but not the memory of the follower between two hops. Without the digest,
// faulty memory there would damage a majority of the copies in the same way.
func sealedContext(msg *raftpb.Message) []byte {
	var known checksums
	known.learn(msg)
	return append(appendSum(nil, known.digest(msg)), msg.Context...)
}

// unseal takes the digest out of the context of a message that has come through a cascade, and
// reports whether the message is still the one that the leader has sealed.
func unseal(msg *raftpb.Message) (intact bool) {
	want, context, ok := cutSum(msg.Context)
	msg.Context = context

	var unknown checksums // so that all data is read
	return ok && unknown.digest(msg) == want
}
