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

	Repaired   uint64    `json:"repaired_blocks,omitempty"`
	RepairedAt time.Time `json:"repaired_at,omitzero"`
	// Lost lists blocks that no replica could supply. Paths has the path of each of their files
	// once it has been looked up, or "" if the file has none.
	Lost  []content.Range   `json:"lost,omitempty"`
	Paths map[uint64]string `json:"paths,omitempty"`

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

func (h *Healer) scrubDueLocked(now time.Time) bool {
	return h.state.Position != nil || now.Sub(h.state.Began).Abs() >= cmp.Or(h.ScrubInterval, ScrubInterval)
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
	for _, r := range s.Lost {
		if n := len(files); n == 0 || files[n-1].Ino != schema.Ino(r.File) {
			files = append(files, LostFile{Ino: schema.Ino(r.File), Path: s.Paths[r.File], Offset: r.First * content.BlockBytes})
		}
		files[len(files)-1].Bytes += r.Blocks() * content.BlockBytes
	}
	return files
}

func (h *Healer) load() {
	if _, err := vfs.ReadJSON(h.FS, h.File, &h.state); err != nil {
		h.Log.Warn("failed to read the progress of the scrub; starting a new pass", "err", err)
		h.state = state{}
	}
	h.state.Lost = merged(h.state.Lost)
}

func (h *Healer) save() {
	h.mu.Lock()
	b, err := json.Marshal(&h.state)
	skip := !h.dirty && h.state.Position == nil
	h.dirty = false
	h.mu.Unlock()
	if err == nil && !skip {
		err = vfs.WriteFile(h.FS, h.File, append(b, '\n'))
	}
	if err != nil {
		h.Log.Warn("failed to save the progress of the scrub", "err", err)
	}
}

// merged returns the union of ranges in order, within the limits of the list of lost blocks.
func merged(ranges []content.Range) (all []content.Range) {
	slices.SortFunc(ranges, func(a, b content.Range) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.First, b.First))
	})
	for _, r := range ranges {
		switch n := len(all); {
		case r.First >= r.End || r.End > content.MaxBlocks:
		case n > 0 && all[n-1].File == r.File && r.First <= all[n-1].End:
			all[n-1].End = max(all[n-1].End, r.End)
		case n < maxLost && (n < maxLostPerFile || all[n-maxLostPerFile].File != r.File):
			all = append(all, r)
		}
	}
	return all
}

// unknown returns those of ranges that are not known to be lost.
func (h *Healer) unknown(ranges []content.Range) []content.Range {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(ranges), func(r content.Range) bool {
		return slices.ContainsFunc(h.state.Lost, func(l content.Range) bool { return l.File == r.File && l.First <= r.First && r.End <= l.End })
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
	h.unsynced.Store(true)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recent = slices.DeleteFunc(h.recent, func(r recentRepair) bool { return h.since(r.at) > repairTimeout })
	var blocks uint64
	for _, r := range ranges {
		for n := r.First; n < r.End; n++ {
			if !slices.ContainsFunc(h.recent, func(o recentRepair) bool { return o.File == r.File && o.First <= n && n < o.End }) {
				blocks++
			}
		}
		h.recent = append(h.recent[max(len(h.recent)+1-maxRecent, 0):], recentRepair{r, h.now()})
	}
	h.state.Repaired, h.state.RepairedAt = h.state.Repaired+blocks, h.now()
	h.unreported = h.unreported + blocks
	h.dirty = true
}

func (h *Healer) noteLost(ranges []content.Range) {
	if h.OnLost != nil {
		h.OnLost(ranges)
	}
	ranges = h.unknown(ranges)
	if len(ranges) == 0 {
		return
	}
	h.Log.Error("no copy that responds has these blocks intact; clients get an I/O error for them", "inode", ranges[0].File, "offset", ranges[0].First*content.BlockBytes, "bytes", content.Bytes(ranges))
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.state.Lost) == 0 {
		h.retryAt = h.now().Add(lostRetry)
	}
	h.state.Lost = merged(slices.Concat(h.state.Lost, ranges))
	h.dirty = true
	h.chores.send()
}

// noteSuspect arranges for blocks to be repaired in the background.
func (h *Healer) noteSuspect(ranges []content.Range) {
	ranges = h.unknown(ranges)
	if len(ranges) > 0 {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.suspect = merged(slices.Concat(h.suspect, ranges))
	}
}

// tidy does the work that follows repairs.
func (h *Healer) tidy(ctx context.Context) error {
	defer h.save()
	h.nameLost(ctx)
	h.mu.Lock()
	suspect, retry, repaired := h.suspect, len(h.state.Lost) > 0 && !h.now().Before(h.retryAt), uint64(0)
	h.suspect = nil
	if h.unreported > 0 && h.since(h.reportedAt) >= eventInterval {
		repaired, h.unreported, h.reportedAt = h.unreported, 0, h.now()
	}
	h.mu.Unlock()
	if repaired > 0 {
		h.Owner.Event(fmt.Sprintf("%s of damaged file data was repaired from other copies: check the disk", humanize.IBytes(repaired*content.BlockBytes)))
	}
	_, _, err := h.repairAll(ctx, suspect)
	if err == nil && retry {
		err = h.retryLost(ctx)
	}
	if err == nil && h.unsynced.Swap(false) {
		err = h.failed(h.Blocks.Settle(ctx))
	}
	return err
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
	var still []content.Range
	for _, batch := range batches(lost) {
		faulty, err := h.stillFaulty(batch)
		if err != nil {
			return err
		}
		written, rest, err := h.fetch(ctx, faulty, readTimeout)
		if err != nil {
			return err
		}
		still = append(still, rest.ranges...)
		if len(written) > 0 {
			h.noteRepaired(written)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	added := slices.DeleteFunc(slices.Clone(h.state.Lost), func(r content.Range) bool { return slices.Contains(lost, r) })
	if now := merged(append(still, added...)); !slices.Equal(now, h.state.Lost) {
		h.state.Lost = now
		h.dirty = true
		h.unobtainable.Store(0) // the next pass of the rebuild counts again
	}
	h.retryAt = h.now().Add(max(lostRetry, restFactor*h.since(began)))
	return nil
}

// nameLost looks up the paths of the files that have newly lost blocks.
func (h *Healer) nameLost(ctx context.Context) {
	h.mu.Lock()
	paths := map[uint64]string{}
	var inos []schema.Ino
	for _, f := range h.state.lostFiles() {
		if path, known := h.state.Paths[uint64(f.Ino)]; known {
			paths[uint64(f.Ino)] = path
		} else {
			inos = append(inos, f.Ino)
		}
	}
	blocks := slices.DeleteFunc(slices.Clone(h.state.Lost), func(r content.Range) bool { return !slices.Contains(inos, schema.Ino(r.File)) })
	h.mu.Unlock()
	if len(inos) > 0 {
		found, err := h.Volume.Holders(ctx, blocks)
		if err := cmp.Or(err, ctx.Err()); err != nil {
			h.Log.Warn("failed to find the names of damaged files", "err", err)
			return
		}
		for _, ino := range inos {
			paths[uint64(ino)] = found[ino]
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.state.Paths = paths
	h.dirty = h.dirty || len(inos) > 0
}
