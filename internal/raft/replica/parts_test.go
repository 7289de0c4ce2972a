package replica

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

func TestLogSizes(t *testing.T) {
	var sizes logSizes
	sizes.reset(10)
	if got := sizes.indexBeforeEnd(1); got != 0 {
		t.Errorf("indexBeforeEnd(1) of an empty log = %d, want 0", got)
	}

	for i := range uint64(100) {
		sizes.add(11+i, 512<<10)
	}
	// 50 MiB were logged, with one mark per MiB.
	for _, tt := range []struct {
		mib  int64
		want uint64
	}{{60, 0}, {50, 10}, {10, 90}, {1, 108}} {
		if got := sizes.indexBeforeEnd(tt.mib << 20); got != tt.want {
			t.Errorf("%d MiB before the end lies %d, want %d", tt.mib, got, tt.want)
		}
	}

	sizes.add(50, 1) // entries from 50 on were replaced
	if got := sizes.indexBeforeEnd(1); got > 50 {
		t.Errorf("indexBeforeEnd(1) after entries were replaced = %d, want at most 50", got)
	}

	sizes.forget(40)
	if got := sizes.indexBeforeEnd(1 << 40); got != 0 {
		t.Errorf("indexBeforeEnd(1 TiB) = %d, want 0", got)
	}

	sizes.reset(1000)
	if got := sizes.indexBeforeEnd(1); got != 0 {
		t.Errorf("indexBeforeEnd(1) after a reset = %d, want 0", got)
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
	var sizes logSizes
	sizes.start(segmented{
		ends: []wal.SegmentEnd{{Last: 10, Bytes: 100}, {Last: 20, Bytes: 100}, {Last: 25, Bytes: 100}},
	})
	for _, tt := range []struct {
		bytes int64
		want  uint64
	}{{300, 0}, {200, 5}, {150, 5}, {100, 10}, {1, 10}} {
		if got := sizes.indexBeforeEnd(tt.bytes); got != tt.want {
			t.Errorf("%d bytes before the end lies %d, want %d", tt.bytes, got, tt.want)
		}
	}

	sizes.start(segmented{})
	if got := sizes.indexBeforeEnd(1); got != 0 {
		t.Errorf("before the end of an empty log lies %d, want 0", got)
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
		queue := proposals{limit: 1, wake: func(int64) {}, spaceFreed: make(chan struct{})}
		queue.open()
		if err := queue.add(context.Background(), make([]byte, 1)); err != nil {
			t.Fatal(err)
		}

		ctx := noticed{context.Background(), make(chan struct{})}
		result := make(chan error)
		go func() { result <- queue.add(ctx, make([]byte, 1)) }()
		<-ctx.waiting

		queue.close(core.ErrNotLeader)
		queue.open()
		if err := <-result; !errors.Is(err, core.ErrNotLeader) {
			t.Fatalf("a proposal of an earlier leadership: got %v, want ErrNotLeader", err)
		}
	}
}

func TestProposalsWaitForSpace(t *testing.T) {
	queue := proposals{limit: 10, wake: func(int64) {}, spaceFreed: make(chan struct{})}
	ctx := context.Background()
	if err := queue.add(ctx, make([]byte, 1)); !errors.Is(err, core.ErrNotLeader) {
		t.Fatalf("add before open: got %v, want ErrNotLeader", err)
	}

	queue.open()
	if err := queue.add(ctx, make([]byte, 20)); err != nil {
		t.Fatalf("one that is larger than the limit must pass an empty queue: %v", err)
	}

	short, cancel := context.WithTimeout(ctx, time.Millisecond)
	defer cancel()
	if err := queue.add(short, make([]byte, 1)); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("add to a full queue: got %v, want context.DeadlineExceeded", err)
	}

	result := make(chan error)
	go func() { result <- queue.add(ctx, make([]byte, 1)) }()
	if list, _ := queue.take(); len(list) != 1 {
		t.Fatalf("%d proposals are in the queue, want 1", len(list))
	}
	queue.release(20)
	if err := <-result; err != nil {
		t.Fatal(err)
	}

	go func() { result <- queue.add(ctx, make([]byte, 10)) }()
	queue.close(core.ErrNotLeader)
	if err := <-result; !errors.Is(err, core.ErrNotLeader) {
		t.Fatalf("a waiter of a queue that closes gets %v, want ErrNotLeader", err)
	}
	if list, _ := queue.take(); len(list) != 0 {
		t.Errorf("%d proposals are left after close, want 0", len(list))
	}

	queue.close(ErrStopped)
	queue.open()
	if err := queue.add(ctx, nil); !errors.Is(err, ErrStopped) {
		t.Errorf("add after a permanent stop: got %v, want ErrStopped", err)
	}
}

// TestProposalsWaitInOrder checks that a full queue admits its waiters in the order of their
// arrival, except that small ones overtake large ones.
func TestProposalsWaitInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const large, count = core.SmallBytes + 1, 8
		queue := proposals{limit: large, wake: func(int64) {}, spaceFreed: make(chan struct{})}
		queue.open()

		add := func(size int, mark byte) {
			go func() { _ = queue.add(t.Context(), bytes.Repeat([]byte{mark}, size)) }()
			synctest.Wait()
		}
		for i := range byte(count) {
			add(large, i)
		}
		add(1, count)

		queue.release(1)
		for range count {
			synctest.Wait()
			queue.release(large)
		}

		var marks []byte
		list, _ := queue.take()
		for _, entry := range list {
			marks = append(marks, entry[0])
		}
		if want := []byte{0, count, 1, 2, 3, 4, 5, 6, 7}; !bytes.Equal(marks, want) {
			t.Errorf("the order was %v, want %v", marks, want)
		}
	})
}

func TestCatchUpFloor(t *testing.T) {
	// The log has 1,000 entries of 1 MiB, and the disk has room to keep 600 of them.
	const index, laggingFloor = 1000, 900
	var replica Replica
	replica.LimitLog(900 << 20)
	for i := range uint64(index) {
		replica.sizes.total += 1 << 20
		replica.sizes.marks = append(replica.sizes.marks, sizeMark{index: i + 1, total: replica.sizes.total})
	}

	for _, test := range []struct {
		name          string
		entries, want uint64
	}{
		{name: "no bound", entries: 0, want: 400},
		{name: "more than the log has", entries: 2000, want: 400},
		{name: "the disk is scarcer", entries: 800, want: 400},
		{name: "memory is scarcer", entries: 300, want: 700},
		{name: "less than any member gets", entries: 10, want: laggingFloor},
	} {
		replica.cfg.CatchUpEntries = test.entries
		if got := replica.catchUpFloor(index, laggingFloor); got != test.want {
			t.Errorf("%s: got the floor %d, want %d", test.name, got, test.want)
		}
	}
}
