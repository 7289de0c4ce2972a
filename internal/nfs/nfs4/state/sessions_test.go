package state

import (
	"bytes"
	"encoding/binary"
	"strings"
	"testing"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

// RFC 8881 section 18.36.4, phase 2: the one-slot cache of CREATE_SESSION.
func TestCreateSessionSequence(t *testing.T) {
	world := newWorld(t)
	begin := func(id locks.ClientID, seq uint32) (Verdict, string, nfsstatus.Status) {
		v, r, st := world.BeginCreateSession(id, seq)
		return v, string(r), st
	}

	_, _, st := world.BeginCreateSession(99, 1)
	world.want("unknown client", st, nfsstatus.ErrStaleClientID)

	exchanged, _ := world.ExchangeID(world.kv, exchange("a", 1))
	if exchanged.Sequence != 1 {
		t.Fatalf("first sequence number: got %d, want 1", exchanged.Sequence)
	}

	for _, seq := range []uint32{0, 2, ^uint32(0)} {
		if _, _, st := begin(exchanged.Client, seq); st != nfsstatus.ErrSeqMisordered {
			t.Errorf("sequence %d at first: got %v, want SEQ_MISORDERED", seq, st)
		}
	}
	if v, _, st := begin(exchanged.Client, 1); v != New || st != nfsstatus.OK {
		t.Fatalf("sequence 1: got verdict %d, %v; want New, OK", v, st)
	}

	// A failure of phase 3 or 4 is recorded too.
	world.RecordCreateSession(world.kv, exchanged.Client, 1, []byte("failed"))
	if v, reply, st := begin(exchanged.Client, 1); v != Replay || reply != "failed" || st != nfsstatus.OK {
		t.Errorf(`retry: got verdict %d, %q, %v; want Replay, "failed", OK`, v, reply, st)
	}

	world.session(exchanged.Client)
	if v, reply, _ := begin(exchanged.Client, 2); v != Replay || len(reply) != 16 {
		t.Errorf("retry of 2: got verdict %d, %d bytes; want Replay, 16", v, len(reply))
	}

	world.Tables = world.check()
	if v, reply, _ := begin(exchanged.Client, 2); v != Replay || len(reply) != 16 {
		t.Errorf("retry of 2 on another replica: got verdict %d, %d bytes; want Replay, 16", v, len(reply))
	}
	if _, _, st := begin(exchanged.Client, 1); st != nfsstatus.ErrSeqMisordered {
		t.Errorf("sequence 1 after 2: got %v, want SEQ_MISORDERED", st)
	}

	// Wraparound.
	world.clients[exchanged.Client].createSeq = ^uint32(0)
	if v, _, st := begin(exchanged.Client, 0); v != New || st != nfsstatus.OK {
		t.Errorf("sequence 0 after 2^32-1: got verdict %d, %v; want New, OK", v, st)
	}
}

func TestCreateSessionPhases(t *testing.T) {
	change := func(fn func(*CreateSessionArgs)) CreateSessionArgs {
		a := CreateSessionArgs{Principal: root, Flags: SessionBackChan, Fore: chanAttrs, Back: chanAttrs}
		fn(&a)
		return a
	}

	tests := []struct {
		name string
		args CreateSessionArgs
		st   nfsstatus.Status
	}{
		{"as it should be", change(func(*CreateSessionArgs) {}), nfsstatus.OK},
		{
			"18.36.4 phase 3: another principal",
			change(func(a *CreateSessionArgs) { a.Principal.UID = 5 }),
			nfsstatus.ErrClientInUse,
		},
		{
			"fore request too small",
			change(func(a *CreateSessionArgs) { a.Fore.MaxRequest = 20 }),
			nfsstatus.ErrTooSmall,
		},
		{
			"fore response too small",
			change(func(a *CreateSessionArgs) { a.Fore.MaxResponse = 20 }),
			nfsstatus.ErrTooSmall,
		},
		{"no slots", change(func(a *CreateSessionArgs) { a.Fore.MaxRequests = 0 }), nfsstatus.ErrInval},
		{"no operations", change(func(a *CreateSessionArgs) { a.Fore.MaxOps = 0 }), nfsstatus.ErrInval},
		{
			"back channel too small",
			change(func(a *CreateSessionArgs) { a.Back.MaxRequest = 20 }),
			nfsstatus.ErrTooSmall,
		},
		{
			"back channel of one operation",
			change(func(a *CreateSessionArgs) { a.Back.MaxOps = 1 }),
			nfsstatus.ErrTooSmall,
		},
		{"no back slots", change(func(a *CreateSessionArgs) { a.Back.MaxRequests = 0 }), nfsstatus.ErrInval},
		{"useless back channel not wanted", change(func(a *CreateSessionArgs) {
			a.Flags = 0
			a.Back = ChannelAttrs{}
		}), nfsstatus.ErrTooSmall},
		{
			"endless callback security",
			change(func(a *CreateSessionArgs) { a.CBSec = make([]byte, 5000) }),
			nfsstatus.ErrInval,
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(t)
			id := w.unconfirmed("a", 1)
			tt.args.Client = id

			_, st := w.CreateSession(w.kv, &tt.args)
			w.want("CreateSession", st, tt.st)
			if want := tt.st == nfsstatus.OK; w.clients[id].confirmed != want {
				t.Errorf("confirmed = %v, want %v", w.clients[id].confirmed, want)
			}
			w.check()
		})
	}
}

// RFC 8881 section 18.36.3: the server may grant less, never more.
func TestNegotiation(t *testing.T) {
	world := newWorld(t)
	id := world.unconfirmed("a", 1)

	huge := ChannelAttrs{
		HeaderPad:   77,
		MaxRequest:  1 << 30,
		MaxResponse: 1 << 30,
		MaxCached:   1 << 30,
		MaxOps:      1 << 20,
		MaxRequests: 1 << 20,
	}
	created, status := world.CreateSession(world.kv, &CreateSessionArgs{
		Client:    id,
		Principal: root,
		Flags:     SessionPersist | SessionBackChan | SessionRDMA | 64,
		Fore:      huge,
		Back:      huge,
	})
	world.want("CreateSession", status, nfsstatus.OK)

	want := ChannelAttrs{
		MaxRequest:  1<<20 + 8192,
		MaxResponse: 1<<20 + 8192,
		MaxCached:   64 << 10,
		MaxOps:      64,
		MaxRequests: 64,
	}
	if created.Fore != want {
		t.Errorf("fore %+v, want %+v", created.Fore, want)
	}
	want = ChannelAttrs{MaxRequest: 4096, MaxResponse: 4096, MaxOps: 64, MaxRequests: 16}
	if created.Back != want {
		t.Errorf("back %+v, want %+v", created.Back, want)
	}
	if created.Flags != SessionPersist|SessionBackChan {
		t.Errorf("flags %x, want %x", created.Flags, SessionPersist|SessionBackChan)
	}
	if created.Session.Client() != id {
		t.Errorf("session %v belongs to client %x, want %x", created.Session, created.Session.Client(), id)
	}

	world.want("BackChannel", world.SetBackChannel(world.kv, created.Session, 7, []byte("sec")), nfsstatus.OK)
	info, status := world.Session(created.Session)
	world.want("Session", status, nfsstatus.OK)
	if info.Client != id || info.CBProgram != 7 || string(info.CBSec) != "sec" || info.Fore != created.Fore ||
		info.Principal != root {
		t.Errorf(`Session = %+v, want client %d, callback program 7 with "sec", fore %+v, principal %+v`,
			info, id, created.Fore, root)
	}

	small, status := world.CreateSession(world.kv, &CreateSessionArgs{
		Client:    id,
		Principal: root,
		Fore:      ChannelAttrs{MaxRequest: 4096, MaxResponse: 4096, MaxOps: 8, MaxRequests: 1},
		Back:      chanAttrs,
	})
	world.want("CreateSession", status, nfsstatus.OK)
	want = ChannelAttrs{MaxRequest: 4096, MaxResponse: 4096, MaxOps: 8, MaxRequests: 1}
	if small.Fore != want {
		t.Errorf("small fore %+v, want %+v", small.Fore, want)
	}
	world.check()
}

func TestSessionLimit(t *testing.T) {
	w := newWorld(t, func(l *Limits) { l.SessionsPerClient = 2 })
	id := w.unconfirmed("a", 1)
	s := w.session(id)
	w.session(id)

	_, st := w.CreateSession(w.kv, &CreateSessionArgs{Client: id, Principal: root, Fore: chanAttrs, Back: chanAttrs})
	w.want("third session", st, nfsstatus.ErrNoSpace)

	w.want("DestroySession", w.DestroySession(w.kv, s.Session), nfsstatus.OK)
	if again := w.session(id); again.Session == s.Session {
		t.Errorf("got the destroyed session's ID %v again, want a new one", again.Session)
	}
	w.check()
}

// The rule of BeginMutating, RFC 8881 section 2.10.6.1 as replicated state can apply it.
func TestBeginMutating(t *testing.T) {
	recorded := uint32(1000)
	tests := []struct {
		name        string
		slot        uint32
		seq         uint32
		fingerprint uint32
		v           Verdict
		st          nfsstatus.Status
	}{
		{"the next", 0, recorded + 1, 5, New, nfsstatus.OK},
		{"after reads", 0, recorded + 77, 5, New, nfsstatus.OK},
		{"a retry", 0, recorded, 5, Replay, nfsstatus.OK},
		{"a retry, fingerprint unknown", 0, recorded, 0, Replay, nfsstatus.OK},
		{"a false retry", 0, recorded, 6, New, nfsstatus.ErrSeqFalseRetry},
		{"just overtaken", 0, recorded - 1, 5, New, nfsstatus.ErrSeqMisordered},
		{"overtaken long ago", 0, recorded - 999, 5, New, nfsstatus.ErrSeqMisordered},
		{"overtaken before the number went around", 0, recorded - lateWindow, 5, New, nfsstatus.ErrSeqMisordered},
		{"around by reads", 0, recorded - lateWindow - 1, 5, New, nfsstatus.OK},
		{"half around", 0, recorded + 1<<31, 5, New, nfsstatus.OK},
		{"unused slot, first", 1, 1, 5, New, nfsstatus.OK},
		{"unused slot, after reads", 1, 4321, 5, New, nfsstatus.OK},
		{"unused slot, 0", 1, 0, 5, New, nfsstatus.OK},
		{"no such slot", 8, 1, 5, New, nfsstatus.ErrBadSlot},
		{"no such slot at all", 1 << 31, 1, 5, New, nfsstatus.ErrBadSlot},
	}

	w := newWorld(t)
	_, s := w.client("a")
	w.Record(w.kv, s, 0, recorded, 5, []byte("the reply"))

	for _, tables := range []*Tables{w.Tables, w.check()} {
		for _, tt := range tests {
			v, reply, st := tables.BeginMutating(s, tt.slot, tt.seq, tt.fingerprint)
			if v != tt.v || st != tt.st {
				t.Errorf("%s: verdict %d, status %d, want %d, %d", tt.name, v, st, tt.v, tt.st)
			}
			if (v == Replay) != (string(reply) == "the reply") {
				t.Errorf("%s: got %q with verdict %d, want the recorded reply with Replay and only then",
					tt.name, reply, v)
			}
		}
	}

	_, _, st := w.BeginMutating(SessionID{1}, 0, 1, 0)
	w.want("no session", st, nfsstatus.ErrBadSession)
}

func TestSlotWraparound(t *testing.T) {
	w := newWorld(t)
	_, s := w.client("a")
	for i, seq := range []uint32{^uint32(0) - 1, ^uint32(0), 0, 1, 2} {
		v, _, st := w.BeginMutating(s, 0, seq, 0)
		if v != New || st != nfsstatus.OK {
			t.Fatalf("step %d: got verdict %d, %v; want New, OK", i, v, st)
		}

		w.Record(w.kv, s, 0, seq, 0, []byte{byte(i)})
		if v, r, _ := w.BeginMutating(s, 0, seq, 0); v != Replay || r[0] != byte(i) {
			t.Fatalf("step %d, retry: got verdict %d, reply %v; want Replay, [%d]", i, v, r, i)
		}
		if _, _, st := w.BeginMutating(s, 0, seq-1, 0); i > 0 && st != nfsstatus.ErrSeqMisordered {
			t.Fatalf("step %d, the previous number: got %v, want SEQ_MISORDERED", i, st)
		}
	}
	w.check()
}

func TestRecordLimits(t *testing.T) {
	world := newWorld(t, func(l *Limits) {
		l.MaxCached = 1000
		l.ReplyPerClient = 1600
	})
	_, session := world.client("a")
	replay := func(slot uint32) nfsstatus.Status {
		_, _, st := world.BeginMutating(session, slot, 1, 0)
		return st
	}

	world.Record(world.kv, session, 0, 1, 0, make([]byte, 1001))
	world.want("too long", replay(0), nfsstatus.ErrRetryUncachedRep)
	world.Record(world.kv, session, 1, 1, 0, make([]byte, 1000))
	world.want("just right", replay(1), nfsstatus.OK)
	world.Record(world.kv, session, 2, 1, 0, make([]byte, 601))
	world.want("too much together", replay(2), nfsstatus.ErrRetryUncachedRep)
	world.Record(world.kv, session, 3, 1, 0, make([]byte, 600))
	world.want("the last that fits", replay(3), nfsstatus.OK)

	world.Record(world.kv, session, 1, 2, 0, nil)
	world.Record(world.kv, session, 2, 1, 0, make([]byte, 1000))
	world.want("after room was made", replay(2), nfsstatus.OK)
	if c := cap(world.sessions[session].slots[1]); c > slotKeepBytes {
		t.Errorf("a slot of an empty reply keeps %d bytes, want at most %d", c, slotKeepBytes)
	}
	world.check()

	world.want("DestroySession", world.DestroySession(world.kv, session), nfsstatus.OK)
	world.Record(world.kv, session, 0, 2, 0, []byte("late")) // a compound that destroyed its own session
	world.check()
}

// A recorded reply is the slot's own copy.
func TestRecordCopies(t *testing.T) {
	w := newWorld(t)
	_, s := w.client("a")

	reply := []byte("reply one")
	w.Record(w.kv, s, 0, 1, 0, reply)
	copy(reply, "XXXXX")
	_, got, _ := w.BeginMutating(s, 0, 1, 0)
	equalBytes(t, "replay", got, []byte("reply one"))

	w.Record(w.kv, s, 0, 2, 0, []byte("two"))
	_, got, _ = w.BeginMutating(s, 0, 2, 0)
	equalBytes(t, "replay", got, []byte("two"))
}

func TestLoadRejectsGarbage(t *testing.T) {
	world := newWorld(t)
	id, s := world.client("a")
	sid := world.open(id, "oo", 7, locks.AccessBoth, 0)
	_, st := world.lockNew(id, 7, sid, "lo", locks.LockRead, 0, 1)
	world.want("Lock", st, nfsstatus.OK)
	world.Record(world.kv, s, 0, 1, 0, []byte("reply"))

	for key, value := range world.kv.m {
		damage := map[string]func(m map[string]string){
			"short value": func(m map[string]string) { m[key] = value[:max(len(value)-5, 0)] },
			"long key": func(m map[string]string) {
				delete(m, key)
				m[key+"x"] = value
			},
		}
		if key[0] != keySlot {
			damage["long value"] = func(m map[string]string) { m[key] = value + "xxxx" }
		}
		if key[0] == keySlot { // any trailing bytes are a valid reply
			damage["short value"] = func(m map[string]string) { m[key] = value[:5] }
		}
		if strings.IndexByte("cfgwx", key[0]) >= 0 {
			damage["missing"] = func(m map[string]string) { delete(m, key) }
		}

		for name, do := range damage {
			kv := newKV(t)
			for k, v := range world.kv.m {
				kv.m[k] = v
			}
			do(kv.m)
			if _, err := load(DefaultLimits, kv.scan); err == nil {
				t.Errorf("key %x, %s: Load succeeded, want an error", key, name)
			}
		}
	}
}

// FuzzLoad feeds Load records of length-prefixed keys and values. Load must either reject them or
// produce consistent tables.
func FuzzLoad(f *testing.F) {
	w := newWorld(f)
	id, s := w.client("a")
	sid := w.open(id, "oo", 7, locks.AccessBoth, 0)
	_, _ = w.lockNew(id, 7, sid, "lo", locks.LockRead, 0, 1)
	w.Record(w.kv, s, 0, 1, 0, []byte("reply"))

	var seed []byte
	_ = w.kv.scan(func(key, value []byte) error {
		seed = append(binary.BigEndian.AppendUint16(seed, uint16(len(key))), key...)
		seed = append(binary.BigEndian.AppendUint16(seed, uint16(len(value))), value...)
		return nil
	})
	f.Add(seed)

	f.Fuzz(func(_ *testing.T, data []byte) {
		next := func() []byte {
			if len(data) < 2 {
				return nil
			}
			n := min(int(binary.BigEndian.Uint16(data)), len(data)-2)
			out := data[2 : 2+n]
			data = data[2+n:]
			return bytes.Clone(out)
		}

		all := data
		tables, err := load(DefaultLimits, func(fn func(key, value []byte) error) error {
			data = all // load scans twice
			for len(data) > 0 {
				key := next()
				value := next()
				if err := fn(key, value); err != nil {
					return err
				}
			}
			return nil
		})

		if err == nil {
			tables.Clients()
			tables.locks.Locks()
			tables.locks.ExpireClient(&discard{}, id)
		}
	})
}

// TestSmallReplies fills the space for recorded replies with large replies.
func TestSmallReplies(t *testing.T) {
	w := newWorld(t)
	w.limits.ReplyBytes = 4096
	_, greedy := w.client("greedy")
	_, honest := w.client("honest")

	w.Record(w.kv, greedy, 0, 1, 0, make([]byte, 4096))
	w.Record(w.kv, honest, 0, 1, 0, []byte("small"))
	if v, reply, st := w.BeginMutating(honest, 0, 1, 0); v != Replay || string(reply) != "small" || st != nfsstatus.OK {
		t.Errorf(`retry: got verdict %d, %q, %v; want Replay, "small", OK`, v, reply, st)
	}
}
