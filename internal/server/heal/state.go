package heal

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/internal/storage/vfs"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// state is what a Healer keeps across restarts. Losing it costs one pass of the scrub.
type state struct {
	// Position is where the current pass continues, or nil between passes. It began at Began, and
	// has read ScrubBytes. The last complete pass ended at Scrubbed.
	Position   []byte    `json:"position,omitempty"`
	Began      time.Time `json:"began,omitzero"`
	ScrubBytes uint64    `json:"scrub_bytes,omitempty"`
	Scrubbed   time.Time `json:"scrubbed,omitzero"`
	// UnreadBytes is the part of the volume's usage that the last pass did not have to read, such
	// as allocated ranges.
	UnreadBytes uint64 `json:"unread_bytes,omitempty"`

	Repaired   uint64    `json:"repaired_blocks,omitempty"`
	RepairedAt time.Time `json:"repaired_at,omitzero"`
	// Lost lists blocks that no replica could supply. Paths has the path of each of their files
	// once it has been looked up, or "" if the file has none.
	Lost  []content.Range   `json:"lost,omitempty"`
	Paths map[uint64]string `json:"paths,omitempty"`

	Defragmentation defragmentation `json:"defragmentation,omitzero"`

	sealAt time.Time // the earliest time of the next search for unsealed blocks
}

const (
	// maxLost and maxLostPerFile bound the list of lost ranges. Blocks beyond them are found again
	// by reads and scrubs.
	maxLost        = 4096
	maxLostPerFile = 64
	// lostRetry is the least time between attempts to obtain lost blocks.
	lostRetry = 5 * time.Second
	// eventInterval is the least time between events about repairs.
	eventInterval = time.Minute
)

// scrubDueLocked reports whether a pass is unfinished or the next one should begin.
func (h *Healer) scrubDueLocked(now time.Time) bool {
	// Began is in the future if the clock has been set back.
	sinceBegan := now.Sub(h.state.Began).Abs()
	return h.state.Position != nil || sinceBegan >= h.ScrubInterval
}

// LostFile is a file with blocks that no replica could supply.
type LostFile struct {
	Ino  schema.Ino
	Path string // "" if it is not known; see volume.Volume.Holders
	// Offset is the first lost byte, unless the file has shared blocks, and Bytes is the number of
	// lost bytes that are known.
	Offset, Bytes uint64
}

// lostFiles returns the lost blocks by file.
func (s *state) lostFiles() (files []LostFile) {
	// Lost is sorted, so the ranges of a file are adjacent.
	for _, lost := range s.Lost {
		ino := schema.Ino(lost.File)
		if len(files) == 0 || files[len(files)-1].Ino != ino {
			files = append(files, LostFile{Ino: ino, Path: s.Paths[lost.File], Offset: lost.First * content.BlockBytes})
		}
		files[len(files)-1].Bytes += lost.Blocks() * content.BlockBytes
	}
	return files
}

// load reads the state that save has written. Without it, the scrub merely starts over.
func (h *Healer) load() {
	if _, err := vfs.ReadJSON(h.FS, h.File, &h.state); err != nil {
		h.Log.Warn("failed to read the progress of the scrub; starting a new pass", "err", err)
		h.state = state{}
	}

	// The file is not trusted to hold a valid, sorted and bounded list.
	h.state.Lost = merged(h.state.Lost)
}

// save writes the state to its file, if it has changed or a pass is under way.
func (h *Healer) save() {
	h.mu.Lock()
	encoded, err := json.Marshal(&h.state)
	needed := h.stateDirty || h.state.Position != nil
	h.stateDirty = false
	h.mu.Unlock()

	if err == nil && needed {
		err = vfs.WriteFile(h.FS, h.File, append(encoded, '\n'))
	}
	if err != nil {
		h.Log.Warn("failed to save the progress of the scrub", "err", err)
	}
}

// merged returns the union of ranges, sorted by file and block. It keeps only the first
// maxLostPerFile ranges of each file, and maxLost ranges in all. It reorders its argument.
func merged(ranges []content.Range) (all []content.Range) {
	slices.SortFunc(ranges, func(a, b content.Range) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.First, b.First))
	})

	for _, next := range ranges {
		if next.First >= next.End || next.End > content.MaxBlocks {
			continue // empty or impossible
		}

		count := len(all)
		if count > 0 {
			last := &all[count-1]
			if last.File == next.File && next.First <= last.End {
				last.End = max(last.End, next.End)
				continue
			}
		}

		// The list is sorted, so if the range that far back is of this file, all after it are too.
		fileAtLimit := count >= maxLostPerFile && all[count-maxLostPerFile].File == next.File
		if count < maxLost && !fileAtLimit {
			all = append(all, next)
		}
	}
	return all
}

// withoutKnownLost returns those of ranges that are not known to be lost.
func (h *Healer) withoutKnownLost(ranges []content.Range) []content.Range {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(ranges), h.state.isLost)
}

// isLost reports whether r lies within a range that is known to be lost.
func (s *state) isLost(r content.Range) bool {
	return slices.ContainsFunc(s.Lost, func(lost content.Range) bool {
		return lost.File == r.File && lost.First <= r.First && r.End <= lost.End
	})
}

// recentRepair is a range that was repaired within the last repairTimeout.
type recentRepair struct {
	content.Range
	at time.Time
}

// maxRecent bounds the list of recent repairs.
const maxRecent = 256

// noteRepaired counts repaired blocks. Readers and the scrub may find and repair the same damage at
// the same time, which counts once.
func (h *Healer) noteRepaired(ranges []content.Range) {
	h.repairsUnsynced.Store(true) // tidy makes the blocks durable

	h.mu.Lock()
	defer h.mu.Unlock()

	h.recentRepairs = slices.DeleteFunc(h.recentRepairs, func(r recentRepair) bool {
		return h.since(r.at) > repairTimeout
	})
	var blocks uint64
	for _, repaired := range ranges {
		for block := repaired.First; block < repaired.End; block++ {
			if !h.recentlyRepairedLocked(repaired.File, block) {
				blocks++
			}
		}

		// The oldest entry makes room for the new one if the list is full.
		excess := max(len(h.recentRepairs)+1-maxRecent, 0)
		h.recentRepairs = append(h.recentRepairs[excess:], recentRepair{Range: repaired, at: h.now()})
	}

	h.state.Repaired += blocks
	h.state.RepairedAt = h.now()
	h.unreportedBlocks += blocks
	h.stateDirty = true
}

func (h *Healer) recentlyRepairedLocked(file, block uint64) bool {
	return slices.ContainsFunc(h.recentRepairs, func(r recentRepair) bool {
		return r.File == file && r.First <= block && block < r.End
	})
}

// noteLost records blocks that no replica could supply, so that tidy names their files and asks for
// them again later.
func (h *Healer) noteLost(ranges []content.Range) {
	if h.OnLost != nil {
		h.OnLost(ranges)
	}

	ranges = h.withoutKnownLost(ranges)
	if len(ranges) == 0 {
		return
	}
	h.Log.Error("no copy that responds has these blocks intact; clients get an I/O error for them",
		"inode", ranges[0].File, "offset", ranges[0].First*content.BlockBytes, "bytes", content.Bytes(ranges))

	h.mu.Lock()
	defer h.mu.Unlock()

	// If other blocks are lost already, their retry is scheduled and must not be postponed.
	if len(h.state.Lost) == 0 {
		h.retryAt = h.now().Add(lostRetry)
	}

	h.state.Lost = merged(slices.Concat(h.state.Lost, ranges))
	h.stateDirty = true
	h.chores.send()
}

// noteSuspect arranges for blocks to be repaired in the background.
func (h *Healer) noteSuspect(ranges []content.Range) {
	ranges = h.withoutKnownLost(ranges)
	if len(ranges) > 0 {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.suspectRanges = merged(slices.Concat(h.suspectRanges, ranges))
	}
}

// tidy does the background work around repairs. It names the files with lost blocks, reports
// repairs in an event, repairs the blocks that Supply found damaged, asks for lost blocks again,
// makes the repairs durable, and saves the state.
func (h *Healer) tidy(ctx context.Context) error {
	defer h.save()
	h.nameLost(ctx)

	h.mu.Lock()
	suspect := h.suspectRanges
	h.suspectRanges = nil
	retryDue := len(h.state.Lost) > 0 && !h.now().Before(h.retryAt)
	var repaired uint64
	if h.unreportedBlocks > 0 && h.since(h.reportedAt) >= eventInterval {
		repaired = h.unreportedBlocks
		h.unreportedBlocks = 0
		h.reportedAt = h.now()
	}
	h.mu.Unlock()

	if repaired > 0 {
		size := humanize.IBytes(repaired * content.BlockBytes)
		h.Owner.Event(fmt.Sprintf("%s of damaged file data was repaired from other copies: check the disk", size))
	}

	if _, _, err := h.repairAll(ctx, suspect); err != nil {
		return err
	}
	if retryDue {
		if err := h.retryLost(ctx); err != nil {
			return err
		}
	}

	if unsynced := h.repairsUnsynced.Swap(false); unsynced {
		if err := h.Blocks.Settle(ctx); err != nil {
			return h.stopOnDiskError(err)
		}
	}
	return nil
}

// retryLost forgets the lost blocks that have been overwritten or deleted, and asks for the others
// again, because a replica may have returned.
func (h *Healer) retryLost(ctx context.Context) error {
	h.retryMu.Lock()
	defer h.retryMu.Unlock()

	h.mu.Lock()
	lost := slices.Clone(h.state.Lost)
	h.mu.Unlock()

	began := h.now()
	var stillLost []content.Range
	for _, batch := range batches(lost) {
		faulty, err := h.stillFaulty(batch)
		if err != nil {
			return err
		}
		written, rest, err := h.fetch(ctx, faulty, readTimeout, nil /* paceWrite */)
		if err != nil {
			return err
		}

		stillLost = append(stillLost, rest.ranges...)
		if len(written) > 0 {
			h.noteRepaired(written)
		}
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	// Ranges that were added while the mutex was free have not been retried, and stay on the list.
	for _, r := range h.state.Lost {
		if !slices.Contains(lost, r) {
			stillLost = append(stillLost, r)
		}
	}
	stillLost = merged(stillLost)
	if !slices.Equal(stillLost, h.state.Lost) {
		h.state.Lost = stillLost
		h.stateDirty = true
		h.unobtainableBytes.Store(0) // the next pass of the rebuild counts again
	}

	// The longer the attempt took, the longer a failing disk and the network are left alone.
	h.retryAt = h.now().Add(max(lostRetry, restFactor*h.since(began)))
	return nil
}

// nameLost looks up the paths of the files that have newly lost blocks.
func (h *Healer) nameLost(ctx context.Context) {
	// The map is built anew, which drops the files that no longer have lost blocks.
	h.mu.Lock()
	paths := map[uint64]string{}
	var unnamed []schema.Ino
	for _, file := range h.state.lostFiles() {
		if path, known := h.state.Paths[uint64(file.Ino)]; known {
			paths[uint64(file.Ino)] = path
		} else {
			unnamed = append(unnamed, file.Ino)
		}
	}
	var blocks []content.Range
	for _, lost := range h.state.Lost {
		if slices.Contains(unnamed, schema.Ino(lost.File)) {
			blocks = append(blocks, lost)
		}
	}
	h.mu.Unlock()

	if len(unnamed) > 0 {
		found, err := h.Volume.Holders(ctx, blocks)
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			h.Log.Warn("failed to find the names of damaged files", "err", err)
			return
		}

		// A file without a path gets an empty entry, so that the search is not repeated.
		for _, ino := range unnamed {
			paths[uint64(ino)] = found[ino]
		}
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.state.Paths = paths
	if len(unnamed) > 0 {
		h.stateDirty = true
	}
}
