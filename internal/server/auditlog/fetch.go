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
type Peer func(ctx context.Context, r Range) (Page, error)

// Supply returns the first records of a range, for a copy that lacks them.
func (w *Writer) Supply(ctx context.Context, r Range) (Page, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.open(); err != nil {
		return Page{}, errors.Join(fmt.Errorf("read the audit log: %w", err), w.close())
	}
	if r.First == 0 || r.First > w.last {
		return Page{}, api.Errorf(http.StatusNotFound, "record %d of the audit log has not been written here yet", r.First)
	}
	files, err := list(w.Dir)
	if err != nil {
		return Page{}, fmt.Errorf("read the audit log: %w", err)
	}

	limit := min(pageBytes, int(w.fileBytes()))
	page := Page{Last: min(r.Last, w.last)}
	err = scanAfter(ctx, files, r.First-1, func(seq uint64, line []byte) bool {
		switch missing := firstMissing(line); {
		case missing > r.First:
			page.Last = min(page.Last, missing-1)
		case missing != 0:
			page.Last = min(page.Last, seq)
			page.Lacking = true
		case seq > page.Last:
		case len(page.Lines) >= limit:
			page.Last = seq - 1
		default:
			page.Lines = append(page.Lines, line...)
			return true
		}
		return false
	})
	if err != nil {
		return Page{}, fmt.Errorf("read the audit log: %w", err)
	}
	return page, nil
}

// Fetch fills the gaps in the files from other copies, which peers has by their nodes' numbers. It
// returns the errors of those that may have records which are still missing. It continues where an
// earlier call was interrupted, and reads nothing if there is no gap.
func (w *Writer) Fetch(ctx context.Context, peers map[uint64]Peer) (failed map[uint64]error, err error) {
	w.fetching.Lock()
	defer w.fetching.Unlock()

	w.mu.Lock()
	after := w.whole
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

// nextGap returns the first gap that ends beyond the given number. If the log is complete up to
// that number, nextGap notes that it is complete up to the gap.
func (w *Writer) nextGap(ctx context.Context, after uint64, complete bool) (gap api.AuditRecord, found bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	whole := w.last
	searched := w.gapless != 0 && w.gapless <= after+1
	if !searched && max(after, w.whole) < w.last {
		files, err := list(w.Dir)
		if err != nil {
			return gap, false, err
		}
		err = scanAfter(ctx, files, after, func(seq uint64, line []byte) bool {
			missing := firstMissing(line)
			found = missing != 0 && missing <= seq && json.Unmarshal(line, &gap) == nil
			return !found
		})
		if err != nil {
			return gap, false, err
		}
	}

	if found {
		whole = max(after, gap.FirstMissing-1)
	} else {
		w.gapless = after + 1
	}
	if complete && w.opened {
		w.whole = whole
	}
	return gap, found, nil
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

// splice replaces the part of a gap from first on by a page. It splits the gap's file from the
// end, so that the log is valid after each step; see logFile.
func (w *Writer) splice(ctx context.Context, gap api.AuditRecord, first uint64, page Page) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	files, err := list(w.Dir)
	if err != nil {
		return err
	}
	if totalBytes(files) >= fullDiskFiles*w.fileBytes() && w.Full() {
		return errors.New("the disk is full")
	}
	at := slices.IndexFunc(files, func(f logFile) bool { return f.first <= first && gap.Seq <= f.last })
	if at < 0 {
		return nil // the gap has expired meanwhile
	}
	file := files[at]

	if at == len(files)-1 {
		if err := errors.Join(w.sync(), w.close()); err != nil {
			return err
		}
	}
	if gap.Seq < file.last {
		later := func(seq uint64, _ []byte) bool { return seq > gap.Seq }
		if err := filter(ctx, pathOf(w.Dir, gap.Seq+1), []logFile{file}, later); err != nil {
			return err
		}
	}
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
	if first > file.first {
		file.last = first - 1
		all := func(uint64, []byte) bool { return true }
		if err := filter(ctx, file.path, []logFile{file}, all); err != nil {
			return err
		}
	}

	if err := w.open(); err != nil {
		return errors.Join(err, w.close())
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
