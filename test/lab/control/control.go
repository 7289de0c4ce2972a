// Package control is the protocol between the test harness on the host and the agent inside a
// guest.
//
// Each TCP connection carries one request. The harness sends a Request, and the agent responds with
// any number of event Replies followed by exactly one Reply with Done set. To stop the work early,
// the harness closes its sending side. The agent then cancels the work and still sends the final
// Reply. Messages are consecutive JSON values.
package control

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
)

// Port is the TCP port that the agent listens on, on every address of the guest.
const Port = 9999

// Request asks the agent to run a named task.
type Request struct {
	Name string          `json:"name"`
	Args json.RawMessage `json:"args,omitempty"`
}

// Reply is an intermediate event or, if Done is set, the outcome. Error is empty on success.
type Reply struct {
	Event  json.RawMessage `json:"event,omitempty"`
	Result json.RawMessage `json:"result,omitempty"`
	Error  string          `json:"error,omitempty"`
	Done   bool            `json:"done,omitempty"`
}

// Handler runs one request. emit sends an event and may be called from several goroutines until the
// handler returns. The context is canceled when the harness requests an early stop, and the handler
// then returns its partial result.
type Handler func(ctx context.Context, req Request, emit func(event any)) (result any, err error)

// Serve answers requests from the listener until it fails.
func Serve(listener net.Listener, handle Handler) error {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		go serveConn(conn, handle)
	}
}

// serveConn runs the connection's one request, and sends its events and its outcome.
func serveConn(conn net.Conn, handle Handler) {
	defer conn.Close()

	dec := json.NewDecoder(conn)
	var req Request
	if err := dec.Decode(&req); err != nil {
		return
	}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		// Nothing follows the request, so the end of the stream is a request to stop.
		_, _ = io.Copy(io.Discard, conn)
		cancel()
	}()

	var mu sync.Mutex
	enc := json.NewEncoder(conn)
	send := func(reply Reply) {
		mu.Lock()
		defer mu.Unlock()
		if err := enc.Encode(reply); err != nil {
			cancel() // the harness is gone
		}
	}
	emit := func(event any) {
		if raw, err := json.Marshal(event); err == nil {
			send(Reply{Event: raw})
		}
	}
	result, err := handle(ctx, req, emit)

	final := Reply{Done: true}
	if err != nil {
		final.Error = err.Error()
	}
	if result != nil {
		raw, err := json.Marshal(result)
		if err != nil {
			final.Error = "encode result: " + err.Error()
		}
		final.Result = raw
	}
	send(final)
}

// Task is the harness's view of a request in progress.
type Task struct {
	name   string
	conn   net.Conn
	done   chan struct{}
	result json.RawMessage
	err    error
}

// Start sends a request over a new connection, which the Task then owns. If onEvent is not nil, it
// is called for each event, in order, from one goroutine. Canceling ctx aborts the connection.
func Start(ctx context.Context, conn net.Conn, name string, args any, onEvent func(json.RawMessage)) (*Task, error) {
	raw, err := json.Marshal(args)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("encode arguments of %s: %w", name, err)
	}
	if err := json.NewEncoder(conn).Encode(Request{Name: name, Args: raw}); err != nil {
		conn.Close()
		return nil, fmt.Errorf("send request %s: %w", name, err)
	}

	task := &Task{name: name, conn: conn, done: make(chan struct{})}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	go func() {
		defer close(task.done)
		defer conn.Close()
		defer stop()
		task.receive(onEvent)
		if task.err != nil && ctx.Err() != nil {
			// The cancellation has closed the connection, and is the real cause.
			task.err = fmt.Errorf("%s: %w", name, ctx.Err())
		}
	}()
	return task, nil
}

// receive passes events to onEvent until the outcome arrives, and stores the outcome.
func (t *Task) receive(onEvent func(json.RawMessage)) {
	dec := json.NewDecoder(t.conn)
	for {
		var reply Reply
		if err := dec.Decode(&reply); err != nil {
			t.err = fmt.Errorf("%s: agent went away: %w", t.name, err)
			return
		}

		if reply.Done {
			t.result = reply.Result
			if reply.Error != "" {
				t.err = fmt.Errorf("%s: %s", t.name, reply.Error)
			}
			return
		}
		if onEvent != nil {
			onEvent(reply.Event)
		}
	}
}

// Done returns a channel that is closed when the outcome is available.
func (t *Task) Done() <-chan struct{} { return t.done }

// Stop asks the agent to stop cleanly. Wait then returns the partial result.
func (t *Task) Stop() {
	if c, ok := t.conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite() // Wait reports a broken connection
	}
}

// Wait waits for the outcome and decodes the result into out, unless out is nil. Any result is
// decoded even on failure.
func (t *Task) Wait(out any) error {
	<-t.done
	if out != nil && len(t.result) > 0 {
		if err := json.Unmarshal(t.result, out); err != nil {
			return errors.Join(t.err, fmt.Errorf("decode result of %s: %w", t.name, err))
		}
	}
	return t.err
}
