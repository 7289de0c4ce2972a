package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"holdfast/internal/storage/wal"
)

// metaKeeper guards the Meta. Workers update it, never the run loop, which may only read it.
type metaKeeper struct {
	writing sync.Mutex // held while the Meta is written; taken before mu
	store   MetaStore

	mu      sync.Mutex // never held across I/O
	current Meta
}

func (k *metaKeeper) update(change func(m *Meta)) error {
	k.writing.Lock()
	defer k.writing.Unlock()
	k.mu.Lock()
	next := k.current
	k.mu.Unlock()
	change(&next)
	if err := k.store.Save(&next); err != nil {
		return err
	}
	k.mu.Lock()
	k.current = next
	k.mu.Unlock()
	return nil
}

// noteDropped writes down the terms of entries that the log is about to drop, if there are new
// ones.
func (k *metaKeeper) noteDropped(log LogReader, upTo uint64) error {
	k.mu.Lock()
	known := k.current.Past
	k.mu.Unlock()
	now := known.with(log, upTo)
	if slices.Equal(now, known) {
		return nil
	}
	return k.update(func(m *Meta) { m.Past = now })
}

// remember writes down what others have acknowledged, if it is news.
func (k *metaKeeper) remember(acked map[uint64]uint64) error {
	k.mu.Lock()
	known := maps.Equal(k.current.Acked, acked)
	k.mu.Unlock()
	if known {
		return nil
	}
	return k.update(func(m *Meta) { m.Acked = acked })
}

func (k *metaKeeper) confIndex() uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.current.ConfIndex
}

// installing reports whether an installation was begun and its end is not yet noted.
func (k *metaKeeper) installing() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.current.Installing != nil
}

// logSizes knows roughly how many bytes of log lie behind an index.
type logSizes struct {
	// every is how far apart marks are, in bytes; 0: sizeMarkBytes. It is set once.
	every int64

	mu    sync.Mutex
	marks []sizeMark
	total int64
}

type sizeMark struct {
	index uint64
	total int64 // bytes up to index
}

// sizeMarkBytes is the most that marks are apart; logs that keep little have a finer scale.
const sizeMarkBytes = 1 << 20

// start begins to count at the end of a log. What is before counts as nothing, unless the log tells
// its segments.
func (s *logSizes) start(log LogReader) {
	segments, ok := log.(interface{ SegmentEnds() []wal.SegmentEnd })
	if !ok {
		s.reset(log.LastIndex())
		return
	}
	s.reset(log.FirstIndex() - 1)
	ends := segments.SegmentEnds()
	for _, e := range ends[:max(len(ends)-1, 0)] { // how full the last one is the log does not tell
		s.total += e.Bytes
		s.marks = append(s.marks, sizeMark{e.Last, s.total})
	}
}

func (s *logSizes) reset(last uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.marks = []sizeMark{{last, s.total}}
}

func (s *logSizes) add(last uint64, bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.total += bytes
	for n := len(s.marks); n > 0 && s.marks[n-1].index > last; n-- {
		s.marks = s.marks[:n-1] // entries were replaced
	}
	if n := len(s.marks); n == 0 || s.total-s.marks[n-1].total >= cmp.Or(s.every, sizeMarkBytes) {
		s.marks = append(s.marks, sizeMark{last, s.total})
	}
}

// before returns an index such that about the given number of bytes were logged after it; 0 if
// fewer were since start.
func (s *logSizes) before(bytes int64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, _ := slices.BinarySearchFunc(s.marks, s.total-bytes, func(m sizeMark, t int64) int {
		if m.total > t {
			return 1
		}
		return -1
	})
	if i == 0 {
		return 0
	}
	return s.marks[i-1].index
}

// forget drops marks that lie before index, but one.
func (s *logSizes) forget(index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for n+1 < len(s.marks) && s.marks[n+1].index <= index {
		n++
	}
	s.marks = slices.Clone(s.marks[n:])
}

// checkpointWorker lets the state machine make itself durable now and then, and drops the log that
// is not needed any more.
func (r *Replica) checkpointWorker() {
	timer := time.NewTicker(r.cfg.CheckpointInterval)
	defer timer.Stop()
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-r.checkpointNow:
		case <-timer.C:
			if r.uncheckpointed.Load() == 0 {
				continue
			}
		}
		if err := r.checkpoint(r.ctx, r.do); err != nil {
			if r.ctx.Err() != nil && errors.Is(err, context.Canceled) {
				return
			}
			r.fail(fmt.Errorf("%w: checkpoint: %w", ErrNotDurable, err))
			return
		}
	}
}

// LimitLog sets how much disk the log should take: from then on less of it is kept for members that
// lag, who get a snapshot instead, and checkpoints come earlier. It can pass the limit for a while.
func (r *Replica) LimitLog(bytes int64) { r.logLimit.Store(bytes) }

// Tidy has the state machine checkpoint soon, so that log can be dropped.
func (r *Replica) Tidy() {
	select {
	case r.checkpointNow <- struct{}{}:
	default:
	}
}

// within returns what is configured, but no more than one part in so many of what LimitLog allows.
func (r *Replica) within(configured, part int64) int64 {
	if limit := r.logLimit.Load(); limit > 0 {
		return min(configured, limit/part)
	}
	return configured
}

// checkpoint checkpoints the state machine and drops the log that is not needed any more. do runs a
// function where the Core may be used.
func (r *Replica) checkpoint(ctx context.Context, do func(func(now int64)) error) error {
	logged := r.uncheckpointed.Load()
	index, err := r.checkpointState(ctx)
	if err != nil || index == 0 {
		return err
	}
	r.uncheckpointed.Add(-logged)
	var keep uint64
	var meta Meta
	var acked map[uint64]uint64
	laggards := r.sizes.before(r.within(r.cfg.RetainMaxBytes, 2))
	err = do(func(int64) {
		keep = r.core.KeepFrom(index, laggards)
		meta, acked = r.core.meta(), r.core.Acked()
	})
	if err != nil {
		return nil // closing
	}
	if err := r.meta.remember(acked); err != nil {
		return err
	}
	upTo := min(index, keep-1, r.sizes.before(r.within(r.cfg.RetainBytes, 4)))
	if upTo < r.cfg.Log.FirstIndex() {
		return nil
	}
	if meta.ConfIndex > r.meta.confIndex() {
		// The entries that changed the membership are about to go from the log.
		err := r.meta.update(func(m *Meta) { m.Conf, m.ConfIndex = meta.Conf, meta.ConfIndex })
		if err != nil {
			return err
		}
	}
	if err := r.meta.noteDropped(r.cfg.Log, upTo); err != nil {
		return err
	}
	if err := r.cfg.Log.TruncatePrefix(upTo); err != nil {
		return fmt.Errorf("truncate the log at %d: %w", upTo, err)
	}
	r.sizes.forget(upTo)
	r.cfg.Logger.Debug("checkpoint", "index", index, "log from", upTo+1)
	return nil
}

// checkpointState checkpoints the state machine, unless it is empty or invalid (0).
func (r *Replica) checkpointState(ctx context.Context) (uint64, error) {
	r.exclusive.Lock()
	defer r.exclusive.Unlock()
	if r.cfg.StateMachine.Applied() == 0 {
		return 0, nil
	}
	return r.cfg.StateMachine.Checkpoint(ctx)
}
