package control

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
)

// serve starts an agent with one handler and returns a function that connects to it.
func serve(t *testing.T, handle Handler) func() net.Conn {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() { _ = Serve(listener, handle) }()

	return func() net.Conn {
		conn, err := net.Dial("tcp", listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
}

func TestEventsAndResult(t *testing.T) {
	dial := serve(t, func(_ context.Context, req Request, emit func(any)) (any, error) {
		var n int
		if err := json.Unmarshal(req.Args, &n); err != nil {
			return nil, err
		}
		for i := range n {
			emit(i)
		}
		return req.Name, errors.New("and an error")
	})

	var events []string
	task, err := Start(t.Context(), dial(), "count", 3, func(e json.RawMessage) { events = append(events, string(e)) })
	if err != nil {
		t.Fatal(err)
	}

	var result string
	if err := task.Wait(&result); err == nil || !strings.Contains(err.Error(), "and an error") {
		t.Errorf(`Wait: got %v, want the handler's error "and an error"`, err)
	}
	if result != "count" || !slices.Equal(events, []string{"0", "1", "2"}) {
		t.Errorf(`got the result %q and the events %v, want "count" and [0 1 2]`, result, events)
	}
}

// TestStop checks that a task is told to stop and that its result still arrives.
func TestStop(t *testing.T) {
	dial := serve(t, func(ctx context.Context, _ Request, emit func(any)) (any, error) {
		emit("started")
		<-ctx.Done()
		return "ended", nil
	})

	started := make(chan struct{})
	task, err := Start(t.Context(), dial(), "wait", nil, func(json.RawMessage) { close(started) })
	if err != nil {
		t.Fatal(err)
	}
	<-started

	task.Stop()
	var result string
	if err := task.Wait(&result); err != nil || result != "ended" {
		t.Errorf(`Wait after Stop: got %q, %v, want "ended"`, result, err)
	}
}

// TestCancel checks that canceling the context aborts an unresponsive task.
func TestCancel(t *testing.T) {
	release := make(chan struct{})
	defer close(release)
	dial := serve(t, func(context.Context, Request, func(any)) (any, error) {
		<-release
		return nil, nil
	})

	ctx, cancel := context.WithCancel(t.Context())
	task, err := Start(ctx, dial(), "hang", nil, nil)
	if err != nil {
		t.Fatal(err)
	}

	cancel()
	if err := task.Wait(nil); !errors.Is(err, context.Canceled) {
		t.Errorf("Wait after canceling: got %v, want %v", err, context.Canceled)
	}
}

func TestAgentGoesAway(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	go func() {
		if conn, err := listener.Accept(); err == nil {
			conn.Close()
		}
	}()

	conn, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	task, err := Start(t.Context(), conn, "x", nil, nil)
	if err != nil {
		return // the connection was already closed
	}

	if err := task.Wait(nil); err == nil {
		t.Error("Wait succeeded after the agent went away, want an error")
	}
}
