//go:build !race

package gateway

import (
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/base/invariants"
	"holdfast/internal/volume"
)

// writeProposer returns a function that takes a small WRITE through all of the gateway's steps. The
// entry is not applied, so the same request can be retried forever.
func writeProposer(t testing.TB) (propose func()) {
	h := newHarness(t)
	session := h.newSession()
	session.create("f")
	file := session.open("f", nfsv4.OPEN4_SHARE_ACCESS_WRITE)
	write := &nfsv4.NfsArgop4_OP_WRITE{Opwrite: nfsv4.Write4args{Stateid: file.sid, Data: make([]byte, 4096)}}
	record := session.next(file.fh, write, getattr4())

	room := volume.HeadroomBytes(len(h.rules))
	buf := make([]byte, room+len(record))
	req := new(Request)
	return func() {
		copy(buf[room:], record)
		if _, err := h.g.Decode(h.conn, buf[room:], req); err != nil || h.g.Conflict(req) != nil {
			t.Fatalf("the WRITE has a conflict, or the error %v", err)
		}
		if err := h.g.Propose(h.conn, req, buf, nil /* done */); err != nil || len(h.raft.entries) != 1 {
			t.Fatalf("got %d entries and the error %v, want one entry", len(h.raft.entries), err)
		}

		h.g.Applied(h.raft.entries[0], nil /* reply */, false /* more */)
		h.raft.entries = h.raft.entries[:0]
	}
}

func TestProposeAllocations(t *testing.T) {
	limit := 1.0 // the name of the caller's machine
	if invariants.Enabled {
		limit++ // frame's copy of the header
	}
	if got := testing.AllocsPerRun(100, writeProposer(t)); got > limit {
		t.Errorf("got %v allocations, want at most %v", got, limit)
	}
}

func BenchmarkProposeWrite(b *testing.B) {
	propose := writeProposer(b)
	b.ReportAllocs()
	for b.Loop() {
		propose()
	}
}
