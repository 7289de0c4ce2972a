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
func NewQuery(options api.AuditOptions) (*Query, error) {
	ops := strings.FieldsFunc(options.Op, func(r rune) bool { return r == ',' })
	query := &Query{AuditOptions: options, ops: ops}

	query.Limit = cmp.Or(options.Limit, api.DefaultAuditRecords)
	if query.Limit > api.MaxAuditRecords {
		return nil, api.Errorf(http.StatusBadRequest, "the limit must be at most %d; search a shorter time",
			api.MaxAuditRecords)
	}

	for _, op := range query.ops {
		if !slices.Contains(api.AuditOps, op) {
			return nil, api.Errorf(http.StatusBadRequest, "unknown operation %.40q; use %s",
				op, strings.Join(api.AuditOps, ", "))
		}
	}

	if options.Client != "" {
		if err := query.network.UnmarshalText([]byte(options.Client)); err != nil {
			return nil, api.Errorf(http.StatusBadRequest, "%v", err)
		}
	}

	if options.Path == "" {
		return query, nil
	}
	query.Path = path.Clean(options.Path)
	if !path.IsAbs(query.Path) {
		return nil, api.Errorf(http.StatusBadRequest,
			"%.200q is not an absolute path; give the path in the volume, which starts with that of the export",
			options.Path)
	}
	return query, nil
}

// overlapsPeriod reports whether a period overlaps that of the query.
func (q *Query) overlapsPeriod(since, until time.Time) bool {
	if until.Before(q.Since) {
		return false
	}
	return q.Until.IsZero() || !since.After(q.Until)
}

// wants reports whether the query asks for an operation. One that names none asks for all.
func (q *Query) wants(op string) bool { return len(q.ops) == 0 || slices.Contains(q.ops, op) }

// These limit what a matcher remembers of the files that were at the path.
const (
	maxTracedFiles = 1 << 16
	maxTracedPaths = 64
)

// matcher selects the records of one log that answer a query.
//
// A file can be read through another hard link, and removed after it or a directory above it was
// renamed. Those records do not have the path that the administrator knows, so the matcher first
// traces the files that were at that path.
type matcher struct {
	*Query
	// needles are texts of which a line must contain at least one to concern the query's path.
	// Decoding every line instead would take ten times as long.
	needles [][]byte
	// inodesAtPath has the inodes that had the path, and movedInodes those that a rename took from
	// below it.
	inodesAtPath, movedInodes map[uint64]bool
	// aliases has the paths to which renames have taken the path, or a directory below it.
	aliases []alias
	// hasLostTrack means that not all renames could be followed. They then match as removals.
	hasLostTrack bool
	// omitsGuesses leaves out the records for which isGuess is true.
	omitsGuesses bool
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
func newMatcher(ctx context.Context, query *Query, files []logFile) (*matcher, error) {
	match := &matcher{Query: query, inodesAtPath: map[uint64]bool{}, movedInodes: map[uint64]bool{}}
	if query.Path == "" || query.Path == "/" {
		return match, nil
	}
	if query.Inode != 0 {
		match.inodesAtPath[query.Inode] = true
	}

	// A line can concern the path without containing it. It may be about a directory above, have
	// the path escaped (backslash), shortened (ellipsis) or unknown (inode), or be a gap or an
	// action of an administrator.
	match.needles = [][]byte{ofDirectory}
	for _, text := range []string{query.Path, `\`, abridge.Ellipsis, `:"inode `, `"op":"gap"`, `"op":"admin"`} {
		match.needles = append(match.needles, []byte(text))
	}

	// The closing quote rules out the paths below.
	exact := []byte(query.Path + `"`)
	err := scanAfter(ctx, files, 0 /* after */, func(_ uint64, line []byte) bool {
		renames := string(keyOp.text(line)) == schema.AuditRename && match.mayMatch(line)
		if renames || bytes.Contains(line, exact) {
			match.trace(line)
		}
		return true
	})
	return match, err
}

// trace learns from one line which inode was at the query's path. If the line is a rename of that
// path, of a directory above it or of something below it, trace also remembers the new path as an
// alias.
func (m *matcher) trace(line []byte) {
	var record api.AuditRecord
	if json.Unmarshal(line, &record) != nil {
		return
	}
	if record.Result != "ok" || record.Inode == 0 {
		return
	}

	from := unquote(record.Path)
	to := unquote(record.To)
	atPath := from == m.Path || to == m.Path
	if atPath && len(m.inodesAtPath) < maxTracedFiles {
		m.inodesAtPath[record.Inode] = true
	}
	if record.Op != schema.AuditRename {
		return
	}

	directory := bytes.Contains(line, ofDirectory)
	knownPaths := append([]alias{{path: m.Path}}, m.aliases...)
	for _, known := range knownPaths {
		var next string
		switch {
		case exportfs.IsBelow(known.path, from):
			// A directory above the path was renamed.
			next = to + known.path[len(from):]
		case within(from, known.path) && !within(to, known.path):
			// The path itself, or something below it, was moved elsewhere.
			next = to
		default:
			continue
		}

		if !directory {
			m.traceFile(record.Inode)
		}

		// A file under its new name can also be removed by a rename over it.
		exact := record.ToHash == "" && path.IsAbs(to)
		m.tracePath(alias{path: next, since: record.Seq}, exact)
	}
}

// traceFile remembers a file that a rename has taken from the path, if there is room.
func (m *matcher) traceFile(inode uint64) {
	if len(m.movedInodes) < maxTracedFiles {
		m.movedInodes[inode] = true
	}
}

// tracePath adds an alias, unless its path is known. exact means that the path is neither shortened
// nor partly unknown. If the alias is inexact, or there are too many, tracePath sets m.hasLostTrack
// instead.
func (m *matcher) tracePath(next alias, exact bool) {
	if slices.ContainsFunc(m.aliases, func(a alias) bool { return a.path == next.path }) {
		return
	}
	if !exact || len(m.aliases) == maxTracedPaths {
		m.hasLostTrack = true
		return
	}

	m.aliases = append(m.aliases, next)
	m.needles = append(m.needles, []byte(next.path))
}

// isTraced reports whether a file had the path, or was taken from below it by a rename.
func (m *matcher) isTraced(inode uint64) bool {
	return m.inodesAtPath[inode] || m.movedInodes[inode]
}

// mayMatch rules out most lines about other paths, without decoding them.
func (m *matcher) mayMatch(line []byte) bool {
	if len(m.needles) == 0 {
		return true
	}
	if m.isTraced(keyInode.number(line)) {
		return true
	}
	return slices.ContainsFunc(m.needles, func(text []byte) bool { return bytes.Contains(line, text) })
}

// changeOps lists the operations that change files.
var changeOps = []string{
	schema.AuditCreate, schema.AuditLink, schema.AuditRemove, schema.AuditRename, schema.AuditSetAttr,
}

// matches reports whether a record answers the query.
func (m *matcher) matches(record *api.AuditRecord) bool {
	if !m.overlapsPeriod(record.Time, record.Time) {
		return false
	}
	if record.Op == schema.AuditGap {
		// The leaders' gaps hide no changes, so a search for changes alone leaves them out.
		isOther := func(op string) bool { return !slices.Contains(changeOps, op) }
		return len(m.ops) == 0 || slices.ContainsFunc(m.ops, isOther)
	}

	if !m.matchesCaller(record) {
		return false
	}
	if m.omitsGuesses && m.isGuess(*record) {
		return false
	}
	if m.wants(schema.AuditRemove) && m.removes(record) {
		return true
	}

	wantedRefusal := record.Result != "ok" && m.wants("refused")
	wanted := wantedRefusal || m.wants(record.Op)
	if !wanted {
		return false
	}

	// A file can be opened or linked under any of its names.
	if record.Op == schema.AuditOpen || record.Op == schema.AuditLink {
		if m.isTraced(record.Inode) || m.concernsAlias(record, record.Path, record.PathHash) {
			return true
		}
	}
	return concerns(record, record.Path, record.PathHash, m.Path) || concerns(record, record.To, record.ToHash, m.Path)
}

// isGuess reports whether a matching record does so only because one of its paths is unknown.
func (m *matcher) isGuess(record api.AuditRecord) bool {
	if m.isTraced(record.Inode) || within(record.Export, m.Path) {
		return false
	}

	unknown := false
	hashes := map[string]string{record.Path: record.PathHash, record.To: record.ToHash}
	for recorded, hash := range hashes {
		if recorded != "" && !path.IsAbs(unquote(recorded)) {
			unknown = true
		} else if concerns(&record, recorded, hash, m.Path) {
			return false
		}
	}
	return unknown
}

// matchesCaller reports whether a record has the client and the user that the query asks for.
func (m *matcher) matchesCaller(record *api.AuditRecord) bool {
	client, _ := netip.ParseAddr(record.Client) // an administrator has none
	if m.Client != "" && !netip.Prefix(m.network).Contains(client) {
		return false
	}

	switch m.User {
	case "", record.User, record.Principal:
		return true
	}

	// An administrator's name is recorded after its kind, as in "user alice".
	return strings.HasSuffix(record.User, " "+m.User)
}

// removes reports whether a record has removed a file that was at or below the path, whatever its
// operation.
func (m *matcher) removes(record *api.AuditRecord) bool {
	if record.Result != "ok" {
		return false
	}

	atPath := func(recorded, hash string) bool {
		return concerns(record, recorded, hash, m.Path) || m.concernsAlias(record, recorded, hash)
	}

	switch record.Op {
	case schema.AuditRemove:
		return m.movedInodes[record.Inode] || atPath(record.Path, record.PathHash)
	case schema.AuditAdmin:
		return record.Replaces && atPath(record.Path, record.PathHash)
	case schema.AuditRename:
		if record.Replaces && atPath(record.To, record.ToHash) {
			return true
		}

		// A client removes an open file by renaming it. A file that was moved to where it cannot be
		// followed may have been removed there.
		sillyRename := strings.HasPrefix(path.Base(unquote(record.To)), sillyPrefix)
		trackLost := m.hasLostTrack && !within(unquote(record.To), m.Path)
		countsAsRemoval := sillyRename || trackLost
		return countsAsRemoval && atPath(record.Path, record.PathHash)
	}
	return false
}

// concernsAlias is concerns for the aliases that are older than the record.
func (m *matcher) concernsAlias(record *api.AuditRecord, recorded, hash string) bool {
	return slices.ContainsFunc(m.aliases, func(a alias) bool {
		return record.Seq > a.since && concerns(record, recorded, hash, a.path)
	})
}

// concerns reports whether recorded, one of the paths of a record, is or may be at or below sought.
// hash is set if recorded was shortened. An empty sought stands for everything.
func concerns(record *api.AuditRecord, recorded, hash, sought string) bool {
	recorded = unquote(recorded)
	switch {
	case sought == "":
		return true
	case recorded == "":
		return false
	case !path.IsAbs(recorded):
		// A name could not be found, so the file may have been anywhere in its export.
		return mayBeWithin(record.Export+"/", sought)
	case hash != "":
		return mayBeWithin(recorded, sought)
	case within(recorded, sought):
		return true
	}

	affectsBelow := record.Op == schema.AuditRename || record.Op == schema.AuditAdmin
	return affectsBelow && exportfs.IsBelow(sought, recorded)
}

// mayBeWithin reports whether a path of which only the start is known may be at or below sought.
func mayBeWithin(start, sought string) bool {
	start, _, _ = strings.Cut(start, abridge.Ellipsis)
	inRootExport := start == "//" // concerns appends a slash to the export's path
	return inRootExport || strings.HasPrefix(sought, start) || within(start, sought)
}

// within reports whether p is dir or lies below it.
func within(p, dir string) bool { return p == dir || exportfs.IsBelow(p, dir) }
