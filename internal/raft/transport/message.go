package transport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// A frame has this layout:
//
//	length u32 (of the message), and the message:
//
//	group u64, type u8, flags u8, context length u16, entries u32,
//	from u64, to u64, term u64, log term u64, index u64, commit u64, reject hint u64, vote u64,
//	context, a descriptor for each entry, the entries' data back to back
//
//	descriptor: term u64, data length u32, type u8, zero u8 x3
//
// Integers are big-endian. Entry i has index+1+i.
//
// There is no checksum, because TLS detects any corruption.
const (
	frameHeaderBytes   = 4
	messageHeaderBytes = 8 + 8 + 8*8
	descriptorBytes    = 16

	flagReject = 1
)

// Limits of a message.
const (
	// MaxFrameBytes bounds a frame. It must be large enough for Raft's per-message limit, and for a
	// single entry that exceeds that limit.
	MaxFrameBytes   = 32 << 20
	maxContextBytes = 1 << 10
	maxEntries      = 1 << 18
)

// The types of message with which a leader sends entries to one follower through another (see "The
// cascade" in core/DESIGN.md). Both have the fields of the MsgApp that they stand for, except as
// noted. They need clusterversion.Cascade.
const (
	// MsgPassOn orders its receiver to send a MsgPassed. It has no entries. RejectHint is the index
	// of the last entry, and Context names the member that gets them.
	MsgPassOn raftpb.MessageType = 67
	// MsgPassed carries the entries. From is the follower that sends it, and RejectHint the leader.
	MsgPassed raftpb.MessageType = 68
)

// ErrBadFrame is wrapped by every error about data that a correct peer would never send.
var ErrBadFrame = errors.New("transport: malformed frame")

// AppendFrame appends a message to bufs as a frame: one buffer for everything except the entry
// data, followed by the entries' own data slices, which are not copied. It also returns the size of
// the frame in bytes.
func AppendFrame(bufs [][]byte, group uint64, msg *raftpb.Message) ([][]byte, int, error) {
	if len(msg.Context) > maxContextBytes || len(msg.Entries) > maxEntries {
		return bufs, 0, fmt.Errorf("transport: message with %d bytes of context and %d entries is too large",
			len(msg.Context), len(msg.Entries))
	}

	// The frame's length comes first, and is filled in at the end.
	head := make([]byte, frameHeaderBytes,
		frameHeaderBytes+messageHeaderBytes+len(msg.Context)+len(msg.Entries)*descriptorBytes)
	head = appendMessage(head, group, msg)
	size := len(head) - frameHeaderBytes
	for i := range msg.Entries {
		entry := &msg.Entries[i]
		// The frame has no indexes for the entries. The receiver counts on from msg.Index.
		if entry.Index != msg.Index+1+uint64(i) {
			return bufs, 0, fmt.Errorf("transport: entry %d follows entry %d", entry.Index, msg.Index+uint64(i))
		}
		head = binary.BigEndian.AppendUint64(head, entry.Term)
		head = binary.BigEndian.AppendUint32(head, uint32(len(entry.Data)))
		head = append(head, byte(entry.Type), 0, 0, 0) // padded to descriptorBytes
		size += descriptorBytes + len(entry.Data)
	}
	if size > MaxFrameBytes {
		return bufs, 0, fmt.Errorf("transport: message of %d bytes is too large", size)
	}

	bufs = slices.Grow(bufs, 1+len(msg.Entries))
	bufs = append(bufs, head)
	for i := range msg.Entries {
		if data := msg.Entries[i].Data; len(data) > 0 {
			bufs = append(bufs, data)
		}
	}

	binary.BigEndian.PutUint32(head, uint32(size))
	return bufs, frameHeaderBytes + size, nil
}

// appendMessage appends the fixed fields and the context of a message to buf.
func appendMessage(buf []byte, group uint64, msg *raftpb.Message) []byte {
	var flags byte
	if msg.Reject {
		flags |= flagReject
	}

	buf = binary.BigEndian.AppendUint64(buf, group)
	buf = append(buf, byte(msg.Type), flags)
	buf = binary.BigEndian.AppendUint16(buf, uint16(len(msg.Context)))
	buf = binary.BigEndian.AppendUint32(buf, uint32(len(msg.Entries)))

	fields := [...]uint64{msg.From, msg.To, msg.Term, msg.LogTerm, msg.Index, msg.Commit, msg.RejectHint, msg.Vote}
	for _, field := range fields {
		buf = binary.BigEndian.AppendUint64(buf, field)
	}
	return append(buf, msg.Context...)
}

// DecodeMessage decodes the content of a frame. The entries and the context alias frame, and the
// last entry's data gets the remaining capacity of frame.
func DecodeMessage(frame []byte) (group uint64, msg raftpb.Message, err error) {
	if len(frame) < messageHeaderBytes {
		return 0, msg, fmt.Errorf("%w: %d bytes", ErrBadFrame, len(frame))
	}

	group = binary.BigEndian.Uint64(frame)
	msgType := raftpb.MessageType(frame[8])
	flags := frame[9]
	contextBytes := int(binary.BigEndian.Uint16(frame[10:]))
	entries := binary.BigEndian.Uint32(frame[12:])
	if flags&^flagReject != 0 {
		return 0, msg, fmt.Errorf("%w: flags %#x", ErrBadFrame, flags)
	}
	if contextBytes > maxContextBytes || entries > maxEntries {
		return 0, msg, fmt.Errorf("%w: %d bytes of context, %d entries", ErrBadFrame, contextBytes, entries)
	}

	msg = raftpb.Message{Type: msgType, Reject: flags&flagReject != 0}
	fields := [...]*uint64{
		&msg.From, &msg.To, &msg.Term, &msg.LogTerm, &msg.Index, &msg.Commit, &msg.RejectHint, &msg.Vote,
	}
	const fieldsOffset = 16
	for i, field := range fields {
		*field = binary.BigEndian.Uint64(frame[fieldsOffset+8*i:])
	}

	rest := frame[messageHeaderBytes:]
	truncated := len(rest) < contextBytes+int(entries)*descriptorBytes
	indexMayOverflow := msg.Index > math.MaxUint64-maxEntries
	if truncated || indexMayOverflow {
		return 0, msg, fmt.Errorf("%w: truncated", ErrBadFrame)
	}

	if contextBytes > 0 {
		msg.Context = rest[:contextBytes:contextBytes]
	}
	err = decodeEntries(&msg, rest[contextBytes:], int(entries))
	return group, msg, err
}

// decodeEntries sets msg.Entries from encoded, which holds count descriptors and then the entries'
// data.
func decodeEntries(msg *raftpb.Message, encoded []byte, count int) error {
	data := encoded[count*descriptorBytes:]
	if count > 0 {
		msg.Entries = make([]raftpb.Entry, count)
	}

	for i := range msg.Entries {
		descriptor := encoded[i*descriptorBytes:]
		term := binary.BigEndian.Uint64(descriptor)
		length := binary.BigEndian.Uint32(descriptor[8:])
		entryType := raftpb.EntryType(descriptor[12])
		padding := descriptor[13] | descriptor[14] | descriptor[15]
		if uint64(length) > uint64(len(data)) || entryType > raftpb.EntryConfChangeV2 || padding != 0 {
			return fmt.Errorf("%w: entry %d", ErrBadFrame, i)
		}

		msg.Entries[i] = raftpb.Entry{Term: term, Index: msg.Index + 1 + uint64(i), Type: entryType}
		if length == 0 {
			continue
		}

		// The last entry keeps the frame's spare capacity, so that the buffer can be reused. For
		// any other, spare capacity would overlap the next entry's data.
		if i == count-1 {
			msg.Entries[i].Data = data[:length]
		} else {
			msg.Entries[i].Data = data[:length:length]
		}
		data = data[length:]
	}

	if len(data) > 0 {
		return fmt.Errorf("%w: %d trailing bytes", ErrBadFrame, len(data))
	}
	return nil
}
