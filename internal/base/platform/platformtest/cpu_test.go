package platformtest

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/platform"
)

// startEcho starts a server that returns what it receives. dial connects to it from another
// machine.
func startEcho(t *testing.T) (server *Process, dial func() net.Conn) {
	const address = "10.0.0.1:7"
	network := NewNetwork(t)
	server = network.NewMachine("10.0.0.1/24").Start()
	t.Cleanup(server.Kill)

	listener := Listen(platform.With(t.Context(), server), t, address)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.CopyBuffer(conn, conn, make([]byte, 1024)) }()
		}
	}()

	client := network.NewMachine("10.0.0.2/24").Context(t.Context())
	return server, func() net.Conn {
		conn, err := platform.Dial(client, "tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
}

// TestSlowServer checks how long a client waits for a server that is paused or short of CPU.
func TestSlowServer(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name        string
		pause       time.Duration
		share       float64
		others      int // clients whose requests arrive first
		least, most time.Duration
	}{
		{name: "unlimited", others: 1000, least: ms, most: ms},
		{name: "paused", pause: time.Second, least: time.Second, most: time.Second + ms},
		{name: "limited and idle", share: 0.1, least: ms, most: ms},
		{name: "one core and a crowd", share: 1, others: 1000, least: 100 * ms, most: 102 * ms},
		{name: "a tenth and a crowd", share: 0.1, others: 1000, least: 900 * ms, most: 1100 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			server, dial := startEcho(t)
			conn := dial()
			var others []net.Conn
			for range tt.others {
				others = append(others, dial())
			}
			synctest.Wait()

			server.LimitCPU(tt.share)
			server.Pause(tt.pause)
			for _, other := range others {
				_, _ = other.Write([]byte("x"))
			}
			time.Sleep(time.Microsecond)

			began := time.Now()
			_, writeErr := conn.Write([]byte("x"))
			_, readErr := conn.Read(make([]byte, 1))
			took := time.Since(began)
			if err := errors.Join(writeErr, readErr); err != nil || took < tt.least || took > tt.most {
				t.Errorf("%s: %v after %v, want a reply after %v to %v", tt.name, err, took, tt.least, tt.most)
			}
		})
	}
}

// TestPausedProcess checks that the machine of a paused process goes on working, while the process
// has no effect.
func TestPausedProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, dial := startEcho(t)
		began := time.Now()
		server.Pause(time.Second)

		clientEnd := dial().(*conn)
		_, _ = clientEnd.Write([]byte("x"))
		_, _ = clientEnd.peer.Write([]byte("y"))
		time.Sleep(time.Second / 2)
		if info := clientEnd.TCPInfo(); info.Bytes_acked != 1 || info.Bytes_received != 0 {
			t.Errorf("%d bytes are acknowledged and %d received, want 1 and 0", info.Bytes_acked, info.Bytes_received)
		}

		server.AwaitRunning()
		if took := time.Since(began); took != time.Second {
			t.Errorf("the process runs after %v, want 1s", took)
		}
		got := make([]byte, 2)
		if _, err := io.ReadFull(clientEnd, got); err != nil || string(got) != "yx" {
			t.Errorf("read %q, %v, want \"yx\"", got, err)
		}

		server.Pause(time.Hour)
		_, _ = clientEnd.peer.Write([]byte("z"))
		server.Kill()
		if n, err := clientEnd.Read(got); !errors.Is(err, io.EOF) {
			t.Errorf("read %q, %v from a process that was killed in its pause, want EOF", got[:n], err)
		}
	})
}
