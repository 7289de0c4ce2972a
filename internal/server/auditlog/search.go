package auditlog

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/volume/schema"
)

const (
	// maxResultBytes limits the texts in the result of a search.
	maxResultBytes = 12 << 20
	// maxFileGaps is the number of gaps in one file from which they are reported as one. Thinning
	// can leave a gap after every record.
	maxFileGaps = 4
)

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

// matches keeps the newest records that fit into a result.
type matches struct {
	limit   int
	records []api.AuditRecord
	bytes   int
	more    bool // older records were left out
}

func (m *matches) add(records ...api.AuditRecord) {
	for i := range records {
		m.records = append(m.records, records[i])
		m.bytes += textBytes(&records[i])

		for len(m.records) > m.limit || m.bytes > maxResultBytes {
			m.bytes -= textBytes(&m.records[0])
			m.records = m.records[1:]
			m.more = true
		}
	}
}

// Search searches the files in dir, from the newest backward.
func (q *Query) Search(ctx context.Context, dir string) (Part, error) {
	files, err := q.filesToSearch(ctx, dir)
	if err != nil {
		return Part{}, fmt.Errorf("search the audit log: %w", err)
	}
	m, err := newMatcher(ctx, q, files)
	if err != nil {
		return Part{}, fmt.Errorf("search the audit log: %w", err)
	}

	p, err := m.search(ctx, files)
	if err != nil || !p.More || !slices.ContainsFunc(p.Records, m.isGuess) {
		return p, err
	}

	// A user can cause any number of records without a path, which must not bury those with one.
	m.certain = true
	certain, err := m.search(ctx, files)
	if err != nil || len(certain.Records) == 0 {
		return p, err
	}
	certain.More = true
	return certain, nil
}

func (m *matcher) search(ctx context.Context, files []logFile) (p Part, _ error) {
	// next is the first record of the part that has been searched.
	next := api.AuditRecord{Seq: math.MaxUint64, Time: time.Unix(1<<32, 0).UTC()}
	for _, f := range slices.Backward(files) {
		f.last = next.Seq - 1 // the file may just have been joined with its successor
		found := fileSearch{matcher: m, matches: matches{limit: int(m.Limit)}, last: f.first - 1}
		if err := f.scan(ctx, found.visit); err != nil {
			return Part{}, fmt.Errorf("search the audit log: %w", err)
		}
		if found.last < f.first {
			continue
		}

		if found.last+1 < next.Seq {
			found.gaps = append(found.gaps, gapOf(found.last+1, next.Seq-1, timeOf(found.lastLine), next.Time))
		}
		found.matches.add(p.Records...)
		p = Part{Records: found.matches.records, Gaps: append(found.gaps, p.Gaps...), More: found.matches.more}
		next = found.first
		if p.More {
			break
		}
	}

	if next.Seq > 1 {
		p.Gaps = slices.Insert(p.Gaps, 0, gapOf(1, next.Seq-1, time.Time{}, next.Time))
	}
	return p, nil
}

// filesToSearch lists the files in dir, without those that end before q.Since.
func (q *Query) filesToSearch(ctx context.Context, dir string) ([]logFile, error) {
	files, err := list(dir)
	if err != nil || q.Since.IsZero() {
		return files, err
	}

	for i, f := range slices.Backward(files) {
		reaches := false
		err := f.scan(ctx, func(_ uint64, first []byte) bool {
			reaches = json.Valid(first) && timeOf(first).Before(q.Since)
			return false
		})
		if err != nil || reaches {
			return files[i:], err
		}
	}
	return files, nil
}

// fileSearch is the search of one file.
type fileSearch struct {
	matcher *matcher
	matches matches
	gaps    []api.AuditRecord
	// first has the first number that the file covers, and its time.
	first api.AuditRecord
	// last and lastLine describe the last intact line.
	last     uint64
	lastLine []byte
}

func (s *fileSearch) visit(seq uint64, line []byte) bool {
	// A line that is damaged or was deleted shows as a jump of the numbers.
	continues := s.lastLine != nil && seq == s.last+1
	if !continues || s.matcher.mayMatch(line) {
		var r api.AuditRecord
		if json.Unmarshal(line, &r) != nil || r.Seq != seq {
			return true
		}
		if r.Op == schema.AuditRename && bytes.HasSuffix(line, replacing) {
			r.Replaces = true
		}
		s.examine(r)
	}

	s.last = seq
	s.lastLine = append(s.lastLine[:0], line...)
	return true
}

func (s *fileSearch) examine(r api.AuditRecord) {
	if s.lastLine == nil {
		if r.FirstMissing == 0 {
			s.last = r.Seq - 1 // what is missing before it forms one gap with the previous file's
		}
		s.first = api.AuditRecord{Seq: s.last + 1, Time: r.Time}
	}

	if r.FirstMissing != 0 {
		s.addGap(gapOf(s.last+1, r.Seq, r.Since, r.Time))
		return
	}
	if r.Seq > s.last+1 {
		s.addGap(gapOf(s.last+1, r.Seq-1, timeOf(s.lastLine), r.Time))
	}
	if s.matcher.matches(&r) {
		s.matches.add(r)
	}
}

func (s *fileSearch) addGap(gap api.AuditRecord) {
	combined := len(s.gaps) > 0 && s.gaps[0].Partial
	if combined || len(s.gaps) == maxFileGaps {
		gap.FirstMissing = s.gaps[0].FirstMissing
		gap.Since = s.gaps[0].Since
		gap.Partial = true
		s.gaps = s.gaps[:0]
	}
	s.gaps = append(s.gaps, gap)
}

// Merge combines the parts of all nodes. Only the numbers that all of them lack are gaps.
func (q *Query) Merge(volume string, parts []Part) (a api.Audit) {
	a.Records = []api.AuditRecord{}
	var gaps []api.AuditRecord
	var applied uint64
	for i, p := range parts {
		a.Records = append(a.Records, p.Records...)
		a.More = a.More || p.More
		applied = max(applied, p.Applied)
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
	all := matches{limit: int(q.Limit)}
	all.add(a.Records...)
	a.Records = append([]api.AuditRecord{}, all.records...)
	a.More = a.More || all.more
	oldest := uint64(0)
	if a.More {
		oldest = a.Records[0].Seq
	}
	for _, g := range gaps {
		if g.Seq == math.MaxUint64-1 { // it is a gap only if no node could write what it has applied
			g.Seq, g.Time = applied, time.Now().UTC()
		}
		g.Volume = volume
		if g.FirstMissing <= g.Seq && g.Seq >= oldest && q.during(g.Since, g.Time) {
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
		partial := a[0].Partial || b[0].Partial
		if b[0].FirstMissing > starts.FirstMissing {
			starts = b[0]
		}
		if b[0].Seq < ends.Seq {
			ends, b = b[0], b[1:]
		} else {
			a = a[1:]
		}
		if starts.FirstMissing <= ends.Seq {
			gap := gapOf(starts.FirstMissing, ends.Seq, starts.Since, ends.Time)
			gap.Partial = partial
			both = append(both, gap)
		}
	}
	return both
}
