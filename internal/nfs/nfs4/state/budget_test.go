package state

import (
	"fmt"
	"testing"
)

// TestBudget has one address use up its share while another client keeps working.
func TestBudget(t *testing.T) {
	w := newWorld(t)
	w.SetBudget(w.kv, 1<<20)
	greedy := w.clientAt("greedy", "192.0.2.1:700")
	honest := w.clientAt("honest", "192.0.2.2:700")
	open := func(c ClientID, i int) Status {
		_, st := w.Open(w.kv, &OpenArgs{Client: c, Owner: fmt.Append(nil, "o", i), Ino: inoOf(i), Access: AccessRead})
		return st
	}
	taken := 0
	for ; open(greedy, taken) == OK; taken++ {
		if taken > 1<<20/openBytes {
			t.Fatal("there is no end to it")
		}
	}
	if l := w.TakeLimit(); l != LimitHostBytes || w.TakeLimit() != "" {
		t.Errorf("met %q", l)
	}
	// Another client at the same address gets no more, even with another name or port.
	if _, st := w.ExchangeID(w.kv, &ExchangeArgs{Owner: []byte("greedy too"), Principal: root, Addr: "192.0.2.1:999"}); st != ErrDelay {
		t.Errorf("another client of that address: status %d", st)
	}
	for i := range taken / 2 {
		if st := open(honest, i); st != OK {
			t.Fatalf("open %d of another address: status %d", i, st)
		}
	}
	w.check() // also reloads the state
	w.ExpireClient(w.kv, greedy)
	if st := open(w.clientAt("after", "192.0.2.1:1"), 0); st != OK {
		t.Errorf("after the greedy client is gone: status %d", st)
	}
}

// TestSmallReplies fills the space for recorded replies with large replies.
func TestSmallReplies(t *testing.T) {
	w := newWorld(t)
	w.limits.ReplyBytes = 4096
	_, greedy := w.client("greedy")
	_, honest := w.client("honest")
	w.Record(w.kv, greedy, 0, 1, 0, make([]byte, 4096))
	w.Record(w.kv, honest, 0, 1, 0, []byte("small"))
	if v, reply, st := w.BeginMutating(honest, 0, 1, 0); v != Replay || string(reply) != "small" || st != OK {
		t.Errorf("verdict %d, reply %q, status %d", v, reply, st)
	}
}

// clientAt creates a client with the given address.
func (w *world) clientAt(owner, addr string) ClientID {
	w.t.Helper()
	r, st := w.ExchangeID(w.kv, &ExchangeArgs{Owner: []byte(owner), Verifier: [8]byte{1}, Principal: root, Addr: addr})
	w.want("ExchangeID", st, OK)
	w.session(r.Client)
	w.want("ReclaimComplete", w.ReclaimComplete(w.kv, r.Client), OK)
	return r.Client
}
