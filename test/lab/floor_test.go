//go:build scale

package lab

import (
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
		b.Fatal(echoBarely(addr))
	}
	conns := make([]net.Conn, *clientCount)
	start := func(addr string) *exec.Cmd {
		cmd := exec.CommandContext(b.Context(), "/proc/self/exe", "-test.run=^$", "-test.bench=BareCrowd")
		cmd.Env = append(os.Environ(), floorVariable+"="+addr)
		ready, err := cmd.StderrPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = cmd.Wait() }) // it was killed
		if _, err := ready.Read(make([]byte, 1)); err != nil {
			b.Fatal(err)
		}
		return cmd
	}
	ask := func(addr string) {
		(&crowd{Clients: len(conns)}).each(b, len(conns), func(i int) (err error) {
			if conns[i] != nil {
				_ = conns[i].Close()
			}
			from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 94, 1, byte(1+i%100))}}
			if conns[i], err = from.Dial("tcp", addr); err != nil {
				return err
			}
			call := make([]byte, 200)
			if _, err = conns[i].Write(call); err == nil {
				_, err = io.ReadFull(conns[i], call)
			}
			return err
		})
	}
	const former, next = "127.94.0.1:7495", "127.94.0.2:7495"
	leader := start(former)
	start(next)
	ask(former)
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	began := time.Now()
	if err := leader.Process.Kill(); err != nil {
		b.Fatal(err)
	}
	ask(next)
	b.Logf("%d clients wait up to %v", len(conns), time.Since(began).Round(time.Millisecond))
}

func echoBarely(addr string) error {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	os.Stderr.WriteString("ready\n")
	for {
		c, err := ln.Accept()
		if err != nil {
			return err
		}
		_ = c.(*net.TCPConn).SetLinger(0) // as a node does
		go func() {
			buf := make([]byte, 512)
			for n, err := c.Read(buf); err == nil; n, err = c.Read(buf) {
				_, _ = c.Write(buf[:n]) // the next read fails, too
			}
		}()
	}
}
