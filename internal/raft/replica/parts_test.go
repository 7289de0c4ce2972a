package replica

import (
	"context"
	"errors"
	"testing"
	"time"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

func TestLogSizes(t *testing.T) {
	var s logSizes
	s.reset(10)
	if got := s.before(1); got != 0 {
		t.Errorf("before anything was logged: %d", got)
	}
	for i := range uint64(100) {
		s.add(11+i, 512<<10)
	}
	// 50 MiB were logged, with one mark per MiB.
	for _, tt := range []struct {
		mib  int64
		want uint64
	}{{60, 0}, {50, 10}, {10, 90}, {1, 108}} {
		if got := s.before(tt.mib << 20); got != tt.want {
			t.Errorf("%d MiB before the end lies %d, want %d", tt.mib, got, tt.want)
		}
	}
	s.add(50, 1) // entries from 50 on were replaced
	if got := s.before(1); got > 50 {
		t.Errorf("a mark of a replaced entry is left: %d", got)
	}
	s.forget(40)
	if got := s.before(1 << 40); got != 0 {
		t.Errorf("before(1 TiB) = %d", got)
	}
	s.reset(1000)
	if got := s.before(1); got != 0 {
		t.Errorf("after a reset: %d", got)
	}
}

// segmented is a log that reports its segments.
type segmented struct {
	durable.LogReader
	ends []wal.SegmentEnd
}

func (segmented) FirstIndex() uint64              { return 6 }
func (s segmented) SegmentEnds() []wal.SegmentEnd { return s.ends }

// TestLogSizesOfExistingLog checks that a preexisting log is counted.
func TestLogSizesOfExistingLog(t *testing.T) {
	var s logSizes
	s.start(segmented{ends: []wal.SegmentEnd{{Last: 10, Bytes: 100}, {Last: 20, Bytes: 100}, {Last: 25, Bytes: 100}}})
	for _, tt := range []struct {
		bytes int64
		want  uint64
	}{{300, 0}, {200, 5}, {150, 5}, {100, 10}, {1, 10}} {
		if got := s.before(tt.bytes); got != tt.want {
			t.Errorf("%d bytes before the end lies %d, want %d", tt.bytes, got, tt.want)
		}
	}
	s.start(segmented{})
	if got := s.before(1); got != 0 {
		t.Errorf("before the end of an empty log lies %d", got)
	}
}

// noticed is a context that signals when a goroutine waits on it.
type noticed struct {
	context.Context
	waiting chan struct{}
}

func (n noticed) Done() <-chan struct{} {
	close(n.waiting)
	return n.Context.Done()
}

// TestProposalsKeepToOneLeadership checks that a waiting proposal does not carry over to a later
// leadership. By then the client may have received its reply from another leader and moved on.
func TestProposalsKeepToOneLeadership(t *testing.T) {
	for range 20 { // the waiter may also wake up between the two calls
		p := proposals{limit: 1, wake: func(int64) {}, space: make(chan struct{})}
		p.open()
		if err := p.add(context.Background(), make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		ctx := noticed{context.Background(), make(chan struct{})}
		result := make(chan error)
		go func() { result <- p.add(ctx, make([]byte, 1)) }()
		<-ctx.waiting
		p.close(core.ErrNotLeader)
		p.open()
		if err := <-result; !errors.Is(err, core.ErrNotLeader) {
			t.Fatalf("a proposal of an earlier leadership: %v", err)
		}
	}
}

func TestProposalsWaitForSpace(t *testing.T) {
	p := proposals{limit: 10, wake: func(int64) {}, space: make(chan struct{})}
	ctx := context.Background()
	if err := p.add(ctx, make([]byte, 1)); !errors.Is(err, core.ErrNotLeader) {
		t.Fatalf("closed from the start: %v", err)
	}
	p.open()
	if err := p.add(ctx, make([]byte, 20)); err != nil {
		t.Fatalf("one that is larger than the limit must pass an empty queue: %v", err)
	}
	short, cancel := context.WithTimeout(ctx, time.Millisecond)
	defer cancel()
	if err := p.add(short, make([]byte, 1)); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("full: %v", err)
	}
	result := make(chan error)
	go func() { result <- p.add(ctx, make([]byte, 1)) }()
	if n := len(p.take()); n != 1 {
		t.Fatalf("%d in the queue", n)
	}
	p.release(20)
	if err := <-result; err != nil {
		t.Fatal(err)
	}
	go func() { result <- p.add(ctx, make([]byte, 10)) }()
	p.close(core.ErrNotLeader)
	if err := <-result; !errors.Is(err, core.ErrNotLeader) {
		t.Fatalf("a waiter of a queue that closes gets %v", err)
	}
	if n := len(p.take()); n != 0 {
		t.Errorf("%d left after close", n)
	}
	p.close(ErrStopped)
	p.open()
	if err := p.add(ctx, nil); !errors.Is(err, ErrStopped) {
		t.Errorf("after a permanent stop: %v", err)
	}
}
