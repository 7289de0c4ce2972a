package inbound

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"
)

// HTTP describes a port that speaks HTTP/1.
type HTTP struct {
	Limits  Limits
	Handler http.Handler
	// TLS, if set, makes the port speak HTTPS. ReadTimeout also limits the handshake.
	TLS *tls.Config
	// HeaderBytes bounds the header of a request; net/http adds 4 KiB. It must be positive.
	HeaderBytes int
	// BodyBytes bounds the body of a request, unless StallTimeout is set.
	BodyBytes int64
	// ReadTimeout limits the time to receive a request. WriteTimeout limits the time from the end
	// of the request header to the end of the response. ReadTimeout must be positive, and so must
	// either WriteTimeout or StallTimeout.
	ReadTimeout, WriteTimeout time.Duration
	// StallTimeout is an inactivity timeout for authenticated peers, which send and receive streams
	// of any length. If it is set, ReadTimeout covers only the header, and a request fails if its
	// request or response body makes no progress for this long. The handler must limit the size of
	// bodies itself.
	StallTimeout time.Duration
	// IdleTimeout is how long a connection stays open between requests. If it is 0, the connection
	// is closed after one request.
	IdleTimeout time.Duration
	// ConnContext is as in http.Server.
	ConnContext func(context.Context, net.Conn) context.Context
}

// Serve answers requests on listener until ctx ends, then closes listener and all connections and
// returns nil. It returns an error only if listener was closed by other code. It panics if a limit
// is missing.
func (h HTTP) Serve(ctx context.Context, listener net.Listener, log *slog.Logger) error {
	writesLimited := h.WriteTimeout > 0 || h.StallTimeout > 0
	if h.HeaderBytes <= 0 || h.ReadTimeout <= 0 || !writesLimited {
		panic("inbound: " + h.Limits.Name + " is missing a limit")
	}

	gated := &gatedListener{Listener: listener, ctx: ctx, gate: NewGate(h.Limits, log), tls: h.TLS}
	server := &http.Server{
		MaxHeaderBytes:    h.HeaderBytes,
		ReadHeaderTimeout: h.ReadTimeout,
		IdleTimeout:       h.IdleTimeout,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ConnContext:       h.ConnContext,
		ConnState:         gated.onStateChange,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),

		// The built-in handler would answer OPTIONS * with 200, bypassing h.Handler.
		DisableGeneralOptionsHandler: true,
	}

	if h.StallTimeout > 0 {
		server.Handler = stallHandler(h.Handler, h.StallTimeout)
	} else {
		server.Handler = http.MaxBytesHandler(h.Handler, h.BodyBytes)
		server.ReadTimeout = h.ReadTimeout
		server.WriteTimeout = h.WriteTimeout
	}
	server.SetKeepAlivesEnabled(h.IdleTimeout > 0)

	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	defer server.Close()

	err := server.Serve(gated)
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// gatedListener puts a Gate in front of an http.Server. It wraps the connections only for TLS,
// because ConnContext relies on their concrete type to identify the peer.
type gatedListener struct {
	net.Listener
	ctx   context.Context
	gate  *Gate
	tls   *tls.Config
	leave sync.Map // maps each net.Conn to the func() that releases its slot
}

func (l *gatedListener) Accept() (net.Conn, error) {
	conn, leave, err := l.gate.accept(l.ctx, l.Listener)
	if err != nil {
		return nil, err
	}

	if l.tls != nil {
		conn = tls.Server(conn, l.tls)
	}
	l.leave.Store(conn, leave)
	return conn, nil
}

// onStateChange releases a connection's slot once the server is done with the connection.
func (l *gatedListener) onStateChange(conn net.Conn, state http.ConnState) {
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}
	if leave, ok := l.leave.LoadAndDelete(conn); ok {
		leave.(func())()
	}
}

// stallHandler extends the connection's deadlines whenever next reads or writes. Errors from
// setting a deadline are ignored: they mean that the connection is closed, and the next read or
// write reports that.
func stallHandler(next http.Handler, stall time.Duration) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		out := &stallWriter{ResponseWriter: w, control: http.NewResponseController(w), stallTimeout: stall}
		// A last renewal of the write deadline covers the data that net/http flushes after the
		// handler returns.
		defer out.renew()

		if r.Body != http.NoBody {
			in := &stallReader{ReadCloser: r.Body, control: out.control, stallTimeout: stall}
			// The read deadline is set in advance, because net/http itself reads and discards a
			// body that the handler has not read.
			in.renew()

			// A handler must not modify its request. WithContext makes a shallow copy.
			r = r.WithContext(r.Context())
			r.Body = in
		}

		out.renew()
		next.ServeHTTP(out, r)
	})
}

// stallWriter fails a response that makes no progress for stallTimeout.
type stallWriter struct {
	http.ResponseWriter
	control      *http.ResponseController
	stallTimeout time.Duration
}

func (w *stallWriter) renew() { _ = w.control.SetWriteDeadline(time.Now().Add(w.stallTimeout)) }

// WriteHeader renews the deadline because an informational response is sent immediately.
func (w *stallWriter) WriteHeader(code int) {
	w.renew()
	w.ResponseWriter.WriteHeader(code)
}

func (w *stallWriter) Write(p []byte) (int, error) {
	w.renew()
	return w.ResponseWriter.Write(p)
}

// Unwrap is for http.ResponseController.
func (w *stallWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// stallReader fails a request body that makes no progress for stallTimeout.
type stallReader struct {
	io.ReadCloser
	control      *http.ResponseController
	stallTimeout time.Duration
	ended        bool
}

func (r *stallReader) renew() { _ = r.control.SetReadDeadline(time.Now().Add(r.stallTimeout)) }

func (r *stallReader) Read(p []byte) (int, error) {
	// Do not set a deadline once the body has been read: net/http keeps reading to detect a closed
	// connection, and a timeout there would cancel a long-running request.
	if !r.ended {
		r.renew()
	}

	n, err := r.ReadCloser.Read(p)
	if err != nil {
		r.ended = true
	}
	return n, err
}
