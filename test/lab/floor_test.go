package lab

import (
	"crypto/tls"
	"io"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"holdfast/internal/loadgen"
)

// floorVariable in the environment has the addresses of three processes, this one's first.
const floorVariable = "LAB_FLOOR"

// BenchmarkBareHeartbeats measures what a second costs three programs that do nothing but send the
// packets of idle nodes: 25 heartbeats a second over TLS to the two others in turns, and answers.
func BenchmarkBareHeartbeats(b *testing.B) {
	if addrs := strings.Fields(os.Getenv(floorVariable)); len(addrs) > 0 {
		b.Fatal(beatBarely(addrs))
	}
	addrs := []string{"127.94.0.1:7494", "127.94.0.2:7494", "127.94.0.3:7494"}
	var pids loadgen.Processes
	for range addrs {
		addrs = append(addrs[1:], addrs[0])
		cmd := exec.CommandContext(b.Context(), "/proc/self/exe", "-test.run=^$", "-test.bench=BareHeartbeats")
		cmd.Env = append(os.Environ(), floorVariable+"="+strings.Join(addrs, " "))
		if err := cmd.Start(); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = cmd.Wait() }) // it was killed
		pids = append(pids, cmd.Process.Pid)
	}
	b.Log(steadyCost(pids))
}

func beatBarely(addrs []string) error {
	lender := httptest.NewTLSServer(nil) // of a certificate
	lender.Close()
	ln, err := tls.Listen("tcp", addrs[0], lender.TLS)
	if err != nil {
		return err
	}
	go func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			go io.Copy(c, c)
		}
	}()
	var others [2]*tls.Conn
	beat, tick := make([]byte, 400), time.Tick(40*time.Millisecond)
	for i := 0; ; i = 1 - i {
		if <-tick; others[i] != nil {
			if _, err := others[i].Write(beat); err != nil {
				return err
			}
		} else if c, err := tls.Dial("tcp", addrs[1+i], &tls.Config{InsecureSkipVerify: true}); err == nil {
			others[i] = c
			go io.Copy(io.Discard, c)
		}
	}
}
