package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"testing"
)

// scanCounter counts the scans of a store, and the records that they visit.
type scanCounter struct {
	Scanner
	scans, records int
}

func (c *scanCounter) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	c.scans++
	return c.Scanner.Scan(lo, hi, func(key, value []byte) bool {
		c.records++
		return fn(key, value)
	})
}

func TestReadAhead(t *testing.T) {
	const files = 6000
	key := func(kind byte, file int) []byte { return binary.BigEndian.AppendUint64([]byte{kind}, uint64(file)) }
	var batch Batch
	for file := range files {
		batch.Set(key('a', file), key('A', file))
		if file%3 == 0 {
			batch.Set(key('b', file), key('B', file))
		}
	}
	records := NewMem()
	if err := records.Commit(&batch); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		name                 string
		stride, strayEvery   int
		maxScans, maxRecords int
	}{
		{"every file", 1, files, 25, 2 * files},
		{"some files", 5, files, 25, 2 * files},
		{"stray reads", 1, 100, 110, 3 * files},
		{"few files", 500, files, 40, files / 10},
	} {
		t.Run(tt.name, func(t *testing.T) {
			counter := &scanCounter{Scanner: records}
			ahead := NewReadAhead(t.Context(), counter, nil /* disk */, DefaultWindowBytes)
			get := func(key []byte) {
				got, err := ahead.Get(key)
				want, wantErr := records.Get(key)
				if !bytes.Equal(got, want) || !errors.Is(err, wantErr) {
					t.Fatalf("key %x: got %x, %v; want %x, %v", key, got, err, want, wantErr)
				}
			}

			random := rand.New(rand.NewPCG(1, 1))
			for file := 1; file < files; file += tt.stride {
				get(key('a', file))
				get(key('b', file))
				get(key('c', file))
				if file%tt.strayEvery == 0 {
					get(key('a', random.IntN(files)))
				}
			}
			if counter.scans > tt.maxScans || counter.records > tt.maxRecords {
				t.Errorf("got %d scans of %d records, want at most %d of %d",
					counter.scans, counter.records, tt.maxScans, tt.maxRecords)
			}
		})
	}
}
