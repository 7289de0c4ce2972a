package auditlog

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net/http"
	"net/netip"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// maxLineBytes exceeds the size of a line with two of the longest paths, fully escaped.
const maxLineBytes = 4 << 20

// Query is a valid api.AuditOptions.
type Query struct {
	api.AuditOptions
	ops     []string
	network config.Network
	// needles has texts of which each matching line contains one. If it is empty, any may match.
	needles [][]byte
}

// NewQuery validates the options of a search.
func NewQuery(o api.AuditOptions) (*Query, error) {
	q := &Query{AuditOptions: o, ops: strings.FieldsFunc(o.Op, func(r rune) bool { return r == ',' })}
	if q.Limit = cmp.Or(o.Limit, api.DefaultAuditRecords); q.Limit > api.MaxAuditRecords {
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
	if q.Path = path.Clean(o.Path); !path.IsAbs(q.Path) {
		return nil, api.Errorf(http.StatusBadRequest, "%.200q is not an absolute path; give the path in the volume, which starts with that of the export", o.Path)
	}
	// Decoding every line would take ten times as long. A line with a backslash may have the path
	// in another spelling.
	for _, text := range []string{q.Path, `\`, `"op":"gap"`, `"op":"admin"`, `"detail":"directory`} {
		q.needles = append(q.needles, []byte(text))
	}
	return q, nil
}

// concerns reports whether a record with the path p is about q.Path. If moves is set, the record
// also affects what is below p.
func (q *Query) concerns(p string, moves bool) bool {
	if unquoted, err := strconv.Unquote(p); err == nil {
		p = unquoted
	}
	return p != "" && (p == q.Path || exportfs.IsBelow(p, q.Path) || moves && exportfs.IsBelow(q.Path, p))
}

func (q *Query) during(since, until time.Time) bool {
	return !until.Before(q.Since) && (q.Until.IsZero() || !since.After(q.Until))
}

func (q *Query) matches(r *api.AuditRecord) bool {
	if !q.during(r.Time, r.Time) {
		return false
	}
	if r.Op == schema.AuditGap { // the leaders' gaps hide no changes
		return len(q.ops) == 0 || slices.ContainsFunc(q.ops, func(op string) bool { return !slices.Contains(changes, op) })
	}
	moves := r.Op == schema.AuditRename || r.Op == schema.AuditAdmin
	client, _ := netip.ParseAddr(r.Client) // an administrator has none
	return (q.Path == "" || q.concerns(r.Path, moves) || q.concerns(r.To, moves)) &&
		(len(q.ops) == 0 || slices.Contains(q.ops, r.Op) || r.Result != "ok" && slices.Contains(q.ops, "refused")) &&
		(q.User == "" || q.User == r.User || q.User == r.Principal || strings.HasSuffix(r.User, " "+q.User)) &&
		(q.Client == "" || netip.Prefix(q.network).Contains(client))
}

var changes = []string{schema.AuditCreate, schema.AuditLink, schema.AuditRemove, schema.AuditRename, schema.AuditSetAttr}

// Part is what one node has found.
type Part struct {
	// Records are the newest matches, oldest first.
	Records []api.AuditRecord `json:"records"`
	// Gaps covers all numbers that the node lacks or has not searched, in ascending order. The last
	// one is open-ended.
	Gaps []api.AuditRecord `json:"gaps"`
	// More means that the node has stopped at the limit.
	More bool `json:"more,omitempty"`
	// Applied is the number of a record that the node should have written before it searched.
	Applied uint64 `json:"applied"`
}

// Search searches the files in dir, from the newest backward.
func (q *Query) Search(ctx context.Context, dir string) (p Part, err error) {
	files, err := list(dir)
	if err != nil {
		return p, fmt.Errorf("search the audit log: %w", err)
	}
	// next is the first record of the part that has been searched.
	next := api.AuditRecord{Seq: math.MaxUint64, Time: time.Unix(1<<32, 0).UTC()}
	for _, f := range slices.Backward(files) {
		if p.More = len(p.Records) > int(q.Limit); p.More || next.Time.Before(q.Since) {
			break
		}
		found, first, last, err := q.searchFile(ctx, f)
		if err != nil {
			return p, fmt.Errorf("search the audit log: %w", err)
		}
		if last.Seq == 0 {
			continue
		}
		if last.Seq+1 < next.Seq {
			found.Gaps = append(found.Gaps, gapOf(last.Seq+1, next.Seq-1, last.Time, next.Time))
		}
		p.Records, p.Gaps = append(found.Records, p.Records...), append(found.Gaps, p.Gaps...)
		next = api.AuditRecord{Seq: f.first, Time: first.Time}
	}
	if next.Seq > 1 {
		p.Gaps = slices.Insert(p.Gaps, 0, gapOf(1, next.Seq-1, time.Time{}, next.Time))
	}
	if excess := len(p.Records) - int(q.Limit); excess > 0 {
		p.Records, p.More = p.Records[excess:], true
	}
	return p, nil
}

// searchFile returns the last matches and the gaps in a file, and its first and last record.
func (q *Query) searchFile(ctx context.Context, f logFile) (p Part, first, last api.AuditRecord, err error) {
	file, err := os.Open(f.path)
	if errors.Is(err, fs.ErrNotExist) { // it has just been rotated away
		return p, first, last, nil
	} else if err != nil {
		return p, first, last, err
	}
	defer file.Close()
	lines := bufio.NewScanner(file)
	lines.Buffer(make([]byte, 256<<10), maxLineBytes)
	var previous []byte // the last intact line
	for seq := f.first - 1; lines.Scan() && ctx.Err() == nil; {
		line := lines.Bytes()
		var r api.AuditRecord
		// A line that is damaged or was removed shows as a jump of the numbers.
		wanted := len(q.needles) == 0 || previous == nil || numberOf(line) != seq+1 ||
			slices.ContainsFunc(q.needles, func(text []byte) bool { return bytes.Contains(line, text) })
		if !wanted && bytes.HasSuffix(line, []byte("}")) {
			seq, previous = seq+1, append(previous[:0], line...)
			continue
		}
		if json.Unmarshal(line, &r) != nil || r.Seq <= seq {
			continue
		}
		if r.Seq > seq+1 || r.FirstMissing != 0 {
			gap := gapOf(seq+1, r.Seq-1, r.Since, r.Time)
			if _ = json.Unmarshal(previous, &last); r.FirstMissing != 0 { // without it, the gap starts earlier
				gap.Seq = r.Seq
			} else {
				gap.Since = last.Time
			}
			p.Gaps = append(p.Gaps, gap)
		}
		if previous == nil {
			first = r
		}
		if seq, previous = r.Seq, append(previous[:0], line...); r.FirstMissing == 0 && q.matches(&r) {
			p.Records = append(p.Records[max(len(p.Records)-int(q.Limit), 0):], r)
		}
	}
	_ = json.Unmarshal(previous, &last) // it stays zero if the file has no intact line
	return p, first, last, cmp.Or(lines.Err(), ctx.Err())
}

// numberOf returns the number of a line without decoding the rest, or 0. No text that a client
// chooses precedes it.
func numberOf(line []byte) uint64 {
	_, rest, _ := bytes.Cut(line, []byte(`"seq":`))
	digits, _, _ := bytes.Cut(rest, []byte(","))
	seq, _ := strconv.ParseUint(string(digits), 10, 64)
	return seq
}

// Merge combines the parts of all nodes. Only the numbers that all of them lack are gaps.
func (q *Query) Merge(volume string, parts []Part) (a api.Audit) {
	a.Records = []api.AuditRecord{}
	var gaps []api.AuditRecord
	var applied uint64
	for i, p := range parts {
		a.Records, a.More, applied = append(a.Records, p.Records...), a.More || p.More, max(applied, p.Applied)
		if i == 0 {
			gaps = p.Gaps
		} else {
			gaps = intersect(gaps, p.Gaps)
		}
	}
	// A node that has found a path comes first.
	unknown := func(r *api.AuditRecord) int { return strings.Count(r.Path+r.To, "inode ") }
	byNumber := func(x, y api.AuditRecord) int {
		return cmp.Or(cmp.Compare(x.Seq, y.Seq), cmp.Compare(unknown(&x), unknown(&y)))
	}
	slices.SortFunc(a.Records, byNumber)
	a.Records = slices.CompactFunc(a.Records, func(x, y api.AuditRecord) bool { return x.Seq == y.Seq })
	if excess := len(a.Records) - int(q.Limit); excess > 0 {
		a.Records, a.More = a.Records[excess:], true
	}
	oldest := uint64(0)
	if a.More {
		oldest = a.Records[0].Seq
	}
	for _, g := range gaps {
		if g.Seq == math.MaxUint64-1 { // it is a gap only if no node could write what it has applied
			g.Seq, g.Time = applied, time.Now().UTC()
		}
		if g.Volume = volume; g.FirstMissing <= g.Seq && g.Seq >= oldest && q.during(g.Since, g.Time) {
			a.Records = append(a.Records, g)
		}
	}
	slices.SortFunc(a.Records, byNumber)
	return a
}

// intersect returns what two ascending lists of gaps have in common.
func intersect(a, b []api.AuditRecord) (both []api.AuditRecord) {
	for len(a) > 0 && len(b) > 0 {
		starts, ends := a[0], a[0]
		if b[0].FirstMissing > starts.FirstMissing {
			starts = b[0]
		}
		if b[0].Seq < ends.Seq {
			ends, b = b[0], b[1:]
		} else {
			a = a[1:]
		}
		if starts.FirstMissing <= ends.Seq {
			both = append(both, gapOf(starts.FirstMissing, ends.Seq, starts.Since, ends.Time))
		}
	}
	return both
}
