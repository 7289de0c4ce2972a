//go:build !race

package state

import (
	"fmt"
	"testing"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

func benchWorld(b *testing.B) (*Tables, locks.ClientID, SessionID) {
	w := newWorld(b)
	id, session := w.client("bench")
	return w.Tables, id, session
}

// BenchmarkMutating measures the cost of every mutating request: a duplicate check, and recording a
// reply the size of a WRITE's or an OPEN's.
func BenchmarkMutating(b *testing.B) {
	for _, size := range []int{160, 400} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			tables, _, session := benchWorld(b)
			kv := &discard{}
			reply := make([]byte, size)
			seq := uint32(0)

			b.ReportAllocs()
			for b.Loop() {
				seq++
				if _, _, st := tables.BeginMutating(session, seq%8, seq, 7); st != nfsstatus.OK {
					b.Fatalf("BeginMutating: got %v, want OK", st)
				}
				tables.Record(kv, session, seq%8, seq, 7, reply)
			}
		})
	}
}

func BenchmarkAdmit(b *testing.B) {
	tables, _, session := benchWorld(b)
	tracker := NewSessionTracker[int](TrackerConfig{}, 0, 0)
	seq := uint32(0)

	b.ReportAllocs()
	for b.Loop() {
		seq++
		args := SequenceArgs{Session: session, Seq: seq}
		if st := tracker.Admit(tables, args, int64(seq), false, false); st != nfsstatus.OK {
			b.Fatalf("Admit: got %v, want OK", st)
		}
	}
}

// The paths of every READ and WRITE do not allocate.
func TestNoAllocations(t *testing.T) {
	w := newWorld(t)
	id, session := w.client("a")
	sid := w.open(id, "oo", 7, locks.AccessBoth, 0)

	kv := &discard{}
	reply := make([]byte, 200)
	seq := uint32(0)
	tracker := NewSessionTracker[int](TrackerConfig{}, 0, 0)

	for name, fn := range map[string]func(){
		"BeginMutating and Record": func() {
			seq++
			_, _, _ = w.BeginMutating(session, 0, seq, 1)
			w.Record(kv, session, 0, seq, 1, reply[:100+seq%100])
		},
		"CheckIO": func() { _ = w.locks.Opens.CheckIO(id, 7, sid, locks.AccessRead) },
		"Admit": func() {
			seq++
			_ = tracker.Admit(w.Tables, SequenceArgs{Session: session, Slot: 1, Seq: seq}, 0, false, false)
		},
	} {
		for range 200 { // buffers reach their size
			fn()
		}
		if n := testing.AllocsPerRun(100, fn); n != 0 {
			t.Errorf("%s: got %v allocations, want 0", name, n)
		}
	}
}
