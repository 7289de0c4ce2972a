package locks

import (
	"maps"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// TestOverviewIsFair has a client with many locks on the files that are listed first.
func TestOverviewIsFair(t *testing.T) {
	w := newWorld(t)
	greedy := w.client("greedy")
	modest := w.client("modest")
	for ino := schema.Ino(10); ino < 33; ino++ {
		client := greedy
		if ino >= 30 {
			client = modest
		}
		open := w.open(client, "owner", ino, AccessBoth, 0)
		_, status := w.lockNew(client, ino, open, "owner", LockWrite, 0, 1)
		w.want("Lock", status, nfsstatus.OK)
	}

	type counts struct{ listed, omitted int }
	for limit, want := range map[int]map[ClientID]counts{
		23: {greedy: {20, 0}, modest: {3, 0}},
		10: {greedy: {7, 13}, modest: {3, 0}},
		1:  {greedy: {1, 19}, modest: {1, 2}},
	} {
		got := map[ClientID]counts{}
		for _, v := range w.Overview(limit) {
			sum := got[v.Client]
			got[v.Client] = counts{sum.listed + 1, sum.omitted + v.Omitted}
		}
		if !maps.Equal(got, want) {
			t.Errorf("limit %d: got %v, want %v", limit, got, want)
		}
	}
}
