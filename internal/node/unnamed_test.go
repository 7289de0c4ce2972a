package node

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/internal/base/clock/clocktest"
	"holdfast/internal/wire/nfsclient"
)

// nameServer resolves every host to 127.0.0.1, unless it is silent.
type nameServer struct{ silent atomic.Bool }

// dial is the Dial function for net.Resolver.
func (s *nameServer) dial(context.Context, string, string) (net.Conn, error) {
	if s.silent.Load() {
		return nil, context.DeadlineExceeded
	}
	here, there := net.Pipe()
	go func() {
		defer there.Close()
		for s.answer(there) == nil {
		}
	}()
	return here, nil
}

// answer answers one question (RFC 1035 section 4).
func (s *nameServer) answer(c io.ReadWriter) error {
	var size [2]byte
	if _, err := io.ReadFull(c, size[:]); err != nil {
		return err
	}
	m := make([]byte, binary.BigEndian.Uint16(size[:]))
	if _, err := io.ReadFull(c, m); err != nil {
		return err
	}
	end := 12
	for m[end] != 0 {
		end += 1 + int(m[end])
	}
	kind := binary.BigEndian.Uint16(m[end+1:])
	m = m[:end+5]
	copy(m[2:], []byte{0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}) // an answer to one question
	if kind == 1 {
		m[7] = 1
		m = append(m, 0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 127, 0, 0, 1)
	}
	_, err := c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(m))), m...))
	return err
}

// TestNamesUnknown checks access while the name server is not responding. A client that is allowed
// only by name is neither refused nor admitted. A client whose name has fewer rights than its
// network does not get the network's rights. Once resolved, the addresses survive a restart.
func TestNamesUnknown(t *testing.T) {
	checkGoroutines(t)
	names := &nameServer{}
	useNameServer(t, names.dial)
	names.silent.Store(true)
	c := newCluster(t, clusterOptions{exports: `
      - path: /named
        mode: "0777"
        clients:
          - {match: web1.example.org., options: [rw, insecure]}
      - path: /data
        mode: "0777"
        clients:
          - {match: 127.0.0.0/8, options: [rw, insecure]}
          - {match: web2.example.org., options: [ro, insecure]}`}).startAll()
	leader := c.leader()

	data := c.mount("4.1", "/data")
	type outcome struct {
		what string
		err  error
	}
	ended := make(chan outcome)
	begin := func(what string, do func() error) { go func() { ended <- outcome{what, do()} }() }
	versions := []string{"3", "4.1"}
	for _, version := range versions {
		begin("mount "+version, func() error {
			cl, err := nfsclient.Mount(c.context(), nfsclient.Config{Address: c.addr, Export: "/named", Version: version, IOBytes: 64 << 10})
			if err != nil {
				return err
			}
			return errors.Join(c.write(cl, "f"+version, []byte("x")), cl.Close(c.context()))
		})
	}
	begin("write", func() error { return c.write(data, "f", []byte("x")) })
	c.logged(leader, "a client is waiting")
	select {
	case o := <-ended:
		t.Fatalf("%s ended before the name is known: %v", o.what, o.err)
	default:
	}
	names.silent.Store(false)
	for range len(versions) + 1 {
		switch o := <-ended; {
		case o.what == "write" && !errors.Is(o.err, nfsclient.ErrROFS):
			t.Errorf("a client that its name lets only read has written: %v", o.err)
		case o.what != "write" && o.err != nil:
			t.Errorf("%s: %v", o.what, o.err)
		}
	}

	for _, n := range c.nodes { // each node resolves names itself
		await(t, testTimeout, func() bool {
			files, _ := filepath.Glob(filepath.Join(c.dir, n.name, "volumes", "*", "names.json"))
			if len(files) == 0 {
				return false
			}
			b, err := os.ReadFile(files[0])
			return err == nil && bytes.Contains(b, []byte("web1"))
		}, func() string { return "node " + n.name + " does not remember the address" })
	}
	names.silent.Store(true)
	for _, n := range c.nodes {
		c.mustStop(n)
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	c.leader()
	clock := clocktest.Start(t)
	c.mustWrite(c.mount("3", "/named"), "g", []byte("x"))
	if took := clock.Stop(); took > 1500*time.Millisecond {
		t.Errorf("after a restart a client waited for %v", took)
	}
}
