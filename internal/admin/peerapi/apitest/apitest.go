// Package apitest stands in for another node's API in tests. It uses no sockets, so it works under
// testing/synctest.
package apitest

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
)

// ErrSilent leaves a request unanswered until the caller abandons it, if the callback passed to
// Client returns it.
var ErrSilent = errors.New("the node is silent")

// Client returns a client for a fake node that handles every request by calling answer. An
// *api.Error is sent as an error response, and any other error except ErrSilent closes the
// connection. All connections are closed when ctx is done, because net/http keeps a connection open
// if its request was canceled during the dial.
func Client[Request, Response any](ctx context.Context, answer func(Request) (Response, error)) *peerapi.Client {
	return peerapi.NewRemoteClient("the fake node", "" /* by */, func(context.Context) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			stop := context.AfterFunc(ctx, func() { server.Close() })
			defer stop()
			serve(server, answer)
		}()
		return client, nil
	})
}

// serve answers one request, and closes the connection.
func serve[Request, Response any](conn net.Conn, answer func(Request) (Response, error)) {
	defer conn.Close()

	r, err := http.ReadRequest(bufio.NewReader(conn))
	if err != nil {
		return
	}
	encoded, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	var request Request
	if len(encoded) > 0 {
		if err := json.Unmarshal(encoded, &request); err != nil {
			return
		}
	}

	response, err := answer(request)
	status := http.StatusOK
	var body any = response
	var refusal *api.Error
	switch {
	case errors.As(err, &refusal):
		status = refusal.Status
		body = refusal
	case errors.Is(err, ErrSilent):
		_, _ = io.Copy(io.Discard, conn) // until the caller closes the connection
		return
	case err != nil:
		return
	}

	if text, err := json.Marshal(body); err == nil {
		fmt.Fprintf(conn, "HTTP/1.1 %d %s\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s",
			status, http.StatusText(status), len(text), text)
	}
}
