package gateway

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/buffers"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	innerExport = testExport + "/inner"
	oldChange   = 1 << 60
	// The inode numbers on the old server. One has the bit that marks the files in snapshots.
	rootNumber, lockedNumber, freeNumber, innerNumber = 2, 12, 1<<63 | 13, 14
)

var (
	holder, other = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	// The old server's handles have all lengths, and the inner export has two.
	oldRoot, oldLocked = "root", "locked" + strings.Repeat("-", 58)
)

// newSwitch returns a volume in its grace period. It has the files "locked" and "free", and a
// nested export.
func newSwitch(t testing.TB, state predecessor.State) *scene {
	scene := &scene{harness: newHarness(t)}
	exports := []predecessor.Export{
		{Path: testExport, FSID: [2]uint64{1, 2}, FSID3: 3, Parent: 3},
		{Path: innerExport, FSID: [2]uint64{4, 5}, FSID3: 6},
		{Path: "/", FSID: [2]uint64{7, 8}, Handle: []byte("pseudo"), Number: 99},
	}
	server := predecessor.Server{
		Name:    "old",
		Scope:   []byte("old scope"),
		Change:  oldChange,
		State:   state,
		Exports: exports,
	}
	scene.admin(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: server}})
	scene.admin(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: testExport, ID: "t"}})

	batch := snapdiff.Batch{Path: testExport, Transfer: "t"}
	add := func(name string, typ schema.FileType, number uint64, handles ...schema.FormerHandle) {
		id := schema.FileID(len(batch.Changes) + 1)
		if name != "" {
			batch.Changes = append(batch.Changes,
				snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: snapdiff.FileAttr{Type: typ, Mode: 0o777}},
				snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: name, Child: id})
		}
		former := schema.FormerFile{Number: number, Handles: handles}
		batch.Changes = append(batch.Changes, snapdiff.Change{
			Kind: snapdiff.ChangeFormer,
			ID:   id,
			Attr: snapdiff.FileAttr{Former: former.Encode()},
		})
	}
	old := func(via uint16, export, bytes string) schema.FormerHandle {
		return schema.FormerHandle{Via: via, Export: exportfs.ID(export), Bytes: bytes}
	}

	add("", schema.TypeDir, rootNumber, old(1, testExport, oldRoot))
	add("locked", schema.TypeFile, lockedNumber, old(1, testExport, oldLocked))
	add("free", schema.TypeFile, freeNumber, old(1, testExport, "free"))
	add("inner", schema.TypeDir, innerNumber, old(1, innerExport, "inner from outside"), old(2, innerExport, "inner"))
	scene.must(scene.g.Command(volume.EntryReceive, netip.AddrPort{}, batch.Encode()))
	scene.applyAll()

	scene.admin(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: testExport, ID: "t"}})
	scene.setExports(schema.ExportSpec{Path: testExport}, schema.ExportSpec{Path: innerExport})
	scene.work()

	scene.want(nfsstatus.ErrDelay)(scene.call3(proc3GetAttr, oldRoot))
	scene.admin(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: server, Switch: true}})
	scene.allow(testExport, innerExport)
	return scene
}

// allow gives the client full access to these exports, and none to others.
func (s *scene) allow(paths ...string) {
	s.rules = nil
	for _, p := range paths {
		s.rules = append(s.rules, exportfs.Rule{Export: exportfs.ID(p), Squash: exportfs.SquashNone})
	}
	slices.SortFunc(s.rules, func(a, b exportfs.Rule) int { return cmp.Compare(a.Export, b.Export) })
}

// want returns a function that checks the status of a call.
func (s *scene) want(want nfsstatus.Status) func(nfsstatus.Status, *xdr.Decoder) {
	return func(status nfsstatus.Status, _ *xdr.Decoder) {
		s.t.Helper()
		if status != want {
			s.t.Errorf("the status is %v, want %v", status, want)
		}
	}
}

// connect returns a client of a version (3 for NFSv3) that has not sent RECLAIM_COMPLETE.
func (s *scene) connect(addr netip.Addr, minor int) *formerClient {
	client := &formerClient{scene: scene{harness: s.harness, minor: minor}, addr: addr}
	client.use()

	name := addr.String()
	switch minor {
	case 3:
		// NFSv3 clients do not register.
	case 0:
		d := client.ok(client.alone(op4SetClientID, one, name, 0, "tcp", "", 0))
		client.client = d.Uint64()
		client.confirm = d.Fixed(8)
		client.ok(client.alone(op4SetClientIDConfirm, client.client, client.confirm))
	default:
		d := client.ok(client.alone(op4ExchangeID, one, name, 0, 0, 0))
		client.client = d.Uint64()
		d.Fixed(20)
		owner := d.String(100)
		scope := d.String(100)
		if owner == "old scope" || scope != "old scope" {
			s.t.Errorf("EXCHANGE_ID: got the owner %q and the scope %q, want a new owner and the old scope",
				owner, scope)
		}
		client.session = client.ok(client.alone(op4CreateSession, client.client, 1, 0, channel, channel, 0,
			0)).Fixed(16)
	}
	return client
}

// formerClient is a client that has mounted from the old server.
type formerClient struct {
	scene
	addr   netip.Addr
	owners int
}

// use makes the harness's next calls come from this client's address.
func (c *formerClient) use() { c.conn.addr = netip.AddrPortFrom(c.addr, 700) }

// finish sends RECLAIM_COMPLETE in the versions that have it.
func (c *formerClient) finish() *formerClient {
	c.use()
	if c.minor == 1 || c.minor == 2 {
		c.ok(c.call4(list{op4ReclaimComplete, 0}))
	}
	return c
}

// Arguments of openFile and lockFile.
const (
	readLock, writeLock = false, true
	asNew, asReclaim    = false, true
)

// openFile opens a file for a new owner.
func (c *formerClient) openFile(fh string, access, deny int, reclaim bool) nfsstatus.Status {
	c.use()
	c.owners++
	current := oldRoot
	claim := list{0, strings.TrimRight(fh, "-")} // CLAIM_NULL
	if reclaim {
		current = fh
		claim = list{1, 0} // CLAIM_PREVIOUS
	}

	status, d := c.on(current, op4Open, 0, access, deny, c.client, fmt.Sprint(c.owners), 0, claim)
	c.open = d.Fixed(16)
	if status == nfsstatus.OK && c.minor == 0 && !reclaim {
		c.open = c.ok(c.on(fh, op4OpenConfirm, c.open, 1)).Fixed(16)
	}
	return status
}

// lockFile locks the first byte of a file for a new owner.
func (c *formerClient) lockFile(fh string, write, reclaim bool) nfsstatus.Status {
	writeBit := int(schema.Bit(write))
	reclaimBit := int(schema.Bit(reclaim))

	if c.minor == 3 {
		c.use()
		_, d := c.send(rpc.ProgNLM, 4, nlmLock, "", 0, writeBit, "name", fh, "oh", c.owners, zero, one, reclaimBit, 1)
		d.String(0) // the cookie
		fromNLM := map[uint32]nfsstatus.Status{
			0: nfsstatus.OK,
			1: nfsstatus.ErrDenied,
			4: nfsstatus.ErrGrace,
			7: nfsstatus.ErrStale,
		}
		return fromNLM[d.Uint32()]
	}

	if status := c.openFile(fh, shareBoth, denyNone, reclaim); status != nfsstatus.OK {
		return status
	}

	lockType := 1 + writeBit    // READ_LT or WRITE_LT
	openSeqid := 2 - reclaimBit // a reclaim has no OPEN_CONFIRM
	owner := fmt.Sprint(c.owners)
	status, _ := c.on(fh, op4Lock, lockType, reclaimBit, zero, one, 1, openSeqid, c.open, 0, c.client, owner)
	return status
}

// stat3 returns the fsid and the fileid of NFSv3.
func (s *scene) stat3(fh string) [2]uint64 {
	s.t.Helper()
	d := s.ok(s.call3(proc3GetAttr, fh))
	d.Fixed(44)
	return [2]uint64{d.Uint64(), d.Uint64()}
}

func TestOldHandlesOverNFS3(t *testing.T) {
	scene := newSwitch(t, predecessor.State{})
	lookup := func(dir, name string) string {
		t.Helper()
		return scene.ok(scene.call3(proc3Lookup, dir, name)).String(64)
	}

	d := scene.ok(scene.call3(proc3Mkdir, oldRoot, "new", noSattr))
	d.Bool()
	fresh := d.String(64)
	scene.ok(scene.call3(proc3Rename, oldRoot, "free", fresh, "moved"))
	scene.ok(scene.call3(proc3Link, oldLocked, oldRoot, "link"))
	own := lookup(string(scene.fh), "locked")

	for what, check := range map[string]struct{ got, want any }{
		"a lookup":                   {lookup(oldRoot, "link"), oldLocked},
		"a lookup in a new one":      {lookup(fresh, "moved"), "free"},
		"a parent":                   {lookup(fresh, ".."), oldRoot},
		"a nested export":            {lookup(oldRoot, "inner"), "inner from outside"},
		"an old file":                {scene.stat3("free"), [2]uint64{3, freeNumber}},
		"a new directory's fsid":     {scene.stat3(fresh)[0], uint64(3)},
		"the nested export":          {scene.stat3("inner from outside"), [2]uint64{3, innerNumber}},
		"its own mount":              {scene.stat3("inner"), [2]uint64{6, innerNumber}},
		"a new mount's handle":       {schema.IsNative(own), true},
		"the number in a new mount":  {scene.stat3(own)[1], uint64(lockedNumber)},
		"a new mount is another one": {scene.stat3(own)[0] != 3, true},
	} {
		if check.got != check.want {
			t.Errorf("%s: %v, want %v", what, check.got, check.want)
		}
	}

	// A large write is stored in a pack, whose position must follow the handle's length.
	data := strings.Repeat("0123456", 50_000)
	scene.ok(scene.call3(proc3Write, oldLocked, zero, len(data), 0, data))
	if got := scene.ok(scene.call3(proc3Read, own, zero, len(data))).Rest(); !strings.Contains(string(got), data) {
		t.Error("READ does not return the data that was written with an old handle")
	}

	scene.want(nfsstatus.ErrStale)(scene.call3(proc3GetAttr, "never given out"))
	scene.allow(testExport)
	scene.want(nfsstatus.ErrAccess)(scene.call3(proc3GetAttr, "inner from outside"))
	scene.rules[0].ReadOnly = true
	scene.want(nfsstatus.ErrROFS)(scene.call3(proc3Write, oldLocked, zero, 1, 0, "x"))

	scene.admin(dataset.Command{SetStage: predecessor.Switched})
	scene.admin(dataset.Command{SetStage: predecessor.Retired})
	scene.want(nfsstatus.ErrStale)(scene.call3(proc3GetAttr, oldRoot))
	scene.stat3(own)
}

func TestOldHandlesOverNFS4(t *testing.T) {
	client := newSwitch(t, predecessor.State{}).connect(holder, 2).finish()
	type seen struct {
		fsid   [2]uint64
		handle string
		number uint64
	}
	lookup := func(name string) list { return list{op4Lookup, name} }

	for _, want := range []struct {
		ops list
		seen
	}{
		{list{list{op4PutFH, "pseudo"}}, seen{[2]uint64{7, 8}, "pseudo", 99}},
		{list{list{op4PutFH, "pseudo"}, lookup("data")}, seen{[2]uint64{1, 2}, oldRoot, rootNumber}},
		{list{list{op4PutFH, oldRoot}, list{op4LookupP}}, seen{[2]uint64{7, 8}, "pseudo", 99}},
		{list{list{op4PutFH, oldRoot}, lookup("free")}, seen{[2]uint64{1, 2}, "free", freeNumber}},
		{list{list{op4PutFH, oldRoot}, lookup("inner")}, seen{[2]uint64{1, 2}, "inner from outside", innerNumber}},
		{list{list{op4PutFH, "inner from outside"}, list{op4LookupP}}, seen{[2]uint64{1, 2}, oldRoot, rootNumber}},
		{
			list{list{op4PutFH, oldRoot}, list{op4PutRootFH}, lookup("data")},
			seen{[2]uint64{testVolume, uint64(exportfs.ID(testExport))}, string(client.fh), rootNumber},
		},
	} {
		d := client.ok(client.call4(append(want.ops, list{op4GetAttr, bitmap(3, 8, 19, 20)})...))
		d.Fixed(4*int(d.Uint32()) + 4)
		change := d.Uint64()
		got := seen{fsid: [2]uint64{d.Uint64(), d.Uint64()}, handle: d.String(128), number: d.Uint64()}
		looksUnchanged := got.handle != "pseudo" && change <= oldChange
		if got != want.seen || looksUnchanged {
			t.Errorf("%v: got %+v with the change attribute %x, want %+v with one above the old server's",
				want.ops, got, change, want.seen)
		}
	}

	listing := string(client.ok(client.on(oldRoot, op4Readdir, zero, zero, 4096, 4096, bitmap(20))).Rest())
	if !strings.Contains(listing, string(list{uint64(freeNumber)}.bytes())) {
		t.Error("a listing lacks the old inode number")
	}
}

func TestReclaim(t *testing.T) {
	for minor, version := range []string{"4.0", "4.1", "4.2", "3"} {
		for _, known := range []bool{false, true} {
			t.Run(fmt.Sprint(version, known), func(t *testing.T) {
				var state predecessor.State
				// Without the old server's state, every new lock waits for the grace period to end.
				onOtherFile := nfsstatus.ErrGrace
				afterReclaims := nfsstatus.ErrGrace
				if known {
					onOtherFile = nfsstatus.OK
					afterReclaims = nfsstatus.ErrDenied
					lock := predecessor.Lock(lockedNumber, holder, 0, false) // two readers hold it
					state = predecessor.State{
						Clients:      []predecessor.Client{{Addr: holder, Version: version}},
						ClientsKnown: true,
						Claims:       []predecessor.Claim{lock, lock},
						ClaimsKnown:  true,
					}
				}

				scene := newSwitch(t, state)
				want := func(what string, got, want nfsstatus.Status) {
					t.Helper()
					if got != want {
						t.Fatalf("%s: %v, want %v", what, got, want)
					}
				}

				reclaimer := scene.connect(holder, minor)
				rival := scene.connect(other, minor)
				if known {
					refusal := nfsstatus.ErrNoGrace
					if minor == 3 {
						refusal = nfsstatus.ErrGrace
					}
					want("an unknown client's reclaim", rival.lockFile(oldLocked, writeLock, asReclaim), refusal)
				}
				want("a lock before the reclaim",
					rival.finish().lockFile(oldLocked, writeLock, asNew), nfsstatus.ErrGrace)
				want("a lock on another file", rival.lockFile("free", writeLock, asNew), onOtherFile)

				want("the first reclaim", reclaimer.lockFile(oldLocked, readLock, asReclaim), nfsstatus.OK)
				if minor == 3 {
					want("its repetition", reclaimer.lockFile(oldLocked, readLock, asReclaim), nfsstatus.OK)
				}
				want("a lock between the reclaims", rival.lockFile(oldLocked, writeLock, asNew), nfsstatus.ErrGrace)

				reclaimer.owners++
				want("the second reclaim", reclaimer.lockFile(oldLocked, readLock, asReclaim), nfsstatus.OK)
				want("a lock after them", rival.lockFile(oldLocked, writeLock, asNew), afterReclaims)

				reclaimer.finish()
				reclaims, _ := scene.volume.Reclaims()
				old := scene.volume.Predecessor()
				wantSettled := known && minor != 0
				if len(reclaims) != 2 || old.Settled() != wantSettled || old.Written {
					t.Errorf("got the reclaims %v in the state %+v; want 2, nothing written, and settled: %t",
						reclaims, old.Switch, wantSettled)
				}

				scene.admin(dataset.Command{SetStage: predecessor.Switched})
				want("a lock after the grace period", rival.lockFile(oldLocked, writeLock, asNew), nfsstatus.ErrDenied)
				if minor != 3 {
					want("a late reclaim", reclaimer.lockFile("free", readLock, asReclaim), nfsstatus.ErrNoGrace)
				}
			})
		}
	}
}

// TestGraceForDelegations has a holder whose delegation lets it trust its cache and lock locally.
func TestGraceForDelegations(t *testing.T) {
	for kind, reading := range map[predecessor.ClaimKind]nfsstatus.Status{
		predecessor.ReadDelegation:  nfsstatus.OK,
		predecessor.WriteDelegation: nfsstatus.ErrGrace,
		predecessor.Share:           nfsstatus.ErrGrace,
	} {
		s := newSwitch(t, predecessor.State{
			Clients:      []predecessor.Client{{Addr: holder, Version: "4.2", Owner: []byte(holder.String())}},
			ClientsKnown: true,
			Claims:       []predecessor.Claim{{Kind: kind, Number: lockedNumber, Client: holder}},
			ClaimsKnown:  true,
		})
		a := s.connect(holder, 2)
		b := s.connect(other, 2).finish()
		attempts := func() (all [5]nfsstatus.Status) {
			all[0] = b.openFile(oldLocked, shareRead, denyNone, asNew)
			all[1] = b.openFile(oldLocked, shareBoth, denyNone, asNew)
			all[2] = b.openFile("free", shareBoth, denyNone, asNew)
			all[3], _ = b.call3(proc3Write, oldLocked, zero, 1, 0, "x")
			all[4] = s.connect(other, 3).lockFile(oldLocked, writeLock, asNew)
			return all
		}

		want := [...]nfsstatus.Status{reading, nfsstatus.ErrGrace, nfsstatus.OK, nfsstatus.ErrDelay, nfsstatus.ErrGrace}
		if got := attempts(); got != want {
			t.Errorf("%s: before the holder has finished: got %v, want %v", kind, got, want)
		}

		if status := a.openFile(oldLocked, shareBoth, denyNone, asReclaim); status != nfsstatus.OK {
			t.Errorf("%s: the reclaim: got %v, want OK", kind, status)
		}
		a.ok(a.on(oldLocked, op4Write, a.open, zero, 0, "x"))
		a.finish()
		if got := attempts(); got != [5]nfsstatus.Status{} {
			t.Errorf("%s: after the holder has finished: got %v, want all OK", kind, got)
		}
	}
}

func TestReclaimedShareReservation(t *testing.T) {
	s := newSwitch(t, predecessor.State{})
	a := s.connect(holder, 1)
	b := s.connect(other, 1).finish()

	got := [...]nfsstatus.Status{
		b.openFile(oldLocked, shareRead, denyWrite, asNew),
		a.openFile(oldLocked, shareBoth, denyWrite, asReclaim),
		b.openFile(oldLocked, shareWrite, denyNone, asNew),
	}
	want := [...]nfsstatus.Status{nfsstatus.ErrGrace, nfsstatus.OK, nfsstatus.ErrShareDenied}
	if got != want {
		t.Errorf("a new reservation, a reclaimed one and an OPEN for writing: got %v, want %v", got, want)
	}
}

func TestWithdrawnVolumeAnswersNothing(t *testing.T) {
	s := newSwitch(t, predecessor.State{})
	s.admin(dataset.Command{SetStage: predecessor.Withdrawn})
	s.want(nfsstatus.ErrDelay)(s.call3(proc3GetAttr, oldRoot))
	s.minor = 1
	s.want(nfsstatus.ErrDelay)(s.alone(op4ExchangeID, one, "client", 0, 0, 0))
}

// BenchmarkOldHandles shows what the translation adds to the decoding of a call.
func BenchmarkOldHandles(b *testing.B) {
	for _, size := range []int{4 << 10, 1 << 20} {
		b.Run(fmt.Sprint("WRITE=", size), func(b *testing.B) {
			s := newSwitch(b, predecessor.State{})
			record := s.call(proc3Write, func(e *xdr.Encoder) {
				e.Raw(list{oldLocked, zero, size, 0, strings.Repeat("x", size)}.bytes())
			})
			b.ReportAllocs()
			for b.Loop() {
				buffers.Put(s.decode(record, true /* mutates */).translatedBuf)
			}
		})
	}
}

func TestFileRemovedBeforeReclaim(t *testing.T) {
	s := newSwitch(t, predecessor.State{})
	a := s.connect(holder, 1)
	s.ok(s.call3(proc3Remove, oldRoot, "locked"))
	s.ok(s.call3(proc3Remove, oldRoot, "free"))
	s.pass(time.Second)

	if status := a.openFile(oldLocked, shareBoth, denyNone, asReclaim); status != nfsstatus.OK {
		t.Fatalf("reclaiming the removed file: got %v, want OK", status)
	}

	s.admin(dataset.Command{SetStage: predecessor.Switched})
	s.settle()
	s.want(nfsstatus.OK)(s.call3(proc3GetAttr, oldLocked))
	s.want(nfsstatus.ErrStale)(s.call3(proc3GetAttr, "free"))
}

func TestUnlockWithOldHandle(t *testing.T) {
	scene := newSwitch(t, predecessor.State{
		Claims:      []predecessor.Claim{predecessor.Lock(lockedNumber, holder, 0, true)},
		ClaimsKnown: true,
	})
	a := scene.connect(holder, 3)
	b := scene.connect(other, 3)
	unlock := func(c *formerClient) {
		c.use()
		c.ok(c.send(rpc.ProgNLM, 4, nlmUnlock, "", "name", oldLocked, "oh", c.owners, zero, zero))
	}

	unlock(b)
	if got := b.lockFile(oldLocked, writeLock, asNew); got != nfsstatus.ErrGrace {
		t.Errorf("LOCK after an UNLOCK by a client other than the holder: got %v, want ErrGrace", got)
	}

	unlock(a)
	if got := b.lockFile(oldLocked, writeLock, asNew); got != nfsstatus.OK {
		t.Errorf("LOCK after the holder has released instead of reclaimed: got %v, want OK", got)
	}

	// The old handles become stale, but the lock must not stay.
	scene.setExports()
	scene.setExports(schema.ExportSpec{Path: testExport})
	scene.want(nfsstatus.ErrStale)(scene.call3(proc3GetAttr, oldLocked))
	unlock(b)
	fresh := scene.ok(scene.call3(proc3Lookup, oldRoot, "locked")).String(64)
	if got := a.lockFile(fresh, writeLock, asNew); got != nfsstatus.OK {
		t.Errorf("LOCK after an UNLOCK with a stale handle: got %v, want OK", got)
	}
}
