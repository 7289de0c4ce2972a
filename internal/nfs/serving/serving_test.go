package serving

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/replica"
	"holdfast/internal/wire/xdr"
)

// fake is a host that records the calls that it receives.
type fake struct {
	server   *Server
	calls    []string
	prepares bool  // Prepare completes immediately
	err      error // returned by Read and Propose
}

func newFake() *fake {
	f := &fake{prepares: true}
	f.server = New(gate{f}, f)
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

func (g gate) Lead(term uint64, _ *nfs4.Leader) { g.note("gateway leads in %d", term) }
func (g gate) Follow()                          { g.note("gateway follows") }
func (g gate) ConnClosed(gateway.Conn)          { g.note("closed") }
func (g gate) Read(gateway.Conn, *gateway.Request, *xdr.Encoder) error {
	g.note("read")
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

type conn struct {
	gateway.Conn
	ended bool
}

func (c *conn) Ended() bool { return c.ended }

func event(kind replica.EventKind, term uint64) func(*fake) {
	return func(f *fake) { f.server.Event(replica.Event{Kind: kind, Term: term}) }
}

func TestLeadership(t *testing.T) {
	ready, lost := event(replica.LeaderReady, 5), event(replica.LeaderLost, 5)
	lapsed, regained := event(replica.LeaseLapsed, 5), event(replica.LeaseRegained, 5)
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
		{"prepared for an earlier term", []func(*fake){slow, ready, lost, event(replica.LeaderReady, 6), prepared}, "", Following},
		{"lease lapses", []func(*fake){ready, lapsed}, "pausing", Pausing},
		{"lease comes back", []func(*fake){ready, lapsed, regained}, "serving, take", Serving},
		{"end without lease", []func(*fake){ready, lapsed, lost}, ends, Following},
		{"prepared without lease", []func(*fake){slow, ready, lapsed, prepared}, "gateway leads in 5, pausing, lead, take", Pausing},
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
				t.Errorf("connections are admitted: %v, while %v", f.server.Admits(), tc.phase)
			}
		})
	}
}

func TestRequests(t *testing.T) {
	damaged := fmt.Errorf("%w: inode 7", gateway.ErrDamaged)
	refused := gateway.ErrNotServing
	ready, lost := event(replica.LeaderReady, 5), event(replica.LeaderLost, 5)
	lapsed, regained := event(replica.LeaseLapsed, 5), event(replica.LeaseRegained, 5)
	for _, tc := range []struct {
		name string
		// err is the gateway's error. between, if set, happens before the request is retried.
		err     error
		before  []func(*fake)
		between []func(*fake)
		ended   bool // the connection closes before the retry
		want    []Next
		tries   int
	}{
		{"served", nil, nil, nil, false, []Next{Answered}, 1},
		{"refused a little before the event", refused, nil, []func(*fake){}, false, []Next{Pause, Answered}, 2},
		{"the lease lapses", refused, []func(*fake){lapsed}, []func(*fake){}, false, []Next{Wait, Wait}, 1},
		{"the lease is back", refused, []func(*fake){lapsed}, []func(*fake){regained}, false, []Next{Wait, Answered}, 2},
		{"another node leads", refused, []func(*fake){lost}, nil, false, []Next{Drop}, 1},
		{"another node leads in the end", refused, []func(*fake){lapsed}, []func(*fake){lost}, false, []Next{Wait, Drop}, 1},
		{"of an earlier leadership", refused, []func(*fake){lapsed}, []func(*fake){lost, ready}, true, []Next{Wait, Drop}, 1},
		{"the client is gone", refused, nil, []func(*fake){}, true, []Next{Pause, Drop}, 1},
	} {
		for _, kind := range []string{"read", "propose"} {
			t.Run(tc.name+"/"+kind, func(t *testing.T) {
				f := newFake()
				ready(f)
				for _, step := range tc.before {
					step(f)
				}
				c, req := &conn{}, &Request{}
				try := func() Next {
					if kind == "propose" {
						return f.server.Propose(c, req, nil, nil)
					}
					next, err := f.server.Read(c, req, nil)
					if err != nil {
						t.Errorf("an error without damage: %v", err)
					}
					return next
				}
				f.took()
				f.err = tc.err
				got := []Next{try()}
				if tc.between != nil {
					for _, step := range tc.between {
						step(f)
					}
					c.ended, f.err = tc.ended, nil
					got = append(got, try())
				}
				if !slices.Equal(got, tc.want) {
					t.Errorf("what becomes of it is %v, want %v", got, tc.want)
				}
				if tries := strings.Count(f.took(), kind); tries != tc.tries {
					t.Errorf("it was tried %d times, want %d", tries, tc.tries)
				}
			})
		}
	}
	f := newFake()
	ready(f)
	f.err = damaged
	if next, err := f.server.Read(&conn{}, &Request{}, nil); next != HandOver || !errors.Is(err, damaged) {
		t.Errorf("a damaged copy gives %v and %v", next, err)
	}
	// Retrying forever would block all other requests on the connection.
	f.err = errors.Join(gateway.ErrNotServing, replica.ErrTooLarge)
	if next := f.server.Propose(&conn{}, &Request{}, nil, nil); next != Reset {
		t.Errorf("what the log never takes gives %v", next)
	}
}
