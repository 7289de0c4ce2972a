//go:build invariants

package wal

import (
	"strings"
	"testing"

	"holdfast/internal/base/invariants"
	"holdfast/internal/storage/vfs/simdisk"
)

func TestAssertionsFire(t *testing.T) {
	tests := []struct {
		name    string
		corrupt func(l *Log)
		want    string
	}{
		{
			name:    "false claim of durability",
			corrupt: func(l *Log) { l.syncedEnd = l.active.size },
			want:    "is synced up to",
		},
		{
			name:    "entry without a place",
			corrupt: func(l *Log) { l.active.locs = l.active.locs[1:] },
			want:    "the segments end with",
		},
		{
			name:    "stale cache",
			corrupt: func(l *Log) { l.cache.entries[0].Term++ },
			want:    "cached entry 1 has term 2",
		},
		{
			name:    "pack released early",
			corrupt: func(l *Log) { l.packs[l.bulks[0].pack].lastIndex = 0 },
			want:    "is not held",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			opts := packOptions()
			opts.CacheBytes = DefaultCacheBytes
			log := mustOpen(t, simdisk.New(1), opts)
			must(t, log.Append(Batch{Entries: span(1, 3, 1, packedBytes)}))

			test.corrupt(log)
			got := invariants.Catch(func() { must(t, log.Append(Batch{Entries: span(4, 4, 1, 10)})) })
			if !strings.Contains(string(got), test.want) {
				t.Errorf("the violation is %q, want one with %q", got, test.want)
			}
		})
	}
}
