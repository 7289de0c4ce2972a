package transport

import (
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"
)

// benchmark runs a benchmark with two nodes and reports their combined CPU time.
func benchmark(b *testing.B, run func(sender, receiver *node)) {
	nodes := newCluster(b, 1, 2)
	sender := nodes.start(1, nil)
	receiver := nodes.start(2, nil)

	before := cpu(b)
	run(sender, receiver)
	b.ReportMetric(float64((cpu(b)-before).Nanoseconds())/float64(b.N), "cpu-ns/op")
}

// BenchmarkEntries sends 1 MiB entries that are acknowledged in order, with eight in flight.
func BenchmarkEntries(b *testing.B) {
	benchmark(b, func(sender, receiver *node) {
		msg := raftpb.Message{
			Type:    raftpb.MsgApp,
			From:    1,
			To:      2,
			Term:    1,
			Entries: []raftpb.Entry{{Index: 1, Term: 1, Data: make([]byte, 1<<20)}},
		}
		reach(b, sender, receiver, msg)
		drain(receiver.received)

		b.SetBytes(1 << 20)
		b.ReportAllocs()
		inFlight := 0
		for b.Loop() {
			if inFlight == 8 {
				<-receiver.received
				inFlight--
			}
			sender.group.Send([]raftpb.Message{msg})
			inFlight++
		}
		for ; inFlight > 0; inFlight-- {
			<-receiver.received
		}
	})
}

// BenchmarkRoundTrip sends an entry of 4 KiB and waits for its acknowledgement.
func BenchmarkRoundTrip(b *testing.B) {
	benchmark(b, func(sender, receiver *node) {
		msg := raftpb.Message{
			Type:    raftpb.MsgApp,
			From:    1,
			To:      2,
			Term:    1,
			Entries: []raftpb.Entry{{Index: 1, Term: 1, Data: make([]byte, 4<<10)}},
		}
		ack := raftpb.Message{Type: raftpb.MsgAppResp, From: 2, To: 1, Term: 1, Index: 1}
		reach(b, sender, receiver, msg)
		reach(b, receiver, sender, ack)
		drain(receiver.received)
		drain(sender.received)

		receiver.Join(1, 2, echoHandler{receiver.recorder, receiver.group, ack})
		b.ReportAllocs()
		for b.Loop() {
			sender.group.Send([]raftpb.Message{msg})
			<-sender.received
		}
	})
}

// echoHandler acknowledges every message.
type echoHandler struct {
	*recorder
	group *Group
	ack   raftpb.Message
}

func (h echoHandler) Receive(msgs []raftpb.Message) {
	for range msgs {
		h.group.Send([]raftpb.Message{h.ack})
	}
}

// cpu returns the CPU time of the process, which is less affected by other load on the machine than
// elapsed time is.
func cpu(b *testing.B) time.Duration {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
