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

// dump formats the entire contents of the tables and checks their consistency.
func dump(t testing.TB, table *Table) string {
	t.Helper()
	var out strings.Builder
	fmt.Fprintf(&out, "next %d\n", table.records.nextCounter)
	if o := table.Opens; o.generation > 0 {
		fmt.Fprintf(&out, "unlogged %v, generation %d, unfinished %v\n", o.unloggedAllowed, o.generation, o.unfinished)
	}

	dumpClients(t, table, &out)
	dumpDelegations(t, table, &out)
	dumpV3(t, table, &out)
	dumpFiles(t, table, &out)
	return out.String()
}

// dumpClients formats the NFSv4 clients, and checks the counts of their opens and lock states.
func dumpClients(t testing.TB, table *Table, out *strings.Builder) {
	t.Helper()
	var opens, lockStates int
	for _, client := range table.index.sortedClients() {
		fmt.Fprintf(out, "client %x %q %q ready %v lapsed %d\n",
			client.id, client.owner, client.addr, client.ready, client.lapsedAt)

		states := 0
		for _, owner := range client.lockOwners {
			states += owner.stateCount
			if owner.stateCount == 0 || owner.client != client {
				t.Errorf("client %x keeps lock owner %q, which has no state or is another client's",
					client.id, owner.name)
			}
		}
		if states != client.lockStateCount {
			t.Errorf("client %x counts %d lock states, want its owners' %d", client.id, client.lockStateCount, states)
		}

		opens += len(client.opens)
		lockStates += states
	}

	if len(table.Opens.byID) != opens || len(table.Opens.lockStates) != lockStates {
		t.Errorf("the indexes hold %d opens and %d lock states, want the clients' %d and %d",
			len(table.Opens.byID), len(table.Opens.lockStates), opens, lockStates)
	}
}

// dumpDelegations formats the delegations and the history of recalls, and checks their counts.
func dumpDelegations(t testing.TB, table *Table, out *strings.Builder) {
	t.Helper()
	delegations := table.Delegations

	var withFile, recalls int
	lostBy := map[*Client]int{}
	for _, d := range slices.SortedFunc(maps.Values(delegations.byID), compareDelegations) {
		dumpDelegation(t, table, d, out)
		if d.file != nil {
			withFile++
		}
		if d.phase.lost() {
			lostBy[d.client]++
		}
		if d.phase != held {
			recalls++
		}
	}

	ofClients := 0
	for _, id := range slices.Sorted(maps.Keys(table.index.clients)) {
		client := table.index.clients[id]
		if client.ignoredRecall {
			fmt.Fprintf(out, "client %x was late\n", client.id)
		}
		ofClients += len(client.delegations)
		if lost := client.revokedCount + client.expiredCount; lost != lostBy[client] {
			t.Errorf("client %x counts %d lost delegations, want %d", client.id, lost, lostBy[client])
		}
	}

	ofFiles := 0
	for _, file := range table.index.files {
		ofFiles += len(file.delegations)
		checkRecallCount(t, file)
	}

	if ofFiles != withFile {
		t.Errorf("the files hold %d delegations, want %d", ofFiles, withFile)
	}
	if ofClients != len(delegations.byID) {
		t.Errorf("the clients hold %d delegations, want %d", ofClients, len(delegations.byID))
	}
	if recalls != len(delegations.recalls) {
		t.Errorf("the index holds %d recalls, want %d", len(delegations.recalls), recalls)
	}

	for _, ino := range slices.Sorted(maps.Keys(delegations.recentRecalls)) {
		fmt.Fprintf(out, "disturbed %d at %d\n", ino, delegations.recentRecalls[ino])
	}
	for _, addr := range slices.Sorted(maps.Keys(delegations.overdueAtByAddr)) {
		fmt.Fprintf(out, "%s overdue at %d\n", addr, delegations.overdueAtByAddr[addr])
	}
}

// dumpDelegation formats a delegation, and checks that it is in the indexes that its phase calls
// for.
func dumpDelegation(t testing.TB, table *Table, deleg *delegation, out *strings.Builder) {
	t.Helper()
	client := deleg.client
	fmt.Fprintf(out, "delegation %d of %x phase %d handle %q overdue %v offered %v",
		deleg.id, client.id, deleg.phase, deleg.handle, deleg.overdue, deleg.offered)
	if file := deleg.file; file != nil {
		fmt.Fprintf(out, " file %d", file.ino)
		if file.delegations[client] != deleg || table.index.files[file.ino] != file {
			t.Errorf("delegation %d is not in its file's index", deleg.id)
		}
	}
	out.WriteByte('\n')

	if table.index.clients[client.id] != client || client.delegations[deleg.id] != deleg {
		t.Errorf("delegation %d is not in the index of client %x", deleg.id, client.id)
	}
	if detached := deleg.file == nil; detached != deleg.phase.lost() {
		t.Errorf("delegation %d in phase %d has no file: got %v, want %v", deleg.id, deleg.phase, detached, !detached)
	}

	listed := table.Delegations.recalls[deleg.id] == deleg
	if want := deleg.phase != held; listed != want {
		t.Errorf("delegation %d in phase %d is among the recalls: got %v, want %v", deleg.id, deleg.phase, listed, want)
	}
}

func checkRecallCount(t testing.TB, file *file) {
	t.Helper()
	recalls := 0
	for _, d := range file.delegations {
		if d.phase == recalled {
			recalls++
		}
	}

	if recalls != file.recallCount {
		t.Errorf("file %d counts %d recalls, want %d", file.ino, file.recallCount, recalls)
	}
}

// dumpV3 formats the state of NFSv3 clients, except for their ranges.
func dumpV3(t testing.TB, table *Table, out *strings.Builder) {
	t.Helper()
	waits := 0
	for _, client := range table.V3.sortedV3() {
		waits += dumpV3Client(t, client, out)
	}

	granted := 0
	for _, file := range table.index.sortedFiles() {
		granted += dumpV3Waiters(t, table, file, out)
		checkV3Refs(t, table, file)
	}

	if waits != table.Queue.v3Waits {
		t.Errorf("the queue counts %d NFSv3 waits, want the owners' %d", table.Queue.v3Waits, waits)
	}
	if granted != len(table.Queue.grants) {
		t.Errorf("the index holds %d grants, want %d", len(table.Queue.grants), granted)
	}
}

// dumpV3Client formats a client's lock owners and shares, and returns the number of its waits.
func dumpV3Client(t testing.TB, client *Client, out *strings.Builder) int {
	t.Helper()
	fmt.Fprintf(out, "v3 client %d %s %s\n", client.id, client.addr, client.owner)

	waits := 0
	for _, owner := range slices.SortedFunc(maps.Values(client.lockOwners), compareLockOwners) {
		fmt.Fprintf(out, " owner %d %s state %d on %d files\n", owner.id, owner.name, owner.nsmState, len(owner.files))
		if len(owner.files) == 0 {
			t.Errorf("v3 owner %d has no files, want it dropped", owner.id)
		}
		for _, w := range owner.waits {
			if w.owner != owner || !slices.Contains(w.file.v3Waiters, w) {
				t.Errorf("v3 owner %d lists wait %d, which is another owner's or is not queued", owner.id, w.id)
			}
		}
		waits += len(owner.waits)
	}

	byID := func(a, b *v3Share) int { return cmp.Compare(a.id, b.id) }
	for _, s := range slices.SortedFunc(maps.Values(client.v3.shares), byID) {
		fmt.Fprintf(out, " share %d of %d by %q access %d deny %d\n", s.id, s.file.ino, s.ownerHandle, s.access, s.deny)
	}

	if len(client.lockOwners) == 0 && len(client.v3.shares) == 0 {
		t.Errorf("v3 client %d has no owners or shares, want it dropped", client.id)
	}
	return waits
}

// dumpV3Waiters formats a file's NFSv3 waiters, and checks that none waits without a reason. It
// returns how many have been granted their locks.
func dumpV3Waiters(t testing.TB, table *Table, file *file, out *strings.Builder) int {
	t.Helper()
	granted := 0
	for _, waiter := range file.v3Waiters {
		fmt.Fprintf(out, " waiter %d for %d: owner %d write %v %d+%d %q %q granted %v held %v\n",
			waiter.id, file.ino, waiter.owner.id, waiter.write, waiter.offset, waiter.length, waiter.handle,
			waiter.ownerHandle, waiter.granted, waiter.keepLock)

		if listed := table.Queue.grants[waiter.id] == waiter; listed != waiter.granted {
			t.Errorf("waiter %d is among the grants: got %v, want %v", waiter.id, listed, waiter.granted)
		}
		if waiter.granted {
			granted++
			continue
		}

		var earlierOffers []*Waiter
		for _, other := range file.v4Waiters {
			if other.offered && other.ID < waiter.id {
				earlierOffers = append(earlierOffers, other)
			}
		}
		wanted := span(waiter.offset, waiter.length)
		_, locked := file.locks.Conflict(waiter.owner, wanted, waiter.write)
		blocked := locked || anyConflicting(earlierOffers, 0, "", wanted, waiter.write)

		// A lock in the middle of another one adds two ranges.
		volumeHasRoom := table.index.rangeCount+2 <= table.limits.Locks
		clientHasRoom := waiter.owner.client.rangeCount+2 <= table.limits.LocksPerClient
		if !blocked && volumeHasRoom && clientHasRoom {
			t.Errorf("waiter %d still waits for a free lock, want it granted", waiter.id)
		}
	}
	return granted
}

// checkV3Refs checks a file's NFSv3 reference counts. Each wait, each owner with locks and each
// share is one reference.
func checkV3Refs(t testing.TB, table *Table, file *file) {
	t.Helper()
	total := len(file.v3Waiters)
	byOwner := map[*lockOwner]int{}
	for _, waiter := range file.v3Waiters {
		byOwner[waiter.owner]++
	}

	for _, client := range table.V3.sortedV3() {
		for _, owner := range client.lockOwners {
			if file.locks.Held(owner) {
				byOwner[owner]++
				total++
			}
			if owner.files[file] != byOwner[owner] {
				t.Errorf("file %d: v3 owner %d counts %d references, want %d",
					file.ino, owner.id, owner.files[file], byOwner[owner])
			}
		}

		for _, share := range client.v3.shares {
			if share.file == file {
				total++
			}
		}
	}

	if total != file.v3Refs {
		t.Errorf("file %d counts %d NFSv3 references, want %d", file.ino, file.v3Refs, total)
	}
}

// everyClient returns the clients of all versions.
func everyClient(table *Table) []*Client {
	return append(table.index.sortedClients(), table.V3.sortedV3()...)
}

// dumpFiles formats the files with their opens, ranges and NFSv4 waiters, and checks the totals.
func dumpFiles(t testing.TB, table *Table, out *strings.Builder) {
	t.Helper()
	opens := 0
	ranges := map[ClientID]int{}
	for _, file := range table.index.sortedFiles() {
		dumpFile(t, table, file, out)
		opens += len(table.opensOf(file))
		for lock := range file.locks.All() {
			ranges[lock.Owner.client.id]++
		}
	}

	waiting := dumpV4Waiters(t, table, out)
	checkBudgetTotals(t, table)
	checkOpenIndexSizes(t, table)

	totalRanges := 0
	for _, client := range everyClient(table) {
		totalRanges += client.rangeCount
	}
	if waiting != table.Queue.v4Waits || totalRanges != table.index.rangeCount {
		t.Errorf("the table counts %d waiters and %d ranges, want %d and %d",
			table.Queue.v4Waits, table.index.rangeCount, waiting, totalRanges)
	}

	if opens != len(table.Opens.byID) {
		t.Errorf("the index holds %d opens, want the files' %d", len(table.Opens.byID), opens)
	}
	for _, client := range everyClient(table) {
		if ranges[client.id] != client.rangeCount {
			t.Errorf("client %x counts %d ranges, want %d", client.id, client.rangeCount, ranges[client.id])
		}
	}
}

// dumpFile formats a file's opens and ranges, and checks its counts.
func dumpFile(t testing.TB, table *Table, got *file, out *strings.Builder) {
	t.Helper()
	fmt.Fprintf(out, "file %d access %v deny %v\n", got.ino, got.accessCounts, got.denyCounts)

	want := file{}
	opens := table.opensOf(got)
	for _, open := range opens {
		dumpOpen(t, table, got, open, out)
		want.adjustModeCounts(open.access, open.deny, 1)
	}
	for _, client := range table.V3.clients {
		for _, share := range client.v3.shares {
			if share.file == got {
				want.adjustModeCounts(share.access, share.deny, 1)
			}
		}
	}
	if want.accessCounts != got.accessCounts || want.denyCounts != got.denyCounts {
		t.Errorf("file %d: share counts %v %v, want %v %v",
			got.ino, got.accessCounts, got.denyCounts, want.accessCounts, want.denyCounts)
	}

	for lock := range got.locks.All() {
		fmt.Fprintf(out, " range %d %x-%x %v\n", lock.Owner.id, lock.Start, lock.End, lock.Write)
		if lock.Owner.client.lockOwners[lock.Owner.name] != lock.Owner {
			t.Errorf("file %d: a range belongs to lock owner %d, which is gone", got.ino, lock.Owner.id)
		}
	}

	if len(opens) == 0 && got.v3Refs == 0 && len(got.delegations) == 0 {
		t.Errorf("file %d has no state, want it dropped", got.ino)
	}
	if len(opens) != got.openCount {
		t.Errorf("file %d counts %d opens, want %d", got.ino, got.openCount, len(opens))
	}
}

// dumpOpen formats an open and its lock states, and checks that all indexes lead to them.
func dumpOpen(t testing.TB, table *Table, file *file, open *open, out *strings.Builder) {
	t.Helper()
	opens := table.Opens
	client := open.client
	fmt.Fprintf(out, " open %d of %x %q seqid %d combos %x access %d deny %d adopted %v certainty %d\n",
		open.id, client.id, open.owner, open.seqid, open.shareModeBits, open.access, open.deny, open.adopted,
		open.certainty)

	indexed := opens.byID[open.id] == open && opens.HasOwner(client.id, file.ino, open.tag())
	linked := client.opens[open.key(file.ino)] == open && open.file == file
	if !indexed || !linked {
		t.Errorf("open %d: indexed %v, linked to its client and file %v; want both", open.id, indexed, linked)
	}

	byID := func(a, b *lockState) int { return cmp.Compare(a.id, b.id) }
	for _, state := range slices.SortedFunc(slices.Values(open.lockStates), byID) {
		owner := state.owner
		fmt.Fprintf(out, "  lock state %d owner %d %q seqid %d\n", state.id, owner.id, owner.name, state.seqid)

		indexed := opens.lockStates[state.id] == state &&
			opens.lockOf[ownerOnOpen{open, owner}] == state &&
			opens.lockStateCounts[ownerOnFile{file, owner}] != 0
		linkedToOpen := open.lockStates[state.position] == state && state.open == open
		linkedToClient := owner.client == client && client.lockOwners[owner.name] == owner
		if !indexed || !linkedToOpen || !linkedToClient {
			t.Errorf("lock state %d: indexed %v, linked to its open %v, to its client %v; want all",
				state.id, indexed, linkedToOpen, linkedToClient)
		}
	}
}

// dumpV4Waiters formats the NFSv4 waiters, checks the queue's indexes, and returns the number of
// waiters.
func dumpV4Waiters(t testing.TB, table *Table, out *strings.Builder) int {
	t.Helper()
	var waiting, offers int
	for _, file := range table.index.sortedFiles() {
		waiting += len(file.v4Waiters)
		for _, waiter := range file.v4Waiters {
			fmt.Fprintf(out, " waiter %+v\n", *waiter)

			hasOffer := waiter.offered || waiter.Skipped
			if hasOffer {
				offers++
			}

			if listed := table.Queue.offers[waiter.ID] == waiter; listed != hasOffer {
				t.Errorf("waiter %d is among the offers: got %v, want %v", waiter.ID, listed, hasOffer)
			}
			if waiter.offered && waiter.Skipped {
				t.Errorf("waiter %d is both offered and skipped, want at most one", waiter.ID)
			}
			if table.index.openCounts[clientOnFile{file, table.index.clients[waiter.Client]}] == 0 {
				t.Errorf("waiter %d has no open of the file, want it dropped", waiter.ID)
			}
		}
	}

	named := 0
	for name, waits := range table.Queue.waits {
		named += len(waits)
		for _, w := range waits {
			if name != (waiterName{w.Client, w.Owner}) || !slices.Contains(table.index.files[w.Ino].v4Waiters, w) {
				t.Errorf("waiter %d is indexed under a wrong name, or is not in its file's queue", w.ID)
			}
		}
	}

	if named != waiting {
		t.Errorf("the index by name holds %d waiters, want the files' %d", named, waiting)
	}
	if offers != len(table.Queue.offers) {
		t.Errorf("the index holds %d offers, want %d", len(table.Queue.offers), offers)
	}
	return waiting
}

// checkBudgetTotals checks that each address and the volume are charged the sum of their clients.
func checkBudgetTotals(t testing.TB, table *Table) {
	t.Helper()
	total := 0
	byHost := map[*host]int{}
	for _, client := range everyClient(table) {
		total += client.bytes
		byHost[client.host] += client.bytes
		if table.Budget.hosts[client.host.addr] != client.host {
			t.Errorf("client %x: its address is not in the index", client.id)
		}
	}

	for _, host := range table.Budget.hosts {
		if host.bytes != byHost[host] || host.clientCount == 0 {
			t.Errorf("address %s counts %d bytes of %d clients, want %d bytes of at least one",
				host.addr, host.bytes, host.clientCount, byHost[host])
		}
	}
	if total != table.Budget.usedBytes {
		t.Errorf("the budget counts %d bytes, want the clients' %d", table.Budget.usedBytes, total)
	}
}

// checkOpenIndexSizes checks that the secondary indexes count each lock state and each open once.
func checkOpenIndexSizes(t testing.TB, table *Table) {
	t.Helper()
	byFile := 0
	for _, n := range table.Opens.lockStateCounts {
		byFile += int(n)
	}
	byOpen := len(table.Opens.lockOf)
	if want := len(table.Opens.lockStates); byFile != want || byOpen != want {
		t.Errorf("got %d lock states by owner and file, and %d by owner and open; want %d", byFile, byOpen, want)
	}

	opens := 0
	for _, n := range table.index.openCounts {
		opens += int(n)
	}
	if opens != len(table.Opens.byID) {
		t.Errorf("got %d opens by client and file, want %d", opens, len(table.Opens.byID))
	}
}

// checkLoad checks that Load of the KV gives the same tables.
func checkLoad(t testing.TB, table *Table, kv *mapKV) *Table {
	t.Helper()
	loaded := NewTable(*table.limits)
	if err := loaded.Load(kv.scan); err != nil {
		t.Fatalf("Load: %v", err)
	}

	got := dump(t, loaded)
	want := dump(t, table)
	if got != want {
		t.Fatalf("Load gave\n%s\nwant\n%s", got, want)
	}
	return loaded
}

// world combines tables with their KV and common test helpers.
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
	return &world{t: t, Table: NewTable(limits), kv: newKV(t)}
}

func (w *world) want(what string, got, want nfsstatus.Status) {
	w.t.Helper()
	if got != want {
		w.t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func (w *world) open(id ClientID, owner string, ino schema.Ino, access, deny uint32) StateID {
	w.t.Helper()
	sid, st := w.Opens.Open(w.kv, &OpenArgs{Client: id, Owner: []byte(owner), Ino: ino, Access: access, Deny: deny})
	w.want("Open", st, nfsstatus.OK)
	return sid
}

// lockNew asks for a lock by an open's stateid, as a new lock owner does.
func (w *world) lockNew(
	id ClientID, ino schema.Ino, open StateID, owner string, typ LockType, off, length uint64,
) (LockResult, nfsstatus.Status) {
	return w.Opens.Lock(w.kv, &LockArgs{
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

// lockOld asks for another lock by an existing lock stateid.
func (w *world) lockOld(
	id ClientID, ino schema.Ino, sid StateID, typ LockType, off, length uint64,
) (LockResult, nfsstatus.Status) {
	return w.Opens.Lock(w.kv, &LockArgs{
		Client:  id,
		Ino:     ino,
		Handle:  []byte("fh"),
		Type:    typ,
		Offset:  off,
		Length:  length,
		StateID: sid,
	})
}

// check ends a test: the KV must load into the same tables.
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

// toEOF is the length of a lock to the end of the file.
const toEOF = ^uint64(0)
