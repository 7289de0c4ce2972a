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
	w           io.Writer
	onTerminal  bool
	quietUntil  time.Time // when to start showing progress
	lineShown   bool      // the live line is on the screen
	lastText    string    // the text that was shown last
	lastShownAt time.Time // when it was shown
}

func (o *options) progress() *progress {
	return &progress{w: o.errOut, onTerminal: isTerminal(o.errOut), quietUntil: time.Now().Add(o.progressDelay)}
}

// say shows a progress message, unless it is too early for one or the text has not changed.
func (p *progress) say(text string) {
	now := time.Now()
	switch {
	case now.Before(p.quietUntil) || text == p.lastText:
		return
	case p.onTerminal:
		fmt.Fprint(p.w, clearLine+text)
		p.lineShown = true
	case now.Sub(p.lastShownAt) < plainProgressInterval:
		return
	default:
		fmt.Fprintln(p.w, text)
	}

	p.lastText = text
	p.lastShownAt = now
}

// end clears the live line so that the result can be printed.
func (p *progress) end() {
	if p.lineShown {
		fmt.Fprint(p.w, clearLine)
		p.lineShown = false
	}
}

// withProgress calls work, and shows a progress message if work is slow. The message is the text in
// doing at first, and then whatever a node reports about the requests that work sends. For those
// reports to arrive, work must use the context that it is given, which carries the callback.
func withProgress[T any](
	ctx context.Context, o *options, doing string, work func(ctx context.Context) (T, error),
) (T, error) {
	line := o.progress()
	defer line.end()

	type outcome struct {
		value T
		err   error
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
		value, err := work(ctx)
		done <- outcome{value: value, err: err}
	}()

	// say drops messages during the initial delay, so the current one is offered repeatedly.
	tick := time.NewTicker(cmp.Or(o.progressDelay/2, time.Second))
	defer tick.Stop()
	for {
		select {
		case result := <-done:
			return result.value, result.err
		case doing = <-reports:
			line.say(doing)
		case <-tick.C:
			line.say(doing)
		}
	}
}

// await calls poll periodically until poll reports done or fails, or until ctx is done. In the
// meantime it shows poll's waitsFor result as a progress message.
func (o *options) await(
	ctx context.Context, poll func(ctx context.Context) (waitsFor string, done bool, err error),
) error {
	line := o.progress()
	defer line.end()

	what := "the operation did not start"
	for {
		next, done, err := poll(ctx)
		// A poll that fails because ctx has ended is reported below, with what it was waiting for.
		if err != nil && ctx.Err() == nil {
			return err
		}
		if err == nil {
			if done {
				return nil
			}
			what = next
			line.say(what)
		}

		if !wait.Pause(ctx, o.pollInterval) {
			return fmt.Errorf("%w: %s", context.Cause(ctx), what)
		}
	}
}
