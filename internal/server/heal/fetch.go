package heal

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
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

// noteAnswer records whether a source has answered a request. One that has not is asked last for a
// while, and for twice as long if it fails again after that.
func (h *Healer) noteAnswer(node uint64, answered bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if answered {
		delete(h.avoidedSources, node)
		return
	}

	if previous := h.avoidedSources[node]; !previous.active(h.now()) {
		span := max(2*previous.span, minAvoid)
		h.avoidedSources[node] = avoidance{since: h.now(), span: min(span, maxAvoid)}
	}
}

// remainder describes the blocks that no replica has supplied.
type remainder struct {
	ranges []content.Range
	// replicaBehind is set if a replica has another version of a block, and replicaSilent if a
	// replica that is not lost has not answered. Asking again may then succeed.
	replicaBehind, replicaSilent bool
}

// mayArrive reports whether asking again may succeed.
func (r remainder) mayArrive() bool { return r.replicaBehind || r.replicaSilent }

// sources returns the other replicas in the order in which to ask them. Those that have recently
// failed to answer come last.
func (h *Healer) sources() []Source {
	all := h.Owner.Sources()

	h.mu.Lock()
	defer h.mu.Unlock()

	var good, failed []Source
	for _, source := range all {
		if h.avoidedSources[source.Node].active(h.now()) {
			failed = append(failed, source)
		} else {
			good = append(good, source)
		}
	}
	return append(good, failed...)
}

// fetch asks the other replicas for ranges, one after the other, and writes the blocks that match
// this replica's records. It returns the blocks that it has written, and those that no replica has
// supplied. An error means that this replica could not write, or that ctx has ended. timeout
// applies to each replica separately. paceWrite is Config.PaceWrite, or nil to write at once.
func (h *Healer) fetch(
	ctx context.Context, ranges []content.Range, timeout time.Duration, paceWrite func(context.Context, func()) error,
) (written []content.Range, rest remainder, err error) {
	rest.ranges = ranges
	for _, source := range h.sources() {
		if len(rest.ranges) == 0 {
			break
		}

		in := inbox{ctx: ctx, blocks: h.Blocks, paceWrite: paceWrite, unanswered: rest.ranges}
		limited, cancel := h.Scheduler.WithTimeout(ctx, timeout)
		fetchErr := source.Fetch(limited, rest.ranges, in.add)
		cancel()
		in.close()

		written = append(written, in.written...)
		if err := errors.Join(ctx.Err(), in.err); err != nil {
			return written, rest, h.stopOnDiskError(err)
		}

		// Another version of a block means that one of the two replicas is behind, so asking again
		// may help. A former member never catches up, though.
		if in.otherVersions && !source.Former {
			rest.replicaBehind = true
		}

		rest.ranges = slices.Concat(in.unsupplied, in.unanswered)
		answered := len(in.unanswered) == 0
		if !answered {
			h.Log.Debug("a replica did not supply blocks", "node", source.Node, "err", fetchErr)

			// A replica that the administrator has given up is not worth waiting for.
			if !source.Lost {
				rest.replicaSilent = true
			}
		}
		h.noteAnswer(source.Node, answered)
	}
	return written, rest, nil
}

// stopOnDiskError stops the replica if err, the result of writing blocks, means that the disk has
// refused the write. Every error counts as a refusal, except an ended context and txn.ErrInvalid.
// It returns err unchanged.
func (h *Healer) stopOnDiskError(err error) error {
	if err == nil {
		return nil
	}

	interrupted := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	awaitsCopy := errors.Is(err, txn.ErrInvalid) // the replica's state is incomplete
	diskRefused := !interrupted && !awaitsCopy
	if diskRefused {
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
// repeated. Only the first of the blocks decides the result, because a read may be short. If no
// replica supplies that block, the error wraps filedata.ErrBlockLost or ErrUnavailable.
func (h *Healer) Repair(ctx context.Context, blockErr *filedata.BlockError) error {
	if len(blockErr.Damaged) > 0 {
		h.Log.Warn("a block on this node's disk is damaged", "err", blockErr)
	}

	first := content.Range{File: uint64(blockErr.Ino()), First: blockErr.First(), End: blockErr.First() + 1}
	kinds := []struct {
		ranges  []content.Range
		missing bool
	}{
		{ranges: blockErr.Damaged},
		{ranges: blockErr.Missing, missing: true},
	}

	var failure error
	for _, kind := range kinds {
		for _, batch := range batches(kind.ranges) {
			_, rest, err := h.repair(ctx, batch, kind.missing)
			if err != nil {
				return err
			}
			if !overlaps(rest.ranges, first) {
				continue
			}

			onlyUnavailable := kind.missing && rest.mayArrive()
			if onlyUnavailable {
				failure = fmt.Errorf("%w: %w", blockErr, ErrUnavailable)
				h.Log.Warn("a read is waiting for a node that has the data", "err", blockErr)
			} else {
				failure = fmt.Errorf("%w: %w", blockErr, filedata.ErrBlockLost)
			}
		}
	}
	return failure
}

// repairAll repairs damaged blocks, and returns how many were repaired and how many are lost.
func (h *Healer) repairAll(ctx context.Context, damaged []content.Range) (repaired, lost uint64, err error) {
	for _, batch := range batches(damaged) {
		written, rest, err := h.repair(ctx, batch, false /* missing */)
		if err != nil {
			return repaired, lost, err
		}
		repaired += written
		lost += content.Bytes(rest.ranges) / content.BlockBytes
	}
	return repaired, lost, nil
}

// repair obtains one batch of blocks from the other replicas, and records the blocks that are lost.
// If missing is set, this replica has never received the blocks; otherwise they are damaged on its
// disk. While another replica is silent or behind, the request is repeated for up to repairTimeout.
// The results are the number of blocks written, and the blocks that are still faulty.
func (h *Healer) repair(
	ctx context.Context, ranges []content.Range, missing bool,
) (written uint64, rest remainder, err error) {
	// Neither slow replicas nor a stall of this node may make a block count as lost.
	meter := pace.From(ctx)
	span := meter.Begin()
	deadline := h.now().Add(repairTimeout + meter.Slack())
	if len(h.withoutKnownLost(ranges)) == 0 {
		// All of the blocks are already known to be lost, so they get only one attempt.
		deadline = h.now()
	}

	rest.ranges = ranges
	for pause := firstRepairPause; ; pause *= 2 {
		var got []content.Range
		got, rest, err = h.fetch(ctx, rest.ranges, readTimeout+meter.Allowance(), nil /* paceWrite */)
		if err != nil {
			return written, rest, err
		}
		written += content.Bytes(got) / content.BlockBytes

		if err := h.recordArrival(ctx, got, missing); err != nil {
			return written, rest, h.stopOnDiskError(err)
		}

		// Clients may have overwritten or deleted some of the blocks meanwhile.
		rest.ranges, err = h.stillFaulty(rest.ranges)
		if err != nil || len(rest.ranges) == 0 {
			return written, rest, err
		}

		worthRetrying := rest.mayArrive() && deadline.Sub(h.now())+span.Stalled() >= pause
		if !worthRetrying {
			break
		}
		h.Scheduler.Pause(ctx, pause)
	}

	// A missing block is not lost while a replica that may have it is only silent or behind.
	onlyUnavailable := missing && rest.mayArrive()
	if !onlyUnavailable {
		h.noteLost(rest.ranges)
	}
	return written, rest, nil
}

// recordArrival records that a repair has written blocks, which were all missing or all damaged.
func (h *Healer) recordArrival(ctx context.Context, written []content.Range, missing bool) error {
	if len(written) == 0 {
		return nil
	}
	if missing {
		// Blocks that were missing cannot be read until Settle has recorded their arrival.
		return h.Blocks.Settle(ctx)
	}

	h.noteRepaired(written)
	return nil
}

// stillFaulty returns the blocks of ranges that this replica cannot deliver now. Clients may have
// overwritten or deleted the others.
func (h *Healer) stillFaulty(ranges []content.Range) (faulty []content.Range, err error) {
	for _, r := range ranges {
		// The block must be right both on the disk and in the page cache, from which clients read.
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

// maxRepairBlocks is the size of the largest request of a repair, which a client may be waiting
// for. Larger requests are those of rebuilds, and yield the disk.
const maxRepairBlocks = 2 * content.MaxRangeBlocks

// batches divides ranges into lists that a replica accepts in one request. Each range in the result
// has at most content.MaxRangeBlocks blocks, and each list at most maxRepairBlocks.
func batches(ranges []content.Range) (all [][]content.Range) {
	var room uint64 // the blocks that still fit in the last batch
	for _, r := range ranges {
		for r.First < r.End {
			part := content.Range{File: r.File, First: r.First, End: min(r.End, r.First+content.MaxRangeBlocks)}
			if part.Blocks() > room {
				all = append(all, nil)
				room = maxRepairBlocks
			}

			all[len(all)-1] = append(all[len(all)-1], part)
			room -= part.Blocks()
			r.First = part.End
		}
	}
	return all
}

func overlaps(ranges []content.Range, r content.Range) bool {
	return slices.ContainsFunc(ranges, func(other content.Range) bool {
		return other.File == r.File && other.First < r.End && r.First < other.End
	})
}

// lengthBytes is the size of the length that precedes the answer for each range.
const lengthBytes = 4

// decodeRequest returns the ranges of a request for blocks.
func decodeRequest(request []byte) (ranges []content.Range, err error) {
	for len(request) > 0 {
		span, rest, err := content.DecodeRange(request)
		if err != nil {
			return nil, err
		}
		ranges = append(ranges, span)
		request = rest
	}
	if content.Bytes(ranges) > filedata.MaxBulkBlocks*content.BlockBytes {
		return nil, content.ErrBadMessage
	}
	return ranges, nil
}

func isBulk(ranges []content.Range) bool {
	return content.Bytes(ranges) > maxRepairBlocks*content.BlockBytes
}

// ReserveSupply waits for the memory that Supply needs for a request. See memory.Plan.Reserve.
func ReserveSupply(ctx context.Context, request []byte) (release func(), err error) {
	ranges, err := decodeRequest(request)
	if err != nil {
		return nil, err
	}

	plan := memory.From(ctx)
	if isBulk(ranges) {
		return plan.Reserve(ctx, memory.BulkSupply, answerBytes+filedata.BulkBytes(plan))
	}
	return plan.Reserve(ctx, memory.BlockSupply, requestBytes)
}

// Supply answers another replica's request for blocks. The request is a series of ranges, encoded
// by content.AppendRange. For each range, w receives a 32-bit length and an encoded content.Blocks.
// Blocks that turn out to be damaged here are queued for repair.
func (h *Healer) Supply(ctx context.Context, request []byte, w io.Writer) error {
	ranges, err := decodeRequest(request)
	if err != nil {
		return err
	}

	replayed := h.Owner.Replayed()
	var head []byte
	send := func(blocks *content.Blocks) error {
		// While the log is replayed after a restart, a block that fails its checksum may be right
		// in a moment. Version 0 differs from the asker's version, so the asker tries again instead
		// of giving the block up.
		if !replayed {
			for i := range blocks.Versions {
				if !blocks.Intact[i] {
					blocks.Versions[i] = 0
				}
			}
		}

		var length [lengthBytes]byte // filled in below
		head = append(head[:0], length[:]...)
		head = blocks.AppendHead(head)
		binary.BigEndian.PutUint32(head, uint32(len(head)-lengthBytes+len(blocks.Data)))

		if _, err := w.Write(head); err != nil {
			return err
		}
		_, err := w.Write(blocks.Data)
		return err
	}

	var damaged []content.Range
	if isBulk(ranges) {
		damaged, err = h.Blocks.SupplyBulk(ctx, ranges, send)
	} else {
		damaged, err = h.Blocks.Supply(ranges, send)
	}

	// During the replay, a block can be newer than its checksum without being damaged.
	if replayed {
		h.noteSuspect(damaged)
	}
	return err
}

// MaxRequestBytes bounds the size of a request for blocks.
const MaxRequestBytes = 32 * filedata.MaxBulkBlocks

// answerBytes bounds the size of the answer for one range. The extra block is room for the head
// that precedes the data.
const answerBytes = (content.MaxRangeBlocks + 1) * content.BlockBytes

// requestBytes is the memory that each side needs for a request for blocks.
const requestBytes = 2 * answerBytes

var answerBuffers = sync.Pool{New: func() any { return new([answerBytes]byte) }}

// RemoteFetch returns a Source.Fetch for a replica on another node. ask must pass the request to
// that replica's Supply, and return what Supply writes.
func RemoteFetch(
	ask func(ctx context.Context, request []byte) (io.ReadCloser, error),
) func(context.Context, []content.Range, func(*content.Blocks) error) error {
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

		return readAnswers(body, yield)
	}
}

// readAnswers reads what Supply has written, and calls yield with the answer for each range. The
// answer's memory is reused once yield returns.
func readAnswers(body io.Reader, yield func(*content.Blocks) error) error {
	buf := answerBuffers.Get().(*[answerBytes]byte)
	defer answerBuffers.Put(buf)

	for {
		_, err := io.ReadFull(body, buf[:lengthBytes])
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}

		length := binary.BigEndian.Uint32(buf[:])
		if length > answerBytes {
			return content.ErrBadMessage
		}
		if _, err := io.ReadFull(body, buf[:length]); err != nil {
			return err
		}

		blocks, _, err := content.DecodeBlocks(buf[:length])
		if err != nil {
			return err
		}
		if err := yield(&blocks); err != nil {
			return err
		}
	}
}
