package rpc

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"
)

// TestSlowReader checks that a peer that does not read its replies blocks no sender: Send returns,
// reading from the peer pauses, and the peer is eventually dropped.
func TestSlowReader(t *testing.T) {
	ended := make(chan error, 1)
	var sent sync.Map
	server := startServer(t, ServerConfig{
		Conn: ConnConfig{
			MaxQueued:    8 << 10,
			WriteTimeout: 100 * time.Millisecond,
			Handler: HandlerFunc(func(c *Conn, rec Record) {
				rec.Done()
				sent.Store(rec.Buf[3], true)
				for range 16 {
					_ = c.Send(make([]byte, 4<<10))
				}
			}),
		},
		Closed: func(_ *Conn, err error) { ended <- err },
	})

	nc, err := net.Dial("tcp", server.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	for i := range uint32(200) {
		if _, err := nc.Write(fragments(callRecord(i, nil), 1000)); err != nil {
			break
		}
	}

	err = <-ended
	var ne net.Error
	if !errors.As(err, &ne) || !ne.Timeout() {
		t.Errorf("ended with %v, want a timeout", err)
	}

	n := 0
	sent.Range(func(any, any) bool {
		n++
		return true
	})
	if n >= 200 {
		t.Errorf("%d calls were read although no reply was, want fewer than 200", n)
	}
	if left := server.shared.outputBytes.Load(); left != 0 {
		t.Errorf("%d bytes of output are still counted, want 0", left)
	}
}

// TestOutputLimit checks that connections with a lot of unread output are closed when the total
// exceeds the limit.
func TestOutputLimit(t *testing.T) {
	ended := make(chan error, 1)
	s := startServer(t, ServerConfig{
		Conn: ConnConfig{MaxQueued: 1 << 20, Handler: HandlerFunc(func(c *Conn, rec Record) {
			rec.Done()
			for range 64 {
				_ = c.Send(make([]byte, 1<<20))
			}
		})},
		MaxOutputBytes: 8 << 20,
		Closed:         func(_ *Conn, err error) { ended <- err },
	})

	nc, err := net.Dial("tcp", s.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	if _, err := nc.Write(fragments(callRecord(1, nil), 1000)); err != nil {
		t.Fatal(err)
	}

	if err := <-ended; !errors.Is(err, ErrSlowReader) {
		t.Errorf("the connection ended with %v, want ErrSlowReader", err)
	}
	if left := s.shared.outputBytes.Load(); left != 0 {
		t.Errorf("%d bytes of output are still counted, want 0", left)
	}
}

// TestOutputShare has one address leave replies unread on many connections, each with only a little
// output.
func TestOutputShare(t *testing.T) {
	const conns = 16
	ended := make(chan error, conns)
	s := startServer(t, ServerConfig{
		Conn: ConnConfig{MaxQueued: 16 << 20, Handler: HandlerFunc(func(c *Conn, rec Record) {
			rec.Done()
			_ = c.Send(make([]byte, 8<<20))
		})},
		MaxOutputBytes: 128 << 20,
		Closed:         func(_ *Conn, err error) { ended <- err },
	})

	for range conns {
		nc, err := net.Dial("tcp", s.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		if _, err := nc.Write(fragments(callRecord(1, nil), 1000)); err != nil {
			t.Fatal(err)
		}
	}

	if err := <-ended; !errors.Is(err, ErrSlowReader) {
		t.Errorf("a connection ended with %v, want ErrSlowReader", err)
	}
}

// TestSendOrder checks that records from many senders arrive intact, exactly once and in per-sender
// order, with and without a socket.
func TestSendOrder(t *testing.T) {
	for _, kind := range []string{"tcp", "pipe"} {
		t.Run(kind, func(t *testing.T) {
			a, b := pair(t, kind)
			const senders, each = 8, 300
			var released sync.WaitGroup
			released.Add(senders * each)
			conn := NewConn(a, ConnConfig{Log: quiet()})
			for sender := range senders {
				go func() {
					for i := range each {
						rec := make([]byte, 16+(i%7)*3000)
						binary.BigEndian.PutUint32(rec, uint32(sender))
						binary.BigEndian.PutUint32(rec[4:], 0) // a call
						binary.BigEndian.PutUint32(rec[8:], uint32(i))
						_ = conn.SendRelease(rec, func([]byte) { released.Done() })
					}
				}()
			}

			var next [senders]uint32
			received := 0
			var peer *Conn
			peer = NewConn(b, ConnConfig{Log: quiet(), Handler: HandlerFunc(func(_ *Conn, rec Record) {
				message := rec.Bytes()
				sender := binary.BigEndian.Uint32(message)
				i := binary.BigEndian.Uint32(message[8:])
				if i != next[sender] || len(message) != 16+int(i%7)*3000 {
					t.Errorf("sender %d: record %d of %d bytes, want number %d", sender, i, len(message), next[sender])
				}

				next[sender]++
				rec.Done()
				received++
				if received == senders*each {
					peer.Close()
				}
			})})
			if err := peer.Run(); err != ErrClosed {
				t.Errorf("Run: got %v after %d records, want ErrClosed after %d", err, received, senders*each)
			}

			conn.Close()
			released.Wait()
			_ = conn.Run()
		})
	}
}

// pair returns the two ends of a connection of the kind "pipe" or "tcp".
func pair(t testing.TB, kind string) (client, server net.Conn) {
	t.Helper()
	if kind == "pipe" {
		return net.Pipe()
	}

	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	client, err = net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	server, err = ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return client, server
}

func BenchmarkEcho(b *testing.B) {
	for _, size := range []int{128, 1 << 20} {
		for _, depth := range []int{1, 16} {
			b.Run(fmt.Sprintf("%d/depth=%d", size, depth), func(b *testing.B) { benchmarkEcho(b, size, depth) })
		}
	}
}

// benchmarkEcho measures the server's connection against a plain socket that pipelines depth calls.
func benchmarkEcho(b *testing.B, size, depth int) {
	free := make(chan []byte, 64)
	put := func(p []byte) { free <- p }
	s := startServer(b, ServerConfig{Conn: ConnConfig{Headroom: 104, Handler: HandlerFunc(func(c *Conn, rec Record) {
		// Reuse the record as the reply, so that the benchmark measures only the connection.
		m := rec.Bytes()
		m[7] = msgReply
		rec.Done()
		_ = c.SendRelease(m, put)
		<-free
	})}})

	client, err := net.Dial("tcp", s.addr)
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()

	one := fragments(callRecord(1, make([]byte, size-40)), 1<<30)
	batch := bytes.Repeat(one, depth)
	replies := make([]byte, len(batch))

	b.SetBytes(int64(2 * size))
	b.ReportAllocs()
	b.ResetTimer()
	for n := 0; n < b.N; n += depth {
		go func() { _, _ = client.Write(batch) }()
		if _, err := io.ReadFull(client, replies); err != nil {
			b.Fatal(err)
		}
	}
}

func TestQueue(t *testing.T) {
	a, b := pair(t, "tcp")
	c := NewConn(a, ConnConfig{})
	defer c.Close()
	for want, then := range map[string]func(){
		"\x80\x00\x00\x01q":                  c.Flush,
		"\x80\x00\x00\x01q\x80\x00\x00\x01s": func() { _ = c.Send([]byte("s")) },
	} {
		if err := c.Queue([]byte("q")); err != nil || c.out.unreadReplies() == 0 {
			t.Fatalf("Queue: got %v and a backlog of %d, want the record to wait", err, c.out.unreadReplies())
		}

		then()
		got := make([]byte, len(want))
		_ = b.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := io.ReadFull(b, got); err != nil || string(got) != want {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
}
