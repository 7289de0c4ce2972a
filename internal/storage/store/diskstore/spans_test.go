package diskstore

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"holdfast/internal/storage/store"
)

func openWith(t testing.TB, opt Options) *Disk {
	d, err := Open(t.TempDir(), opt)
	check(t, err)
	t.Cleanup(func() { check(t, d.Close()) })
	return d
}

// pairs returns up to most pairs of a scan. It calls during after each.
func pairs(t testing.TB, s store.Reader, lo, hi []byte, most int, during func()) (all []string) {
	check(t, s.Scan(lo, hi, func(k, v []byte) bool {
		all = append(all, fmt.Sprintf("%q=%s", k, v))
		during()
		return len(all) < most
	}))
	return all
}

// TestSpans compares the store with a Mem while spans are learned, changed and evicted, and while
// commits overtake scans. Some keys directly follow others.
func TestSpans(t *testing.T) {
	for _, limit := range []int{4 << 10, 1 << 20} {
		disk := openWith(t, Options{Cache: NewCache(int64(limit) * 8)})
		model := store.NewMem()
		rng := rand.New(rand.NewPCG(1, uint64(limit)))
		disk.db.spans.minLimit = limit

		key := func() []byte {
			return append(fmt.Appendf(nil, "file%02d", rng.IntN(100)), make([]byte, rng.IntN(3))...)
		}
		change := func() {
			var b store.Batch
			for range 1 + rng.IntN(8) {
				k := key()
				n := rng.IntN(300)
				switch {
				case n == 0:
					b.DeleteRange(k, key())
				case n < 180:
					b.Delete(k)
				default:
					b.Set(k, key()[:n%3])
				}
			}
			b.Ops = slices.DeleteFunc(b.Ops, func(op store.Op) bool {
				return op.Kind == store.OpDeleteRange && bytes.Compare(op.Key, op.Value) > 0
			})

			check(t, disk.Commit(&b))
			check(t, model.Commit(&b))
			if rng.IntN(2) == 0 {
				check(t, disk.db.spill())
			}
		}

		learned := 0
		for step := range 3000 {
			change()
			if step%50 == 0 {
				disk.db.spans.clear()
			}

			lo := key()
			hi := key()
			most := 1 + rng.IntN(40)
			if bytes.Compare(lo, hi) > 0 {
				lo, hi = hi, lo
			}

			want := pairs(t, model, lo, hi, most, func() {})
			got := pairs(t, disk, lo, hi, most, func() {
				if rng.IntN(10) == 0 {
					change()
				}
			})
			if !slices.Equal(got, want) {
				t.Fatalf("step %d, from %q to %q: %v, want %v", step, lo, hi, got, want)
			}

			view := disk.db.spans.view.Load()
			learned = max(learned, view.spans.Len())
			if view.bytes > limit {
				t.Fatalf("the spans take %d bytes, want at most %d", view.bytes, limit)
			}
		}

		if learned < 20 {
			t.Errorf("there were never more than %d spans, want at least 20", learned)
		}
	}
}

// TestSpansSeeWholeCommits scans cached and other keys while commits change both.
func TestSpansSeeWholeCommits(t *testing.T) {
	disk := openWith(t, Options{})

	done := make(chan struct{})
	var readers sync.WaitGroup
	readers.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
			}

			var values []string
			err := disk.Scan([]byte("ka"), []byte("kz"), func(_, v []byte) bool {
				values = append(values, string(v))
				return len(values) < 2
			})
			if err != nil || len(slices.Compact(values)) > 1 {
				t.Errorf("Scan: got the values %q, %v, want equal values", values, err)
				return
			}
		}
	})

	disk.db.spans.learn([]span{{start: []byte("kb"), end: []byte("kc")}}, disk.db.spans.view.Load().next)
	for i := range 3000 {
		var b store.Batch
		b.DeleteRange([]byte("kx"), []byte("ky")) // cannot be staged
		b.Set([]byte("ka"), fmt.Append(nil, i))
		b.Set([]byte("kb"), fmt.Append(nil, i))
		check(t, disk.Commit(&b))
		if i%100 == 0 {
			check(t, disk.FlushMeta(t.Context()))
		}
	}

	close(done)
	readers.Wait()
}
