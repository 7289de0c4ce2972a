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
	id, s := w.client("bench")
	return w.Tables, id, s
}

// BenchmarkMutating measures the cost of every mutating request: a duplicate check, and recording a
// reply the size of a WRITE's or an OPEN's.
func BenchmarkMutating(b *testing.B) {
	for _, size := range []int{160, 400} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			ts, _, s := benchWorld(b)
			kv := &discard{}
			reply := make([]byte, size)
			seq := uint32(0)
			b.ReportAllocs()
			for b.Loop() {
				seq++
				if _, _, st := ts.BeginMutating(s, seq%8, seq, 7); st != nfsstatus.OK {
					b.Fatal(st)
				}
				ts.Record(kv, s, seq%8, seq, 7, reply)
			}
		})
	}
}

func BenchmarkAdmit(b *testing.B) {
	ts, _, s := benchWorld(b)
	f := NewSessionTracker[int](TrackerConfig{}, 0, 0)
	seq := uint32(0)
	b.ReportAllocs()
	for b.Loop() {
		seq++
		if st := f.Admit(ts, SequenceArgs{Session: s, Seq: seq}, int64(seq), false, false); st != nfsstatus.OK {
			b.Fatal(st)
		}
	}
}

// The paths of every READ and WRITE do not allocate.
func TestNoAllocations(t *testing.T) {
	w := newWorld(t)
	id, s := w.client("a")
	sid := w.open(id, "oo", 7, locks.AccessBoth, 0)
	kv := &discard{}
	reply := make([]byte, 200)
	seq := uint32(0)
	f := NewSessionTracker[int](TrackerConfig{}, 0, 0)
	for name, fn := range map[string]func(){
		"BeginMutating and Record": func() {
			seq++
			w.BeginMutating(s, 0, seq, 1)
			w.Record(kv, s, 0, seq, 1, reply[:100+seq%100])
		},
		"CheckIO": func() { w.locks.Opens.CheckIO(id, 7, sid, locks.AccessRead) },
		"Admit":   func() { seq++; f.Admit(w.Tables, SequenceArgs{Session: s, Slot: 1, Seq: seq}, 0, false, false) },
	} {
		for range 200 { // buffers reach their size
			fn()
		}
		if n := testing.AllocsPerRun(100, fn); n != 0 {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
}
