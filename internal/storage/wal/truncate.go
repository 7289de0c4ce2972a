package wal

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/invariants"
)

// TruncatePrefix discards the entries up to and including index. FirstIndex becomes index+1, and
// segments and packs that hold no later entries are released. The term of index remains available.
// A crash may undo the truncation, but only for entries that are still on disk.
func (l *Log) TruncatePrefix(index uint64) error {
	packs, err := l.truncateTo(index)
	if err != nil {
		return err
	}
	if err := l.removePacks(packs); err != nil {
		return err
	}
	return l.recycle()
}

// truncateTo makes the log start after index, and returns the packs that this releases, which the
// caller must remove. If any segment or pack becomes unused, it first records the truncation in a
// durable frame, so that recovery does not look for entries in a file that is gone.
func (l *Log) truncateTo(index uint64) (packs []uint64, err error) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.Err(); err != nil {
		return nil, err
	}

	l.mu.Lock()
	if index <= l.trunc.index {
		l.mu.Unlock()
		return nil, nil
	}
	if index > l.lastIndex {
		defer l.mu.Unlock()
		return nil, fmt.Errorf("wal: truncate at %d: the last entry is %d: %w", index, l.lastIndex, ErrUnavailable)
	}

	to := point{index: index, term: l.terms.at(index)}
	releasesSegments := l.removableSegmentsLocked(index) > 0
	releasesFiles := releasesSegments || len(l.unusedPacksLocked(index)) > 0
	marker := frame{hard: l.hard, trunc: to, freesSpace: releasesSegments}
	if !releasesFiles {
		// The truncation need not be durable yet. The next frame records it.
		l.beginAfterLocked(to)
		l.mu.Unlock()
		return nil, nil
	}
	l.mu.Unlock()

	_, err = l.write(marker, true /* durable */)
	releasesOnlyPacks := !releasesSegments
	if isFull(err) && releasesOnlyPacks && l.Err() == nil {
		// Unlike a segment, a pack does not become a spare in which the log could continue, so the
		// frame uses the segment's reserve only as a last resort.
		marker.freesSpace = true
		_, err = l.write(marker, true /* durable */)
	}
	if err != nil {
		return nil, err
	}

	l.mu.Lock()
	l.beginAfterLocked(to)
	l.mu.Unlock()
	return l.releasePacks(), nil
}

// beginAfterLocked moves the start of the log. l.mu must be held.
func (l *Log) beginAfterLocked(to point) {
	l.trunc = to
	l.terms.forget(to.index)
	l.cache.forget(to.index)
	l.forgetBulksLocked(to.index)
}

// removableSegmentsLocked returns how many of the oldest segments hold no entry after index. It
// never counts the active segment. l.mu must be held.
func (l *Log) removableSegmentsLocked(index uint64) int {
	n := 0
	for n < len(l.segs)-1 && l.segs[n].lastIndexLocked() <= index {
		n++
	}
	return n
}

// recycle releases the segments that no longer hold any part of the log.
func (l *Log) recycle() error {
	l.dirMu.Lock()
	defer l.dirMu.Unlock()

	l.mu.Lock()
	if l.err != nil {
		defer l.mu.Unlock()
		return l.err
	}

	count := l.removableSegmentsLocked(l.trunc.index)
	gone := l.segs[:count:count]
	l.segs = append([]*segment(nil), l.segs[count:]...)
	for _, seg := range gone {
		seg.detached = true
		seg.locs = nil
	}
	l.mu.Unlock()

	if invariants.Enabled {
		assertIndex(l)
	}
	if count == 0 {
		return nil
	}
	if err := l.retire(gone); err != nil {
		return l.fail(fmt.Errorf("recycle segments: %w", err))
	}
	return nil
}

// Reset atomically drops all entries and continues the log after (index, term), the last entry that
// a snapshot covers. It also raises Commit to index. If Term is lower than term, Reset raises it
// and clears the vote.
func (l *Log) Reset(index, term uint64) error {
	packs, err := l.resetTo(point{index: index, term: term})
	if err != nil {
		return err
	}
	if err := l.removePacks(packs); err != nil {
		return err
	}
	return l.recycle()
}

// resetTo empties the log and returns the packs that this releases.
func (l *Log) resetTo(to point) (packs []uint64, err error) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.Err(); err != nil {
		return nil, err
	}

	hard := l.HardState()
	if to.index < hard.Commit {
		return nil, fmt.Errorf("wal: reset to %d: entries up to %d are committed", to.index, hard.Commit)
	}
	if first := l.FirstIndex(); to.index+1 < first {
		return nil, fmt.Errorf("wal: reset to %d: the log starts at %d", to.index, first)
	}

	hard.Commit = to.index
	if hard.Term < to.term {
		// The vote was for the earlier term, and is dropped.
		hard = raftpb.HardState{Term: to.term, Commit: to.index}
	}
	marker := frame{hard: hard, trunc: to, flags: flagReset, freesSpace: true}
	if _, err := l.write(marker, true /* durable */); err != nil {
		return nil, err
	}

	l.mu.Lock()
	l.resetLocked(to)
	l.hard = hard
	l.mu.Unlock()
	return l.releasePacks(), nil
}

// resetLocked empties the index. l.mu is held.
func (l *Log) resetLocked(to point) {
	for _, seg := range l.segs {
		seg.locs = nil
	}
	l.cutBulksLocked(0 /* index */)
	l.terms = nil
	l.cache.entries = nil
	l.cache.bytes = 0
	l.trunc = to
	l.lastIndex = to.index
}
