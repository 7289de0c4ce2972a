package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"

	"holdfast/client"
	"holdfast/internal/base/wait"
)

// isTerminal reports whether w is a terminal.
func isTerminal(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// plainProgressInterval is the interval between progress lines when the output is not a terminal.
const plainProgressInterval = 10 * time.Second

// progress reports what a command is waiting for. It writes to standard error, after an initial
// delay. On a terminal it updates one line in place, and otherwise it prints a line periodically.
type progress struct {
	w     io.Writer
	live  bool
	after time.Time // when to start showing progress
	shown bool      // the live line is on the screen
	last  string
	when  time.Time
}

func (o *options) progress() *progress {
	return &progress{w: o.errOut, live: isTerminal(o.errOut), after: time.Now().Add(o.progressDelay)}
}

// say shows a progress message.
func (p *progress) say(text string) {
	now := time.Now()
	switch {
	case now.Before(p.after) || text == p.last:
		return
	case p.live:
		fmt.Fprintf(p.w, "\r\x1b[K%s", text)
		p.shown = true
	case now.Sub(p.when) < plainProgressInterval:
		return
	default:
		fmt.Fprintln(p.w, text)
	}
	p.last = text
	p.when = now
}

// end clears the live line so that the result can be printed.
func (p *progress) end() {
	if p.shown {
		fmt.Fprint(p.w, "\r\x1b[K")
		p.shown = false
	}
}

// withProgress calls f and shows a progress message if f is slow: what at first, and then whatever
// a node reports for the requests of f.
func withProgress[T any](ctx context.Context, o *options, what string, f func(ctx context.Context) (T, error)) (T, error) {
	p := o.progress()
	defer p.end()
	type outcome struct {
		v   T
		err error
	}
	done := make(chan outcome, 1)
	reports := make(chan string, 16)
	ctx = client.WithProgress(ctx, func(text string) {
		select {
		case reports <- text:
		default: // the terminal is blocked
		}
	})
	go func() {
		v, err := f(ctx)
		done <- outcome{v, err}
	}()
	tick := time.NewTicker(cmp.Or(o.progressDelay/2, time.Second))
	defer tick.Stop()
	for {
		select {
		case r := <-done:
			return r.v, r.err
		case what = <-reports:
			p.say(what)
		case <-tick.C:
			p.say(what)
		}
	}
}

// await calls poll periodically until poll reports done. In the meantime it shows poll's waitsFor
// result as a progress message.
func (o *options) await(ctx context.Context, poll func(ctx context.Context) (waitsFor string, done bool, err error)) error {
	p := o.progress()
	defer p.end()
	what := "the operation did not start"
	for {
		next, done, err := poll(ctx)
		if done && err == nil {
			return nil
		}
		if err == nil {
			what = next
			p.say(what)
		} else if ctx.Err() == nil {
			return err
		}
		if !wait.Pause(ctx, o.poll) {
			return fmt.Errorf("%w: %s", context.Cause(ctx), what)
		}
	}
}
