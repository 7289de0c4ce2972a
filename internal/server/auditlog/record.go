package auditlog

import (
	"bytes"
	"crypto/sha256"
	"encoding"
	"encoding/hex"
	"encoding/json"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"holdfast/client/api"
	"holdfast/internal/base/abridge"
	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// minTextBytes is a length at which all texts of a record fit into api.MaxAuditRecordBytes.
const minTextBytes = 200

// pathHashBytes is how much of a path's SHA-256 a record has.
const pathHashBytes = 16

// sillyPrefix starts the name that an NFS client gives to a file that is removed while it is open.
const sillyPrefix = ".nfs"

// describe converts a record from the form in which apply has stored it.
func describe(stored *locate.Audited) api.AuditRecord {
	record := api.AuditRecord{
		Time:      time.Unix(0, stored.Time).UTC(),
		Seq:       stored.Seq,
		Op:        stored.Op,
		Result:    "ok",
		Export:    stored.Export,
		User:      stored.User,
		Principal: stored.Principal,
		Path:      stored.Path,
		To:        stored.NewPath,
		Inode:     uint64(stored.Ino.Real()),
		Replaces:  stored.Replaced != 0,
		Detail:    stored.Detail,
	}

	if stored.Ino.IsVirtual() || stored.At.Dir.IsVirtual() {
		record.Detail = strings.TrimPrefix(stored.Detail+", in a snapshot", ", ")
	}
	if stored.Client.IsValid() {
		record.Client = stored.Client.String()
	}
	if stored.Op == schema.AuditGap {
		record.Result = ""
	} else if stored.Status != nfsstatus.OK {
		record.Result = stored.Status.String()
	}
	return record
}

// gapOf returns the record that stands for the missing ones from first to last. They were made
// between the times since and until.
func gapOf(first, last uint64, since, until time.Time) api.AuditRecord {
	return api.AuditRecord{
		Time:         until,
		Seq:          last,
		Op:           schema.AuditGap,
		Detail:       "records are missing",
		FirstMissing: first,
		Since:        since,
	}
}

// encoder turns records into lines. Its zero value is ready for use.
type encoder struct{ path, to pathHasher }

// encode returns the line of a single record.
func encode(r api.AuditRecord) []byte { return new(encoder).encode(r) }

// encode returns the line of a record, with its newline. It shortens the record's texts if the
// line would otherwise exceed api.MaxAuditRecordBytes.
func (e *encoder) encode(record api.AuditRecord) (line []byte) {
	if textBytes(&record) < api.MaxAuditRecordBytes {
		line = marshal(record)
		if len(line) <= api.MaxAuditRecordBytes {
			return line
		}
	}

	record.Export = shorten(record.Export, minTextBytes)
	record.User = shorten(record.User, minTextBytes)
	record.Principal = shorten(record.Principal, minTextBytes)
	pathHash := e.path.hashOf(record.Path)
	toHash := e.to.hashOf(record.To)

	// The remaining texts get the most generous limit with which the line fits.
	for _, limit := range []int{1200, 650, 400, minTextBytes} {
		short := record
		short.Path = shorten(record.Path, limit)
		short.To = shorten(record.To, limit)
		short.Detail = shorten(record.Detail, limit)
		if short.Path != record.Path {
			short.PathHash = pathHash
		}
		if short.To != record.To {
			short.ToHash = toHash
		}

		line = marshal(short)
		if len(line) <= api.MaxAuditRecordBytes {
			break
		}
	}
	return line
}

// marshal returns the line of a record, however long it is.
func marshal(record api.AuditRecord) []byte {
	for _, text := range []*string{&record.Principal, &record.Path, &record.To, &record.Detail} {
		if !utf8.ValidString(*text) {
			*text = strconv.Quote(*text) // JSON cannot represent it
		}
	}

	var line bytes.Buffer
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(&record) // strings and numbers can always be encoded
	return line.Bytes()
}

// unquote returns a path as it was before marshal.
func unquote(path string) string {
	if unquoted, err := strconv.Unquote(path); err == nil {
		return unquoted
	}
	return path
}

// textBytes returns the total length of those texts in a record that have no fixed limit.
func textBytes(r *api.AuditRecord) int {
	return len(r.Export) + len(r.User) + len(r.Principal) + len(r.Path) + len(r.To) + len(r.Detail)
}

// hashOf returns the value of api.AuditRecord.PathHash.
func hashOf(path string) string { return new(pathHasher).hashOf(path) }

// pathHasher hashes a directory once for consecutive paths in it. Hashing a path of 64 KiB would
// otherwise take longer than the operation that is recorded.
type pathHasher struct {
	dir   string
	state []byte // of SHA-256 after dir
}

// hashOf returns the value of api.AuditRecord.PathHash for a path.
func (p *pathHasher) hashOf(path string) string {
	dir := path[:strings.LastIndexByte(path, '/')+1]

	// Package sha256 promises these interfaces, and they cannot fail for its own state.
	digest := sha256.New()
	if p.state != nil && dir == p.dir {
		_ = digest.(encoding.BinaryUnmarshaler).UnmarshalBinary(p.state)
	} else {
		digest.Write([]byte(dir))
		p.dir = dir
		p.state, _ = digest.(encoding.BinaryMarshaler).MarshalBinary()
	}

	digest.Write([]byte(path[len(dir):]))
	return hex.EncodeToString(digest.Sum(nil)[:pathHashBytes])
}

// shorten abridges a text that may take more than limit bytes in a line.
func shorten(text string, limit int) string { return abridge.To(text, limit, escapedBytes) }

// escapedBytes returns the most that marshal makes of a character. In a text that is not valid
// UTF-8, it is escaped twice: by strconv.Quote, and then for JSON.
func escapedBytes(r rune) int {
	switch {
	case r == '"' || r == '\\':
		return len(`\\\"`)
	case r == utf8.RuneError:
		return len(`\\xff`)
	case !unicode.IsPrint(r):
		return utf8.RuneLen(r) * len(`\u0001`)
	}
	return utf8.RuneLen(r)
}

// A key is the text that precedes a value in a line. No value can contain one, because its quotes
// would be escaped. Finding a value by its key takes a tenth of the time of decoding the line.
type key []byte

var (
	keyTime         = key(`"time":"`)
	keySeq          = key(`"seq":`)
	keyOp           = key(`"op":"`)
	keyExport       = key(`"export":"`)
	keyClient       = key(`"client":"`)
	keyUser         = key(`"user":"`)
	keyPrincipal    = key(`"principal":"`)
	keyInode        = key(`"inode":`)
	keyFirstMissing = key(`"first_missing":`)
)

// text returns the key's value in a line, with its escapes, or nil.
func (k key) text(line []byte) []byte {
	_, rest, _ := bytes.Cut(line, k)
	for i := 0; i < len(rest); i++ {
		switch rest[i] {
		case '\\':
			i++ // an escaped character does not end the value
		case '"':
			return rest[:i]
		}
	}
	return nil
}

// number returns the key's value in a line, or 0.
func (k key) number(line []byte) uint64 {
	_, rest, _ := bytes.Cut(line, k)
	end := bytes.IndexAny(rest, ",}")
	if end <= 0 {
		return 0
	}

	n, err := strconv.ParseUint(string(rest[:end]), 10, 64)
	if err != nil {
		return 0
	}
	return n
}

// timeOf returns the time of a line, or the zero time if it is damaged.
func timeOf(line []byte) time.Time {
	t, _ := time.Parse(time.RFC3339Nano, string(keyTime.text(line)))
	return t
}

// firstMissing returns the first of the records that a line stands for, or 0 if the line is a
// record itself.
func firstMissing(line []byte) uint64 {
	if string(keyOp.text(line)) != schema.AuditGap {
		return 0
	}
	return keyFirstMissing.number(line)
}
