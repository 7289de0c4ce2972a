package lab

import (
	"context"
	"errors"
	"os/exec"
	"strings"
	"sync"
	"time"
)

// Verdict is the result of one run of `holdfast status`.
type Verdict struct {
	// Asked and Answered are the times at which the command started and finished.
	Asked, Answered time.Time
	// Text is the first line of its standard output or standard error.
	Text string
	Code int
}

// Word returns the first word of the verdict, such as OK or DOWN.
func (v Verdict) Word() string {
	word, _, _ := strings.Cut(v.Text, ":")
	return word
}

// statusPollInterval is the pause between two status queries.
const statusPollInterval = 200 * time.Millisecond

// StatusPoller polls a node's status continuously, as a monitoring system does.
type StatusPoller struct {
	stop context.CancelFunc
	done chan struct{}

	mu       sync.Mutex // guards verdicts
	verdicts []Verdict
}

// PollStatus starts polling the node's status.
func (n *Node) PollStatus(ctx context.Context) *StatusPoller {
	ctx, stop := context.WithCancel(ctx)
	poller := &StatusPoller{stop: stop, done: make(chan struct{})}

	go func() {
		defer close(poller.done)
		for ctx.Err() == nil {
			verdict := n.verdict(ctx)
			if ctx.Err() != nil {
				return // the command was interrupted
			}

			poller.mu.Lock()
			poller.verdicts = append(poller.verdicts, verdict)
			poller.mu.Unlock()

			select {
			case <-time.After(statusPollInterval):
			case <-ctx.Done():
			}
		}
	}()
	return poller
}

// Stop stops polling and returns all verdicts.
func (p *StatusPoller) Stop() []Verdict {
	p.stop()
	<-p.done // verdicts needs no lock after this
	return p.verdicts
}

func (n *Node) verdict(ctx context.Context) Verdict {
	verdict := Verdict{Asked: time.Now()}
	out, err := n.Holdfast(ctx, "status")
	verdict.Answered = time.Now()

	var exit *exec.ExitError
	if errors.As(err, &exit) {
		verdict.Code = exit.ExitCode()
	}
	if out == "" && err != nil {
		out = err.Error()
	}
	verdict.Text, _, _ = strings.Cut(out, "\n")
	return verdict
}
