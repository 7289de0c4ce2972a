package locks

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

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

// dump formats the entire contents of the tables and checks their consistency.
func dump(t testing.TB, ts *Table) string {
	t.Helper()
	var b strings.Builder
	fmt.Fprintf(&b, "next %d\n", ts.mirror.next)
	if o := ts.Opens; o.generation > 0 {
		fmt.Fprintf(&b, "unlogged %v, generation %d, unfinished %v\n", o.unlogged, o.generation, o.unfinished)
	}
	opens, locks := 0, 0
	for _, c := range ts.index.sortedClients() {
		fmt.Fprintf(&b, "client %x %q %q ready %v lapsed %d\n", c.id, c.owner, c.addr, c.ready, c.lapsedAt)
		opens += len(c.opens)
		states := 0
		for _, o := range c.lockOwners {
			states += o.states
			if o.states == 0 || o.client != c {
				t.Errorf("client %x: lock owner %q is left over", c.id, o.name)
			}
		}
		if states != c.lockStates {
			t.Errorf("client %x: %d lock states counted, %d held", c.id, c.lockStates, states)
		}
		locks += states
	}
	if len(ts.Opens.byID) != opens || len(ts.Opens.lockStates) != locks {
		t.Errorf("indexes hold %d opens, %d lock states; clients hold %d, %d", len(ts.Opens.byID), len(ts.Opens.lockStates), opens, locks)
	}
	dumpDelegations(t, ts, &b)
	dumpV3(t, ts, &b)
	dumpFiles(t, ts, &b)
	return b.String()
}

// dumpDelegations formats each client's delegations.
func dumpDelegations(t testing.TB, ts *Table, b *strings.Builder) {
	t.Helper()
	on := 0
	of := 0
	revokedBy := map[*Client]int{}
	out := 0
	for _, d := range slices.SortedFunc(maps.Values(ts.Delegations.byID), compareDelegations) {
		fmt.Fprintf(b, "delegation %d of %x phase %d handle %q overdue %v offered %v", d.id, d.client.id, d.phase, d.handle, d.overdue, d.offered)
		if d.file != nil {
			fmt.Fprintf(b, " file %d", d.file.ino)
			if d.file.delegations[d.client] != d || ts.index.files[d.file.ino] != d.file {
				t.Errorf("delegation %d is not in its file's index", d.id)
			}
			on++
		}
		b.WriteByte('\n')
		if ts.index.clients[d.client.id] != d.client || d.client.delegations[d.id] != d || (d.file == nil) != d.phase.lost() || (ts.Delegations.recalls[d.id] == d) != (d.phase != held) {
			t.Errorf("delegation %d of %x in phase %d is in the wrong indexes", d.id, d.client.id, d.phase)
		}
		if d.phase.lost() {
			revokedBy[d.client]++
		}
		if d.phase != held {
			out++
		}
	}
	for _, id := range slices.Sorted(maps.Keys(ts.index.clients)) {
		c := ts.index.clients[id]
		if c.ignoredRecall {
			fmt.Fprintf(b, "client %x was late\n", c.id)
		}
		of += len(c.delegations)
		if c.revokedCount+c.expiredCount != revokedBy[c] {
			t.Errorf("client %x: %d revoked delegations counted, %d held", c.id, c.revokedCount+c.expiredCount, revokedBy[c])
		}
	}
	for _, f := range ts.index.files {
		on -= len(f.delegations)
		recalls := 0
		for _, d := range f.delegations {
			if d.phase == recalled {
				recalls++
			}
		}
		if recalls != f.recallCount {
			t.Errorf("file %d: %d recalls counted, %d under way", f.ino, f.recallCount, recalls)
		}
	}
	if on != 0 || of != len(ts.Delegations.byID) || out != len(ts.Delegations.recalls) {
		t.Errorf("%d delegations, clients hold %d, files have %d fewer; %d recalls, %d in the index", len(ts.Delegations.byID), of, on, out, len(ts.Delegations.recalls))
	}
	for _, ino := range slices.Sorted(maps.Keys(ts.Delegations.recentRecalls)) {
		fmt.Fprintf(b, "disturbed %d at %d\n", ino, ts.Delegations.recentRecalls[ino])
	}
	for _, addr := range slices.Sorted(maps.Keys(ts.Delegations.overdue)) {
		fmt.Fprintf(b, "%s overdue at %d\n", addr, ts.Delegations.overdue[addr])
	}
}

// dumpV3 formats the state of NFSv3 clients, except for their ranges.
func dumpV3(t testing.TB, ts *Table, b *strings.Builder) {
	t.Helper()
	granted, waits := 0, 0
	for _, c := range ts.V3.sortedV3() {
		fmt.Fprintf(b, "v3 client %d %s %s\n", c.id, c.addr, c.owner)
		for _, o := range slices.SortedFunc(maps.Values(c.lockOwners), compareLockOwners) {
			fmt.Fprintf(b, " owner %d %s state %d on %d files\n", o.id, o.name, o.nsmState, len(o.files))
			if len(o.files) == 0 {
				t.Errorf("v3 owner %d is left over", o.id)
			}
			for _, w := range o.waits {
				if w.owner != o || !slices.Contains(w.file.v3Waiters, w) {
					t.Errorf("v3 owner %d does not wait for %d", o.id, w.id)
				}
			}
			waits += len(o.waits)
		}
		for _, s := range slices.SortedFunc(maps.Values(c.v3.shares), func(a, b *v3Share) int { return cmp.Compare(a.id, b.id) }) {
			fmt.Fprintf(b, " share %d of %d by %q access %d deny %d\n", s.id, s.file.ino, s.ownerHandle, s.access, s.deny)
		}
		if len(c.lockOwners) == 0 && len(c.v3.shares) == 0 {
			t.Errorf("v3 client %d is left over", c.id)
		}
	}
	for _, f := range ts.index.sortedFiles() {
		held := map[*lockOwner]int{}
		total := 0
		for _, w := range f.v3Waiters {
			fmt.Fprintf(b, " waiter %d for %d: owner %d write %v %d+%d %q %q granted %v held %v\n", w.id, f.ino, w.owner.id, w.write, w.offset, w.length, w.handle, w.ownerHandle, w.granted, w.keepLock)
			held[w.owner]++
			total++
			_, conflict := f.locks.Conflict(w.owner, span(w.offset, w.length), w.write)
			var offers []*Waiter
			for _, o := range f.v4Waiters {
				if o.offered && o.ID < w.id {
					offers = append(offers, o)
				}
			}
			conflict = conflict || anyConflicting(offers, 0, "", span(w.offset, w.length), w.write)
			if w.granted != (ts.Queue.grants[w.id] == w) || (!w.granted && !conflict && ts.index.ranges+2 <= ts.limits.Locks && w.owner.client.ranges+2 <= ts.limits.LocksPerClient) {
				t.Errorf("waiter %d could have its lock, or is in the wrong list", w.id)
			}
			if w.granted {
				granted++
			}
		}
		for _, c := range ts.V3.sortedV3() {
			for _, o := range c.lockOwners {
				if f.locks.Held(o) {
					held[o]++
					total++
				}
				if o.files[f] != held[o] {
					t.Errorf("file %d: v3 owner %d has %d things counted, %d held", f.ino, o.id, o.files[f], held[o])
				}
			}
			for _, s := range c.v3.shares {
				if s.file == f {
					total++
				}
			}
		}
		if total != f.v3Refs {
			t.Errorf("file %d: %d things of NFSv3 counted, %d held", f.ino, f.v3Refs, total)
		}
	}
	if waits != ts.Queue.v3Waits {
		t.Errorf("%d waits of owners, %d counted", waits, ts.Queue.v3Waits)
	}
	if granted != len(ts.Queue.grants) {
		t.Errorf("%d grants in the index, %d held", len(ts.Queue.grants), granted)
	}
}

// everyClient returns the clients of all versions.
func everyClient(ts *Table) []*Client { return append(ts.index.sortedClients(), ts.V3.sortedV3()...) }

func dumpFiles(t testing.TB, ts *Table, b *strings.Builder) {
	t.Helper()
	opens := 0
	ranges := map[ClientID]int{}
	for _, f := range ts.index.sortedFiles() {
		fmt.Fprintf(b, "file %d access %v deny %v\n", f.ino, f.access, f.deny)
		want := file{}
		for _, o := range ts.opensOf(f) {
			opens++
			fmt.Fprintf(b, " open %d of %x %q seqid %d combos %x access %d deny %d adopted %v certainty %d\n", o.id, o.client.id, o.owner, o.seqid, o.combos, o.access, o.deny, o.adopted, o.certainty)
			want.count(o.access, o.deny, 1)
			if ts.Opens.byID[o.id] != o || o.client.opens[o.key(f.ino)] != o || !ts.Opens.HasOwner(o.client.id, f.ino, o.tag()) || o.file != f {
				t.Errorf("open %d is not in the indexes", o.id)
			}
			for _, l := range slices.SortedFunc(slices.Values(o.locks), func(a, b *lockState) int { return cmp.Compare(a.id, b.id) }) {
				fmt.Fprintf(b, "  lock state %d owner %d %q seqid %d\n", l.id, l.owner.id, l.owner.name, l.seqid)
				if ts.Opens.lockStates[l.id] != l || o.locks[l.position] != l || ts.Opens.lockOf[ownerOnOpen{o, l.owner}] != l || ts.Opens.holders[ownerOnFile{f, l.owner}] == 0 || l.open != o || l.owner.client != o.client || o.client.lockOwners[l.owner.name] != l.owner {
					t.Errorf("lock state %d is not in the indexes", l.id)
				}
			}
		}
		for _, c := range ts.V3.clients {
			for _, s := range c.v3.shares {
				if s.file == f {
					want.count(s.access, s.deny, 1)
				}
			}
		}
		if want.access != f.access || want.deny != f.deny {
			t.Errorf("file %d: share counts %v %v, want %v %v", f.ino, f.access, f.deny, want.access, want.deny)
		}
		for l := range f.locks.All() {
			fmt.Fprintf(b, " range %d %x-%x %v\n", l.Owner.id, l.Start, l.End, l.Write)
			ranges[l.Owner.client.id]++
			if l.Owner.client.lockOwners[l.Owner.name] != l.Owner {
				t.Errorf("file %d: a range belongs to lock owner %d, which is gone", f.ino, l.Owner.id)
			}
		}
		if n := len(ts.opensOf(f)); (n == 0 && f.v3Refs == 0 && len(f.delegations) == 0) || n != f.opens {
			t.Errorf("file %d has %d opens, %d counted", f.ino, n, f.opens)
		}
	}
	waiting, offers, total := 0, 0, 0
	for _, f := range ts.index.sortedFiles() {
		waiting += len(f.v4Waiters)
		for _, w := range f.v4Waiters {
			fmt.Fprintf(b, " waiter %+v\n", *w)
			if (w.offered || w.Skipped) != (ts.Queue.offers[w.ID] == w) || (w.offered && w.Skipped) || ts.index.users[clientOnFile{f, ts.index.clients[w.Client]}] == 0 {
				t.Errorf("waiter %d is in the wrong list, or left over", w.ID)
			}
			if w.offered || w.Skipped {
				offers++
			}
		}
	}
	named := 0
	for name, waits := range ts.Queue.waits {
		named += len(waits)
		for _, w := range waits {
			if name != (waiterName{w.Client, w.Owner}) || !slices.Contains(ts.index.files[w.Ino].v4Waiters, w) {
				t.Errorf("waiter %d is in the wrong list, or left over", w.ID)
			}
		}
	}
	if named != waiting {
		t.Errorf("%d waiters by name, %d in queues", named, waiting)
	}
	if offers != len(ts.Queue.offers) {
		t.Errorf("%d turns in the index, %d held", len(ts.Queue.offers), offers)
	}
	for _, c := range everyClient(ts) {
		total += c.ranges
	}
	held, used := 0, 0
	for _, n := range ts.Opens.holders {
		held += int(n)
	}
	for _, n := range ts.index.users {
		used += int(n)
	}
	bytes, hosts := 0, map[*host]int{}
	for _, c := range everyClient(ts) {
		bytes += c.bytes
		hosts[c.host] += c.bytes
		if ts.Budget.hosts[c.host.addr] != c.host {
			t.Errorf("client %x: its address is not in the index", c.id)
		}
	}
	for _, h := range ts.Budget.hosts {
		if h.bytes != hosts[h] || h.clients == 0 {
			t.Errorf("address %s: %d bytes of %d clients counted, %d held", h.addr, h.bytes, h.clients, hosts[h])
		}
	}
	if bytes != ts.Budget.bytes {
		t.Errorf("%d bytes counted, clients hold %d", ts.Budget.bytes, bytes)
	}
	if held != len(ts.Opens.lockStates) || len(ts.Opens.lockOf) != len(ts.Opens.lockStates) || used != len(ts.Opens.byID) {
		t.Errorf("%d lock states counted by owner and file, %d by owner and open, %d held; %d opens counted by client and file, %d held", held, len(ts.Opens.lockOf), len(ts.Opens.lockStates), used, len(ts.Opens.byID))
	}
	if waiting != ts.Queue.v4Waits || total != ts.index.ranges {
		t.Errorf("totals: %d waiters, %d ranges counted; %d, %d held", ts.Queue.v4Waits, ts.index.ranges, waiting, total)
	}
	if opens != len(ts.Opens.byID) {
		t.Errorf("files hold %d opens, the index %d", opens, len(ts.Opens.byID))
	}
	for _, c := range everyClient(ts) {
		if ranges[c.id] != c.ranges {
			t.Errorf("client %x: %d ranges counted, %d held", c.id, c.ranges, ranges[c.id])
		}
	}
}

// checkLoad checks that Load of the mirror gives the same tables.
func checkLoad(t testing.TB, ts *Table, kv *mapKV) *Table {
	t.Helper()
	loaded := NewTable(*ts.limits)
	if err := loaded.Load(kv.scan); err != nil {
		t.Fatalf("Load: %v", err)
	}
	if got, want := dump(t, loaded), dump(t, ts); got != want {
		t.Fatalf("Load gave\n%s\nwant\n%s", got, want)
	}
	return loaded
}

// world combines tables with their mirror and common test helpers.
type world struct {
	t testing.TB
	*Table
	kv     *mapKV
	lastID ClientID
}

func newWorld(t testing.TB, change ...func(*Limits)) *world {
	limits := DefaultLimits
	for _, fn := range change {
		fn(&limits)
	}
	w := &world{t: t, Table: NewTable(limits), kv: newKV(t)}
	return w
}

func (w *world) want(what string, got, want nfsstatus.Status) {
	w.t.Helper()
	if got != want {
		w.t.Fatalf("%s: status %d, want %d", what, got, want)
	}
}

func (w *world) open(id ClientID, owner string, ino schema.Ino, access, deny uint32) StateID {
	w.t.Helper()
	sid, st := w.Opens.Open(w.kv, &OpenArgs{Client: id, Owner: []byte(owner), Ino: ino, Access: access, Deny: deny})
	w.want("Open", st, nfsstatus.OK)
	return sid
}

func (w *world) lockNew(id ClientID, ino schema.Ino, open StateID, owner string, typ LockType, off, length uint64) (LockResult, nfsstatus.Status) {
	return w.Opens.Lock(w.kv, &LockArgs{Client: id, Ino: ino, Handle: []byte("fh"), Type: typ, Offset: off, Length: length, NewOwner: true, StateID: open, Owner: []byte(owner)})
}

func (w *world) lockOld(id ClientID, ino schema.Ino, sid StateID, typ LockType, off, length uint64) (LockResult, nfsstatus.Status) {
	return w.Opens.Lock(w.kv, &LockArgs{Client: id, Ino: ino, Handle: []byte("fh"), Type: typ, Offset: off, Length: length, StateID: sid})
}

// check ends a test: the mirror must load into the same tables.
func (w *world) check() {
	w.t.Helper()
	checkLoad(w.t, w.Table, w.kv)
}

// client creates a client that is ready to open files.
func (w *world) client(owner string) ClientID { return w.clientAt(owner, "10.0.0.1:700") }

func (w *world) clientAt(owner, addr string) ClientID {
	w.lastID++
	c := w.AddClient(w.kv, 1<<40+w.lastID, owner, addr, nil)
	w.SetReady(w.kv, c)
	return c.id
}

const toEOF = ^uint64(0)
