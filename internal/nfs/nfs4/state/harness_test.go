package state

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// mapKV is a KV that fails the test when a missing key is deleted, because the mirror and memory
// must agree.
type mapKV struct {
	t testing.TB
	m map[string]string
}

func newKV(t testing.TB) *mapKV { return &mapKV{t, map[string]string{}} }

func (kv *mapKV) Put(key, value []byte) { kv.m[string(key)] = string(value) }

func (kv *mapKV) Del(key []byte) {
	if _, ok := kv.m[string(key)]; !ok {
		kv.t.Errorf("deleted key %x, which is not there", key)
	}
	delete(kv.m, string(key))
}

// scan calls fn in key order with buffers that it overwrites afterwards, as an iterator may.
func (kv *mapKV) scan(fn func(key, value []byte) error) error {
	keys := make([]string, 0, len(kv.m))
	for k := range kv.m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	for _, k := range keys {
		key, value := []byte(k), []byte(kv.m[k])
		if err := fn(key, value); err != nil {
			return err
		}
		for i := range key {
			key[i] = 0xee
		}
		for i := range value {
			value[i] = 0xee
		}
	}
	return nil
}

// discard is the KV of benchmarks.
type discard struct{ bytes int }

func (d *discard) Put(key, value []byte) { d.bytes += len(key) + len(value) }
func (d *discard) Del(key []byte)        {}

// dump formats the contents of the tables and checks their consistency.
func dump(t testing.TB, ts *Tables) string {
	t.Helper()
	var b strings.Builder
	_, used := ts.locks.Budget.Usage()
	fmt.Fprintf(&b, "next %d, %d bytes, %+v\n", ts.next, used, ts.Clients())
	sessions, total := 0, 0
	for _, id := range slices.Sorted(maps.Keys(ts.clients)) {
		c := ts.clients[id]
		fmt.Fprintf(&b, "client %x %x create %d %v %q\n", id, c.verifier, c.createSeq, c.createUsed, c.createResult)
		if recs := ts.owners[c.Owner()]; (c.confirmed && recs.confirmed != c) || (!c.confirmed && recs.unconfirmed != c) {
			t.Errorf("client %x is not in the index of owners", id)
		}
		replies := 0
		for _, s := range c.sessions {
			fmt.Fprintf(&b, " session %v flags %x fore %v back %v cb %d %x slots %x\n", s.id, s.flags, s.fore, s.back, s.cbProgram, s.cbSec, s.slots)
			if ts.sessions[s.id] != s || s.client != c {
				t.Errorf("session %v is not in the index", s.id)
			}
			for _, sl := range s.slots {
				replies += len(sl.reply())
			}
		}
		if replies != c.replyBytes {
			t.Errorf("client %x: %d reply bytes counted, %d held", id, c.replyBytes, replies)
		}
		sessions = sessions + len(c.sessions)
		total = total + replies
	}
	if sessions != len(ts.sessions) || total != ts.replyBytes || len(ts.Clients()) != len(ts.clients) {
		t.Errorf("the totals are wrong:\n%s", &b)
	}
	return b.String()
}

// load returns tables with the records that scan yields.
func load(limits Limits, scan func(fn func(key, value []byte) error) error) (*Tables, error) {
	ts := NewTables(limits, locks.NewTable(limits.Limits))
	if err := ts.locks.Load(scan); err != nil {
		return ts, err
	}
	return ts, ts.Load(scan)
}

// world combines tables with their mirror and common test helpers.
type world struct {
	t testing.TB
	*Tables
	kv        *mapKV
	exchanges uint64
}

func newWorld(t testing.TB, change ...func(*Limits)) *world {
	limits := DefaultLimits
	for _, fn := range change {
		fn(&limits)
	}
	return &world{t: t, Tables: NewTables(limits, locks.NewTable(limits.Limits)), kv: newKV(t)}
}

// check verifies that the mirror loads into the same tables, and returns the loaded ones.
func (w *world) check() *Tables {
	w.t.Helper()
	loaded, err := load(w.limits, w.kv.scan)
	if err != nil {
		w.t.Fatalf("Load: %v", err)
	}
	if got, want := dump(w.t, loaded), dump(w.t, w.Tables); got != want {
		w.t.Fatalf("Load gave\n%s\nwant\n%s", got, want)
	}
	return loaded
}

// ExchangeID supplies the number that the leader would draw.
func (w *world) ExchangeID(kv locks.KV, a *ExchangeArgs) (ExchangeResult, nfsstatus.Status) {
	w.exchanges++
	a.Random = 1<<40 + w.exchanges
	return w.Tables.ExchangeID(kv, a)
}

var (
	chanAttrs = ChannelAttrs{MaxRequest: 2 << 20, MaxResponse: 2 << 20, MaxCached: 8192, MaxOps: 16, MaxRequests: 8}
	root      = Principal{Flavor: 1}
)

func exchange(owner string, verifier byte) *ExchangeArgs {
	return &ExchangeArgs{Owner: []byte(owner), Verifier: [8]byte{verifier}, Principal: root, Addr: "10.0.0.1:700", Impl: "Linux"}
}

// unconfirmed creates a client record.
func (w *world) unconfirmed(owner string, verifier byte) locks.ClientID {
	w.t.Helper()
	r, st := w.ExchangeID(w.kv, exchange(owner, verifier))
	w.want("ExchangeID "+owner, st, nfsstatus.OK)
	return r.Client
}

// session creates a session, including the sequence number handling.
func (w *world) session(id locks.ClientID) CreateSessionResult {
	w.t.Helper()
	c := w.clients[id]
	v, _, st := w.BeginCreateSession(id, c.createSeq+1)
	w.want("BeginCreateSession", st, nfsstatus.OK)
	if v != New {
		w.t.Fatalf("BeginCreateSession: verdict %d", v)
	}
	r, st := w.CreateSession(w.kv, &CreateSessionArgs{Client: id, Principal: root, Flags: SessionBackChan | SessionPersist, Fore: chanAttrs, Back: chanAttrs, CBProgram: 0x40000000})
	w.want("CreateSession", st, nfsstatus.OK)
	w.RecordCreateSession(w.kv, id, c.createSeq+1, r.Session[:])
	return r
}

// client creates a confirmed client that has a session and has finished reclaiming.
func (w *world) client(owner string) (locks.ClientID, SessionID) {
	w.t.Helper()
	id := w.unconfirmed(owner, 1)
	s := w.session(id)
	w.want("ReclaimComplete", w.ReclaimComplete(w.kv, id), nfsstatus.OK)
	return id, s.Session
}

func equalBytes(t *testing.T, what string, got, want []byte) {
	t.Helper()
	if !bytes.Equal(got, want) {
		t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

func (w *world) want(what string, got, want nfsstatus.Status) {
	w.t.Helper()
	if got != want {
		w.t.Fatalf("%s: status %d, want %d", what, got, want)
	}
}

func (w *world) open(id locks.ClientID, owner string, ino schema.Ino, access, deny uint32) locks.StateID {
	w.t.Helper()
	sid, st := w.locks.Opens.Open(w.kv, &locks.OpenArgs{Client: id, Owner: []byte(owner), Ino: ino, Access: access, Deny: deny})
	w.want("Open", st, nfsstatus.OK)
	return sid
}

func (w *world) lockNew(id locks.ClientID, ino schema.Ino, open locks.StateID, owner string, typ locks.LockType, off, length uint64) (locks.LockResult, nfsstatus.Status) {
	return w.locks.Opens.Lock(w.kv, &locks.LockArgs{Client: id, Ino: ino, Handle: []byte("fh"), Type: typ, Offset: off, Length: length, NewOwner: true, StateID: open, Owner: []byte(owner)})
}
