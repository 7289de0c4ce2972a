package heal

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/txn"
)

const (
	// readTimeout and rebuildTimeout bound one request to a replica.
	readTimeout    = 3 * time.Second
	rebuildTimeout = time.Minute
	// A replica that has failed to answer is asked last for minAvoid. The time doubles with each
	// failure after that, up to maxAvoid.
	minAvoid = 2 * time.Minute
	maxAvoid = time.Hour
)

// avoidance says since when a source is asked last, and for how long.
type avoidance struct {
	since time.Time
	span  time.Duration
}

func (a avoidance) active(now time.Time) bool { return now.Sub(a.since) < a.span }

// noteAnswer records whether a source has answered a request.
func (h *Healer) noteAnswer(node uint64, answered bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch a := h.avoided[node]; {
	case answered:
		delete(h.avoided, node)
	case !a.active(h.now()):
		h.avoided[node] = avoidance{h.now(), min(max(2*a.span, minAvoid), maxAvoid)}
	}
}

// remainder describes the blocks that no replica has supplied.
type remainder struct {
	ranges []content.Range
	// behind is set if a replica has another version of a block, and silent if a replica that is
	// not lost has not answered. Asking again may then succeed.
	behind, silent bool
}

// sources returns the other replicas in the order in which to ask them.
func (h *Healer) sources() []Source {
	all := h.Owner.Sources()
	h.mu.Lock()
	defer h.mu.Unlock()
	var good, failed []Source
	for _, s := range all {
		if h.avoided[s.Node].active(h.now()) {
			failed = append(failed, s)
		} else {
			good = append(good, s)
		}
	}
	return append(good, failed...)
}

// fetch asks the other replicas for ranges, one after the other, and writes the blocks that are
// right. It returns them. An error means that this replica could not write them.
func (h *Healer) fetch(ctx context.Context, ranges []content.Range, timeout time.Duration) (written []content.Range, rest remainder, err error) {
	rest.ranges = ranges
	for _, source := range h.sources() {
		if len(rest.ranges) == 0 {
			break
		}
		var left []content.Range
		var local error
		asked := rest.ranges
		limited, cancel := h.Scheduler.WithTimeout(ctx, timeout)
		err := source.Fetch(limited, rest.ranges, func(b *content.Blocks) error {
			if len(asked) == 0 || b.Range != asked[0] {
				return content.ErrBadMessage
			}
			var out content.Outcome
			if out, local = h.Blocks.Take(b); local != nil {
				return local
			}
			asked, left = asked[1:], slices.Concat(left, out.Lacking, out.Other)
			written = append(written, out.Written...)
			rest.behind = rest.behind || (len(out.Other) > 0 && !source.Former)
			return nil
		})
		cancel()
		if local != nil || ctx.Err() != nil {
			return written, rest, h.failed(cmp.Or(ctx.Err(), local))
		}
		rest.ranges = append(left, asked...)
		if len(asked) > 0 {
			h.Log.Debug("a replica did not supply blocks", "node", source.Node, "err", err)
			rest.silent = rest.silent || !source.Lost
		}
		h.noteAnswer(source.Node, len(asked) == 0)
	}
	return written, rest, nil
}

// failed stops the replica if err means that its disk has refused a write. It returns err.
func (h *Healer) failed(err error) error {
	if err != nil && !errors.Is(err, txn.ErrInvalid) && !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded) {
		h.Owner.Fail(err)
	}
	return err
}

// ErrUnavailable means that this replica has not received a block, and a replica that may have it
// is not answering.
var ErrUnavailable = errors.New("the node that may have it is not responding")

const (
	// repairTimeout is how long a repair waits for replicas that are behind or silent.
	repairTimeout = 5 * time.Second
	// firstRepairPause is the first delay between two attempts. It doubles each time.
	firstRepairPause = 10 * time.Millisecond
)

// Repair obtains the blocks that a read could not deliver. If it returns nil, the read can be
// repeated. It does so as soon as the first of the blocks is right, because a read may be short.
// If no replica supplies that block, the error wraps filedata.ErrBlockLost or ErrUnavailable.
func (h *Healer) Repair(ctx context.Context, e *filedata.BlockError) error {
	if len(e.Damaged) > 0 {
		h.Log.Warn("a block on this node's disk is damaged", "err", e)
	}
	first := content.Range{File: uint64(e.Ino()), First: e.First(), End: e.First() + 1}
	var failure error
	for _, missing := range []bool{false, true} {
		ranges := e.Damaged
		if missing {
			ranges = e.Missing
		}
		for _, batch := range batches(ranges) {
			_, rest, err := h.repair(ctx, batch, missing)
			switch {
			case err != nil:
				return err
			case !overlaps(rest.ranges, first):
			case missing && (rest.silent || rest.behind):
				failure = fmt.Errorf("%w: %w", e, ErrUnavailable)
				h.Log.Warn("a read is waiting for a node that has the data", "err", e)
			default:
				failure = fmt.Errorf("%w: %w", e, filedata.ErrBlockLost)
			}
		}
	}
	return failure
}

// repairAll repairs damaged blocks, and returns how many were repaired and how many are lost.
func (h *Healer) repairAll(ctx context.Context, damaged []content.Range) (repaired, lost uint64, err error) {
	for _, batch := range batches(damaged) {
		written, rest, err := h.repair(ctx, batch, false)
		if err != nil {
			return repaired, lost, err
		}
		repaired, lost = repaired+written, lost+content.Bytes(rest.ranges)/content.BlockBytes
	}
	return repaired, lost, nil
}

// repair obtains one batch of blocks that are all damaged or all missing, and records those that
// are lost.
func (h *Healer) repair(ctx context.Context, ranges []content.Range, missing bool) (written uint64, rest remainder, err error) {
	deadline := h.now().Add(repairTimeout)
	if len(h.unknown(ranges)) == 0 {
		deadline = h.now() // the other replicas have had their time
	}
	rest.ranges = ranges
	for pause := firstRepairPause; ; pause *= 2 {
		var got []content.Range
		if got, rest, err = h.fetch(ctx, rest.ranges, readTimeout); err != nil {
			return written, rest, err
		}
		written += content.Bytes(got) / content.BlockBytes
		switch {
		case len(got) == 0:
		case missing:
			err = h.failed(h.Blocks.Settle(ctx))
		default:
			h.noteRepaired(got)
		}
		if err == nil {
			rest.ranges, err = h.stillFaulty(rest.ranges)
		}
		if err != nil || len(rest.ranges) == 0 {
			return written, rest, err
		}
		if (!rest.behind && !rest.silent) || deadline.Sub(h.now()) < pause {
			break
		}
		h.Scheduler.Pause(ctx, pause)
	}
	if !missing || (!rest.behind && !rest.silent) {
		h.noteLost(rest.ranges)
	}
	return written, rest, nil
}

// stillFaulty returns the blocks of ranges that this replica cannot deliver now. Clients may have
// overwritten or deleted the others.
func (h *Healer) stillFaulty(ranges []content.Range) (faulty []content.Range, err error) {
	for _, r := range ranges {
		faults, err := h.Blocks.Verify(r, content.Disk)
		if err == nil && !faults.Any() {
			faults, err = h.Blocks.Verify(r, content.Cache)
		}
		if err != nil {
			return nil, err
		}
		faulty = slices.Concat(faulty, faults.Damaged, faults.Missing)
	}
	return faulty, nil
}

// batches divides ranges into lists that a replica accepts in one request.
func batches(ranges []content.Range) (all [][]content.Range) {
	room := uint64(0)
	for _, r := range ranges {
		for r.First < r.End {
			part := content.Range{File: r.File, First: r.First, End: min(r.End, r.First+content.MaxRangeBlocks)}
			if part.Blocks() > room {
				all = append(all, nil)
				room = filedata.MaxSupplyBlocks
			}
			all[len(all)-1] = append(all[len(all)-1], part)
			room = room - part.Blocks()
			r.First = part.End
		}
	}
	return all
}

func overlaps(ranges []content.Range, r content.Range) bool {
	return slices.ContainsFunc(ranges, func(o content.Range) bool { return o.File == r.File && o.First < r.End && r.First < o.End })
}

// Supply answers another replica's request. in holds the ranges (content.AppendRange), and w
// receives a length (u32) and content.Blocks for each.
func (h *Healer) Supply(in []byte, w io.Writer) error {
	var ranges []content.Range
	for len(in) > 0 {
		r, rest, err := content.DecodeRange(in)
		if err != nil {
			return err
		}
		ranges, in = append(ranges, r), rest
	}
	if content.Bytes(ranges) > filedata.MaxSupplyBlocks*content.BlockBytes {
		return content.ErrBadMessage
	}
	replayed := h.Owner.Replayed()
	var head []byte
	damaged, err := h.Blocks.Supply(ranges, func(b *content.Blocks) error {
		if !replayed { // a block that fails now may be right in a moment
			for i := range b.Versions {
				if !b.Intact[i] {
					b.Versions[i] = 0
				}
			}
		}
		head = b.AppendHead(append(head[:0], 0, 0, 0, 0))
		binary.BigEndian.PutUint32(head, uint32(len(head)-4+len(b.Data)))
		_, err := w.Write(head)
		if err == nil {
			_, err = w.Write(b.Data)
		}
		return err
	})
	if replayed {
		h.noteSuspect(damaged)
	}
	return err
}

// MaxRequestBytes bounds the size of a request for blocks.
const MaxRequestBytes = 32 * filedata.MaxSupplyBlocks

// answerBytes bounds the size of the answer for one range.
const answerBytes = (content.MaxRangeBlocks + 1) * content.BlockBytes

var answerBuffers = sync.Pool{New: func() any { return new([answerBytes]byte) }}

// Remote returns the Source.Fetch of a replica whose Supply is called by ask.
func Remote(ask func(ctx context.Context, request []byte) (io.ReadCloser, error)) func(context.Context, []content.Range, func(*content.Blocks) error) error {
	return func(ctx context.Context, ranges []content.Range, yield func(*content.Blocks) error) error {
		var request []byte
		for _, r := range ranges {
			request = content.AppendRange(request, r)
		}
		body, err := ask(ctx, request)
		if err != nil {
			return err
		}
		defer body.Close()
		buf := answerBuffers.Get().(*[answerBytes]byte)
		defer answerBuffers.Put(buf)
		for {
			if _, err := io.ReadFull(body, buf[:4]); err == io.EOF {
				return nil
			} else if err != nil {
				return err
			}
			n := binary.BigEndian.Uint32(buf[:])
			if n > answerBytes {
				return content.ErrBadMessage
			}
			if _, err := io.ReadFull(body, buf[:n]); err != nil {
				return err
			}
			b, _, err := content.DecodeBlocks(buf[:n])
			if err == nil {
				err = yield(&b)
			}
			if err != nil {
				return err
			}
		}
	}
}
