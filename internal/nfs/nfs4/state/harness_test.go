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

// mapKV is a KV that fails the test when a missing key is deleted, because the KV and memory
// must agree.
type mapKV struct {
	t testing.TB
	m map[string]string
}

func newKV(t testing.TB) *mapKV { return &mapKV{t: t, m: map[string]string{}} }

func (kv *mapKV) Put(key, value []byte) { kv.m[string(key)] = string(value) }

func (kv *mapKV) Del(key []byte) {
	if _, ok := kv.m[string(key)]; !ok {
		kv.t.Errorf("Del of the missing key %x, want only existing keys to be deleted", key)
	}
	delete(kv.m, string(key))
}

// scan calls fn in key order with buffers that it overwrites afterwards, as an iterator may.
func (kv *mapKV) scan(fn func(key, value []byte) error) error {
	for _, stored := range slices.Sorted(maps.Keys(kv.m)) {
		key := []byte(stored)
		value := []byte(kv.m[stored])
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
func (d *discard) Del(_ []byte)          {}

// dump formats the contents of the tables and checks their consistency.
func dump(t testing.TB, tables *Tables) string {
	t.Helper()
	var out strings.Builder
	_, used := tables.locks.Budget.Usage()
	fmt.Fprintf(&out, "next %d, %d bytes, %+v\n", tables.nextCounter, used, tables.Clients())

	var sessions, replyBytes int
	for _, id := range slices.Sorted(maps.Keys(tables.clients)) {
		replyBytes += dumpClient(t, tables, id, &out)
		sessions += len(tables.clients[id].sessions)
	}

	listed := len(tables.Clients())
	if sessions != len(tables.sessions) || replyBytes != tables.replyBytes || listed != len(tables.clients) {
		t.Errorf("got totals of %d sessions, %d reply bytes and %d clients, want %d, %d and %d:\n%s",
			len(tables.sessions), tables.replyBytes, listed, sessions, replyBytes, len(tables.clients), &out)
	}
	return out.String()
}

// dumpClient formats and checks a client and its sessions. It returns the size of their recorded
// replies.
func dumpClient(t testing.TB, tables *Tables, id locks.ClientID, out *strings.Builder) int {
	t.Helper()
	client := tables.clients[id]
	fmt.Fprintf(out, "client %x %x create %d %v %q\n",
		id, client.verifier, client.createSeq, client.createUsed, client.createResult)

	records := tables.owners[client.Owner()]
	indexed := records.unconfirmed
	if client.confirmed {
		indexed = records.confirmed
	}
	if indexed != client {
		t.Errorf("client %x is not in the index of owners", id)
	}

	replyBytes := 0
	for _, s := range client.sessions {
		fmt.Fprintf(out, " session %v flags %x fore %v back %v cb %d %x slots %x\n",
			s.id, s.flags, s.fore, s.back, s.cbProgram, s.cbSec, s.slots)
		if tables.sessions[s.id] != s || s.client != client {
			t.Errorf("session %v is not in the index", s.id)
		}
		for _, slot := range s.slots {
			replyBytes += len(slot.reply())
		}
	}

	if replyBytes != client.replyBytes {
		t.Errorf("client %x counts %d reply bytes, want the %d in its slots", id, client.replyBytes, replyBytes)
	}
	return replyBytes
}

// load returns tables with the records that scan yields.
func load(limits Limits, scan func(fn func(key, value []byte) error) error) (*Tables, error) {
	tables := NewTables(limits, locks.NewTable(limits.Limits))
	if err := tables.locks.Load(scan); err != nil {
		return tables, err
	}
	return tables, tables.Load(scan)
}

// world combines tables with their KV and common test helpers.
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

// check verifies that the KV loads into the same tables, and returns the loaded ones.
func (w *world) check() *Tables {
	w.t.Helper()
	loaded, err := load(w.limits, w.kv.scan)
	if err != nil {
		w.t.Fatalf("Load: %v", err)
	}

	got := dump(w.t, loaded)
	want := dump(w.t, w.Tables)
	if got != want {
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
	return &ExchangeArgs{
		Owner:     []byte(owner),
		Verifier:  [8]byte{verifier},
		Principal: root,
		Addr:      "10.0.0.1:700",
		Impl:      "Linux",
	}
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
	client := w.clients[id]
	verdict, _, status := w.BeginCreateSession(id, client.createSeq+1)
	w.want("BeginCreateSession", status, nfsstatus.OK)
	if verdict != New {
		w.t.Fatalf("BeginCreateSession: got verdict %d, want New", verdict)
	}

	created, status := w.CreateSession(w.kv, &CreateSessionArgs{
		Client:    id,
		Principal: root,
		Flags:     SessionBackChan | SessionPersist,
		Fore:      chanAttrs,
		Back:      chanAttrs,
		CBProgram: 0x40000000,
	})
	w.want("CreateSession", status, nfsstatus.OK)
	w.RecordCreateSession(w.kv, id, client.createSeq+1, created.Session[:])
	return created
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
		w.t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func (w *world) open(id locks.ClientID, owner string, ino schema.Ino, access, deny uint32) locks.StateID {
	w.t.Helper()
	sid, st := w.locks.Opens.Open(w.kv, &locks.OpenArgs{
		Client: id,
		Owner:  []byte(owner),
		Ino:    ino,
		Access: access,
		Deny:   deny,
	})
	w.want("Open", st, nfsstatus.OK)
	return sid
}

// lockNew asks for a lock by an open's stateid, as a new lock owner does.
func (w *world) lockNew(
	id locks.ClientID, ino schema.Ino, open locks.StateID, owner string, typ locks.LockType, off, length uint64,
) (locks.LockResult, nfsstatus.Status) {
	return w.locks.Opens.Lock(w.kv, &locks.LockArgs{
		Client:   id,
		Ino:      ino,
		Handle:   []byte("fh"),
		Type:     typ,
		Offset:   off,
		Length:   length,
		NewOwner: true,
		StateID:  open,
		Owner:    []byte(owner),
	})
}
