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
	s := &scene{harness: newHarness(t)}
	server := predecessor.Server{Name: "old", Scope: []byte("old scope"), Change: oldChange, State: state, Exports: []predecessor.Export{
		{Path: testExport, FSID: [2]uint64{1, 2}, FSID3: 3, Parent: 3}, {Path: innerExport, FSID: [2]uint64{4, 5}, FSID3: 6},
		{Path: "/", FSID: [2]uint64{7, 8}, Handle: []byte("pseudo"), Number: 99},
	}}
	s.admin(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: server}})
	s.admin(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: testExport, ID: "t"}})
	batch := snapdiff.Batch{Path: testExport, Transfer: "t"}
	add := func(name string, typ schema.FileType, number uint64, handles ...schema.FormerHandle) {
		id := schema.FileID(len(batch.Changes) + 1)
		if name != "" {
			batch.Changes = append(batch.Changes, snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: snapdiff.FileAttr{Type: typ, Mode: 0o777}},
				snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: name, Child: id})
		}
		former := schema.FormerFile{Number: number, Handles: handles}
		batch.Changes = append(batch.Changes, snapdiff.Change{Kind: snapdiff.ChangeFormer, ID: id, Attr: snapdiff.FileAttr{Former: former.Encode()}})
	}
	old := func(via uint16, export, bytes string) schema.FormerHandle {
		return schema.FormerHandle{Via: via, Export: exportfs.ID(export), Bytes: bytes}
	}
	add("", schema.TypeDir, rootNumber, old(1, testExport, oldRoot))
	add("locked", schema.TypeFile, lockedNumber, old(1, testExport, oldLocked))
	add("free", schema.TypeFile, freeNumber, old(1, testExport, "free"))
	add("inner", schema.TypeDir, innerNumber, old(1, innerExport, "inner from outside"), old(2, innerExport, "inner"))
	s.must(s.g.Command(volume.EntryReceive, netip.AddrPort{}, batch.Encode()))
	s.applyAll()
	s.admin(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: testExport, ID: "t"}})
	s.must(s.g.Command(volume.EntryExports, netip.AddrPort{}, schema.EncodeExports([]schema.ExportSpec{{Path: testExport}, {Path: innerExport}})))
	s.applyAll()
	s.work()
	s.want(nfsstatus.ErrDelay)(s.call3(1, oldRoot))
	s.admin(dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: server, Switch: true}})
	s.allow(testExport, innerExport)
	return s
}

func (s *scene) allow(paths ...string) {
	s.rules = nil
	for _, p := range paths {
		s.rules = append(s.rules, exportfs.Rule{Export: exportfs.ID(p), Squash: exportfs.SquashNone})
	}
	slices.SortFunc(s.rules, func(a, b exportfs.Rule) int { return cmp.Compare(a.Export, b.Export) })
}

func (s *scene) want(want nfsstatus.Status) func(nfsstatus.Status, *xdr.Decoder) {
	return func(st nfsstatus.Status, _ *xdr.Decoder) {
		s.t.Helper()
		if st != want {
			s.t.Errorf("the status is %v, want %v", st, want)
		}
	}
}

// connect returns a client of a version (3 for NFSv3) that has not sent RECLAIM_COMPLETE.
func (s *scene) connect(addr netip.Addr, minor int) *formerClient {
	c := &formerClient{scene: scene{harness: s.harness, minor: minor}, addr: addr}
	c.use()
	switch name := addr.String(); minor {
	case 3:
	case 0:
		d := c.ok(c.alone(35, one, name, 0, "tcp", "", 0))
		c.client, c.confirm = d.Uint64(), d.Fixed(8)
		c.ok(c.alone(36, c.client, c.confirm))
	default:
		d := c.ok(c.alone(42, one, name, 0, 0, 0))
		c.client = d.Uint64()
		d.Fixed(20)
		if d.String(100) == "old scope" || d.String(100) != "old scope" {
			s.t.Error("the server owner is the old one, or the scope is not")
		}
		c.session = c.ok(c.alone(43, c.client, 1, 0, channel, channel, 0, 0)).Fixed(16)
	}
	return c
}

type formerClient struct {
	scene
	addr   netip.Addr
	owners int
}

func (c *formerClient) use() { c.conn.addr = netip.AddrPortFrom(c.addr, 700) }

func (c *formerClient) finish() *formerClient {
	c.use()
	if c.minor == 1 || c.minor == 2 {
		c.ok(c.call4(list{58, 0}))
	}
	return c
}

// openFile opens a file for a new owner.
func (c *formerClient) openFile(fh string, access, deny int, reclaim bool) nfsstatus.Status {
	c.use()
	c.owners++
	dir, claim := oldRoot, list{0, strings.TrimRight(fh, "-")}
	if reclaim {
		dir, claim = fh, list{1, 0}
	}
	st, d := c.on(dir, 18, 0, access, deny, c.client, fmt.Sprint(c.owners), 0, claim)
	c.open = d.Fixed(16)
	if st == nfsstatus.OK && c.minor == 0 && !reclaim {
		c.open = c.ok(c.on(fh, 20, c.open, 1)).Fixed(16)
	}
	return st
}

// lockFile locks the first byte of a file for a new owner.
func (c *formerClient) lockFile(fh string, write, reclaim bool) nfsstatus.Status {
	w, r := int(schema.Bit(write)), int(schema.Bit(reclaim))
	if c.minor != 3 {
		st := c.openFile(fh, 3, 0, reclaim)
		if st == nfsstatus.OK {
			st, _ = c.on(fh, 12, 1+w, r, zero, one, 1, 2-r, c.open, 0, c.client, fmt.Sprint(c.owners))
		}
		return st
	}
	c.use()
	_, d := c.send(rpc.ProgNLM, 4, 2, "", 0, w, "name", fh, "oh", c.owners, zero, one, r, 1)
	d.String(0)
	return map[uint32]nfsstatus.Status{0: nfsstatus.OK, 1: nfsstatus.ErrDenied, 4: nfsstatus.ErrGrace, 7: nfsstatus.ErrStale}[d.Uint32()]
}

// stat3 returns the fsid and the fileid of NFSv3.
func (s *scene) stat3(fh string) [2]uint64 {
	s.t.Helper()
	d := s.ok(s.call3(1, fh))
	d.Fixed(44)
	return [2]uint64{d.Uint64(), d.Uint64()}
}

func TestOldHandlesOverNFS3(t *testing.T) {
	s := newSwitch(t, predecessor.State{})
	lookup := func(dir, name string) string { t.Helper(); return s.ok(s.call3(3, dir, name)).String(64) }
	d := s.ok(s.call3(9, oldRoot, "new", noSattr))
	d.Bool()
	fresh := d.String(64)
	s.ok(s.call3(14, oldRoot, "free", fresh, "moved"))
	s.ok(s.call3(15, oldLocked, oldRoot, "link"))
	own := lookup(string(s.fh), "locked")
	for what, c := range map[string]struct{ got, want any }{
		"a lookup":                   {lookup(oldRoot, "link"), oldLocked},
		"a lookup in a new one":      {lookup(fresh, "moved"), "free"},
		"a parent":                   {lookup(fresh, ".."), oldRoot},
		"a nested export":            {lookup(oldRoot, "inner"), "inner from outside"},
		"an old file":                {s.stat3("free"), [2]uint64{3, freeNumber}},
		"a new directory's fsid":     {s.stat3(fresh)[0], uint64(3)},
		"the nested export":          {s.stat3("inner from outside"), [2]uint64{3, innerNumber}},
		"its own mount":              {s.stat3("inner"), [2]uint64{6, innerNumber}},
		"a new mount's handle":       {schema.IsNative(own), true},
		"the number in a new mount":  {s.stat3(own)[1], uint64(lockedNumber)},
		"a new mount is another one": {s.stat3(own)[0] != 3, true},
	} {
		if c.got != c.want {
			t.Errorf("%s: %v, want %v", what, c.got, c.want)
		}
	}

	// A large write is stored in a pack, whose position must follow the handle's length.
	data := strings.Repeat("0123456", 50_000)
	s.ok(s.call3(7, oldLocked, zero, len(data), 0, data))
	if got := s.ok(s.call3(6, own, zero, len(data))).Rest(); !strings.Contains(string(got), data) {
		t.Error("the data of a write with an old handle is wrong")
	}

	s.want(nfsstatus.ErrStale)(s.call3(1, "never given out"))
	s.allow(testExport)
	s.want(nfsstatus.ErrAccess)(s.call3(1, "inner from outside"))
	s.rules[0].ReadOnly = true
	s.want(nfsstatus.ErrROFS)(s.call3(7, oldLocked, zero, 1, 0, "x"))
	s.admin(dataset.Command{SetStage: predecessor.Switched})
	s.admin(dataset.Command{SetStage: predecessor.Retired})
	s.want(nfsstatus.ErrStale)(s.call3(1, oldRoot))
	s.stat3(own)
}

func TestOldHandlesOverNFS4(t *testing.T) {
	c := newSwitch(t, predecessor.State{}).connect(holder, 2).finish()
	type seen struct {
		fsid   [2]uint64
		handle string
		number uint64
	}
	lookup := func(name string) list { return list{15, name} }
	for _, want := range []struct {
		ops list
		seen
	}{
		{list{list{22, "pseudo"}}, seen{[2]uint64{7, 8}, "pseudo", 99}},
		{list{list{22, "pseudo"}, lookup("data")}, seen{[2]uint64{1, 2}, oldRoot, rootNumber}},
		{list{list{22, oldRoot}, list{16}}, seen{[2]uint64{7, 8}, "pseudo", 99}},
		{list{list{22, oldRoot}, lookup("free")}, seen{[2]uint64{1, 2}, "free", freeNumber}},
		{list{list{22, oldRoot}, lookup("inner")}, seen{[2]uint64{1, 2}, "inner from outside", innerNumber}},
		{list{list{22, "inner from outside"}, list{16}}, seen{[2]uint64{1, 2}, oldRoot, rootNumber}},
		{list{list{22, oldRoot}, list{24}, lookup("data")}, seen{[2]uint64{testVolume, uint64(exportfs.ID(testExport))}, string(c.fh), rootNumber}},
	} {
		d := c.ok(c.call4(append(want.ops, list{9, bitmap(3, 8, 19, 20)})...))
		d.Fixed(4*int(d.Uint32()) + 4)
		change := d.Uint64()
		if got := (seen{[2]uint64{d.Uint64(), d.Uint64()}, d.String(128), d.Uint64()}); got != want.seen || (got.handle != "pseudo" && change <= oldChange) {
			t.Errorf("%v: %+v with the change attribute %x, want %+v", want.ops, got, change, want.seen)
		}
	}
	listing := string(c.ok(c.on(oldRoot, 26, zero, zero, 4096, 4096, bitmap(20))).Rest())
	if !strings.Contains(listing, string(list{uint64(freeNumber)}.bytes())) {
		t.Error("a listing lacks the old inode number")
	}
}

func TestReclaim(t *testing.T) {
	for minor, version := range []string{"4.0", "4.1", "4.2", "3"} {
		for _, known := range []bool{false, true} {
			t.Run(fmt.Sprint(version, known), func(t *testing.T) {
				var state predecessor.State
				if lock := predecessor.Lock(lockedNumber, holder, 0, false); known { // two readers
					state = predecessor.State{Clients: []predecessor.Client{{Addr: holder, Version: version}}, ClientsKnown: true, Claims: []predecessor.Claim{lock, lock}, ClaimsKnown: true}
				}
				s := newSwitch(t, state)
				want := func(what string, got, want nfsstatus.Status) {
					t.Helper()
					if got != want {
						t.Fatalf("%s: %v, want %v", what, got, want)
					}
				}
				unless := func(st nfsstatus.Status) nfsstatus.Status { return map[bool]nfsstatus.Status{false: st}[known] }
				a := s.connect(holder, minor)
				b := s.connect(other, minor)
				if known {
					want("an unknown client's reclaim", b.lockFile(oldLocked, true, true), map[bool]nfsstatus.Status{false: nfsstatus.ErrNoGrace, true: nfsstatus.ErrGrace}[minor == 3])
				}
				want("a lock before the reclaim", b.finish().lockFile(oldLocked, true, false), nfsstatus.ErrGrace)
				want("a lock on another file", b.lockFile("free", true, false), unless(nfsstatus.ErrGrace))
				want("the first reclaim", a.lockFile(oldLocked, false, true), nfsstatus.OK)
				if minor == 3 {
					want("its repetition", a.lockFile(oldLocked, false, true), nfsstatus.OK)
				}
				want("a lock between the reclaims", b.lockFile(oldLocked, true, false), nfsstatus.ErrGrace)
				a.owners++
				want("the second reclaim", a.lockFile(oldLocked, false, true), nfsstatus.OK)
				want("a lock after them", b.lockFile(oldLocked, true, false), cmp.Or(unless(nfsstatus.ErrGrace), nfsstatus.ErrDenied))
				a.finish()
				if reclaims, _ := s.volume.Reclaims(); len(reclaims) != 2 || s.volume.Predecessor().Settled() != (known && minor != 0) || s.volume.Predecessor().Written {
					t.Errorf("reclaimed %v, in the state %+v", reclaims, s.volume.Predecessor().Switch)
				}
				s.admin(dataset.Command{SetStage: predecessor.Switched})
				want("a lock after the grace period", b.lockFile(oldLocked, true, false), nfsstatus.ErrDenied)
				if minor != 3 {
					want("a late reclaim", a.lockFile("free", false, true), nfsstatus.ErrNoGrace)
				}
			})
		}
	}
}

// TestGraceForDelegations has a holder whose delegation lets it trust its cache and lock locally.
func TestGraceForDelegations(t *testing.T) {
	for kind, reading := range map[predecessor.ClaimKind]nfsstatus.Status{
		predecessor.ReadDelegation: nfsstatus.OK, predecessor.WriteDelegation: nfsstatus.ErrGrace, predecessor.Share: nfsstatus.ErrGrace,
	} {
		s := newSwitch(t, predecessor.State{
			Clients: []predecessor.Client{{Addr: holder, Version: "4.2", Owner: []byte(holder.String())}}, ClientsKnown: true,
			Claims: []predecessor.Claim{{Kind: kind, Number: lockedNumber, Client: holder}}, ClaimsKnown: true,
		})
		a := s.connect(holder, 2)
		b := s.connect(other, 2).finish()
		attempts := func() (all [5]nfsstatus.Status) {
			all[0], all[1], all[2] = b.openFile(oldLocked, 1, 0, false), b.openFile(oldLocked, 3, 0, false), b.openFile("free", 3, 0, false)
			all[3], _ = b.call3(7, oldLocked, zero, 1, 0, "x")
			all[4] = s.connect(other, 3).lockFile(oldLocked, true, false)
			return all
		}
		if got := attempts(); got != [...]nfsstatus.Status{reading, nfsstatus.ErrGrace, nfsstatus.OK, nfsstatus.ErrDelay, nfsstatus.ErrGrace} {
			t.Errorf("%s: before the holder has finished: %v", kind, got)
		}
		if st := a.openFile(oldLocked, 3, 0, true); st != nfsstatus.OK {
			t.Errorf("%s: the reclaim: %v", kind, st)
		}
		a.ok(a.on(oldLocked, 38, a.open, zero, 0, "x"))
		a.finish()
		if attempts() != [5]nfsstatus.Status{} {
			t.Errorf("%s: requests still wait", kind)
		}
	}
}

func TestReclaimedShareReservation(t *testing.T) {
	s := newSwitch(t, predecessor.State{})
	a := s.connect(holder, 1)
	b := s.connect(other, 1).finish()
	if got := [...]nfsstatus.Status{b.openFile(oldLocked, 1, 2, false), a.openFile(oldLocked, 3, 2, true), b.openFile(oldLocked, 2, 0, false)}; got != [...]nfsstatus.Status{nfsstatus.ErrGrace, nfsstatus.OK, nfsstatus.ErrShareDenied} {
		t.Error(got)
	}
}

func TestWithdrawnVolumeAnswersNothing(t *testing.T) {
	s := newSwitch(t, predecessor.State{})
	s.admin(dataset.Command{SetStage: predecessor.Withdrawn})
	s.want(nfsstatus.ErrDelay)(s.call3(1, oldRoot))
	s.minor = 1
	s.want(nfsstatus.ErrDelay)(s.alone(42, one, "client", 0, 0, 0))
}

// BenchmarkOldHandles shows what the translation adds to the decoding of a call.
func BenchmarkOldHandles(b *testing.B) {
	for _, size := range []int{4 << 10, 1 << 20} {
		b.Run(fmt.Sprint("WRITE=", size), func(b *testing.B) {
			s := newSwitch(b, predecessor.State{})
			record := s.call(7, func(e *xdr.Encoder) { e.Raw(list{oldLocked, zero, size, 0, strings.Repeat("x", size)}.bytes()) })
			b.ReportAllocs()
			for b.Loop() {
				buffers.Put(s.decode(record, true).translated)
			}
		})
	}
}

func TestFileRemovedBeforeReclaim(t *testing.T) {
	s := newSwitch(t, predecessor.State{})
	a := s.connect(holder, 1)
	s.ok(s.call3(12, oldRoot, "locked"))
	s.ok(s.call3(12, oldRoot, "free"))
	s.pass(time.Second)
	if st := a.openFile(oldLocked, 3, 0, true); st != nfsstatus.OK {
		t.Fatal(st)
	}
	s.admin(dataset.Command{SetStage: predecessor.Switched})
	s.settle()
	s.want(nfsstatus.OK)(s.call3(1, oldLocked))
	s.want(nfsstatus.ErrStale)(s.call3(1, "free"))
}

func TestUnlockWithOldHandle(t *testing.T) {
	s := newSwitch(t, predecessor.State{Claims: []predecessor.Claim{predecessor.Lock(lockedNumber, holder, 0, true)}, ClaimsKnown: true})
	a := s.connect(holder, 3)
	b := s.connect(other, 3)
	unlock := func(c *formerClient) {
		c.use()
		c.ok(c.send(rpc.ProgNLM, 4, 4, "", "name", oldLocked, "oh", c.owners, zero, zero))
	}
	unlock(b)
	if b.lockFile(oldLocked, true, false) != nfsstatus.ErrGrace {
		t.Error("another client's unlock has ended the wait")
	}
	unlock(a)
	if b.lockFile(oldLocked, true, false) != nfsstatus.OK {
		t.Error("a lock that was released instead of reclaimed is still awaited")
	}
	// The old handles become stale, but the lock must not stay.
	for _, specs := range [][]schema.ExportSpec{nil, {{Path: testExport}}} {
		s.must(s.g.Command(volume.EntryExports, netip.AddrPort{}, schema.EncodeExports(specs)))
		s.applyAll()
	}
	s.want(nfsstatus.ErrStale)(s.call3(1, oldLocked))
	unlock(b)
	if a.lockFile(s.ok(s.call3(3, oldRoot, "locked")).String(64), true, false) != nfsstatus.OK {
		t.Error("a stale handle cannot release its lock")
	}
}
