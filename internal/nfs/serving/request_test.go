package serving

import (
	"errors"
	"testing"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/replica"
	"holdfast/internal/volume/filedata"
)

type conn struct {
	gateway.Conn
	ended bool
}

func (c *conn) Ended() bool { return c.ended }
func (c *conn) Reset()      { c.ended = true }

// driver drives one request on a leader, and records the calls that it receives.
type driver struct {
	*fake
	Request
	t    *testing.T
	conn conn
}

func newDriver(t *testing.T, err error) *driver {
	d := &driver{fake: newFake(), t: t}
	d.happen(core.LeaderReady)
	d.err = err
	return d
}

func (d *driver) Conn() Conn                  { return &d.conn }
func (d *driver) Buffer() []byte              { return nil }
func (d *driver) IsServing() bool             { return d.server.Phase() == Serving }
func (d *driver) Begin()                      { d.note("begin") }
func (d *driver) Done([]byte)                 { d.note("done") }
func (d *driver) Answer([]byte, func([]byte)) { d.note("answer") }

// happen delivers events of term 5, and forgets the calls that they cause.
func (d *driver) happen(kinds ...core.EventKind) {
	for _, kind := range kinds {
		event(kind, 5)(d.fake)
	}
	d.took()
}

// expect steps the request up to its next wait, and checks the calls on the way.
func (d *driver) expect(calls string, want gateway.Wait) {
	d.t.Helper()
	next := gateway.Proceed
	for next == gateway.Proceed || next == gateway.AwaitSlots {
		next = d.server.Step(&d.Request, d)
		if next == gateway.AwaitSlots {
			d.server.AcquireSlots(d.t.Context(), &d.Request)
		}
	}

	if got := d.took(); got != calls || next != want {
		d.t.Fatalf("got %q and wait %d, want %q and wait %d", got, next, calls, want)
	}
	mustRelease := next == gateway.Finished || next == gateway.AwaitRepair || next == gateway.AwaitDelegations
	if d.heldSlots > 0 && mustRelease {
		d.t.Errorf("during wait %d, the request keeps %d slots, want none", next, d.heldSlots)
	}
}

func TestRefusedRequests(t *testing.T) {
	type events = []core.EventKind
	lapsed := events{core.LeaseLapsed}
	for kind, served := range map[string]string{"read": "read, done, answer", "propose": "propose"} {
		for _, tt := range []struct {
			name    string
			before  events
			first   gateway.Wait
			between events
			ended   bool // the connection closes before the retry
			calls   string
			second  gateway.Wait
		}{
			{"a little before the event", nil, gateway.AwaitRetry, nil, false, served, gateway.Finished},
			{"the lease lapses", lapsed, gateway.AwaitLease, nil, false, "", gateway.AwaitLease},
			{
				"the lease is back", lapsed, gateway.AwaitLease, events{core.LeaseRegained}, false, served,
				gateway.Finished,
			},
			{
				"another node leads in the end", lapsed, gateway.AwaitLease, events{core.LeaderLost}, false, "done",
				gateway.Finished,
			},
			{
				"of an earlier leadership", lapsed, gateway.AwaitLease, events{core.LeaderLost, core.LeaderReady}, true,
				"done", gateway.Finished,
			},
			{"the client is gone", nil, gateway.AwaitRetry, nil, true, "done", gateway.Finished},
		} {
			t.Run(tt.name+"/"+kind, func(t *testing.T) {
				d := newDriver(t, gateway.ErrNotServing)
				d.Mutates = kind == "propose"
				d.happen(tt.before...)
				d.expect("begin, "+kind, tt.first)

				d.happen(tt.between...)
				d.conn.ended = tt.ended
				d.err = nil
				d.expect(tt.calls, tt.second)
			})
		}

		d := newDriver(t, gateway.ErrNotServing)
		d.Mutates = kind == "propose"
		d.happen(core.LeaderLost)
		d.expect("begin, "+kind+", done", gateway.Finished)
		if d.conn.ended {
			t.Error("the connection was reset before the address was released")
		}
	}
}

// Retrying forever would block all other requests on the connection.
func TestRequestTooLargeForTheLog(t *testing.T) {
	d := newDriver(t, errors.Join(gateway.ErrNotServing, replica.ErrTooLarge))
	d.Mutates = true
	d.expect("begin, propose, done", gateway.Finished)
	if !d.conn.ended {
		t.Error("the connection was not reset")
	}
}

func TestWaitsOfAnOpen(t *testing.T) {
	d := newDriver(t, gateway.AwaitOpens)
	d.Mutates = true
	d.Bypass = true
	d.PendingLookup = make(chan struct{})
	d.conflict = &nfs4.Conflict{}

	d.expect("", gateway.AwaitIdentities)
	for range maxLookups - 1 {
		d.expect("resolve", gateway.AwaitIdentities)
	}
	d.expect("resolve, begin, read", gateway.AwaitDelegations)
	d.expect("propose", gateway.AwaitOpens)

	d.err = nil
	d.expect("propose", gateway.Finished)
}

func TestDamagedReads(t *testing.T) {
	damaged := errors.Join(gateway.ErrDamaged, &filedata.BlockError{})
	t.Run("only a leader with its lease reports a lost block", func(t *testing.T) {
		d := newDriver(t, damaged)
		d.expect("begin, read", gateway.AwaitRepair)

		d.RepairErr = errors.New("the source is silent")
		d.expect("", gateway.AwaitSource)
		d.expect("read", gateway.AwaitRepair)

		d.RepairErr = filedata.ErrBlockLost
		d.happen(core.LeaseLapsed)
		d.expect("", gateway.AwaitSource)

		d.happen(core.LeaseRegained)
		d.expect("read", gateway.AwaitRepair)
		d.expect("done, answer", gateway.Finished)
	})

	t.Run("repairs do not last", func(t *testing.T) {
		d := newDriver(t, damaged)
		d.expect("begin, read", gateway.AwaitRepair)
		for range maxRepairs - 1 {
			d.expect("read", gateway.AwaitRepair)
		}
		d.expect("read", gateway.AwaitSuccessor)
		d.expect("", gateway.AwaitRetry)
		d.expect("read", gateway.AwaitSuccessor)

		d.NoSuccessor = true
		d.expect("done, answer", gateway.Finished)
	})
}
