package rpc

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/wire/xdr"
)

func selfSigned(t testing.TB) *tls.Config {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
}

func probeRecord() []byte {
	var e xdr.Encoder
	AppendCall(&e, 9, ProgNFS, 4, 0, &Auth{Flavor: AuthTLS})
	return fragments(e.Bytes(), e.Len())
}

// probe sends a probe followed by more, and returns the reply, or nil if the connection closes.
func probe(nc net.Conn, more []byte) []byte {
	mark := make([]byte, 4)
	if _, err := nc.Write(append(probeRecord(), more...)); err != nil {
		return nil
	}
	if _, err := io.ReadFull(nc, mark); err != nil {
		return nil
	}
	reply, _ := io.ReadAll(io.LimitReader(nc, int64(mark[3])))
	return reply
}

func TestTLS(t *testing.T) {
	config := selfSigned(t)
	// The handler echoes only calls that have TLS, and refuses probes.
	handler := HandlerFunc(func(c *Conn, rec Record) {
		rejection, rejected := ParseCall(rec.Bytes(), new(Call)).(*RejectError)
		if !rejected && c.TLS() != nil {
			echo(c, rec)
			return
		}

		if rejection == nil {
			rejection = &RejectError{AuthStat: AuthTooWeak}
		}
		var e xdr.Encoder
		AppendRejected(&e, rejection)
		_ = c.Send(e.Bytes())
		rec.Done()
	})
	s := NewServer(ServerConfig{
		Log:  quiet(),
		Conn: ConnConfig{TLS: func(*Conn) *tls.Config { return config }, Handler: handler},
	})
	connect := func() net.Conn {
		client, server := pair(t, "tcp")
		t.Cleanup(serveConn(t, s, server))
		return client
	}

	if reply := probe(connect(), fragments(callRecord(1, nil), 100)); reply != nil {
		t.Errorf("a probe followed by clear text: got the reply %x, want the connection closed", reply)
	}

	nc := connect()
	if reply := probe(nc, nil); !bytes.Contains(reply, []byte(StartTLS)) {
		t.Fatalf("probe: got the reply %x, want one with %s", reply, StartTLS)
	}
	session := tls.Client(nc, &tls.Config{InsecureSkipVerify: true})
	if reply := probe(session, nil); !bytes.HasSuffix(reply, []byte{0, 0, 0, authError, 0, 0, 0, AuthBadCred}) {
		t.Errorf("second probe: got the reply %x, want AUTH_BADCRED", reply)
	}

	c := NewConn(session, ConnConfig{})
	var work sync.WaitGroup
	work.Go(func() { _ = c.Run() })
	defer work.Wait()
	defer c.Close()

	var calls sync.WaitGroup
	for _, size := range []int{0, 4, 600, 20 << 10, tlsBatchBytes, 1 << 20, 1 << 20} {
		calls.Go(func() {
			args := bytes.Repeat([]byte{byte(size), 1, 2, 3}, size/4)
			if got, err := c.Call(t.Context(), ProgNFS, 4, 1, &Auth{}, args); err != nil || !bytes.Equal(got, args) {
				t.Errorf("call of %d bytes: got %d bytes, %v, want the arguments back", size, len(got), err)
			}
		})
	}
	calls.Wait()
}

// tlsEnds returns the ends of a connection with TLS. Neither is reading.
func tlsEnds(t *testing.T) (client, server *Conn) {
	a, b := pair(t, "tcp")
	config := selfSigned(t)
	client = NewConn(a, ConnConfig{})
	server = NewConn(b, ConnConfig{TLS: func(*Conn) *tls.Config { return config }, Handler: HandlerFunc(echo)})
	t.Cleanup(client.Close)
	t.Cleanup(server.Close)

	accepted := make(chan error, 1)
	go func() { accepted <- server.readNext() }()
	err := client.UseTLS(ProgNFS, 4, &tls.Config{InsecureSkipVerify: true}, time.Minute)
	if err := errors.Join(err, <-accepted); err != nil {
		t.Fatal(err)
	}
	return client, server
}

// countingSocket counts the writes that senders make themselves.
type countingSocket struct {
	syscall.RawConn
	writes int
}

func (s *countingSocket) Write(write func(fd uintptr) bool) error {
	s.writes++
	return s.RawConn.Write(write)
}

func TestTLSSenderWritesWithoutWaiting(t *testing.T) {
	client, server := tlsEnds(t)
	socket := &countingSocket{RawConn: server.raw}
	server.raw = socket

	const batchRecords = 16
	record := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 500) }
	sent := 0
	sendBatch := func() {
		for range batchRecords {
			if err := server.Queue(record(sent)); err != nil {
				t.Fatal(err)
			}
			sent++
		}
		server.Flush()
	}

	sendBatch()
	if left := server.out.unreadReplies(); socket.writes != 1 || left != 0 {
		t.Errorf("Flush made %d writes and left %d bytes, want 1 and 0", socket.writes, left)
	}

	// The socket fills up in the middle of an encrypted batch, which the flusher must finish.
	for server.out.unreadReplies() < 3*tlsBatchBytes {
		sendBatch()
	}
	for i := range sent {
		if got, err := client.reader.next(); err != nil || !bytes.Equal(got, record(i)) {
			t.Fatalf("record %d: got %x, %v, want it unchanged", i, got, err)
		}
	}
}

func TestTLSShowsPipelinedCalls(t *testing.T) {
	client, server := tlsEnds(t)
	call := fragments(callRecord(1, nil), 100)
	session := client.tls.Load()
	session.under.beginBatch()
	for range 3 {
		if _, err := session.conn.Write(call); err != nil {
			t.Fatal(err)
		}
	}
	records := session.under.endBatch()

	// The third TLS record is incomplete at first.
	cut := len(records) - 10
	for i, step := range []struct {
		arrives  []byte
		buffered int
	}{
		{arrives: records[:cut], buffered: len(call)},
		{},
		{arrives: records[cut:]},
	} {
		if _, err := client.netConn.Write(step.arrives); err != nil {
			t.Fatal(err)
		}
		if _, err := server.reader.next(); err != nil || server.Buffered() != step.buffered {
			t.Fatalf("call %d: got %v and %d buffered bytes, want %d", i, err, server.Buffered(), step.buffered)
		}
	}
}

func TestTLSControlRecordsAreBounded(t *testing.T) {
	under := &batchingConn{established: true}
	kept := bytes.Repeat([]byte("k"), maxControlBytes+1)
	if _, err := under.Write(kept); err != nil {
		t.Fatal(err)
	}
	if _, err := under.Write([]byte("more")); err == nil {
		t.Error("a record beyond the limit was accepted, want an error")
	}

	under.beginBatch()
	if got := under.endBatch(); !bytes.Equal(got, kept) {
		t.Errorf("the next batch has %d bytes, want the %d that were waiting", len(got), len(kept))
	}
}
