package sim

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
)

// TestCutModel checks which reads are valid for a file that is truncated, extended and
// hole-punched. The operations run sequentially, and the last reply is checked.
func TestCutModel(t *testing.T) {
	t.Parallel()
	write := func(block int, value uint64) cutOp { return cutOp{kind: cutWrite, block: block, value: value} }
	size := func(halves int) cutOp { return cutOp{kind: cutSize, halves: halves} }
	punch := func(from, last int) cutOp { return cutOp{kind: cutPunch, halves: from, block: last} }

	for _, tt := range []struct {
		name string
		ops  []cutOp
		want cutState
	}{
		{"nothing", nil, cutState{}},
		{"a hole before what is written", []cutOp{write(2, 7)}, cutState{halves: 6, values: [cutBlocks]uint64{2: 7}}},
		{
			"cut within a block",
			[]cutOp{write(1, 7), size(3)},
			cutState{halves: 3, values: [cutBlocks]uint64{1: 7}, half: [cutBlocks]bool{1: true}},
		},
		{
			"grown again",
			[]cutOp{write(1, 7), size(3), size(8)},
			cutState{halves: 8, values: [cutBlocks]uint64{1: 7}, half: [cutBlocks]bool{1: true}},
		},
		{"cut to nothing and grown", []cutOp{write(0, 7), size(0), size(2)}, cutState{halves: 2}},
		{
			"punched from a block's middle",
			[]cutOp{write(0, 7), write(1, 8), punch(1, 1)},
			cutState{halves: 4, values: [cutBlocks]uint64{0: 7}, half: [cutBlocks]bool{0: true}},
		},
		{
			"punched beyond the end",
			[]cutOp{write(0, 7), punch(2, 3)},
			cutState{halves: 2, values: [cutBlocks]uint64{0: 7}},
		},
		{
			"what follows the hole stays",
			[]cutOp{write(0, 7), write(1, 8), punch(0, 0)},
			cutState{halves: 4, values: [cutBlocks]uint64{1: 8}},
		},
		{
			"written over",
			[]cutOp{write(0, 7), punch(1, 0), write(0, 8)},
			cutState{halves: 2, values: [cutBlocks]uint64{0: 8}},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			// Reading a different size, a different value, or the truncated half must be invalid.
			longer := tt.want
			other := tt.want
			whole := tt.want
			longer.halves++
			other.values[3] = 99
			whole.half = [cutBlocks]bool{}

			reads := map[cutState]bool{tt.want: true, longer: false, other: false, whole: whole == tt.want}
			for read, want := range reads {
				history := inOrder(append(tt.ops, cutOp{}), cutOp{state: read})
				if valid := porcupine.CheckOperations(cutModel, history); valid != want {
					t.Errorf("reading %+v is valid: got %v, want %v", read, valid, want)
				}
			}
		})
	}
}

// inOrder returns a history of sequential operations, the last of which has the given reply.
func inOrder(ops []cutOp, answer cutOp) (history []porcupine.Operation) {
	for i, op := range ops {
		history = append(history, porcupine.Operation{
			Input:  op,
			Output: answer,
			Call:   int64(2 * i),
			Return: int64(2*i + 1),
		})
	}
	return history
}

// TestUnansweredCut checks that an unanswered truncation may or may not have taken effect.
func TestUnansweredCut(t *testing.T) {
	t.Parallel()
	history := inOrder([]cutOp{{kind: cutWrite, value: 7}, {kind: cutSize}, {}}, cutOp{})
	history[1].Return = math.MaxInt64
	history[1].Output = nil

	for _, got := range []cutState{{}, {halves: 2, values: [cutBlocks]uint64{7}}} {
		history[2].Output = cutOp{state: got}
		if !porcupine.CheckOperations(cutModel, history) {
			t.Errorf("the model rejects reading %+v, want it valid", got)
		}
	}
}

func TestParseCut(t *testing.T) {
	t.Parallel()
	for i := range cuts {
		file := &cuts[i]
		size := file.blockBytes
		whole := append(contentOf(7, size), contentOf(8, size)...)
		halfGone := slices.Concat(contentOf(7, size)[:size/2], make([]byte, size/2), contentOf(8, size))

		for _, tt := range []struct {
			content []byte
			want    cutState
			ok      bool
		}{
			{nil, cutState{}, true},
			{whole, cutState{halves: 4, values: [cutBlocks]uint64{7, 8}}, true},
			{
				whole[:size+size/2],
				cutState{halves: 3, values: [cutBlocks]uint64{7, 8}, half: [cutBlocks]bool{1: true}},
				true,
			},
			{halfGone, cutState{halves: 4, values: [cutBlocks]uint64{7, 8}, half: [cutBlocks]bool{0: true}}, true},
			{make([]byte, 4*size), cutState{halves: 8}, true},
			{whole[:size-1], cutState{}, false},
			{make([]byte, 5*size), cutState{}, false},
			{slices.Concat(contentOf(7, size)[:size/2], contentOf(8, size)[size/2:]), cutState{}, false},
		} {
			t.Run(fmt.Sprintf("%s/%d", file.name, len(tt.content)), func(t *testing.T) {
				got, ok := parseCut(file, tt.content)
				if ok != tt.ok || (ok && got != tt.want) {
					t.Errorf("parseCut: got %+v, %v; want %+v, %v", got, ok, tt.want, tt.ok)
				}
			})
		}
	}
}
