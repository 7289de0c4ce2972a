package volume

import (
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
)

// TestTimes applies entries stamped by skewed clocks and by a stepped clock.
func TestTimes(t *testing.T) {
	const (
		sec    = int64(1e9)
		minute = 60 * sec
		year   = 365 * 24 * 3600 * sec
		start  = 56 * year
	)

	for _, test := range []struct {
		name             string
		stamped, becomes []int64
	}{
		{"a clock that goes on", []int64{start, start + 5, start + sec}, []int64{start, start + 5, start + sec}},
		{"one that stands still", []int64{start, start, start}, []int64{start, start + 1, start + 2}},
		{
			"another leader's, which is behind",
			[]int64{start, start - minute/2, start - minute/2 + 1, start - minute + 9, start + 9},
			[]int64{start, start + 1, start + 2, start + 3, start + 9},
		},
		{
			"one that is set back",
			[]int64{start, start - 2*minute, start - minute},
			[]int64{start, start - 2*minute, start - minute},
		},
		{
			"one that was ahead by years",
			[]int64{start, start + 20*year, start + 20*year + 1, start + 2*sec},
			[]int64{start, start + 20*year, start + 20*year + 1, start + 2*sec},
		},
		{
			"one that begins in 1970",
			[]int64{start, sec, 2 * sec, start + sec},
			[]int64{start, sec, 2 * sec, start + sec},
		},
		{"none", []int64{start, 0, 0}, []int64{start, start, start}},
	} {
		t.Run(test.name, func(t *testing.T) {
			node := newHarness(t, store.NewMem())
			root := node.root()
			node.now = start - 3*sec
			node.do(func(tx *Tx) { must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })

			for i, now := range test.stamped {
				node.now = now - sec // do adds it
				node.do(func(tx *Tx) {
					file := must(t)(tx.Tree.Lookup(nil, root, "f"))
					must(t)(tx.Files.Write(nil, file, 0, []byte("x")))
				})

				node.v.View(func(tx *Tx) {
					file := must(t)(tx.Tree.Lookup(nil, root, "f"))
					if file.Mtime != test.becomes[i] || file.Ctime != test.becomes[i] {
						t.Errorf("entry %d, of %d: modified at %+d, changed at %+d, want %+d (to the first)",
							i, now-start, file.Mtime-start, file.Ctime-start, test.becomes[i]-start)
					}
				})
				if i == 1 {
					node.open() // the last time is kept
				}
			}
		})
	}
}
