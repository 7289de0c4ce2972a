package core

import (
	"net/netip"
	"slices"
	"testing"
)

func TestFairQueue(t *testing.T) {
	turns := FairQueue{Sender: func(entry []byte) netip.Addr { return netip.AddrFrom4([4]byte{entry[0]}) }}
	entry := func(sender byte, number, size int) []byte {
		return append([]byte{sender, byte(number)}, make([]byte, size-2)...)
	}
	for i := range 6 {
		turns.add([][]byte{entry('g', i, 100)})
	}

	var got []string
	take := func(room uint64) {
		for _, e := range turns.take(func(bytes uint64, _ int) bool { return bytes < room }) {
			got = append(got, string(e.entry[:1])+string('0'+rune(e.entry[1])))
		}
	}

	take(100)
	for i := range 3 {
		turns.add([][]byte{entry('m', i, 40)})
	}
	take(1)
	take(1000)

	if want := []string{"g0", "m0", "m1", "g1", "m2", "g2", "g3", "g4", "g5"}; !slices.Equal(got, want) {
		t.Errorf("the order is %v, want %v", got, want)
	}
	if turns.Len() != 0 || len(turns.lastFinish) != 0 {
		t.Errorf("%d entries and %d senders are left, want none", turns.Len(), len(turns.lastFinish))
	}
}
