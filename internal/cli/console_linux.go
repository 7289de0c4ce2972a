package cli

import (
	"context"

	"holdfast/internal/migrate/adopt"
)

// terminal implements console.Console.
type terminal struct{ o *options }

func (t terminal) Say(text string) { t.o.sayf("%s", text) }

func (t terminal) Warn(text string) { t.o.warn([]string{text}) }

func (t terminal) Busy(ctx context.Context, doing string, work func(context.Context) error) error {
	_, err := withProgress(ctx, t.o, doing, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, work(ctx)
	})
	return err
}

func (t terminal) Await(ctx context.Context, poll func(context.Context) (string, bool, error)) error {
	return t.o.await(ctx, poll)
}

func (t terminal) Progress() (say func(string), end func()) {
	line := t.o.progress()
	return line.say, line.end
}

// localNode returns this machine's node. The caller must close its API.
func (m *machine) localNode() *adopt.Node {
	return &adopt.Node{Data: m.o.dataDir(), Config: m.o.local(), API: m.internalClient(), Console: terminal{m.o}}
}
