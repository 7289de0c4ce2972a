package auditlog

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"holdfast/client/api"
)

// pageBytes limits the lines of a Page.
const pageBytes = 2 << 20

// Range is the records with the numbers from First to Last.
type Range struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

// Page is what one copy has of the start of a Range.
type Page struct {
	// Last is the last number that the page covers.
	Last uint64 `json:"last"`
	// Lacking means that the copy has never had these records either.
	Lacking bool `json:"lacking,omitempty"`
	// Lines are the records that the copy has not deleted to make room.
	Lines []byte `json:"lines,omitempty"`
}

// Peer calls Writer.Supply on another copy.
type Peer func(ctx context.Context, wanted Range) (Page, error)

// Supply returns the first records of a range, for a copy that lacks them.
func (w *Writer) Supply(ctx context.Context, wanted Range) (Page, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if err := w.open(); err != nil {
		closeErr := w.close()
		return Page{}, errors.Join(fmt.Errorf("read the audit log: %w", err), closeErr)
	}
	if wanted.First == 0 || wanted.First > w.lastSeq {
		return Page{}, api.Errorf(http.StatusNotFound, "record %d of the audit log has not been written here yet",
			wanted.First)
	}

	files, err := list(w.Dir)
	if err != nil {
		return Page{}, fmt.Errorf("read the audit log: %w", err)
	}

	limit := min(pageBytes, int(w.fileBytes()))
	page := Page{Last: min(wanted.Last, w.lastSeq)}

	err = scanAfter(ctx, files, wanted.First-1, func(seq uint64, line []byte) bool {
		gapStart := firstMissing(line)
		switch {
		case gapStart > wanted.First:
			// A page covers either records or a gap, so it ends before this one.
			page.Last = min(page.Last, gapStart-1)
			return false
		case gapStart != 0:
			// The range starts within this gap.
			page.Last = min(page.Last, seq)
			page.Lacking = true
			return false
		case seq > page.Last:
			return false
		case len(page.Lines) >= limit:
			page.Last = seq - 1
			return false
		default:
			page.Lines = append(page.Lines, line...)
			return true
		}
	})
	if err != nil {
		return Page{}, fmt.Errorf("read the audit log: %w", err)
	}
	return page, nil
}

// Fetch fills the gaps in the files with records from the other copies. The keys of peers and of
// failed are node numbers. failed has the errors of the peers that may have records which are still
// missing here. Fetch continues where an earlier call was interrupted, and reads nothing if there
// is no gap.
func (w *Writer) Fetch(ctx context.Context, peers map[uint64]Peer) (failed map[uint64]error, err error) {
	w.fetchMu.Lock()
	defer w.fetchMu.Unlock()

	w.mu.Lock()
	after := w.wholeUpTo
	w.mu.Unlock()

	failed = map[uint64]error{}
	complete := true // no copy can have any record up to after that this one lacks
	for {
		gap, found, err := w.nextGap(ctx, after, complete)
		if err != nil {
			return nil, fmt.Errorf("fetch the audit log: %w", err)
		}
		if !found {
			break
		}

		wanted := Range{First: max(gap.FirstMissing, after+1), Last: gap.Seq}
		page := ask(ctx, peers, wanted, failed)
		if page.Lacking {
			// No peer that has responded has these records. They are lost only if all have
			// responded.
			complete = complete && len(failed) == 0
			if complete {
				w.noteLacking(Range{First: wanted.First, Last: page.Last})
			}
		} else if err := w.splice(ctx, gap, wanted.First, page); err != nil {
			return nil, fmt.Errorf("fetch the audit log: %w", err)
		}
		after = page.Last
	}

	if complete {
		return nil, nil
	}
	return failed, nil
}

// nextGap returns the first gap that ends beyond the record number after. complete means that no
// other copy can fill a gap up to after. If so, nextGap advances w.wholeUpTo to the record before
// the gap, or to the end of the log if there is no gap.
func (w *Writer) nextGap(
	ctx context.Context, after uint64, complete bool,
) (gap api.AuditRecord, found bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	gap, found, err = w.findGap(ctx, after)
	if err != nil {
		return gap, false, err
	}

	whole := w.lastSeq
	if found {
		whole = max(after, gap.FirstMissing-1)
	} else {
		w.gaplessFrom = after + 1
	}
	if complete && w.opened {
		w.wholeUpTo = whole
	}
	return gap, found, nil
}

// findGap searches the files for the first gap that ends beyond after. w.mu must be held.
func (w *Writer) findGap(ctx context.Context, after uint64) (gap api.AuditRecord, found bool, err error) {
	searchedBefore := w.gaplessFrom != 0 && w.gaplessFrom <= after+1
	nothingLeft := max(after, w.wholeUpTo) >= w.lastSeq
	if searchedBefore || nothingLeft {
		return gap, false, nil
	}

	files, err := list(w.Dir)
	if err != nil {
		return gap, false, err
	}
	err = scanAfter(ctx, files, after, func(seq uint64, line []byte) bool {
		gapStart := firstMissing(line)
		if gapStart == 0 || gapStart > seq {
			return true // the line is a record, or is damaged
		}
		found = json.Unmarshal(line, &gap) == nil
		return !found
	})
	return gap, found, err
}

// ask combines what the peers have of the start of a range. It asks all of them, because one whose
// disk was full has deleted more than the others. A peer that fails is added to failed, and is not
// asked again.
func ask(ctx context.Context, peers map[uint64]Peer, wanted Range, failed map[uint64]error) Page {
	combined := Page{Last: wanted.Last, Lacking: true}
	lines := map[uint64][]byte{}
	for node, supply := range peers {
		if failed[node] != nil {
			continue
		}

		page, err := supply(ctx, wanted)
		if err == nil && page.Last < wanted.First {
			err = errors.New("the response does not cover the requested records")
		}
		if err != nil {
			failed[node] = err
			continue
		}

		combined.Last = min(combined.Last, page.Last)
		combined.Lacking = combined.Lacking && page.Lacking
		for line := range bytes.Lines(page.Lines) {
			if bytes.HasSuffix(line, []byte("\n")) && json.Valid(line) {
				lines[keySeq.number(line)] = line
			}
		}
	}

	for _, seq := range slices.Sorted(maps.Keys(lines)) {
		if seq >= wanted.First && seq <= combined.Last {
			combined.Lines = append(combined.Lines, lines[seq]...)
		}
	}
	return combined
}

// splice puts the records of page, which covers the numbers from first to page.Last, in place of
// that part of a gap. It splits the gap's file into up to four files, the last one first, so that
// the log is valid after each step; see logFile.
func (w *Writer) splice(ctx context.Context, gap api.AuditRecord, first uint64, page Page) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	files, err := list(w.Dir)
	if err != nil {
		return err
	}
	if totalBytes(files) >= fullDiskFiles*w.fileBytes() && w.IsDiskFull() {
		return errors.New("the disk is full")
	}

	index := slices.IndexFunc(files, func(f logFile) bool { return f.first <= first && gap.Seq <= f.last })
	if index < 0 {
		return nil // the gap has expired meanwhile
	}
	file := files[index]

	// The newest file is open for appending, and is about to be replaced.
	if index == len(files)-1 {
		syncErr := w.sync()
		closeErr := w.close()
		if err := errors.Join(syncErr, closeErr); err != nil {
			return err
		}
	}

	// The lines after the gap get a file of their own.
	if gap.Seq < file.last {
		later := func(seq uint64, _ []byte) bool { return seq > gap.Seq }
		if err := writeFiltered(ctx, pathOf(w.Dir, gap.Seq+1), []logFile{file}, later); err != nil {
			return err
		}
	}

	// So does the end of the gap, if the page does not cover it.
	if page.Last < gap.Seq {
		rest := gap
		rest.FirstMissing = page.Last + 1
		rest.Since = cmp.Or(timeOf(page.Lines), gap.Since)
		if err := w.put(rest.FirstMissing, encode(rest)); err != nil {
			return err
		}
	}

	if err := w.put(first, page.Lines); err != nil {
		return err
	}

	// Unless the page has replaced it, the old file keeps what comes before the page.
	if first > file.first {
		file.last = first - 1
		if err := writeFiltered(ctx, file.path, []logFile{file}, everyLine); err != nil {
			return err
		}
	}

	if err := w.open(); err != nil {
		closeErr := w.close()
		return errors.Join(err, closeErr)
	}
	if totalBytes(files) > int64(w.Spec().AuditSize) {
		return w.prune(ctx, w.lastTime)
	}
	return nil
}

// put creates or replaces the file that starts at the given number.
func (w *Writer) put(first uint64, lines []byte) error {
	return replace(pathOf(w.Dir, first), func(out *bufio.Writer) error {
		_, err := out.Write(lines)
		return err
	})
}
