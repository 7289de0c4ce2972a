package volume

import (
	"math/rand/v2"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
)

// TestExtents compares extents with the actual blocks. The count must be exact while there are few
// extents, and never too low.
func TestExtents(t *testing.T) {
	for seed, blocks := range []int{40, 2 * maxExtents, 20 * maxExtents} {
		rng := rand.New(rand.NewPCG(1, uint64(seed)))
		has, x := make([]bool, blocks), extents(nil)
		joined := false
		for step := range 4000 {
			first := rng.IntN(blocks)
			end := min(first+1+rng.IntN(1+rng.IntN(6)), blocks)
			write := rng.IntN(5) < 3
			if rng.IntN(200) == 0 {
				first, end, write = rng.IntN(blocks), blocks, false // a truncation
			}
			was := x.used()
			if write {
				x = x.with(uint64(first), uint64(end))
			} else {
				x = x.without(uint64(first), uint64(end))
			}
			there, runs := uint64(0), 0
			for i := range has {
				if i >= first && i < end {
					has[i] = write
				}
				if has[i] {
					there++
					if i == 0 || !has[i-1] {
						runs++
					}
				}
			}
			joined = joined || runs > maxExtents
			switch got := x.used(); {
			case got < there || !joined && got != there:
				t.Fatalf("%d blocks, step %d: %d count, there are %d in %d runs", blocks, step, got, there, runs)
			case !write && got > was:
				t.Fatalf("%d blocks, step %d: a hole made %d of %d", blocks, step, got, was)
			case len(x) > maxExtents:
				t.Fatalf("%d extents", len(x))
			}
			for _, e := range x {
				if e.full() && slices.Contains(has[e.first:e.end], false) {
					t.Fatalf("step %d: %+v is said to be full", step, e)
				}
			}
			if back, ok := decodeExtents(x.encode()); !ok || !slices.Equal(back, x) {
				t.Fatalf("%v becomes %v, %v", x, back, ok)
			}
		}
		if joined != (blocks > 2*maxExtents) {
			t.Errorf("%d blocks: joined is %v", blocks, joined)
		}
	}
}

// TestPunchedSpace punches holes in a file that is already sparse. Punched ranges no longer count
// as used, and ranges that are written twice count once.
func TestPunchedSpace(t *testing.T) {
	const part = 1 << 20
	want := []uint64{4, 2, 3, 3, 2, 1} // parts that count after each step
	h := newHarness(t, store.NewMem())
	root := h.root()
	var f *Inode
	h.do(func(tx *Tx) { f = must(t)(tx.Create(nil, root, "f", TypeFile, CreateAttr{})) })
	empty, _ := h.v.Usage()
	write := func(at uint64) func(tx *Tx) {
		return func(tx *Tx) { must(t)(tx.Write(nil, f, at*part, make([]byte, part))) }
	}
	resize := func(parts uint64) func(tx *Tx) {
		return func(tx *Tx) { must(t)(tx.SetAttr(nil, f, SetAttr{Size: ptr(parts * part)}, true)) }
	}
	punch := func(at uint64) func(tx *Tx) {
		return func(tx *Tx) { must(t)(tx.Deallocate(nil, f, at*part, part)) }
	}
	for i, step := range []func(tx *Tx){
		func(tx *Tx) {
			for at := range uint64(4) {
				write(at)(tx)
			}
		},
		func(tx *Tx) { resize(2)(tx); resize(8)(tx) },
		write(5), write(5), punch(5), punch(0),
	} {
		h.do(step)
		if used, _ := h.v.Usage(); used != empty+want[i]*part {
			t.Errorf("step %d: %d bytes count, want %d parts", i, used-empty, want[i])
		}
	}
	h.open()
	h.v.View(func(tx *Tx) { checkUsage(t, tx) })
}
