//go:build scale

package lab

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime/debug"
	"testing"
	"time"
)

// floorVariable names the environment variable that holds the address of a benchmark's server.
const floorVariable = "LAB_FLOOR"

// BenchmarkBareCrowd is TestManyClients without NFS and without a leader election. The same number
// of connections are reset and reopened, and each carries one request and reply.
func BenchmarkBareCrowd(b *testing.B) {
	if addr := os.Getenv(floorVariable); addr != "" {
		b.Fatalf("the echo server has stopped: %v", echoBarely(addr))
	}

	conns := make([]net.Conn, *clientCount)
	start := func(addr string) *exec.Cmd {
		cmd := exec.CommandContext(b.Context(), "/proc/self/exe", "-test.run=^$", "-test.bench=BareCrowd")
		cmd.Env = append(os.Environ(), floorVariable+"="+addr)
		ready, err := cmd.StderrPipe()
		if err != nil {
			b.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = cmd.Wait() }) // it was killed

		if _, err := ready.Read(make([]byte, 1)); err != nil {
			b.Fatal(err)
		}
		return cmd
	}

	ask := func(addr string) {
		clients := &crowd{Clients: len(conns)}
		clients.each(b, len(conns), func(i int) (err error) {
			if conns[i] != nil {
				_ = conns[i].Close()
			}
			from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 94, 1, byte(1+i%100))}}
			if conns[i], err = from.Dial("tcp", addr); err != nil {
				return err
			}

			call := make([]byte, 200)
			if _, err := conns[i].Write(call); err != nil {
				return err
			}
			_, err = io.ReadFull(conns[i], call)
			return err
		})
	}

	const former, next = "127.94.0.1:7495", "127.94.0.2:7495"
	leader := start(former)
	start(next)
	ask(former)

	gcPercent := debug.SetGCPercent(-1)
	defer debug.SetGCPercent(gcPercent)
	began := time.Now()
	if err := leader.Process.Kill(); err != nil {
		b.Fatal(err)
	}
	ask(next)
	b.Logf("%d clients wait up to %v", len(conns), time.Since(began).Round(time.Millisecond))
}

// echoBarely runs an echo server, and says on standard error when it is listening.
func echoBarely(addr string) error {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	fmt.Fprintln(os.Stderr, "ready")

	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		_ = conn.(*net.TCPConn).SetLinger(0) // as a node does
		go func() {
			buf := make([]byte, 512)
			for {
				n, err := conn.Read(buf)
				if err != nil {
					return
				}
				_, _ = conn.Write(buf[:n]) // the next read fails, too
			}
		}()
	}
}
