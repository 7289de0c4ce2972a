package locks

import (
	"fmt"
	"testing"

	"holdfast/internal/wire/nfsstatus"
)

// TestBudget has one address use up its share while another client keeps working.
func TestBudget(t *testing.T) {
	world := newWorld(t)
	world.Budget.Set(world.kv, 1<<20)
	greedy := world.clientAt("greedy", "192.0.2.1:700")
	honest := world.clientAt("honest", "192.0.2.2:700")
	open := func(c ClientID, i int) nfsstatus.Status {
		_, st := world.Opens.Open(world.kv, &OpenArgs{
			Client: c,
			Owner:  fmt.Append(nil, "o", i),
			Ino:    inoOf(i),
			Access: AccessRead,
		})
		return st
	}

	taken := 0
	for ; open(greedy, taken) == nfsstatus.OK; taken++ {
		if taken > 1<<20/openBytes {
			t.Fatalf("got %d opens, want a refusal before the whole budget is used", taken+1)
		}
	}
	if limit := world.Budget.TakeLimit(); limit != LimitHostBytes || world.Budget.TakeLimit() != "" {
		t.Errorf("TakeLimit: got %q, want %q, and only once", limit, LimitHostBytes)
	}

	// Another client at the same address gets no more, even with another name or port.
	if limit, _ := world.LimitForNewClient("192.0.2.1:999", 10); limit != LimitHostBytes {
		t.Errorf("another client at that address hits the limit %q, want %q", limit, LimitHostBytes)
	}

	for i := range taken / 2 {
		if st := open(honest, i); st != nfsstatus.OK {
			t.Fatalf("open %d of another address: got %v, want OK", i, st)
		}
	}
	world.check() // also reloads the state

	world.ExpireClient(world.kv, greedy)
	if st := open(world.clientAt("after", "192.0.2.1:1"), 0); st != nfsstatus.OK {
		t.Errorf("open after the greedy client is gone: got %v, want OK", st)
	}
}
