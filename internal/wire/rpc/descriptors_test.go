package rpc

import (
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// lineWriter sends log lines to a channel.
type lineWriter chan string

func (w lineWriter) Write(p []byte) (int, error) {
	w <- string(p)
	return len(p), nil
}

// TestScarceDescriptors connects clients to a process that has few descriptors left. The process
// must reserve them for its files.
func TestScarceDescriptors(t *testing.T) {
	lines := make(lineWriter, 16)
	server := startServer(t, ServerConfig{
		Conn: ConnConfig{Handler: HandlerFunc(echo)},
		Log:  slog.New(slog.NewTextHandler(lines, nil)),
	})

	f, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var before unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	few := before
	few.Cur = 2 * uint64(f.Fd())
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &few); err != nil {
		t.Fatal(err)
	}

	c, err := net.Dial("tcp", server.addr)
	if err == nil {
		_, err = c.Read(make([]byte, 1))
		_ = c.Close() // the test is done with this connection
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}

	if err == nil {
		t.Fatal("a connection was served with one of the last descriptors, want it closed")
	}
	if line := <-lines; !strings.Contains(line, "almost out of file descriptors") {
		t.Errorf("the log says %q, want \"almost out of file descriptors\"", line)
	}

	if _, err := dial(t, server.addr, ConnConfig{}).Call(t.Context(), 1, 1, 1, &Auth{}, nil); err != nil {
		t.Errorf("with descriptors enough: %v", err)
	}
}
