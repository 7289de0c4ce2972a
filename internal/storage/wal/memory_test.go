package wal

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs/simdisk"
)

// TestMemory checks that two logs share one memory limit.
func TestMemory(t *testing.T) {
	const size, fit = 1000, 10
	memory := NewMemory(fit*(size+entryOverhead), 0 /* uncommittedBytes */)
	opts := testOptions(newRand(1))
	opts.Memory = memory
	opts.CacheBytes = 1 << 20
	one := mustOpen(t, simdisk.New(1), opts)
	two := mustOpen(t, simdisk.New(2), opts)

	add := func(l *Log, count uint64) {
		t.Helper()
		first := l.LastIndex() + 1
		must(t, l.Append(Batch{Entries: span(first, first+count-1, 1, size)}))
	}
	want := func(inOne, inTwo int64) {
		t.Helper()
		a := one.Stats().CacheBytes / (size + entryOverhead)
		b := two.Stats().CacheBytes / (size + entryOverhead)
		if a != inOne || b != inTwo {
			t.Errorf("the logs hold %d and %d entries, want %d and %d", a, b, inOne, inTwo)
		}
	}

	add(one, 12)
	want(fit, 0)
	add(two, 4)
	want(fit-4, 4)
	add(two, 8)
	want(0, fit)
	add(one, 1)
	want(1, fit-1)

	wantLog(t, one, 1, span(1, 13, 1, size))
	wantLog(t, two, 1, span(1, 12, 1, size))

	must(t, two.Close())
	add(one, 9)
	want(fit, fit-1) // a closed log no longer counts

	must(t, one.Close())
	if memory.Bytes() != 0 || len(memory.logs) != 0 {
		t.Errorf("%d bytes of %d logs are counted when all are closed, want none", memory.Bytes(), len(memory.logs))
	}
}

// TestMemoryKeepsUncommitted checks that uncommitted entries have a limit of their own.
func TestMemoryKeepsUncommitted(t *testing.T) {
	const size, unit = 1000, 1000 + entryOverhead
	opts := testOptions(newRand(1))
	opts.Memory = NewMemory(2*unit, 8*unit)
	opts.CacheBytes = 1 << 20
	logs := []*Log{mustOpen(t, simdisk.New(1), opts), mustOpen(t, simdisk.New(2), opts)}

	for _, step := range []struct {
		name          string
		log           int
		count, commit uint64
		want          [2]int64
	}{
		{"more than the limit is uncommitted", 0, 5, 0, [2]int64{5, 0}},
		{"another log commits", 1, 6, 4, [2]int64{5, 4}},
		{"too much is uncommitted, so the idle log gives way", 1, 5, 4, [2]int64{1, 9}},
		{"all but the newest entry is committed", 1, 1, 11, [2]int64{1, 3}},
		{"the first log commits too", 0, 1, 6, [2]int64{2, 1}},
	} {
		log := logs[step.log]
		first := log.LastIndex() + 1
		must(t, log.Append(Batch{
			Entries:   span(first, first+step.count-1, 1, size),
			HardState: raftpb.HardState{Term: 1, Commit: step.commit},
		}))

		got := [2]int64{logs[0].Stats().CacheBytes / unit, logs[1].Stats().CacheBytes / unit}
		if got != step.want {
			t.Errorf("%s: the logs hold %d entries, want %d", step.name, got, step.want)
		}
	}
}
