package wal

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs"
)

var benchDir = flag.String("bench.dir", "/var/tmp", "where BenchmarkAppend writes; not a tmpfs")

// BenchmarkAppend measures one synced Append on the disk given by -bench.dir. "new" writes to
// segments that are allocated but never written. "recycled" writes to previously written segments,
// as a log does in steady state.
func BenchmarkAppend(b *testing.B) {
	for _, mode := range []string{"new", "recycled"} {
		for _, size := range []struct{ count, bytes int }{{1, 4 << 10}, {16, 4 << 10}, {1, 1 << 20}} {
			b.Run(fmt.Sprintf("%s/%dx%dKiB", mode, size.count, size.bytes>>10), func(b *testing.B) {
				benchAppend(b, mode == "recycled", size.count, size.bytes)
			})
		}
	}
}

// benchAppend measures batches of count entries of size bytes each.
func benchAppend(b *testing.B, recycled bool, count, size int) {
	dir, err := os.MkdirTemp(*benchDir, "wal-bench-")
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(dir) }()

	opts := Options{Spares: -1}
	if recycled {
		opts.Spares = 0
	}
	log, err := Open(vfs.OS(), dir, opts)
	if err != nil {
		b.Fatal(err)
	}
	defer log.Close()

	data := make([]byte, size)
	for i := range data {
		data[i] = byte(i * 7)
	}

	var index uint64
	var written int
	appendBatch := func(entries []raftpb.Entry) {
		for i := range entries {
			index++
			entries[i] = raftpb.Entry{Index: index, Term: 1, Data: data}
		}
		if err := log.Append(Batch{Entries: entries}); err != nil {
			b.Fatal(err)
		}

		written += len(entries) * size
		if written > 32<<20 {
			written = 0
			if err := log.TruncatePrefix(index - 1); err != nil {
				b.Fatal(err)
			}
		}
	}

	if recycled {
		// Fill four segments first, so that all later segments are recycled.
		mib := make([]raftpb.Entry, (1<<20)/size)
		for range 260 {
			appendBatch(mib)
		}
	}

	entries := make([]raftpb.Entry, count)
	b.SetBytes(int64(count * size))
	b.ReportAllocs()
	b.ResetTimer()
	for range b.N {
		appendBatch(entries)
	}
}
