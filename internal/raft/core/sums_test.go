package core

import (
	"bytes"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/wal"
)

func TestSumsTravel(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(msg *raftpb.Message)
		known  bool
	}{
		{"as it was sent", func(*raftpb.Message) {}, true},
		{"damaged on its way", func(msg *raftpb.Message) { msg.Entries[0].Data[9]++ }, true},
		{"without checksums", func(msg *raftpb.Message) { msg.Context = nil }, false},
		{"cut off", func(msg *raftpb.Message) { msg.Context = msg.Context[:3] }, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			g := calm(t, 1, 2)
			lead := g.leader()
			data := bytes.Repeat([]byte{7}, minChecksumBytes)
			var want wal.Sums
			want.Compute(data)

			check := func(work AppendWork, known bool) {
				t.Helper()
				if sum, ok := work.Sums.Of(work.Entries[0].Data); ok != known || (ok && sum != want[0].CRC) {
					t.Errorf("the log gets %x, %v; want %x, %v", sum, ok, want[0].CRC, known)
				}
			}

			if _, err := lead.core.Propose(lead.clock(), [][]byte{data}); err != nil {
				t.Fatal(err)
			}
			out := lead.core.Take()
			check(out.Appends[0], true)

			msg := out.Messages[0]
			msg.Entries = []raftpb.Entry{msg.Entries[0]}
			msg.Entries[0].Data = bytes.Clone(data)
			tt.change(&msg)
			to := g.byID[msg.To]
			to.core.Step(to.clock(), msg)
			check(to.core.Take().Appends[0], tt.known)
		})
	}
}

// TestPreparedSums checks that a prepared checksum is not computed again, and that it does not
// apply to the next entry in the same buffer.
func TestPreparedSums(t *testing.T) {
	data := make([]byte, minChecksumBytes)
	prepared := SumsFor(data)
	data[0]++

	var queue FairQueue
	queue.AddSums(prepared)
	for i, want := range []uint32{prepared[0].CRC, SumsFor(data)[0].CRC} {
		lead := calm(t, 1, 2).leader() // Its window has room for only one such entry.
		queue.Propose(lead.core, lead.clock(), [][]byte{data})
		if got, _ := lead.core.Take().Appends[0].Sums.Of(data); got != want {
			t.Errorf("entry %d has the checksum %x, want %x", i, got, want)
		}
	}
}
