package wal

import (
	"testing"

	"holdfast/internal/storage/vfs/simdisk"
)

// TestMemory checks that two logs share one memory limit.
func TestMemory(t *testing.T) {
	const size, fit = 1000, 10
	memory := NewMemory(fit * (size + entryOverhead))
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
