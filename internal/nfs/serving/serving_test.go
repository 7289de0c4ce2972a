package serving

import (
	"fmt"
	"strings"
	"testing"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/core"
	"holdfast/internal/wire/xdr"
)

// fake is a host that records the calls that it receives.
type fake struct {
	server   *Server
	calls    []string
	prepares bool  // Prepare completes immediately
	err      error // returned by Read and Propose
	conflict *nfs4.Conflict
}

func newFake() *fake {
	f := &fake{prepares: true}
	f.server = New(gate{f}, f, 1)
	return f
}

func (f *fake) note(format string, args ...any) {
	f.calls = append(f.calls, fmt.Sprintf(format, args...))
}

func (f *fake) Prepare(term uint64) {
	f.note("prepare")
	if f.prepares {
		f.server.Prepared(term, nil)
	}
}
func (f *fake) Lead(uint64)           { f.note("lead") }
func (f *fake) StopLeading()          { f.note("unlead") }
func (f *fake) TakeAddress()          { f.note("take") }
func (f *fake) ReleaseAddress()       { f.note("give up") }
func (f *fake) ResetConns()           { f.note("reset") }
func (f *fake) PhaseChanged(to Phase) { f.note("%v", to) }

// gate is a gateway that records its calls in the same way.
type gate struct{ *fake }

func (g gate) Lead(term uint64, _ *nfs4.Leader)               { g.note("gateway leads in %d", term) }
func (g gate) Follow()                                        { g.note("gateway follows") }
func (g gate) ConnClosed(gateway.Conn)                        { g.note("closed") }
func (g gate) ResolveIDs(*gateway.Request)                    { g.note("resolve") }
func (gate) Hold(gateway.Conn, *gateway.Request, []byte) bool { return false }

func (g gate) Conflict(*gateway.Request) *nfs4.Conflict { return g.conflict }
func (g gate) Read(_ gateway.Conn, req *gateway.Request, _ *xdr.Encoder) error {
	g.note("read")
	if req.Bypass {
		req.Bypass = false
		return gateway.ErrNeedsLog
	}
	return g.err
}
func (g gate) Propose(gateway.Conn, *gateway.Request, []byte, func([]byte)) error {
	g.note("propose")
	return g.err
}

// took returns the calls recorded since it was last called.
func (f *fake) took() string {
	s := strings.Join(f.calls, ", ")
	f.calls = nil
	return s
}

func event(kind core.EventKind, term uint64) func(*fake) {
	return func(f *fake) { f.server.Event(core.Event{Kind: kind, Term: term}) }
}

func TestLeadership(t *testing.T) {
	ready := event(core.LeaderReady, 5)
	lost := event(core.LeaderLost, 5)
	lapsed := event(core.LeaseLapsed, 5)
	regained := event(core.LeaseRegained, 5)
	slow := func(f *fake) { f.prepares = false }
	prepared := func(f *fake) { f.server.Prepared(5, nil) }

	const begins = "gateway leads in 5, serving, lead, take"
	const ends = "following, unlead, gateway follows, give up, reset"

	for _, tc := range []struct {
		name  string
		steps []func(*fake)
		want  string // of the last step
		phase Phase
	}{
		{"begin", []func(*fake){ready}, "prepare, " + begins, Serving},
		{"end: the address goes before the connections", []func(*fake){ready, lost}, ends, Following},
		{"no client is admitted until preparation is complete", []func(*fake){slow, ready}, "prepare", Following},
		{"prepared later", []func(*fake){slow, ready, prepared}, begins, Serving},
		{"prepared twice", []func(*fake){slow, ready, prepared, prepared}, "", Serving},
		{"over before it was prepared", []func(*fake){slow, ready, lost}, "unlead", Following},
		{"prepared after the end", []func(*fake){slow, ready, lost, prepared}, "", Following},
		{
			"prepared for an earlier term",
			[]func(*fake){slow, ready, lost, event(core.LeaderReady, 6), prepared},
			"",
			Following,
		},
		{"lease lapses", []func(*fake){ready, lapsed}, "pausing", Pausing},
		{"lease comes back", []func(*fake){ready, lapsed, regained}, "serving, take", Serving},
		{"end without lease", []func(*fake){ready, lapsed, lost}, ends, Following},
		{
			"prepared without lease",
			[]func(*fake){slow, ready, lapsed, prepared},
			"gateway leads in 5, pausing, lead, take",
			Pausing,
		},
		{"lease comes back before it is prepared", []func(*fake){slow, ready, lapsed, regained}, "", Following},
		{"a lapse does not outlast its term", []func(*fake){ready, lapsed, lost, ready}, "prepare, " + begins, Serving},
		{"lost without having led", []func(*fake){lost}, "", Following},
		{"stop", []func(*fake){ready, func(f *fake) { f.server.Stop() }}, ends, Following},
		{"no leadership after the stop", []func(*fake){func(f *fake) { f.server.Stop() }, ready}, "", Following},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newFake()
			for _, step := range tc.steps {
				f.took()
				step(f)
			}

			if got := f.took(); got != tc.want {
				t.Errorf("the last step does %q, want %q", got, tc.want)
			}
			if got := f.server.Phase(); got != tc.phase {
				t.Errorf("the phase is %v, want %v", got, tc.phase)
			}
			if f.server.Admits() != (tc.phase != Following) {
				t.Errorf("Admits is %t while %v, want %t", f.server.Admits(), tc.phase, tc.phase != Following)
			}
		})
	}
}
