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
	// openEnd is the last number of an open-ended gap.
	openEnd = math.MaxUint64 - 1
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

// add appends newer records, and drops the oldest ones that no longer fit.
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
	match, err := newMatcher(ctx, q, files)
	if err != nil {
		return Part{}, fmt.Errorf("search the audit log: %w", err)
	}

	part, err := match.search(ctx, files)
	if err != nil {
		return part, err
	}
	crowdedByGuesses := part.More && slices.ContainsFunc(part.Records, match.isGuess)
	if !crowdedByGuesses {
		return part, nil
	}

	// A user can cause any number of records without a path, which must not bury those with one.
	match.omitsGuesses = true
	certain, err := match.search(ctx, files)
	if err != nil || len(certain.Records) == 0 {
		return part, err
	}
	certain.More = true
	return certain, nil
}

// search reads the files from the newest backward, until the result is full.
func (m *matcher) search(ctx context.Context, files []logFile) (Part, error) {
	var part Part

	// next is the first record of the part that has been searched. It starts beyond all records,
	// which gives the newest file an open-ended gap.
	farFuture := time.Unix(1<<32, 0).UTC()
	next := api.AuditRecord{Seq: openEnd + 1, Time: farFuture}
	for _, file := range slices.Backward(files) {
		file.last = next.Seq - 1 // the file may just have been joined with its successor
		found := fileSearch{matcher: m, matches: matches{limit: int(m.Limit)}, lastSeq: file.first - 1}
		if err := file.scan(ctx, found.visit); err != nil {
			return Part{}, fmt.Errorf("search the audit log: %w", err)
		}
		if found.lastSeq < file.first {
			continue // the file has no intact line
		}

		if found.lastSeq+1 < next.Seq {
			found.gaps = append(found.gaps, gapOf(found.lastSeq+1, next.Seq-1, timeOf(found.lastLine), next.Time))
		}

		// What the newer files had comes after what this one has.
		found.matches.add(part.Records...)
		part = Part{Records: found.matches.records, Gaps: append(found.gaps, part.Gaps...), More: found.matches.more}
		next = found.first
		if part.More {
			break
		}
	}

	// The records before next were deleted, or have not been searched.
	if next.Seq > 1 {
		part.Gaps = slices.Insert(part.Gaps, 0, gapOf(1, next.Seq-1, time.Time{}, next.Time))
	}
	return part, nil
}

// filesToSearch lists the files in dir, without those that end before q.Since.
func (q *Query) filesToSearch(ctx context.Context, dir string) ([]logFile, error) {
	files, err := list(dir)
	if err != nil || q.Since.IsZero() {
		return files, err
	}

	for i, file := range slices.Backward(files) {
		startsEarlier := false
		err := file.visitFirst(ctx, func(first []byte) {
			startsEarlier = json.Valid(first) && timeOf(first).Before(q.Since)
		})
		if err != nil || startsEarlier {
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
	// lastSeq and lastLine describe the last intact line.
	lastSeq  uint64
	lastLine []byte
}

// visit is the visitor of the file's lines. It decodes only those that may match or follow a gap.
func (s *fileSearch) visit(seq uint64, line []byte) bool {
	// A line that is damaged or was deleted shows as a jump of the numbers.
	continues := s.lastLine != nil && seq == s.lastSeq+1
	if !continues || s.matcher.mayMatch(line) {
		var record api.AuditRecord
		if json.Unmarshal(line, &record) != nil || record.Seq != seq {
			return true
		}
		if record.Op == schema.AuditRename && bytes.HasSuffix(line, replacing) {
			record.Replaces = true // release 1.0 had no such field
		}
		s.examine(record)
	}

	s.lastSeq = seq
	s.lastLine = append(s.lastLine[:0], line...)
	return true
}

// examine notes a record if it matches, and the gap that it follows or stands for.
func (s *fileSearch) examine(record api.AuditRecord) {
	isFirstLine := s.lastLine == nil
	isGap := record.FirstMissing != 0
	if isFirstLine {
		if !isGap {
			// What is missing before the file's first record forms one gap with the previous
			// file's.
			s.lastSeq = record.Seq - 1
		}
		s.first = api.AuditRecord{Seq: s.lastSeq + 1, Time: record.Time}
	}

	if isGap {
		s.addGap(gapOf(s.lastSeq+1, record.Seq, record.Since, record.Time))
		return
	}
	if record.Seq > s.lastSeq+1 {
		s.addGap(gapOf(s.lastSeq+1, record.Seq-1, timeOf(s.lastLine), record.Time))
	}
	if s.matcher.matches(&record) {
		s.matches.add(record)
	}
}

// addGap notes a gap. Beyond maxFileGaps, it combines all of the file's gaps into a partial one.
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
func (q *Query) Merge(volume string, parts []Part) api.Audit {
	var result api.Audit
	var records, gaps []api.AuditRecord
	var applied uint64
	for i, part := range parts {
		records = append(records, part.Records...)
		result.More = result.More || part.More
		applied = max(applied, part.Applied)
		if i == 0 {
			gaps = part.Gaps
		} else {
			gaps = intersect(gaps, part.Gaps)
		}
	}

	slices.SortFunc(records, compareRecords)
	records = slices.CompactFunc(records, func(x, y api.AuditRecord) bool { return x.Seq == y.Seq })

	newest := matches{limit: int(q.Limit)}
	newest.add(records...)
	result.Records = append([]api.AuditRecord{}, newest.records...) // never null in JSON
	result.More = result.More || newest.more

	// A result that was cut off does not show the gaps before its oldest record either.
	var oldest uint64
	if result.More {
		oldest = result.Records[0].Seq
	}
	for _, gap := range gaps {
		if gap.Seq == openEnd {
			// The end of the log is a gap only if no node could write what it has applied.
			gap.Seq = applied
			gap.Time = time.Now().UTC()
		}
		gap.Volume = volume

		empty := gap.FirstMissing > gap.Seq
		if !empty && gap.Seq >= oldest && q.overlapsPeriod(gap.Since, gap.Time) {
			result.Records = append(result.Records, gap)
		}
	}

	slices.SortFunc(result.Records, compareRecords)
	return result
}

// compareRecords orders records by number. Among the versions of one record, that of a node which
// has found the paths comes first.
func compareRecords(x, y api.AuditRecord) int {
	return cmp.Or(cmp.Compare(x.Seq, y.Seq), cmp.Compare(unknownPaths(&x), unknownPaths(&y)))
}

// unknownPaths counts the inode numbers that a record has in place of names.
func unknownPaths(record *api.AuditRecord) int {
	return strings.Count(record.Path+record.To, "inode ")
}

// intersect returns what two ascending lists of gaps have in common. A gap covers the record
// numbers from its FirstMissing to its Seq.
func intersect(left, right []api.AuditRecord) (both []api.AuditRecord) {
	for len(left) > 0 && len(right) > 0 {
		partial := left[0].Partial || right[0].Partial
		startsLast := left[0]
		if right[0].FirstMissing > left[0].FirstMissing {
			startsLast = right[0]
		}

		// The gap that ends first cannot overlap any later one.
		var endsFirst api.AuditRecord
		if right[0].Seq < left[0].Seq {
			endsFirst = right[0]
			right = right[1:]
		} else {
			endsFirst = left[0]
			left = left[1:]
		}

		if startsLast.FirstMissing <= endsFirst.Seq {
			gap := gapOf(startsLast.FirstMissing, endsFirst.Seq, startsLast.Since, endsFirst.Time)
			gap.Partial = partial
			both = append(both, gap)
		}
	}
	return both
}
