package lab

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"sort"
	"strconv"
	"sync"
	"time"
)

const writerAddr = "10.94.0.50"

// Writer is a client that writes continuously, in its own process and usually on its own machine.
// See the program test/lab/writer.
type Writer struct {
	done   chan struct{} // closed when the process has exited
	stderr bytes.Buffer  // valid once done is closed

	mu   sync.Mutex // guards acks
	acks []time.Time
}

// StartWriter starts a client that writes to a file in the export, and waits for its first
// acknowledgment.
func (l *Lab) StartWriter(ctx context.Context, export Export) (*Writer, error) {
	netns, err := l.Net.AddNode("client", writerAddr)
	if err != nil {
		return nil, err
	}
	return l.startWriter(ctx, netns, export, "written")
}

// StartWriter is like Lab.StartWriter, but runs the client on the node's machine.
func (n *Node) StartWriter(ctx context.Context, export Export) (*Writer, error) {
	return n.cluster.lab.startWriter(ctx, n.netns, export, "written")
}

func (l *Lab) startWriter(
	ctx context.Context, netns string, export Export, file string, flags ...string,
) (*Writer, error) {
	binary, err := build(ctx, l.Dir, "holdfast/test/lab/writer", "writer")
	if err != nil {
		return nil, err
	}

	writer := &Writer{done: make(chan struct{})}
	target := fmt.Sprintf("%s:%d:%s", export.Addr, export.Port, export.Path)
	cmd := exec.Command("ip", slices.Concat([]string{"netns", "exec", netns, binary}, flags, []string{target, file})...)
	cmd.Stderr = &writer.stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := l.spawn.start(cmd); err != nil {
		return nil, fmt.Errorf("start the writer: %w", err)
	}

	go func() {
		defer close(writer.done)
		writer.recordAcks(out)
		_ = cmd.Wait() // the reason for the exit is in stderr
	}()

	l.onClose(func() error {
		err := cmd.Process.Kill()
		<-writer.done
		if errors.Is(err, os.ErrProcessDone) {
			return nil
		}
		return err
	})
	return writer, writer.Await(ctx, time.Time{})
}

// recordAcks reads the process's output to its end. Each line is the time of an acknowledgment.
func (w *Writer) recordAcks(out io.Reader) {
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		if nanos, err := strconv.ParseInt(lines.Text(), 10, 64); err == nil {
			w.mu.Lock()
			w.acks = append(w.acks, time.Unix(0, nanos))
			w.mu.Unlock()
		}
	}
}

// Await waits until a write is acknowledged after the given time.
func (w *Writer) Await(ctx context.Context, after time.Time) error {
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()

	for !w.last().After(after) {
		select {
		case <-tick.C:
		case <-w.done:
			return errors.New("the writer ended: " + w.stderr.String())
		case <-ctx.Done():
			return fmt.Errorf("wait for a write: %w", ctx.Err())
		}
	}
	return nil
}

func (w *Writer) last() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.acks) == 0 {
		return time.Time{}
	}
	return w.acks[len(w.acks)-1]
}

// Waited returns how long the writer had gone without an acknowledgment at the given time.
func (w *Writer) Waited(at time.Time) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := len(w.acks) - 1; i >= 0; i-- {
		if !w.acks[i].After(at) {
			return at.Sub(w.acks[i])
		}
	}
	return 0
}

// WaitedAfter returns the time from at to the next acknowledgment, or to now if there has been
// none.
func (w *Writer) WaitedAfter(at time.Time) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := sort.Search(len(w.acks), func(i int) bool { return w.acks[i].After(at) })
	if i == len(w.acks) {
		return time.Since(at)
	}
	return w.acks[i].Sub(at)
}

// LongestWait returns the longest wait for an acknowledgment that overlaps the interval [from, to].
// A wait that continues is counted up to the end of the interval.
func (w *Writer) LongestWait(from, to time.Time) (longest time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()

	// Going backward, each acknowledgment begins the wait that the one after it ends.
	waitEnd := to
	for i := len(w.acks) - 1; i >= 0; i-- {
		ack := w.acks[i]
		if ack.After(to) {
			waitEnd = ack
			continue
		}

		longest = max(longest, waitEnd.Sub(ack))
		waitEnd = ack
		if !ack.After(from) {
			break
		}
	}
	return longest
}
