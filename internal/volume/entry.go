package volume

import (
	"encoding/binary"
	"fmt"
	"math"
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
	// EntryClient records that a connection has opened or closed, for tickle ACKs; see
	// ClientOpened.
	EntryClient EntryKind = 4
	// EntryVersion raises the cluster version, and sets the secret of a new volume. Its payload
	// comes from VersionPayload.
	EntryVersion EntryKind = 5
	EntrySpace   EntryKind = 6 // replicated space statistics: payload of SpacePayload
	EntryMark    EntryKind = 7 // changes nothing; marks a point in the log at which replicas compare their state
	EntryLimit   EntryKind = 8 // sets the volume's limit: payload of LimitPayload
	// EntryRestored starts a new epoch (Volume.beginEpoch) and never appears in a log. Its payload
	// comes from restoredPayload.
	EntryRestored EntryKind = 9
	EntryAccess   EntryKind = 10 // sets access times: payload of Volume.TakeAtimes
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
	// EntrySettings replaces the settings that the volume carries, unless they are older. Its
	// payload comes from Settings.Payload. It needs clusterversion.CarriedSettings.
	EntrySettings EntryKind = 21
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
	// CollectsRefusals leaves the audit records of the call's refusals to the leader, which limits
	// their rate. It needs clusterversion.LimitedRefusals.
	CollectsRefusals bool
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
	entryFixedBytes      = 80
	flagFull             = 1
	flagExhausted        = 2
	flagCollectsRefusals = 4

	fieldRules      = 1 // see appendRule
	fieldCall       = 2 // XID, program, version, procedure
	fieldCaller     = 3 // authentication flavor, UID, GID, supplementary GIDs
	fieldMachine    = 4 // the caller's machine name
	fieldGroups     = 5 // GIDs that the leader looked up
	fieldBulk       = 6 // offset in the arguments, length
	fieldNotes      = 7
	fieldPrincipal  = 8 // the caller's Kerberos principal
	fieldFormerXID  = 9
	fieldOmitted    = 10 // offset in the arguments, length
	fieldMetadata   = 11 // txn.MetadataRoom: ceiling u64, brim u64
	fieldRemovalEnd = 12 // txn.Room.RemovalEnd u64
	lastField       = fieldRemovalEnd

	// A field starts with a word that holds its tag above fieldLengthBits of length.
	fieldTagBytes   = 4
	fieldLengthBits = 24
	fieldLengthMask = 1<<fieldLengthBits - 1

	wordBytes         = 4
	callBytes         = 4 * wordBytes
	callerFixedBytes  = 3 * wordBytes // without the supplementary GIDs
	ruleBytes         = 24
	encodedSpanBytes  = 8
	metadataRoomBytes = 16
	removalEndBytes   = 8
	// maxOmittedBytes exceeds the size of any call.
	maxOmittedBytes = 4 << 20
)

// The offsets in the fixed part of the header.
const (
	offsetKind        = 0
	offsetFlags       = 1
	offsetPort        = 2
	offsetHeaderBytes = 4
	offsetProposal    = 8
	offsetTime        = 16
	offsetTransport   = 24
	offsetRandom      = 32
	offsetAddress     = 40
	offsetCeiling     = 56
	offsetBrim        = 64
	offsetShare       = 72
)

// The layout of the byte that encodes a grant.
const (
	grantReadOnly    = 1
	grantSquashShift = 1
	grantSquashMask  = 3
	grantFlavorShift = 3
)

// HeadroomBytes returns the space to leave in front of an RPC record so that an entry header with
// the given number of rules can overwrite the RPC header in place. The header fields that describe
// the call need no extra space, because they are never longer than the RPC header.
func HeadroomBytes(rules int) int {
	const usualNotes = 32
	room := fieldBytes(metadataRoomBytes) + fieldBytes(removalEndBytes)
	fields := fieldBytes(encodedSpanBytes) + room + fieldBytes(usualNotes)
	return entryFixedBytes + rules*ruleBytes + fields
}

// HeaderBytes returns the length of the header that AppendHeader writes.
func (e *Entry) HeaderBytes() int {
	size := entryFixedBytes
	size += fieldBytes(len(e.Rules) * ruleBytes)
	size += fieldBytes(len(e.Groups) * wordBytes)
	size += fieldBytes(len(e.Notes))

	if e.Bulk.Len > 0 {
		size += fieldBytes(encodedSpanBytes)
	}
	if e.Omitted.Len > 0 {
		size += fieldBytes(encodedSpanBytes)
	}
	if e.FormerXID != nil {
		size += fieldBytes(wordBytes)
	}
	if e.Room.Metadata.Limited() {
		size += fieldBytes(metadataRoomBytes)
	}
	if e.Room.RemovalEnd != 0 {
		size += fieldBytes(removalEndBytes)
	}

	if e.Kind == EntryCall {
		auth := &e.Call.Auth
		size += fieldBytes(callBytes)
		size += fieldBytes(callerFixedBytes + len(auth.Groups)*wordBytes)
		size += fieldBytes(len(auth.Machine))
		size += fieldBytes(len(auth.Principal))
	}
	return size
}

// fieldBytes returns the encoded size of a field with a value of n bytes. Empty fields are omitted.
func fieldBytes(n int) int {
	if n == 0 {
		return 0
	}
	return fieldTagBytes + n + paddingBytes(n)
}

// paddingBytes returns the number of bytes between n and the next multiple of wordBytes.
func paddingBytes(n int) int { return -n & (wordBytes - 1) }

// appendTag starts a field with a value of n bytes. An empty field is omitted.
func appendTag(b []byte, tag uint32, n int) []byte {
	if n == 0 {
		return b
	}
	return binary.BigEndian.AppendUint32(b, tag<<fieldLengthBits|uint32(n))
}

func appendWords(b []byte, words ...uint32) []byte {
	for _, w := range words {
		b = binary.BigEndian.AppendUint32(b, w)
	}
	return b
}

// appendText appends a whole field with its padding, or nothing if text is empty.
func appendText[T string | []byte](b []byte, tag uint32, text T) []byte {
	const zeros = "\x00\x00\x00"
	b = appendTag(b, tag, len(text))
	b = append(b, text...)
	return append(b, zeros[:paddingBytes(len(text))]...)
}

// appendRule appends export u32, read-only u8, squash u8, named groups u8, refused transports u8,
// UID, GID, a byte for each grant (flavor<<3 | squash<<1 | read-only), no .snapshot u8, padding.
func appendRule(buf []byte, rule *exportfs.Rule) []byte {
	buf = appendWords(buf, rule.Export)
	buf = append(buf, schema.Bit(rule.ReadOnly), byte(rule.Squash))
	buf = append(buf, schema.Bit(rule.NamedGroups), byte(rule.Security.Refused))
	buf = appendWords(buf, rule.AnonUID, rule.AnonGID)

	for _, grant := range rule.Security.Grants {
		flavor := byte(grant.Flavor) << grantFlavorShift
		squash := byte(grant.Squash) << grantSquashShift
		buf = append(buf, flavor|squash|schema.Bit(grant.ReadOnly))
	}
	return append(buf, schema.Bit(rule.NoSnapshotDir), 0, 0)
}

// A rule has room for five grants. Another flavor needs another field.
var _ [5]exportfs.Grant = exportfs.Rule{}.Security.Grants

// decodeRule is the inverse of appendRule. It returns false if a grant has an unknown flavor.
func decodeRule(encoded []byte, rule *exportfs.Rule) (ok bool) {
	const offsetGrants = 16

	*rule = exportfs.Rule{
		Export:      binary.BigEndian.Uint32(encoded),
		ReadOnly:    encoded[4] != 0,
		Squash:      exportfs.SquashMode(encoded[5]),
		NamedGroups: encoded[6] != 0,
		AnonUID:     binary.BigEndian.Uint32(encoded[8:]),
		AnonGID:     binary.BigEndian.Uint32(encoded[12:]),
	}
	rule.Security.Refused = exportfs.TransportSet(encoded[7])
	rule.NoSnapshotDir = encoded[offsetGrants+exportfs.FlavorCount] != 0

	for i, grant := range encoded[offsetGrants:][:exportfs.FlavorCount] {
		flavor := grant >> grantFlavorShift
		if int(flavor) > exportfs.FlavorCount {
			return false
		}
		rule.Security.Grants[i] = exportfs.Grant{
			Flavor:   exportfs.Flavor(flavor),
			Squash:   exportfs.SquashMode((grant >> grantSquashShift) & grantSquashMask),
			ReadOnly: grant&grantReadOnly != 0,
		}
	}
	return true
}

// AppendHeader appends the encoding of everything but the payload to buf.
func (e *Entry) AppendHeader(buf []byte) []byte {
	buf = e.appendFixedPart(buf)
	return e.appendFields(buf)
}

// appendFixedPart appends the first entryFixedBytes of the header.
func (e *Entry) appendFixedPart(buf []byte) []byte {
	var flags byte
	if e.Room.Full {
		flags |= flagFull
	}
	if e.Room.Exhausted {
		flags |= flagExhausted
	}
	if e.CollectsRefusals {
		flags |= flagCollectsRefusals
	}

	buf = append(buf, byte(e.Kind), flags)
	buf = binary.BigEndian.AppendUint16(buf, e.Client.Port())
	buf = binary.BigEndian.AppendUint32(buf, uint32(e.HeaderBytes()))
	buf = binary.BigEndian.AppendUint64(buf, e.Proposal)
	buf = binary.BigEndian.AppendUint64(buf, uint64(e.Time))
	buf = schema.AppendNumbers(buf, uint64(e.Transport))
	buf = binary.BigEndian.AppendUint64(buf, e.Random)

	// The volume's own entries have no client, and leave the address zero.
	var addr [16]byte
	if e.Client.Addr().IsValid() {
		addr = e.Client.Addr().As16()
	}
	buf = append(buf, addr[:]...)
	return schema.AppendNumbers(buf, e.Room.Ceiling, e.Room.Brim, e.Room.Share)
}

// appendFields appends the optional fields of the header.
func (e *Entry) appendFields(buf []byte) []byte {
	// This field must be the first, because BulkIn looks nowhere else.
	if e.Bulk.Len > 0 {
		buf = appendTag(buf, fieldBulk, encodedSpanBytes)
		buf = appendWords(buf, e.Bulk.Off, e.Bulk.Len)
	}
	if e.Omitted.Len > 0 {
		buf = appendTag(buf, fieldOmitted, encodedSpanBytes)
		buf = appendWords(buf, e.Omitted.Off, e.Omitted.Len)
	}

	buf = appendTag(buf, fieldRules, len(e.Rules)*ruleBytes)
	for i := range e.Rules {
		buf = appendRule(buf, &e.Rules[i])
	}

	if e.Kind == EntryCall {
		buf = appendTag(buf, fieldCall, callBytes)
		buf = appendWords(buf, e.Call.XID, e.Call.Prog, e.Call.Vers, e.Call.Proc)

		auth := &e.Call.Auth
		buf = appendTag(buf, fieldCaller, callerFixedBytes+len(auth.Groups)*wordBytes)
		buf = appendWords(buf, auth.Flavor, auth.UID, auth.GID)
		buf = appendWords(buf, auth.Groups...)
		buf = appendText(buf, fieldMachine, auth.Machine)
		buf = appendText(buf, fieldPrincipal, auth.Principal)
	}

	if e.FormerXID != nil {
		buf = appendTag(buf, fieldFormerXID, wordBytes)
		buf = appendWords(buf, *e.FormerXID)
	}
	if room := e.Room.Metadata; room.Limited() {
		buf = appendTag(buf, fieldMetadata, metadataRoomBytes)
		buf = schema.AppendNumbers(buf, room.Ceiling, room.Brim)
	}
	if e.Room.RemovalEnd != 0 {
		buf = appendTag(buf, fieldRemovalEnd, removalEndBytes)
		buf = schema.AppendNumbers(buf, e.Room.RemovalEnd)
	}
	buf = appendText(buf, fieldNotes, e.Notes)
	buf = appendTag(buf, fieldGroups, len(e.Groups)*wordBytes)
	return appendWords(buf, e.Groups...)
}

// Encode returns the whole entry, without the Omitted part of its payload, in a new slice.
func (e *Entry) Encode() []byte {
	payload := e.Payload
	if e.Kind == EntryCall {
		payload = e.Call.Args
	}

	before := payload[:e.Omitted.Off]
	after := payload[e.Omitted.Off+e.Omitted.Len:]

	buf := make([]byte, 0, e.HeaderBytes()+len(before)+len(after))
	buf = e.AppendHeader(buf)
	buf = append(buf, before...)
	return append(buf, after...)
}

// DecodeEntry decodes encoded into entry. Payload and Notes alias encoded, and so does Call.Args
// unless a part of it was omitted. It returns ErrUnknownEntry if the header has a field that only a
// newer release understands.
func DecodeEntry(encoded []byte, entry *Entry) error {
	if len(encoded) < entryFixedBytes {
		return fmt.Errorf("%w: %d bytes", schema.ErrBadEntry, len(encoded))
	}
	headerBytes := uint64(binary.BigEndian.Uint32(encoded[offsetHeaderBytes:]))
	if headerBytes < entryFixedBytes || headerBytes > uint64(len(encoded)) || headerBytes%wordBytes != 0 {
		return fmt.Errorf("%w: header of %d bytes in an entry of %d", schema.ErrBadEntry, headerBytes, len(encoded))
	}

	flags := encoded[offsetFlags]
	transport := binary.BigEndian.Uint64(encoded[offsetTransport:])
	if flags&^(flagFull|flagExhausted|flagCollectsRefusals) != 0 || transport > math.MaxUint8 {
		return fmt.Errorf("%w: spare bits of the header are set", ErrUnknownEntry)
	}

	*entry = Entry{
		Kind:             EntryKind(encoded[offsetKind]),
		CollectsRefusals: flags&flagCollectsRefusals != 0,
		Room: txn.Room{
			Full:      flags&flagFull != 0,
			Exhausted: flags&flagExhausted != 0,
			Ceiling:   binary.BigEndian.Uint64(encoded[offsetCeiling:]),
			Brim:      binary.BigEndian.Uint64(encoded[offsetBrim:]),
			Share:     binary.BigEndian.Uint64(encoded[offsetShare:]),
		},
		Client:    netip.AddrPortFrom(Sender(encoded).Unmap(), binary.BigEndian.Uint16(encoded[offsetPort:])),
		Proposal:  binary.BigEndian.Uint64(encoded[offsetProposal:]),
		Time:      int64(binary.BigEndian.Uint64(encoded[offsetTime:])),
		Transport: exportfs.Transport(transport),
		Random:    binary.BigEndian.Uint64(encoded[offsetRandom:]),
	}

	if entry.Kind == EntryCall {
		entry.Call.Args = encoded[headerBytes:]
	} else {
		entry.Payload = encoded[headerBytes:]
	}
	return entry.decodeFields(encoded[entryFixedBytes:headerBytes])
}

// decodeFields decodes the optional fields of the header. Kind and Call.Args must be set.
func (e *Entry) decodeFields(fields []byte) error {
	for len(fields) > 0 {
		tag := fields[0]
		length := int(binary.BigEndian.Uint32(fields) & fieldLengthMask)
		if length == 0 || fieldBytes(length) > len(fields) {
			return badField(tag, length)
		}

		if err := e.decodeField(tag, fields[fieldTagBytes:][:length]); err != nil {
			return err
		}
		fields = fields[fieldBytes(length):]
	}
	return nil
}

func badField(tag byte, length int) error {
	return fmt.Errorf("%w: field %d of %d bytes", schema.ErrBadEntry, tag, length)
}

// decodeField decodes one optional field. It fails if the value's length does not suit the tag.
func (e *Entry) decodeField(tag byte, value []byte) error {
	switch {
	case tag == fieldRules && len(value)%ruleBytes == 0:
		e.Rules = make([]exportfs.Rule, len(value)/ruleBytes)
		for i := range e.Rules {
			if !decodeRule(value[i*ruleBytes:], &e.Rules[i]) {
				return fmt.Errorf("%w: unknown security flavor", schema.ErrBadEntry)
			}
		}
	case tag == fieldFormerXID && len(value) == wordBytes:
		e.FormerXID = new(binary.BigEndian.Uint32(value))
	case tag == fieldGroups && len(value)%wordBytes == 0:
		e.Groups = decodeWords(value)
	case tag == fieldNotes:
		e.Notes = value
	case tag == fieldMetadata && len(value) == metadataRoomBytes:
		schema.ReadNumbers(value, &e.Room.Metadata.Ceiling, &e.Room.Metadata.Brim)
	case tag == fieldRemovalEnd && len(value) == removalEndBytes:
		schema.ReadNumbers(value, &e.Room.RemovalEnd)
	case tag > lastField:
		return fmt.Errorf("%w: header field %d", ErrUnknownEntry, tag)
	case e.Kind == EntryCall:
		return e.decodeCallField(tag, value)
	default:
		return badField(tag, len(value))
	}
	return nil
}

// decodeCallField decodes a field that only an EntryCall may have.
func (e *Entry) decodeCallField(tag byte, value []byte) error {
	word := func(i int) uint32 { return binary.BigEndian.Uint32(value[i*wordBytes:]) }
	call := &e.Call

	switch {
	case tag == fieldCall && len(value) == callBytes:
		call.XID = word(0)
		call.Prog = word(1)
		call.Vers = word(2)
		call.Proc = word(3)

	case tag == fieldCaller && len(value) >= callerFixedBytes && len(value)%wordBytes == 0:
		call.Auth.Flavor = word(0)
		call.Auth.UID = word(1)
		call.Auth.GID = word(2)
		call.Auth.Groups = decodeWords(value[callerFixedBytes:])

	case tag == fieldMachine:
		call.Auth.Machine = string(value)

	case tag == fieldPrincipal:
		call.Auth.Principal = string(value)

	case tag == fieldBulk && len(value) == encodedSpanBytes && e.Omitted.Len == 0:
		// The range refers to the encoded arguments, so it must come before zeros are inserted.
		bulk := Span{Off: word(0), Len: word(1)}
		if uint64(bulk.Off)+uint64(bulk.Len) > uint64(len(call.Args)) {
			return badField(tag, len(value))
		}
		e.Bulk = bulk

	case tag == fieldOmitted && len(value) == encodedSpanBytes && e.Omitted.Len == 0:
		omitted := Span{Off: word(0), Len: word(1)}
		if int(omitted.Off) > len(call.Args) || omitted.Len == 0 || omitted.Len > maxOmittedBytes {
			return badField(tag, len(value))
		}
		e.Omitted = omitted
		call.Args = insertZeros(call.Args, omitted)

	default:
		return badField(tag, len(value))
	}
	return nil
}

// insertZeros returns a copy of args with gap.Len zeros inserted at gap.Off.
func insertZeros(args []byte, gap Span) []byte {
	whole := make([]byte, len(args)+int(gap.Len))
	copy(whole, args[:gap.Off])
	copy(whole[int(gap.Off)+int(gap.Len):], args[gap.Off:])
	return whole
}

func decodeWords(b []byte) []uint32 {
	if len(b) == 0 {
		return nil
	}

	words := make([]uint32, len(b)/wordBytes)
	for i := range words {
		words[i] = binary.BigEndian.Uint32(b[i*wordBytes:])
	}
	return words
}

// Sender returns the address of the client that sent an encoded entry, or the unspecified address
// for the volume's own entries.
func Sender(entry []byte) netip.Addr {
	if len(entry) < entryFixedBytes {
		return netip.Addr{}
	}
	return netip.AddrFrom16([16]byte(entry[offsetAddress:]))
}

// Request converts an EntryCall at the given log index to the Request that a Program executes.
func (e *Entry) Request(index uint64) Request {
	return Request{
		Call:      e.Call,
		Client:    e.Client,
		Transport: e.Transport,
		Time:      e.Time,
		Index:     index,
		Rules:     e.Rules,
		Groups:    e.Groups,
		Random:    e.Random,
		FormerXID: e.FormerXID,
	}
}

// Span is a range of bytes.
type Span struct{ Off, Len uint32 }

// BulkOf returns Entry.Bulk for a call that writes data at the file offset off: the range of args
// that fills whole blocks of the file. It is empty unless data is a subslice of args.
func BulkOf(args, data []byte, off uint64) Span {
	start, ok := content.OffsetIn(args, data)
	toBoundary := int(-off % content.BlockBytes) // from off to the start of the first whole block
	if !ok || len(data) < toBoundary+content.BlockBytes {
		return Span{}
	}

	wholeBlocks := (len(data) - toBoundary) / content.BlockBytes
	return Span{Off: uint32(start + toBoundary), Len: uint32(wholeBlocks * content.BlockBytes)}
}

// BulkIn returns the offset and length of Entry.Bulk within an encoded entry. It implements
// wal.Options.Bulk.
func BulkIn(entry []byte) (off, n int) {
	// If the entry has the field, it is the first after the fixed part.
	const (
		bulkTag   = fieldBulk<<fieldLengthBits | encodedSpanBytes
		spanStart = entryFixedBytes + fieldTagBytes
	)
	if len(entry) < spanStart+encodedSpanBytes {
		return 0, 0
	}

	word := func(at int) int { return int(binary.BigEndian.Uint32(entry[at:])) }
	headerBytes := word(offsetHeaderBytes)
	if headerBytes <= entryFixedBytes || word(entryFixedBytes) != bulkTag {
		return 0, 0
	}

	// Bulk.Off counts from the start of the arguments, which follow the header.
	bulkOff := word(spanStart)
	bulkLen := word(spanStart + wordBytes)
	return headerBytes + bulkOff, bulkLen
}
