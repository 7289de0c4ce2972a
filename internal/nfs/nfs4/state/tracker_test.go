package state

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

// fakeRecorder answers with fixed slots.
type fakeRecorder struct {
	slots uint32
	seq   map[uint32]uint32 // recorded numbers by slot
	asked int
}

func (r *fakeRecorder) Slot(_ SessionID, slot uint32) (SlotInfo, nfsstatus.Status) {
	r.asked++
	if r.slots == 0 {
		return SlotInfo{}, nfsstatus.ErrBadSession
	}
	if slot >= r.slots {
		return SlotInfo{Slots: r.slots}, nfsstatus.ErrBadSlot
	}

	seq, ok := r.seq[slot]
	return SlotInfo{Slots: r.slots, Seq: seq, Used: ok}, nfsstatus.OK
}

// sessionOf returns a session ID for a client whose ID fits in a byte.
func sessionOf(client locks.ClientID, counter byte) SessionID {
	var id SessionID
	id[7] = byte(client)
	id[15] = counter
	return id
}

// TestAdmit runs sequences of requests against one slot of a SessionTracker. It covers RFC 8881
// section 2.10.6.1 and DESIGN's rules for leader changes.
func TestAdmit(t *testing.T) {
	const read, mut = false, true
	type req struct {
		seq      uint32
		mutating bool
		want     nfsstatus.Status
	}
	const top = math.MaxUint32

	tests := []struct {
		name     string
		born     bool   // the session was created under this leader
		recorded uint32 // in the slot; 0: unused
		reqs     []req
	}{
		{
			"new session starts at 1",
			true,
			0,
			[]req{
				{2, read, nfsstatus.ErrSeqMisordered},
				{0, read, nfsstatus.ErrSeqMisordered},
				{1, read, nfsstatus.OK},
				{2, mut, nfsstatus.OK},
				{3, read, nfsstatus.OK},
			},
		},
		{
			"retries of the same kind",
			true,
			0,
			[]req{
				{1, read, nfsstatus.OK},
				{1, read, nfsstatus.OK},
				{2, mut, nfsstatus.OK},
				{2, mut, nfsstatus.OK},
				{3, read, nfsstatus.OK},
			},
		},
		{
			"others are misordered",
			true,
			0,
			[]req{
				{1, read, nfsstatus.OK},
				{2, mut, nfsstatus.OK},
				{1, read, nfsstatus.ErrSeqMisordered},
				{4, read, nfsstatus.ErrSeqMisordered},
				{3, read, nfsstatus.OK},
			},
		},
		{
			"probe of an interrupted mutation",
			true,
			0,
			[]req{{1, mut, nfsstatus.OK}, {1, read, nfsstatus.ErrSeqFalseRetry}, {2, read, nfsstatus.OK}},
		},
		{
			"mutation under a read's number",
			true,
			0,
			[]req{{1, read, nfsstatus.OK}, {1, mut, nfsstatus.ErrSeqFalseRetry}, {2, mut, nfsstatus.OK}},
		},
		{
			"failover, unused slot",
			false,
			0,
			[]req{
				{4711, read, nfsstatus.OK},
				{4712, mut, nfsstatus.OK},
				{4714, mut, nfsstatus.OK},
				{4713, read, nfsstatus.ErrSeqMisordered},
			},
		},
		{
			"failover, retry of the recorded",
			false,
			10,
			[]req{{10, mut, nfsstatus.OK}, {11, read, nfsstatus.OK}, {10, mut, nfsstatus.ErrSeqMisordered}},
		},
		{
			"failover, after reads",
			false,
			10,
			[]req{{17, read, nfsstatus.OK}, {17, read, nfsstatus.OK}, {18, mut, nfsstatus.OK}},
		},
		{"failover, retry of a read", false, 10, []req{{14, read, nfsstatus.OK}, {15, read, nfsstatus.OK}}},
		{"failover, the next mutation", false, 10, []req{{11, mut, nfsstatus.OK}, {12, mut, nfsstatus.OK}}},
		{
			"failover, probe at the recorded",
			false,
			10,
			[]req{{10, read, nfsstatus.OK}, {10, read, nfsstatus.OK}, {11, mut, nfsstatus.OK}},
		},
		{
			"failover, probe at the recorded, then its retry",
			false,
			10,
			[]req{{10, read, nfsstatus.OK}, {10, mut, nfsstatus.OK}, {11, mut, nfsstatus.OK}},
		},
		{
			"failover, late copies",
			false,
			10,
			[]req{
				{9, mut, nfsstatus.ErrSeqMisordered},
				{8, read, nfsstatus.ErrSeqMisordered},
				{11, read, nfsstatus.OK},
			},
		},
		{
			"failover, an old read first, then the client",
			false,
			10,
			[]req{
				{12, read, nfsstatus.OK},
				{15, read, nfsstatus.OK},
				{16, read, nfsstatus.OK},
				{18, read, nfsstatus.OK},
			},
		},
		{
			"failover, no jump back",
			false,
			10,
			[]req{{15, read, nfsstatus.OK}, {12, read, nfsstatus.ErrSeqMisordered}, {16, read, nfsstatus.OK}},
		},
		{
			"wraparound",
			false,
			top - 1,
			[]req{
				{top, mut, nfsstatus.OK},
				{0, read, nfsstatus.OK},
				{1, mut, nfsstatus.OK},
				{0, read, nfsstatus.ErrSeqMisordered},
			},
		},
		{"wraparound at once", false, top, []req{{0, mut, nfsstatus.OK}, {1, read, nfsstatus.OK}}},
		{"wraparound, late copy", false, 3, []req{{top, mut, nfsstatus.ErrSeqMisordered}, {4, mut, nfsstatus.OK}}},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			rec := &fakeRecorder{slots: 4, seq: map[uint32]uint32{}}
			if tt.recorded != 0 {
				rec.seq[1] = tt.recorded
			}

			next := uint64(200)
			if tt.born {
				next = 50
			}
			tracker := NewSessionTracker[int](TrackerConfig{}, next, 0)

			for i, r := range tt.reqs {
				a := SequenceArgs{Session: sessionOf(9, 100), Slot: 1, Highest: 3, Seq: r.seq}
				if st := tracker.Admit(rec, a, int64(i), r.mutating, r.mutating); st != r.want {
					t.Errorf("request %d (%d): status %d, want %d", i, r.seq, st, r.want)
				}
			}
		})
	}
}

func TestAdmitBounds(t *testing.T) {
	for _, known := range []bool{false, true} {
		rec := &fakeRecorder{slots: 4}
		tracker := NewSessionTracker[int](TrackerConfig{}, 200, 0)
		id := sessionOf(9, 100)
		if known {
			_ = tracker.Admit(rec, SequenceArgs{Session: id, Slot: 0, Seq: 1}, 0, false, false)
			_ = tracker.Admit(rec, SequenceArgs{Session: id, Slot: 3, Seq: 1}, 0, false, false)
		}

		for _, tt := range []struct {
			slot, highest uint32
			want          nfsstatus.Status
		}{
			{4, 3, nfsstatus.ErrBadSlot},
			{1 << 31, 3, nfsstatus.ErrBadSlot},
			{3, 4, nfsstatus.ErrBadHighSlot},
			{3, math.MaxUint32, nfsstatus.ErrBadHighSlot},
			{3, 3, nfsstatus.OK},
		} {
			args := SequenceArgs{Session: id, Slot: tt.slot, Highest: tt.highest, Seq: 1}
			if st := tracker.Admit(rec, args, 0, false, false); st != tt.want {
				t.Errorf("known %v, slot %d, highest %d: %d, want %d", known, tt.slot, tt.highest, st, tt.want)
			}
		}
	}

	tracker := NewSessionTracker[int](TrackerConfig{}, 200, 0)
	if st := tracker.Admit(&fakeRecorder{}, SequenceArgs{}, 0, false, false); st != nfsstatus.ErrBadSession {
		t.Errorf("an unknown session: got %v, want BADSESSION", st)
	}
	if len(tracker.sessions) != 0 || len(tracker.clients) != 0 {
		t.Errorf("an unknown session left %d sessions and %d clients, want none",
			len(tracker.sessions), len(tracker.clients))
	}
}

// The recorder is called once per slot, not per request, because it takes the volume's lock.
func TestAdmitAsksOnce(t *testing.T) {
	rec := &fakeRecorder{slots: 2}
	tracker := NewSessionTracker[int](TrackerConfig{}, 200, 0)

	for seq := range uint32(100) {
		for slot := range uint32(2) {
			args := SequenceArgs{Session: sessionOf(9, 100), Slot: slot, Seq: seq}
			mutating := seq%2 == 0
			if st := tracker.Admit(rec, args, 0, mutating, mutating); st != nfsstatus.OK {
				t.Fatalf("Admit of %+v: got %v, want OK", args, st)
			}
		}
	}

	if rec.asked != 2 {
		t.Errorf("asked %d times, want 2", rec.asked)
	}
}

func TestLease(t *testing.T) {
	const second = int64(1e9)
	world := newWorld(t)
	active, session := world.client("a")
	idle, _ := world.client("b")
	unconfirmed := world.unconfirmed("c", 1)
	tracker := NewSessionTracker[int](TrackerConfig{Lease: 60 * second}, world.NextCounter(), 1000*second)

	admit := func(seq uint32, at int64) nfsstatus.Status {
		return tracker.Admit(world.Tables, SequenceArgs{Session: session, Seq: seq}, at*second, false, false)
	}
	expired := func(at int64) string {
		// The caller sweeps every 5 s; so does the test.
		var out []locks.ClientID
		for now := tracker.lastSweep; now < at*second; {
			now = min(now+5*second, at*second)
			out = ended(tracker.Expired(world.Tables, now))
		}
		return fmt.Sprintf("%x", out)
	}
	want := func(at int64, ids ...locks.ClientID) {
		t.Helper()
		if got := expired(at); got != fmt.Sprintf("%x", ids) {
			t.Errorf("at %d s: expired %s, want %x", at, got, ids)
		}
	}

	want(1001)
	want(1080)
	if st := admit(1, 1080); st != nfsstatus.OK {
		t.Fatalf("Admit at 1080 s: got %v, want OK", st)
	}

	// The leases started when the tracker first saw the clients, at 1001 s.
	_ = tracker.Renew(unconfirmed, 1090*second, true /* logged */)
	want(1091)
	want(1092, idle)
	want(1093, idle)
	world.locks.ExpireClient(world.kv, idle)
	want(1094)

	// A request that is refused renews too: the client is alive.
	if st := admit(99, 1160); st != nfsstatus.OK {
		t.Fatalf("Admit at 1160 s: got %v, want OK", st)
	}
	if st := admit(50, 1165); st != nfsstatus.ErrSeqMisordered {
		t.Fatalf("Admit of an old number: got %v, want SEQ_MISORDERED", st)
	}
	want(1180)
	want(1181, unconfirmed)
	want(1255, unconfirmed)

	// The process was suspended for a while. No client expires for that, but an expiry that was
	// already in progress continues.
	if got := ended(tracker.Expired(world.Tables, 2000*second)); len(got) != 1 || got[0] != unconfirmed {
		t.Errorf("expired %x after a pause, want only %x", got, unconfirmed)
	}
	want(2090, unconfirmed)
	want(2091, active, unconfirmed)

	world.locks.ExpireClient(world.kv, active)
	want(2092, unconfirmed)
	if len(tracker.sessions) != 0 || len(tracker.clients) != 1 {
		t.Errorf("%d sessions and %d clients remembered, want 0 and 1", len(tracker.sessions), len(tracker.clients))
	}
}

// TestLapse has a client return while its expiry is already in progress. It must not be told that
// its lease continues.
func TestLapse(t *testing.T) {
	world := newWorld(t)
	id, session := world.client("a")
	tracker := NewSessionTracker[string](TrackerConfig{Lease: 60}, 0, 0)

	tracker.Expired(world.Tables, 0)
	if got := ended(tracker.Expired(world.Tables, 29)); len(got) != 0 {
		t.Fatalf("expired %x within the lease, want none", got)
	}

	for now := int64(58); now <= 116; now += 29 {
		tracker.Expired(world.Tables, now)
	}
	args := SequenceArgs{Session: session, Seq: 1}
	for _, mutating := range []bool{false, true} {
		if st := tracker.Admit(world.Tables, args, 120, mutating, mutating); st != nfsstatus.ErrDelay {
			t.Errorf("SEQUENCE during the expiry: got %v, want DELAY", st)
		}
	}

	tracker.Bind(session, "c", 120)
	if st := tracker.Renew(id, 120, true); st != nfsstatus.ErrDelay {
		t.Errorf("CREATE_SESSION during the expiry: got %v, want DELAY", st)
	}
	if got := ended(tracker.Expired(world.Tables, 120)); len(got) != 1 || got[0] != id {
		t.Errorf("expired %x, want only %x", got, id)
	}

	world.locks.ExpireClient(world.kv, id)
	if st := tracker.Admit(world.Tables, args, 121, false, false); st != nfsstatus.ErrBadSession {
		t.Errorf("SEQUENCE after the expiry: got %v, want BADSESSION", st)
	}
}

// RFC 8881 section 18.46.3: the flags tell the client to bind its connection again after a
// failover.
func TestBackChannels(t *testing.T) {
	const down, sessionDown = StatusCBPathDown, StatusCBPathDownSession
	world := newWorld(t)
	id, first := world.client("a")
	second := world.session(id).Session
	tracker := NewSessionTracker[string](TrackerConfig{}, 0, 0)
	wantFlags := func(want1, want2 uint32) {
		t.Helper()
		got1 := tracker.StatusFlags(first, true)
		got2 := tracker.StatusFlags(second, true)
		if got1 != want1 || got2 != want2 {
			t.Errorf("flags %x, %x, want %x, %x", got1, got2, want1, want2)
		}
	}

	wantFlags(down|sessionDown, down|sessionDown)
	if got := tracker.StatusFlags(first, false); got != 0 {
		t.Errorf("flags of a session without a back channel: got %x, want 0", got)
	}

	tracker.Bind(first, "c1", 0)
	wantFlags(0, sessionDown)
	tracker.Bind(first, "c2", 0)
	tracker.Bind(second, "c2", 0)
	wantFlags(0, 0)
	if c, ok := tracker.backChannel(first); !ok || c != "c2" {
		t.Errorf("back channel %q, %v, want the last bound", c, ok)
	}

	tracker.Bind(first, "c1", 0)
	if c, _ := tracker.backChannel(first); c != "c1" {
		t.Errorf("back channel %q, want the one bound again", c)
	}

	tracker.Unbind("c2")
	tracker.Unbind("never bound")
	if s, c, ok := tracker.BackChannelOf(id); !ok || s != first || c != "c1" {
		t.Errorf(`BackChannelOf = %v, %q, %v; want %v, "c1", true`, s, c, ok, first)
	}

	tracker.Unbind("c1")
	wantFlags(down|sessionDown, down|sessionDown)
	if _, _, ok := tracker.BackChannelOf(id); ok {
		t.Error("got a back channel after all were closed, want none")
	}

	for i := range 40 {
		tracker.Bind(first, fmt.Sprint(i), 0)
	}
	if n := len(tracker.sessions[first].conns); n != maxBackConns || len(tracker.conns) != maxBackConns {
		t.Errorf("%d connections kept and %d indexed, want %d of both", n, len(tracker.conns), maxBackConns)
	}

	_ = world.DestroySession(world.kv, first)
	tracker.Expired(world.Tables, 1)
	if len(tracker.conns) != 0 || slices.Contains(tracker.clients[id].sessions, first) {
		t.Error("a destroyed session is remembered")
	}
}

// ended returns the clients that are to be dropped.
func ended(ends []Expiry) (out []locks.ClientID) {
	for _, e := range ends {
		out = append(out, e.Client)
	}
	return out
}
