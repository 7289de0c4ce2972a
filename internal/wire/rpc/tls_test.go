package rpc

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"io"
	"math/big"
	"net"
	"sync"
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
