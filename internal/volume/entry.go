package volume

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// EntryKind is the type of a log entry.
type EntryKind uint8

// The kinds of entry.
const (
	EntryCall    EntryKind = 1 // an RPC call: Entry.Call, whose arguments are the payload
	EntryExports EntryKind = 2 // replaces the export table: payload of EncodeExports
	EntryCommand EntryKind = 3 // Program.Command: prog u32, vers u32, payload
	EntryClient  EntryKind = 4 // a client's connection opened (Client, payload 1) or closed (payload 0), for tickle ACKs
	EntryVersion EntryKind = 5 // raises the cluster version, and sets the secret of a new volume: payload of VersionPayload
	EntrySpace   EntryKind = 6 // replicated space statistics: payload of SpacePayload
	EntryMark    EntryKind = 7 // changes nothing; marks a point in the log at which replicas compare their state
	EntryLimit   EntryKind = 8 // sets the volume's limit: payload of LimitPayload
	// EntryRestored starts a new epoch (Volume.beginEpoch) and never appears in a log. Its payload
	// comes from restoredPayload.
	EntryRestored EntryKind = 9
	EntryAccess   EntryKind = 10 // sets access times: payload of Volume.Accessed
	EntryFold     EntryKind = 11 // writes patches into their blocks: payload of Blocks.Folds
	EntrySeal     EntryKind = 12 // gives adopted blocks their checksums: payload of ScrubStep.Seals
	EntryDataset  EntryKind = 13 // payload of Command.Encode; the reply is for Outcome
	EntryReceive  EntryKind = 14 // payload of Batch.Encode; the reply is for Outcome
	// EntryWork does a bounded step of the background work, and has no payload. The leader proposes
	// one after another while Volume.HasWork is true. The reply is for Outcome, and is a refusal if
	// nothing could be done for now.
	EntryWork  EntryKind = 15
	EntryAudit EntryKind = 16 // adds records to the audit log: payload of AuditPayload; the reply is for Outcome
	// EntryLoss says that acknowledged entries may be missing before it (Tx.applyLoss). It has no
	// payload.
	EntryLoss EntryKind = 20
)

// Entry is one command in the log: a header, followed by the payload.
//
// The leader authenticates a call and records the resulting identity in the header. The other
// replicas never see the call's credentials, so they need no keys or name service to apply it.
type Entry struct {
	Kind EntryKind
	// Proposal identifies the request that waits for this entry on the proposing node. It is
	// node<<48 | counter. Other replicas ignore it.
	Proposal  uint64
	Time      int64
	Client    netip.AddrPort
	Transport exportfs.Transport
	Room      txn.Room
	Random    uint64
	FormerXID *uint32 // Request.FormerXID
	// Notes holds what the leader has decided or looked up for the programs, in their own encoding.
	Notes []byte
	Rules []exportfs.Rule
	// Call is the RPC call, including the caller's identity, if Kind is EntryCall. Call.Args is
	// then used instead of Payload.
	Call rpc.Call
	// See Request.Groups.
	Groups []uint32
	// Bulk is the part of Call.Args that logs store in a pack (see BulkIn).
	Bulk Span
	// Omitted is a part of Call.Args that the log leaves out, and that is decoded as zeros. It is
	// the data of a WRITE for which there is no space. All WRITEs of such an entry fail.
	Omitted Span
	// Payload aliases the encoded entry after DecodeEntry.
	Payload []byte
}

// The header starts with a fixed part, big-endian: kind u8, flags u8, port u16, header length u32,
// proposal u64, time i64, transport u64, random u64, address 16 bytes,
// ceiling u64, brim u64, share u64.
//
// Optional fields follow, each with a tag (u8), the length of its value in bytes (u24), and the
// value, padded to a multiple of 4 bytes.
const (
	entryFixedBytes = 80
	flagFull        = 1
	flagExhausted   = 2

	fieldRules     = 1 // see appendRule
	fieldCall      = 2 // XID, program, version, procedure
	fieldCaller    = 3 // authentication flavor, UID, GID, supplementary GIDs
	fieldMachine   = 4 // the caller's machine name
	fieldGroups    = 5 // GIDs that the leader looked up
	fieldBulk      = 6 // offset in the arguments, length
	fieldNotes     = 7
	fieldPrincipal = 8 // the caller's Kerberos principal
	fieldFormerXID = 9
	fieldOmitted   = 10 // offset in the arguments, length
	lastField      = fieldOmitted

	fieldTagBytes = 4
	ruleBytes     = 24
	bulkBytes     = 8
	// maxOmitted exceeds the size of any call.
	maxOmitted = 4 << 20
)

// HeadroomBytes returns the space to leave in front of an RPC record so that an entry header with
// the given number of rules can overwrite the RPC header in place. The header fields that describe
// the call need no extra space, because they are never longer than the RPC header.
func HeadroomBytes(rules int) int {
	const usualNotes = 32
	return entryFixedBytes + rules*ruleBytes + fieldBytes(bulkBytes) + fieldBytes(usualNotes)
}

// HeaderBytes returns the length of the header that AppendHeader writes.
func (e *Entry) HeaderBytes() int {
	n := entryFixedBytes + fieldBytes(len(e.Rules)*ruleBytes) + fieldBytes(4*len(e.Groups)) + fieldBytes(len(e.Notes))
	if e.Bulk.Len > 0 {
		n += fieldBytes(bulkBytes)
	}
	if e.Omitted.Len > 0 {
		n += fieldBytes(bulkBytes)
	}
	if e.FormerXID != nil {
		n += fieldBytes(4)
	}
	if e.Kind == EntryCall {
		a := &e.Call.Auth
		n += fieldBytes(4*4) + fieldBytes(4*(3+len(a.Groups))) + fieldBytes(len(a.Machine)) + fieldBytes(len(a.Principal))
	}
	return n
}

// fieldBytes returns the encoded size of a field with a value of n bytes. Empty fields are omitted.
func fieldBytes(n int) int {
	if n == 0 {
		return 0
	}
	return fieldTagBytes + (n+3)&^3
}

// appendTag starts a field with a value of n bytes.
func appendTag(b []byte, tag uint32, n int) []byte {
	if n == 0 {
		return b
	}
	return binary.BigEndian.AppendUint32(b, tag<<24|uint32(n))
}

func appendWords(b []byte, words ...uint32) []byte {
	for _, w := range words {
		b = binary.BigEndian.AppendUint32(b, w)
	}
	return b
}

func appendText[T string | []byte](b []byte, tag uint32, text T) []byte {
	return append(append(appendTag(b, tag, len(text)), text...), "\x00\x00\x00"[:-len(text)&3]...)
}

// appendRule appends export u32, read-only u8, squash u8, named groups u8, refused transports u8,
// UID, GID, a byte for each grant (flavor<<3 | squash<<1 | read-only), no .snapshot u8, padding.
func appendRule(b []byte, r *exportfs.Rule) []byte {
	b = append(appendWords(b, r.Export), schema.Bit(r.ReadOnly), byte(r.Squash), schema.Bit(r.NamedGroups), byte(r.Security.Refused))
	b = appendWords(b, r.AnonUID, r.AnonGID)
	for _, g := range r.Security.Grants {
		b = append(b, byte(g.Flavor)<<3|byte(g.Squash)<<1|schema.Bit(g.ReadOnly))
	}
	return append(b, schema.Bit(r.NoSnapshotDir), 0, 0)
}

// A rule has room for five grants. Another flavor needs another field.
var _ [5]exportfs.Grant = exportfs.Rule{}.Security.Grants

func decodeRule(v []byte, r *exportfs.Rule) (ok bool) {
	word := binary.BigEndian.Uint32
	*r = exportfs.Rule{Export: word(v), ReadOnly: v[4] != 0, Squash: exportfs.SquashMode(v[5]), NamedGroups: v[6] != 0, AnonUID: word(v[8:]), AnonGID: word(v[12:])}
	r.Security.Refused = exportfs.TransportSet(v[7])
	r.NoSnapshotDir = v[16+exportfs.Flavors] != 0
	for i, g := range v[16:][:exportfs.Flavors] {
		if int(g>>3) > exportfs.Flavors {
			return false
		}
		r.Security.Grants[i] = exportfs.Grant{Flavor: exportfs.Flavor(g >> 3), Squash: exportfs.SquashMode(g >> 1 & 3), ReadOnly: g&1 != 0}
	}
	return true
}

// AppendHeader appends the encoding of everything but the payload to b.
func (e *Entry) AppendHeader(b []byte) []byte {
	b = append(b, byte(e.Kind), schema.Bit(e.Room.Full)*flagFull|schema.Bit(e.Room.Exhausted)*flagExhausted)
	b = binary.BigEndian.AppendUint16(b, e.Client.Port())
	b = binary.BigEndian.AppendUint32(b, uint32(e.HeaderBytes()))
	b = binary.BigEndian.AppendUint64(b, e.Proposal)
	b = binary.BigEndian.AppendUint64(b, uint64(e.Time))
	b = schema.AppendNumbers(b, uint64(e.Transport))
	b = binary.BigEndian.AppendUint64(b, e.Random)
	var addr [16]byte
	if e.Client.Addr().IsValid() {
		addr = e.Client.Addr().As16()
	}
	b = schema.AppendNumbers(append(b, addr[:]...), e.Room.Ceiling, e.Room.Brim, e.Room.Share)

	if e.Bulk.Len > 0 { // first, where BulkIn finds it
		b = appendWords(appendTag(b, fieldBulk, bulkBytes), e.Bulk.Off, e.Bulk.Len)
	}
	if e.Omitted.Len > 0 {
		b = appendWords(appendTag(b, fieldOmitted, bulkBytes), e.Omitted.Off, e.Omitted.Len)
	}
	b = appendTag(b, fieldRules, len(e.Rules)*ruleBytes)
	for i := range e.Rules {
		b = appendRule(b, &e.Rules[i])
	}
	if e.Kind == EntryCall {
		c, a := &e.Call, &e.Call.Auth
		b = appendWords(appendTag(b, fieldCall, 4*4), c.XID, c.Prog, c.Vers, c.Proc)
		b = appendWords(appendTag(b, fieldCaller, 4*(3+len(a.Groups))), a.Flavor, a.UID, a.GID)
		b = appendWords(b, a.Groups...)
		b = appendText(appendText(b, fieldMachine, a.Machine), fieldPrincipal, a.Principal)
	}
	if e.FormerXID != nil {
		b = appendWords(appendTag(b, fieldFormerXID, 4), *e.FormerXID)
	}
	b = appendText(b, fieldNotes, e.Notes)
	return appendWords(appendTag(b, fieldGroups, 4*len(e.Groups)), e.Groups...)
}

// Encode returns the whole entry in a new slice.
func (e *Entry) Encode() []byte {
	payload := e.Payload
	if e.Kind == EntryCall {
		payload = e.Call.Args
	}
	before := payload[:e.Omitted.Off]
	after := payload[e.Omitted.Off+e.Omitted.Len:]
	return append(append(e.AppendHeader(make([]byte, 0, e.HeaderBytes()+len(before)+len(after))), before...), after...)
}

// DecodeEntry decodes b into e. e.Payload and e.Call.Args alias b. It returns ErrUnknownEntry if
// the header has a field that only a newer release understands.
func DecodeEntry(b []byte, e *Entry) error {
	if len(b) < entryFixedBytes {
		return fmt.Errorf("%w: %d bytes", schema.ErrBadEntry, len(b))
	}
	header := uint64(binary.BigEndian.Uint32(b[4:]))
	if header < entryFixedBytes || header > uint64(len(b)) || header%4 != 0 {
		return fmt.Errorf("%w: header of %d bytes in an entry of %d", schema.ErrBadEntry, header, len(b))
	}
	if b[1]&^(flagFull|flagExhausted) != 0 || binary.BigEndian.Uint64(b[24:])>>8 != 0 {
		return fmt.Errorf("%w: spare bits of the header are set", ErrUnknownEntry)
	}
	*e = Entry{
		Kind:      EntryKind(b[0]),
		Room:      txn.Room{Full: b[1]&flagFull != 0, Exhausted: b[1]&flagExhausted != 0, Ceiling: binary.BigEndian.Uint64(b[56:]), Brim: binary.BigEndian.Uint64(b[64:]), Share: binary.BigEndian.Uint64(b[72:])},
		Client:    netip.AddrPortFrom(Sender(b).Unmap(), binary.BigEndian.Uint16(b[2:])),
		Proposal:  binary.BigEndian.Uint64(b[8:]),
		Time:      int64(binary.BigEndian.Uint64(b[16:])),
		Transport: exportfs.Transport(b[31]),
		Random:    binary.BigEndian.Uint64(b[32:]),
	}
	if e.Kind == EntryCall {
		e.Call.Args = b[header:]
	} else {
		e.Payload = b[header:]
	}
	for fields := b[entryFixedBytes:header]; len(fields) > 0; {
		tag, n := fields[0], int(binary.BigEndian.Uint32(fields)&(1<<24-1))
		if n == 0 || fieldBytes(n) > len(fields) {
			return fmt.Errorf("%w: field %d of %d bytes", schema.ErrBadEntry, tag, n)
		}
		if err := e.decodeField(tag, fields[fieldTagBytes:][:n]); err != nil {
			return err
		}
		fields = fields[fieldBytes(n):]
	}
	return nil
}

func (e *Entry) decodeField(tag byte, v []byte) error {
	word := func(i int) uint32 { return binary.BigEndian.Uint32(v[4*i:]) }
	c, isCall := &e.Call, e.Kind == EntryCall
	switch {
	case tag == fieldRules && len(v)%ruleBytes == 0:
		e.Rules = make([]exportfs.Rule, len(v)/ruleBytes)
		for i := range e.Rules {
			if !decodeRule(v[i*ruleBytes:], &e.Rules[i]) {
				return fmt.Errorf("%w: unknown security flavor", schema.ErrBadEntry)
			}
		}
	case tag == fieldCall && isCall && len(v) == 4*4:
		c.XID, c.Prog, c.Vers, c.Proc = word(0), word(1), word(2), word(3)
	case tag == fieldCaller && isCall && len(v) >= 3*4 && len(v)%4 == 0:
		c.Auth.Flavor, c.Auth.UID, c.Auth.GID, c.Auth.Groups = word(0), word(1), word(2), decodeWords(v[3*4:])
	case tag == fieldMachine && isCall:
		c.Auth.Machine = string(v)
	case tag == fieldPrincipal && isCall:
		c.Auth.Principal = string(v)
	case tag == fieldFormerXID && len(v) == 4:
		e.FormerXID = new(word(0))
	case tag == fieldGroups && len(v)%4 == 0:
		e.Groups = decodeWords(v)
	case tag == fieldBulk && isCall && e.Omitted.Len == 0 && len(v) == bulkBytes && uint64(word(0))+uint64(word(1)) <= uint64(len(c.Args)):
		e.Bulk = Span{word(0), word(1)}
	case tag == fieldOmitted && isCall && len(v) == bulkBytes && e.Omitted.Len == 0 && int(word(0)) <= len(c.Args) && word(1) > 0 && word(1) <= maxOmitted:
		e.Omitted = Span{word(0), word(1)}
		args := make([]byte, len(c.Args)+int(word(1)))
		copy(args[copy(args, c.Args[:word(0)])+int(word(1)):], c.Args[word(0):])
		c.Args = args
	case tag == fieldNotes:
		e.Notes = v
	case tag > lastField:
		return fmt.Errorf("%w: header field %d", ErrUnknownEntry, tag)
	default:
		return fmt.Errorf("%w: field %d of %d bytes", schema.ErrBadEntry, tag, len(v))
	}
	return nil
}

func decodeWords(b []byte) []uint32 {
	if len(b) == 0 {
		return nil
	}
	words := make([]uint32, len(b)/4)
	for i := range words {
		words[i] = binary.BigEndian.Uint32(b[4*i:])
	}
	return words
}

// Sender returns the address of the client that sent an encoded entry, or the unspecified address
// for the volume's own entries.
func Sender(entry []byte) netip.Addr {
	if len(entry) < entryFixedBytes {
		return netip.Addr{}
	}
	return netip.AddrFrom16([16]byte(entry[40:]))
}

// Request converts an EntryCall at the given log index to the Request that a Program executes.
func (e *Entry) Request(index uint64) Request {
	return Request{
		Call: e.Call, Client: e.Client, Transport: e.Transport, Time: e.Time, Index: index, Rules: e.Rules, Groups: e.Groups,
		Random: e.Random, FormerXID: e.FormerXID,
	}
}

// Span is a range of bytes.
type Span struct{ Off, Len uint32 }

// BulkOf returns the Entry.Bulk of a call that writes data, a part of args, at the file offset off:
// the whole blocks in data.
func BulkOf(args, data []byte, off uint64) Span {
	at, ok := content.OffsetIn(args, data)
	skip := int(-off % content.BlockBytes)
	if !ok || len(data) < skip+content.BlockBytes {
		return Span{}
	}
	return Span{uint32(at + skip), uint32((len(data) - skip) / content.BlockBytes * content.BlockBytes)}
}

// BulkIn returns the offset and length of Entry.Bulk within an encoded entry. It implements
// wal.Options.Bulk.
func BulkIn(entry []byte) (off, n int) {
	const first = entryFixedBytes
	if len(entry) < first+fieldTagBytes+bulkBytes {
		return 0, 0
	}
	word := func(at int) int { return int(binary.BigEndian.Uint32(entry[at:])) }
	header := word(4)
	if header <= first || word(first) != fieldBulk<<24|bulkBytes {
		return 0, 0
	}
	return header + word(first+4), word(first + 8)
}
