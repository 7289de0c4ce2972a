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

// sillyPrefix starts the name that an NFS client gives to a file that is removed while it is open.
const sillyPrefix = ".nfs"

// describe converts a record from the form in which apply has stored it.
func describe(r *locate.Audited) api.AuditRecord {
	record := api.AuditRecord{
		Time:      time.Unix(0, r.Time).UTC(),
		Seq:       r.Seq,
		Op:        r.Op,
		Result:    "ok",
		Export:    r.Export,
		User:      r.User,
		Principal: r.Principal,
		Path:      r.Path,
		To:        r.NewPath,
		Inode:     uint64(r.Ino.Real()),
		Replaces:  r.Replaced != 0,
		Detail:    r.Detail,
	}

	if r.Ino.IsVirtual() || r.At.Dir.IsVirtual() {
		record.Detail = strings.TrimPrefix(r.Detail+", in a snapshot", ", ")
	}
	if r.Client.IsValid() {
		record.Client = r.Client.String()
	}
	if r.Op == schema.AuditGap {
		record.Result = ""
	} else if r.Status != nfsstatus.OK {
		record.Result = r.Status.String()
	}
	return record
}

// gapOf returns the record that stands for the missing ones from first to last.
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
func (e *encoder) encode(r api.AuditRecord) (line []byte) {
	if textBytes(&r) < api.MaxAuditRecordBytes {
		line = marshal(r)
		if len(line) <= api.MaxAuditRecordBytes {
			return line
		}
	}

	r.Export = shorten(r.Export, minTextBytes)
	r.User = shorten(r.User, minTextBytes)
	r.Principal = shorten(r.Principal, minTextBytes)
	pathHash := e.path.hashOf(r.Path)
	toHash := e.to.hashOf(r.To)

	for _, limit := range []int{1200, 650, 400, minTextBytes} {
		short := r
		short.Path = shorten(r.Path, limit)
		short.To = shorten(r.To, limit)
		short.Detail = shorten(r.Detail, limit)
		if short.Path != r.Path {
			short.PathHash = pathHash
		}
		if short.To != r.To {
			short.ToHash = toHash
		}

		line = marshal(short)
		if len(line) <= api.MaxAuditRecordBytes {
			break
		}
	}
	return line
}

func marshal(r api.AuditRecord) []byte {
	for _, text := range []*string{&r.Principal, &r.Path, &r.To, &r.Detail} {
		if !utf8.ValidString(*text) {
			*text = strconv.Quote(*text) // JSON cannot represent it
		}
	}

	var line bytes.Buffer
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(&r) // strings and numbers can always be encoded
	return line.Bytes()
}

// unquote returns a path as it was before marshal.
func unquote(path string) string {
	if unquoted, err := strconv.Unquote(path); err == nil {
		return unquoted
	}
	return path
}

// textBytes returns the total length of the texts in a record that others choose.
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
	return hex.EncodeToString(digest.Sum(nil)[:16])
}

// shorten abridges a text that may take more than limit bytes in a line.
func shorten(text string, limit int) string { return abridge.To(text, limit, escapedBytes) }

// escapedBytes returns the most that marshal makes of a character.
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
			i++
		case '"':
			return rest[:i]
		}
	}
	return nil
}

// number returns the key's value in a line, or 0.
func (k key) number(line []byte) uint64 {
	_, rest, _ := bytes.Cut(line, k)
	digits := rest[:max(bytes.IndexAny(rest, ",}"), 0)]
	if len(digits) == 0 {
		return 0
	}

	n, err := strconv.ParseUint(string(digits), 10, 64)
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
