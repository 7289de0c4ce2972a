package cli

import (
	"context"

	"holdfast/internal/migrate/adopt"
)

// terminal implements console.Console.
type terminal struct{ o *options }

// Say implements console.Console.
func (t terminal) Say(text string) { t.o.sayf("%s", text) }

// Warn implements console.Console.
func (t terminal) Warn(text string) { t.o.warn([]string{text}) }

// Busy implements console.Console.
func (t terminal) Busy(ctx context.Context, doing string, work func(context.Context) error) error {
	_, err := withProgress(ctx, t.o, doing, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, work(ctx)
	})
	return err
}

// Await implements console.Console.
func (t terminal) Await(ctx context.Context, poll func(context.Context) (string, bool, error)) error {
	return t.o.await(ctx, poll)
}

// Progress implements console.Console.
func (t terminal) Progress() (say func(string), end func()) {
	line := t.o.progress()
	return line.say, line.end
}

// localNode returns this machine's node. The caller must close its API.
func (m *machine) localNode() *adopt.Node {
	local := withOverrides(m.o.local(), m.o.dataDir())
	return &adopt.Node{Data: m.o.dataDir(), Config: local, API: m.internalClient(), Console: terminal{m.o}}
}
