package locks

import (
	"fmt"
	"testing"

	"holdfast/internal/wire/nfsstatus"
)

// TestBudget has one address use up its share while another client keeps working.
func TestBudget(t *testing.T) {
	w := newWorld(t)
	w.Budget.Set(w.kv, 1<<20)
	greedy := w.clientAt("greedy", "192.0.2.1:700")
	honest := w.clientAt("honest", "192.0.2.2:700")
	open := func(c ClientID, i int) nfsstatus.Status {
		_, st := w.Opens.Open(w.kv, &OpenArgs{Client: c, Owner: fmt.Append(nil, "o", i), Ino: inoOf(i), Access: AccessRead})
		return st
	}
	taken := 0
	for ; open(greedy, taken) == nfsstatus.OK; taken++ {
		if taken > 1<<20/openBytes {
			t.Fatal("there is no end to it")
		}
	}
	if l := w.Budget.TakeLimit(); l != LimitHostBytes || w.Budget.TakeLimit() != "" {
		t.Errorf("met %q", l)
	}
	// Another client at the same address gets no more, even with another name or port.
	if l, _ := w.LimitForNewClient("192.0.2.1:999", 10); l != LimitHostBytes {
		t.Errorf("another client at that address hits the limit %q", l)
	}
	for i := range taken / 2 {
		if st := open(honest, i); st != nfsstatus.OK {
			t.Fatalf("open %d of another address: status %d", i, st)
		}
	}
	w.check() // also reloads the state
	w.ExpireClient(w.kv, greedy)
	if st := open(w.clientAt("after", "192.0.2.1:1"), 0); st != nfsstatus.OK {
		t.Errorf("after the greedy client is gone: status %d", st)
	}
}
