package auditlog

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/abridge"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// Query is a valid api.AuditOptions.
type Query struct {
	api.AuditOptions
	// Inode is the file that has the path now, or 0. Its opens match under any of its names.
	Inode uint64

	ops     []string
	network config.Network
}

// NewQuery validates the options of a search.
func NewQuery(o api.AuditOptions) (*Query, error) {
	q := &Query{AuditOptions: o, ops: strings.FieldsFunc(o.Op, func(r rune) bool { return r == ',' })}
	q.Limit = cmp.Or(o.Limit, api.DefaultAuditRecords)
	if q.Limit > api.MaxAuditRecords {
		return nil, api.Errorf(http.StatusBadRequest, "the limit must be at most %d; search a shorter time", api.MaxAuditRecords)
	}
	if i := slices.IndexFunc(q.ops, func(op string) bool { return !slices.Contains(api.AuditOps, op) }); i >= 0 {
		return nil, api.Errorf(http.StatusBadRequest, "unknown operation %.40q; use %s", q.ops[i], strings.Join(api.AuditOps, ", "))
	}
	if o.Client != "" {
		if err := q.network.UnmarshalText([]byte(o.Client)); err != nil {
			return nil, api.Errorf(http.StatusBadRequest, "%v", err)
		}
	}
	if o.Path == "" {
		return q, nil
	}
	q.Path = path.Clean(o.Path)
	if !path.IsAbs(q.Path) {
		return nil, api.Errorf(http.StatusBadRequest, "%.200q is not an absolute path; give the path in the volume, which starts with that of the export", o.Path)
	}
	return q, nil
}

func (q *Query) during(since, until time.Time) bool {
	return !until.Before(q.Since) && (q.Until.IsZero() || !since.After(q.Until))
}

func (q *Query) wants(op string) bool { return len(q.ops) == 0 || slices.Contains(q.ops, op) }

// These limit what a matcher remembers of the files that were at the path.
const maxTracedFiles, maxTracedPaths = 1 << 16, 64

// matcher selects the records of one log that answer a query.
//
// A file can be read through another hard link, and removed after it or a directory above it was
// renamed. Those records do not have the path that the administrator knows, so the matcher first
// traces the files that were at that path.
type matcher struct {
	*Query
	// needles has texts of which each line about the path contains one. Decoding every line would
	// take ten times as long.
	needles [][]byte
	// named has the inodes that had the path, and moved those that a rename took from below it.
	named, moved map[uint64]bool
	// aliases has the paths to which renames have taken the path, or a directory below it.
	aliases []alias
	// untraced means that not all renames could be followed. They then match as removals.
	untraced bool
	// certain leaves out the records for which isGuess is true.
	certain bool
}

// alias is a path that stands for that of a query after the record with the number since.
type alias struct {
	path  string
	since uint64
}

// The following parts of lines are the same in all releases.
var (
	ofDirectory = []byte(`"detail":"directory`)
	// replacing is how release 1.0 marks what is now api.AuditRecord.Replaces.
	replacing = []byte(`, replacing another"}` + "\n")
)

// newMatcher prepares the search of the given files.
func newMatcher(ctx context.Context, q *Query, files []logFile) (*matcher, error) {
	m := &matcher{Query: q, named: map[uint64]bool{}, moved: map[uint64]bool{}}
	if q.Path == "" || q.Path == "/" {
		return m, nil
	}
	if q.Inode != 0 {
		m.named[q.Inode] = true
	}

	// A line with a backslash may have the path in another spelling.
	m.needles = [][]byte{ofDirectory}
	for _, text := range []string{q.Path, `\`, abridge.Ellipsis, `:"inode `, `"op":"gap"`, `"op":"admin"`} {
		m.needles = append(m.needles, []byte(text))
	}

	exact := []byte(q.Path + `"`)
	return m, scanAfter(ctx, files, 0, func(_ uint64, line []byte) bool {
		renames := string(keyOp.text(line)) == schema.AuditRename && m.mayMatch(line)
		if renames || bytes.Contains(line, exact) {
			m.trace(line)
		}
		return true
	})
}

// trace notes which file a line shows at the path, and where it takes that file.
func (m *matcher) trace(line []byte) {
	var r api.AuditRecord
	if json.Unmarshal(line, &r) != nil || r.Result != "ok" || r.Inode == 0 {
		return
	}
	from, to := unquote(r.Path), unquote(r.To)
	if (from == m.Path || to == m.Path) && len(m.named) < maxTracedFiles {
		m.named[r.Inode] = true
	}
	if r.Op != schema.AuditRename {
		return
	}

	directory := bytes.Contains(line, ofDirectory)
	for _, known := range append([]alias{{path: m.Path}}, m.aliases...) {
		var next string
		switch {
		case exportfs.IsBelow(known.path, from):
			next = to + known.path[len(from):]
		case within(from, known.path) && !within(to, known.path):
			next = to
		default:
			continue
		}

		if !directory {
			m.traceFile(r.Inode)
		}
		// A file under its new name can also be removed by a rename over it.
		m.tracePath(alias{next, r.Seq}, r.ToHash == "" && path.IsAbs(to))
	}
}

func (m *matcher) traceFile(inode uint64) {
	if len(m.moved) < maxTracedFiles {
		m.moved[inode] = true
	}
}

func (m *matcher) tracePath(next alias, exact bool) {
	if slices.ContainsFunc(m.aliases, func(a alias) bool { return a.path == next.path }) {
		return
	}
	if !exact || len(m.aliases) == maxTracedPaths {
		m.untraced = true
		return
	}
	m.aliases = append(m.aliases, next)
	m.needles = append(m.needles, []byte(next.path))
}

// mayMatch rules out most lines about other paths, without decoding them.
func (m *matcher) mayMatch(line []byte) bool {
	if len(m.needles) == 0 {
		return true
	}
	if inode := keyInode.number(line); m.named[inode] || m.moved[inode] {
		return true
	}
	return slices.ContainsFunc(m.needles, func(text []byte) bool { return bytes.Contains(line, text) })
}

var changes = []string{schema.AuditCreate, schema.AuditLink, schema.AuditRemove, schema.AuditRename, schema.AuditSetAttr}

func (m *matcher) matches(r *api.AuditRecord) bool {
	if !m.during(r.Time, r.Time) {
		return false
	}
	if r.Op == schema.AuditGap { // the leaders' gaps hide no changes
		isOther := func(op string) bool { return !slices.Contains(changes, op) }
		return len(m.ops) == 0 || slices.ContainsFunc(m.ops, isOther)
	}
	if !m.matchesCaller(r) || (m.certain && m.isGuess(*r)) {
		return false
	}
	if m.wants(schema.AuditRemove) && m.removes(r) {
		return true
	}

	refused := r.Result != "ok" && m.wants("refused")
	if !refused && !m.wants(r.Op) {
		return false
	}
	if r.Op == schema.AuditOpen || r.Op == schema.AuditLink {
		if m.named[r.Inode] || m.moved[r.Inode] || m.concernsAlias(r, r.Path, r.PathHash) {
			return true
		}
	}
	return concerns(r, r.Path, r.PathHash, m.Path) || concerns(r, r.To, r.ToHash, m.Path)
}

// isGuess reports whether a matching record does so only because one of its paths is unknown.
func (m *matcher) isGuess(r api.AuditRecord) bool {
	traced := m.named[r.Inode] || m.moved[r.Inode]
	if traced || within(r.Export, m.Path) {
		return false
	}

	unknown := false
	for p, hash := range map[string]string{r.Path: r.PathHash, r.To: r.ToHash} {
		if p != "" && !path.IsAbs(unquote(p)) {
			unknown = true
		} else if concerns(&r, p, hash, m.Path) {
			return false
		}
	}
	return unknown
}

func (m *matcher) matchesCaller(r *api.AuditRecord) bool {
	client, _ := netip.ParseAddr(r.Client) // an administrator has none
	if m.Client != "" && !netip.Prefix(m.network).Contains(client) {
		return false
	}
	switch m.User {
	case "", r.User, r.Principal:
		return true
	}
	return strings.HasSuffix(r.User, " "+m.User)
}

// removes reports whether a record has removed a file that was at or below the path, whatever its
// operation.
func (m *matcher) removes(r *api.AuditRecord) bool {
	if r.Result != "ok" {
		return false
	}
	at := func(p, hash string) bool { return concerns(r, p, hash, m.Path) || m.concernsAlias(r, p, hash) }

	switch r.Op {
	case schema.AuditRemove:
		return m.moved[r.Inode] || at(r.Path, r.PathHash)
	case schema.AuditAdmin:
		return r.Replaces && at(r.Path, r.PathHash)
	case schema.AuditRename:
		if r.Replaces && at(r.To, r.ToHash) {
			return true
		}
		silly := strings.HasPrefix(path.Base(unquote(r.To)), sillyPrefix)
		lost := m.untraced && !within(unquote(r.To), m.Path)
		return (silly || lost) && at(r.Path, r.PathHash)
	}
	return false
}

func (m *matcher) concernsAlias(r *api.AuditRecord, p, hash string) bool {
	return slices.ContainsFunc(m.aliases, func(a alias) bool {
		return r.Seq > a.since && concerns(r, p, hash, a.path)
	})
}

// concerns reports whether p, one of the paths of a record, is or may be at or below sought. hash
// is set if p was shortened. An empty sought stands for everything.
func concerns(r *api.AuditRecord, p, hash, sought string) bool {
	p = unquote(p)
	switch {
	case sought == "":
		return true
	case p == "":
		return false
	case !path.IsAbs(p):
		// A name could not be found, so the file may have been anywhere in its export.
		return mayStart(r.Export+"/", sought)
	case hash != "":
		return mayStart(p, sought)
	}

	affectsBelow := r.Op == schema.AuditRename || r.Op == schema.AuditAdmin
	return within(p, sought) || (affectsBelow && exportfs.IsBelow(sought, p))
}

// mayStart reports whether a path of which only the start is known may be at or below sought.
func mayStart(start, sought string) bool {
	start, _, _ = strings.Cut(start, abridge.Ellipsis)
	return start == "//" || strings.HasPrefix(sought, start) || within(start, sought)
}

func within(p, dir string) bool { return p == dir || exportfs.IsBelow(p, dir) }
