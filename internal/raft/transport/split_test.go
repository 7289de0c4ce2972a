package transport

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/network/link"
)

// splitPair is two nodes in virtual time, of which the first sends entries to the second.
type splitPair struct {
	t                *testing.T
	sender, receiver *node
	dialFails        atomic.Bool
	lastDialed       atomic.Pointer[link.Conn]
	data             []byte
	index            uint64
}

func newSplitPair(t *testing.T) *splitPair {
	p := &splitPair{t: t, data: make([]byte, 2<<20)}
	_, _ = rand.NewChaCha8([32]byte{}).Read(p.data)

	network := newCluster(t, 1, 2)
	p.receiver = network.start(2, nil)
	p.sender = network.start(1, func(cfg *Config) {
		dial := cfg.Dial
		cfg.Dial = func(ctx context.Context, id uint64, addr string) (*link.Conn, error) {
			if p.dialFails.Load() {
				return nil, io.ErrClosedPipe
			}
			conn, err := dial(ctx, id, addr)
			p.lastDialed.Store(conn)
			return conn, err
		}
	})
	p.sender.busyBytes = 3 << 20
	time.Sleep(time.Second)
	return p
}

// exchange sends a message for each list of entry sizes, and checks that all arrive in order.
func (p *splitPair) exchange(sizes ...[]int) {
	p.t.Helper()
	var msgs []raftpb.Message
	for _, entrySizes := range sizes {
		msg := raftpb.Message{Type: raftpb.MsgApp, From: 1, To: 2, Index: p.index}
		for _, size := range entrySizes {
			p.index++
			msg.Entries = append(msg.Entries, raftpb.Entry{Index: p.index, Data: p.data[p.index:][:size]})
		}
		msgs = append(msgs, msg)
	}

	p.sender.group.Send(msgs)
	for _, want := range msgs {
		if got := p.receiver.next(p.t); !reflect.DeepEqual(got, want) {
			p.t.Fatalf("the message after entry %d differs from the one that was sent", want.Index)
		}
	}
}

// load sends busyBytes with a pause after each MiB, and returns the receiver's side connection.
func (p *splitPair) load(pause time.Duration) *incomingSide {
	p.t.Helper()
	for range p.sender.busyBytes >> 20 {
		p.exchange([]int{1 << 20})
		time.Sleep(pause)
	}
	time.Sleep(busyPeriod)
	return p.receiver.peer(1).side.Load()
}

func TestSplitting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSplitPair(t)
		if p.load(0) != nil {
			t.Fatal("a side connection was opened before the cluster version allowed it")
		}
		p.sender.AllowSplitting()
		if p.load(busyPeriod*2/3) != nil {
			t.Fatal("a side connection was opened for little traffic")
		}

		p.dialFails.Store(true)
		p.load(0)
		p.dialFails.Store(false)
		if p.load(0) == nil {
			t.Fatal("a busy lane has no side connection")
		}

		const large = minSplitBytes
		p.exchange([]int{9}, []int{large}, nil, []int{large + 1}, []int{5, large, large, 7}, []int{1})
		if len(p.sender.unreachable) > 0 {
			t.Error("the peer was reported as unreachable")
		}

		synctest.Wait()

		// A half without a frame keeps the receiver from seeing the end of the side connection.
		if _, err := p.lastDialed.Load().Write([]byte{0}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		p.sender.Close()
		time.Sleep(time.Second)
		if len(p.receiver.gone) == 0 {
			t.Error("the death of a peer with a side connection went unnoticed")
		}
	})
}

func TestUnusedSideEndsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSplitPair(t)
		p.sender.AllowSplitting()

		for _, breaks := range []bool{true, false, true} {
			side := p.load(0)
			time.Sleep(2 * busyPeriod)
			if breaks {
				_ = side.conn.Close()
			}

			// Light traffic does not keep the connection.
			for range 3 {
				p.exchange([]int{minSplitBytes})
				time.Sleep(retireAfter * 3 / 4)
			}
			if p.receiver.peer(1).side.Load() != nil || len(p.sender.unreachable) > 0 {
				t.Fatalf("broken: %v: the side connection is still open, or has ended the lane's", breaks)
			}
		}
	})
}

func TestSplitConnectionsFailTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSplitPair(t)
		p.sender.AllowSplitting()

		for _, tt := range []struct {
			name string
			fail func(side *incomingSide)
		}{
			{"the side connection breaks", func(side *incomingSide) { _ = side.conn.Close() }},
			{"the lane's connection breaks", func(*incomingSide) { p.sender.peer(2).bulk.disconnect() }},
			{"a second half is orphaned", func(*incomingSide) {
				p.receiver.peer(1).side.Store(nil)
				msg := bulk
				msg.Entries = []raftpb.Entry{{Index: 1, Data: p.data}}
				p.sender.group.Send([]raftpb.Message{msg})
			}},
		} {
			side := p.load(0)
			drain(p.sender.unreachable)
			tt.fail(side)
			time.Sleep(time.Second)
			if len(p.sender.unreachable) == 0 {
				t.Errorf("%s: Raft was not told that messages may be lost", tt.name)
			}
			p.exchange([]int{minSplitBytes})

			select {
			case <-side.closed:
			case <-time.After(orphanTimeout):
				t.Errorf("%s: the side connection is still served", tt.name)
			}
		}
	})
}

// readSplit reads a frame from a lane that has received primary, and whose side connection has the
// ID 1, receives side, and breaks a second later.
func readSplit(t *testing.T, primary, side string) (frame []byte, err error) {
	synctest.Test(t, func(t *testing.T) {
		sender := &peer{transport: new(Transport), ctx: t.Context()}
		accepted, dialed := net.Pipe()
		defer dialed.Close()
		time.AfterFunc(time.Second, func() { _ = dialed.Close() })

		go func() { _ = sender.serveSide(accepted, bufio.NewReader(accepted)) }()
		if _, err := io.ReadFull(dialed, make([]byte, sideIDBytes)); err != nil {
			t.Fatal(err)
		}
		go func() { _, _ = io.WriteString(dialed, side) }()
		frame, err = sender.readFrame(bufio.NewReader(strings.NewReader(primary)))
	})
	return frame, err
}

// splitHead starts a split frame of 101 bytes for the side connection 1. It freezes the format.
const splitHead = "\x80\x00\x00\x65" + "\x00\x00\x00\x00\x00\x00\x00\x01"

func TestReadSplitFrame(t *testing.T) {
	first := strings.Repeat("a", 50)
	second := strings.Repeat("b", 51)
	for _, tt := range []struct {
		name, primary, side string
		want                error
	}{
		{"whole", splitHead + first, second, nil},
		{"first half cut off", splitHead + first[1:], second, io.ErrUnexpectedEOF},
		{"second half cut off", splitHead + first, second[1:], errSideClosed},
		{"another side connection", splitHead[:11] + "\x02" + first, second, errSideClosed},
		{"too long", "\xff" + splitHead[1:], second, ErrBadFrame},
		{"empty", "\x80\x00\x00\x00" + splitHead[4:], second, ErrBadFrame},
	} {
		frame, err := readSplit(t, tt.primary, tt.side)
		if !errors.Is(err, tt.want) || (err == nil && string(frame) != first+second) {
			t.Errorf("%s: got %q and the error %v, want the error %v", tt.name, frame, err, tt.want)
		}
	}
}

func FuzzReadSplitFrame(f *testing.F) {
	f.Add(splitHead+strings.Repeat("a", 50), strings.Repeat("b", 51))
	f.Fuzz(func(t *testing.T, primary, side string) {
		frame, err := readSplit(t, primary, side)
		wasJoined := err == nil && primary[0] >= splitHead[0]
		if wasJoined && !bytes.HasPrefix([]byte(side), frame[len(frame)/2:]) {
			t.Error("the second half is not what the side connection has received")
		}
	})
}
