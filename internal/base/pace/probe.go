package pace

import (
	"os"
	"runtime"
	"syscall"

	"holdfast/internal/base/wait"
)

// simulated is a platform with a run queue of its own, which a probe would not pass.
type simulated interface{ AwaitTurn() }

// processors returns how many goroutines can run at once. A simulated machine has one processor,
// whatever its host has.
func processors() Cost {
	if wait.InVirtualTime() {
		return 1
	}
	return Cost(runtime.GOMAXPROCS(0))
}

// probe sends a byte to its own process, on the path that a message from another node takes: the
// network poller, and then the run queue. runtime.Gosched would skip the poller, and the shortest
// sleep would leave the processors idle for a millisecond.
type probe struct {
	reader, writer *os.File // the ends of a pipe; nil if there is none
}

func newProbe() *probe {
	reader, writer, err := os.Pipe()
	if err != nil {
		return new(probe) // the ports report the lack of descriptors
	}
	return &probe{reader: reader, writer: writer}
}

// roundTrip returns once the runtime has polled the sockets that were ready before the call.
// Without a working pipe, it only lets other goroutines run.
func (p *probe) roundTrip() {
	if err := p.sendAndReceive(); err != nil {
		runtime.Gosched()
	}
}

func (p *probe) sendAndReceive() error {
	raw, err := p.reader.SyscallConn() // fails for nil
	if err != nil {
		return err
	}

	// An ordinary read would find the byte without the poller. When the callback returns false,
	// Read waits for the poller before it calls again.
	var message [1]byte
	var pipeErr error
	sent := false
	err = raw.Read(func(fd uintptr) (done bool) {
		if sent {
			_, pipeErr = syscall.Read(int(fd), message[:])
			return true
		}
		sent = true
		_, pipeErr = p.writer.Write(message[:])
		return pipeErr != nil
	})
	if err != nil {
		return err
	}
	return pipeErr
}

func (p *probe) close() {
	if p.reader != nil {
		_ = p.reader.Close()
		_ = p.writer.Close()
	}
}
