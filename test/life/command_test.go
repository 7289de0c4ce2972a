package life

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cli"
)

// commandTimeout is how long the administrator waits before pressing Ctrl-C.
const commandTimeout = 30 * time.Second

// A reply is what has become of a command.
type reply struct {
	// ok means that the command has exited with code 0. Otherwise it may or may not take effect.
	ok bool
	// warned means that it has printed a warning.
	warned      bool
	out, errOut string
}

// inEffect reports whether the administrator may rely on the command.
func (r reply) inEffect() bool { return r.ok && !r.warned }

// holdfast runs a command on some node, and now and then from the administrator's own machine.
func (t *turn) holdfast(args ...string) reply {
	at := t.someDataNode()
	if at == nil {
		return reply{}
	}

	if own := t.usableCertificate(); own != nil && t.oneIn(4) {
		return t.remotely(at, own, args...)
	}
	return t.on(at, args...)
}

// on runs a command as root on a node's machine.
func (t *turn) on(at *machine, args ...string) reply {
	return t.onWithInput(at, "" /* input */, args...)
}

// onWithInput is like on for a command that reads its standard input.
func (t *turn) onWithInput(at *machine, input string, args ...string) reply {
	if at == nil || at.off {
		return reply{}
	}
	return t.require(t.execute(at.Name+"#", at.Machine, at.File, input, args))
}

// remotely runs a command with a certificate, on the clients' machine.
func (t *turn) remotely(at *machine, with *credential, args ...string) reply {
	return t.require(t.tryRemotely(at, with, args...))
}

// tryRemotely is like remotely for a command that may fail even in a calm cluster.
func (t *turn) tryRemotely(at *machine, with *credential, args ...string) reply {
	args = slices.Concat(args, []string{"--node", at.Peer, "--cert", with.file})
	return t.execute("desk$", t.site.Clients, "" /* nodeFile */, "" /* input */, args)
}

// require fails if a command has failed in a calm cluster.
func (t *turn) require(result reply) reply {
	if t.calm && !result.ok {
		t.fail(ruleTruth, "a command has failed although nothing is broken: %s", result.errOut)
	}
	return result
}

// execute runs the command line program on a machine.
func (t *turn) execute(prompt string, host *platformtest.Machine, nodeFile, input string, args []string) reply {
	var out, errOut lockedBuffer
	env := cli.Environment{
		Version:       "test",
		In:            strings.NewReader(input),
		Out:           &out,
		ErrOut:        &errOut,
		ProgressDelay: time.Hour,
		NodeFile:      nodeFile,
	}

	var code int
	return t.asProcess(host, prompt+" holdfast "+quote(args), func(ctx context.Context) reply {
		code = cli.Run(ctx, env, args)
		if code == cli.ExitUsage && strings.Contains(errOut.String(), "unknown ") {
			t.test.record(ruleTruth, "the program does not understand a command: "+errOut.String())
		}

		warned := strings.Contains(errOut.String(), "warning:")
		return reply{ok: code == cli.ExitOK, warned: warned, out: out.String(), errOut: errOut.String()}
	})
}

// request calls an operation that has no command, at a node's socket.
func (t *turn) request(at *machine, what string, call func(context.Context, *client.Client) error) reply {
	if at == nil || at.off {
		return reply{}
	}

	return t.require(t.asProcess(at.Machine, at.Name+"# # through the API: "+what, func(ctx context.Context) reply {
		local := client.Local(at.Dir)
		defer local.Close()
		if err := call(ctx, local); err != nil {
			return reply{errOut: err.Error()}
		}
		return reply{ok: true}
	}))
}

// asProcess calls f in a new process on a machine, and tells the story of it.
func (t *turn) asProcess(host *platformtest.Machine, typed string, f func(context.Context) reply) (result reply) {
	line := t.say("%s", typed)
	began := time.Now()

	process := &sniffer{Process: host.Start()}
	ctx, cancel := context.WithTimeout(platform.With(t.test.Context(), process), commandTimeout)
	defer cancel()
	defer process.Kill()
	t.outside(func() { result = f(ctx) })

	if result.ok {
		process.addOperationsTo(t.test.result.used)
	}
	if !result.inEffect() {
		complaint := strings.Join(strings.Fields(result.errOut), " ")
		t.test.result.lines[line] += fmt.Sprintf("\n%12s  after %v: %.400s", "", time.Since(began), complaint)
	}
	return result
}

// quote joins arguments as a shell would need them.
func quote(args []string) string {
	var words []string
	for _, arg := range args {
		if strings.ContainsAny(arg, " *") || arg == "" {
			arg = "'" + arg + "'"
		}
		words = append(words, arg)
	}
	return strings.Join(words, " ")
}

// decode reads the output of a command that has succeeded with -o json.
func (t *turn) decode(result reply, into any) {
	if err := json.Unmarshal([]byte(result.out), into); err != nil {
		t.fail(ruleTruth, "the output %q is not JSON: %v", result.out, err)
	}
}

// mustKnow fails if a command has claimed that something does not exist, which certainly does.
func (t *turn) mustKnow(result reply, kind, name string) {
	denies := strings.Contains(result.errOut, fmt.Sprintf("%s %q not found", kind, name))
	if denies && !strings.Contains(result.errOut, "may be out of date") {
		t.fail(ruleTruth, "%s %s exists, but a command says: %s", kind, name, result.errOut)
	}
}

// query calls a function that only reads, at a node's socket. It is left out of the story.
func query[T any](t *turn, at *machine, read func(context.Context, *client.Client) (T, error)) (result T, err error) {
	if at == nil {
		return result, errors.New("no data node is running")
	}

	ctx, cancel := context.WithTimeout(t.site.Clients.Context(t.test.Context()), commandTimeout)
	defer cancel()
	t.outside(func() { result, err = read(ctx, at.API().Client) })
	return result, err
}

// A sniffer is a process that records the requests that it sends to a node's socket.
type sniffer struct {
	*platformtest.Process

	mu       sync.Mutex
	requests []*http.Request
}

// Dial implements platform.Platform.
func (s *sniffer) Dial(ctx context.Context, network, address string, options net.Dialer) (net.Conn, error) {
	conn, err := s.Process.Dial(ctx, network, address, options)
	if err != nil || network != "unix" {
		return conn, err
	}
	return sniffedConn{Conn: conn, sniffer: s}, nil
}

// operationsByPattern finds the operation of a request.
var operationsByPattern = sync.OnceValue(func() *http.ServeMux {
	mux := http.NewServeMux()
	for _, op := range api.Operations() {
		mux.Handle(op.Pattern, http.NotFoundHandler())
	}
	return mux
})

// addOperationsTo adds the operations of the recorded requests to a set.
func (s *sniffer) addOperationsTo(used map[*api.Operation]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, request := range s.requests {
		_, pattern := operationsByPattern().Handler(request)
		for _, op := range api.Operations() {
			if op.Pattern == pattern {
				used[op] = true
			}
		}
	}
}

type sniffedConn struct {
	net.Conn
	sniffer *sniffer
}

// Write records a request. net/http sends its whole header at once.
func (c sniffedConn) Write(data []byte) (int, error) {
	if request, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(data))); err == nil {
		c.sniffer.mu.Lock()
		c.sniffer.requests = append(c.sniffer.requests, request)
		c.sniffer.mu.Unlock()
	}
	return c.Conn.Write(data)
}

// A lockedBuffer is a stream that is safe for concurrent use, as a terminal is.
type lockedBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *lockedBuffer) Write(data []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(data)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
