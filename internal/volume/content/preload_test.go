package content

import (
	"testing"

	"holdfast/internal/storage/store"
)

// cachingScanner counts the records that it yields, and keeps their keys as a cache would.
type cachingScanner struct {
	store.Store
	cached  map[string]bool
	yielded int
}

func (s *cachingScanner) Scan(start, end []byte, yield func(key, value []byte) bool) error {
	return s.Store.Scan(start, end, func(key, value []byte) bool {
		s.cached[string(key)] = true
		s.yielded++
		return yield(key, value)
	})
}

func TestPreloaderReadsAhead(t *testing.T) {
	const files, recordBytes = 1000, 1000
	records := &cachingScanner{Store: store.NewMem(), cached: map[string]bool{}}
	var batch store.Batch
	for file := range uint64(files) {
		batch.Set(Key(PrefixChunk, file, 0), make([]byte, recordBytes))
	}
	if err := records.Commit(&batch); err != nil {
		t.Fatal(err)
	}

	var preloader Preloader
	coldCalls := 0
	for file := uint64(0); file < files; file += 2 {
		before := len(records.cached)
		preloader.Preload(records, []Range{{File: file, End: ChunkBlocks}, {File: file + 1, End: ChunkBlocks}})
		if len(records.cached) > before {
			coldCalls++
		}
	}

	const want = files*recordBytes/preloadAheadBytes + 1
	if coldCalls != want || records.yielded > 2*files {
		t.Errorf("%d calls have needed the disk and %d records were read, want %d and at most %d",
			coldCalls, records.yielded, want, 2*files)
	}
}
