package volume

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

func (h *harness) applyEntry(e Entry) ([]byte, error) {
	return h.v.Apply(h.v.Applied()+1, e.Encode())
}

func (h *harness) mustApply(e Entry) []byte {
	h.t.Helper()
	reply, err := h.applyEntry(e)
	if err != nil {
		h.t.Fatal(err)
	}
	return reply
}

func TestCallsThatCannotRun(t *testing.T) {
	reply := func(fn func(e *xdr.Encoder)) []byte {
		var e xdr.Encoder
		fn(&e)
		return e.Bytes()
	}
	tests := []struct {
		name   string
		record []byte
		want   []byte
	}{
		{"unknown program", callRecord(1, 1, 0, nil), reply(func(e *xdr.Encoder) { rpc.AppendAccepted(e, 99, rpc.ProgUnavail) })},
		{"unknown version", callRecord(harnessProg, 9, 0, nil), reply(func(e *xdr.Encoder) {
			rpc.AppendAccepted(e, 99, rpc.ProgMismatch)
			e.Uint32(1)
			e.Uint32(1)
		})},
	}
	h := newHarness(t, store.NewMem())
	h.fn = func(*Tx) { t.Error("executed") }
	for _, test := range tests {
		if got := h.mustApply(Entry{Kind: EntryCall, Call: rpctest.MustParse(test.record)}); !bytes.Equal(got, test.want) {
			t.Errorf("%s: reply %x, want %x", test.name, got, test.want)
		}
	}
}

func TestEntriesThatStopTheReplica(t *testing.T) {
	h := newHarness(t, store.NewMem())
	for _, test := range []struct {
		name string
		e    Entry
		want error
	}{
		{"unknown kind", Entry{Kind: 77}, ErrUnknownEntry},
		{"version of the future", Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest+1, schema.Secret{})}, ErrUnknownEntry},
		{"command of an unknown program", Entry{Kind: EntryCommand, Payload: CommandPayload(1, 2, nil)}, ErrUnknownEntry},
		{"option of the future", Entry{Kind: EntryDataset, Payload: []byte(`{"destroy": {"only_if_empty": true}}`)}, ErrUnknownEntry},
		{"short command", Entry{Kind: EntryCommand, Payload: []byte{1}}, schema.ErrBadEntry},
		{"bad exports", Entry{Kind: EntryExports, Payload: []byte{1}}, schema.ErrBadEntry},
		{"bad space", Entry{Kind: EntrySpace}, schema.ErrBadEntry},
		{"bad limit", Entry{Kind: EntryLimit, Payload: []byte{1}}, schema.ErrBadEntry},
		{"bad client", Entry{Kind: EntryClient}, schema.ErrBadEntry},
	} {
		if _, err := h.applyEntry(test.e); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", test.name, err, test.want)
		}
	}
	if _, err := h.v.Apply(1, []byte("rubbish")); !errors.Is(err, schema.ErrBadEntry) {
		t.Errorf("rubbish: %v", err)
	}
	flagged := (&Entry{Kind: EntryMark}).Encode()
	flagged[1] = 0x80
	if _, err := h.v.Apply(1, flagged); !errors.Is(err, ErrUnknownEntry) {
		t.Errorf("flag of the future: %v", err)
	}
	if _, err := h.v.Apply(5, nil); err == nil {
		t.Error("applied an entry out of order")
	}
	if h.v.Applied() != 0 {
		t.Errorf("applied %d", h.v.Applied())
	}
}

func TestAdvanceTo(t *testing.T) {
	h := newHarness(t, store.NewMem())
	if err := h.v.AdvanceTo(5); err != nil {
		t.Fatal(err)
	}
	if err := h.v.AdvanceTo(3); err != nil {
		t.Fatal(err)
	}
	if _, err := h.v.Apply(6, nil); err != nil {
		t.Fatal(err)
	}
	h.open()
	if h.v.Applied() != 6 {
		t.Errorf("applied %d, want 6", h.v.Applied())
	}
}

func TestVersionAndSpace(t *testing.T) {
	h := newHarness(t, store.NewMem())
	h.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(1, schema.Secret{})})
	h.mustApply(Entry{Kind: EntrySpace, Payload: SpacePayload(1000, 400, 400)})
	h.open()
	h.do(func(tx *Tx) {
		if s := tx.FSStat(); s.TotalBytes != 1000 || s.FreeBytes != 400 || s.AvailBytes != 400 || s.TotalFiles-s.FreeFiles != 1 {
			t.Errorf("space in apply %+v", s)
		}
		if tx.Version() != clusterversion.Oldest {
			t.Errorf("version %d", tx.Version())
		}
	})
	h.v.View(func(tx *Tx) {
		if s := tx.FSStat(); s.TotalBytes < 1<<30 {
			t.Errorf("space of a read %+v", s)
		}
	})
}

func TestClients(t *testing.T) {
	h := newHarness(t, store.NewMem())
	addr := func(i int) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(i >> 16), 1}), uint16(i))
	}
	entry := func(i int, payload []byte) { h.mustApply(Entry{Kind: EntryClient, Client: addr(i), Payload: payload}) }
	for i := range 5 {
		entry(i, ClientOpened)
	}
	entry(1, ClientOpened) // again: it is the newest connection now
	entry(3, ClientClosed)
	entry(4000, ClientClosed) // unknown
	want := []netip.AddrPort{addr(0), addr(2), addr(4), addr(1)}
	for range 2 {
		if got := h.v.Clients(); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("clients %v, want %v", got, want)
		}
		h.open()
	}
	for i := range maxClients {
		entry(100+i, ClientOpened)
	}
	if got := h.v.Clients(); len(got) != maxClients || got[0] != addr(100) {
		t.Errorf("%d clients from %v", len(got), got[0])
	}
}

// TestFormerClients takes a volume over from a leader that had many clients.
func TestFormerClients(t *testing.T) {
	h := newHarness(t, store.NewMem())
	h.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})})
	if h.v.FormerClients() != nil {
		t.Error("there are clients of former leaders although there were none at all")
	}
	addr := func(i int) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i >> 16)}), uint16(i))
	}
	opened := func(i int) { h.mustApply(Entry{Kind: EntryClient, Client: addr(i), Payload: ClientOpened}) }
	const many = 8192
	for i := range many {
		opened(i)
	}
	if got := h.v.Clients(); len(got) != many {
		t.Fatalf("%d of %d clients are known to the next leader", len(got), many)
	}
	former := h.v.FormerClients()
	opened(many)
	opened(7) // connects to the new leader from the same port as before
	h.mustApply(Entry{Kind: EntryClient, Payload: former})
	want := []netip.AddrPort{addr(many), addr(7)}
	for range 2 {
		if got := h.v.Clients(); !slices.Equal(got, want) {
			t.Fatalf("%d clients, want %v", len(got), want)
		}
		h.open()
	}
}

// BenchmarkClientOpened measures the per-replica cost of a new connection while the client set is
// full.
func BenchmarkClientOpened(b *testing.B) {
	h := newHarness(b, store.NewMem())
	port := uint16(0)
	open := func() {
		port++
		e := Entry{Kind: EntryClient, Client: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10}), port), Payload: ClientOpened}
		if _, err := h.v.Apply(h.v.Applied()+1, e.Encode()); err != nil {
			b.Fatal(err)
		}
	}
	for range maxClients {
		open()
	}
	for b.Loop() {
		open()
	}
}

// TestRootExport checks that the mode and owner of an export apply to the root of a new volume, and
// not to one that is in use.
func TestRootExport(t *testing.T) {
	h := newHarness(t, store.NewMem())
	for _, spec := range []schema.ExportSpec{{Path: "/", UID: 5, Mode: 0o1777}, {Path: "/", UID: 6, Mode: 0o700}} {
		h.mustApply(Entry{Kind: EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{spec})})
		if root := h.root(); root.UID != 5 || root.Mode != 0o1777 || len(h.v.Exports()) != 1 {
			t.Errorf("after %+v the root has owner %d and mode %o", spec, root.UID, root.Mode)
		}
	}
}

func TestExports(t *testing.T) {
	h := newHarness(t, store.NewMem())
	root := h.root()
	h.do(func(tx *Tx) { must(t)(tx.Tree.Create(nil, root, "file", schema.TypeFile, namespace.CreateAttr{})) })
	set := func(specs ...schema.ExportSpec) {
		h.mustApply(Entry{Kind: EntryExports, Payload: schema.EncodeExports(specs)})
	}
	set(schema.ExportSpec{Path: "/b/deep", UID: 5, GID: 6, Mode: 0o2770}, schema.ExportSpec{Path: "/a"}, schema.ExportSpec{Path: "/file/x"}, schema.ExportSpec{Path: "/file"})
	for range 2 {
		table := h.v.Exports()
		if len(table) != 2 || table[0].Path != "/a" || table[1].Path != "/b/deep" {
			t.Fatalf("exports %+v", table)
		}
		for _, e := range table {
			if e.ID != exportfs.ID(e.Path) || e.ID == 0 {
				t.Errorf("export %+v", e)
			}
		}
		if n := h.inode(table[0].Root); n.Mode != 0o755 || n.UID != 0 {
			t.Errorf("/a is %+v", n)
		}
		if n := h.inode(table[1].Root); n.Mode != 0o2770 || n.UID != 5 || n.GID != 6 {
			t.Errorf("/b/deep is %+v", n)
		}
		h.open()
	}
	h.do(func(tx *Tx) {
		if errno := tx.Tree.Remove(nil, root, "a", namespace.RemoveAny); errno != nfsstatus.ErrAccess {
			t.Errorf("removed the root of an export: %v", errno)
		}
		if errno := tx.Tree.Rename(nil, root, "a", root, "z"); errno != nfsstatus.ErrAccess {
			t.Errorf("renamed the root of an export: %v", errno)
		}
	})
	set(schema.ExportSpec{Path: "relative"})
	if len(h.v.Exports()) != 2 {
		t.Error("a table that cannot be was set")
	}
	set(schema.ExportSpec{Path: "/"}, schema.ExportSpec{Path: "/a", Mode: 0o700})
	if table := h.v.Exports(); len(table) != 2 || table[0].Root != schema.RootIno || h.inode(table[1].Root).Mode != 0o755 {
		t.Errorf("exports %+v", table)
	}
	set()
	h.open()
	if table := h.v.Exports(); len(table) != 0 {
		t.Errorf("exports %+v", table)
	}
}

func TestCheckExports(t *testing.T) {
	for _, path := range []string{"", "a", "/a/", "/a/../b", "//a", "/a\x00"} {
		if err := schema.CheckExports([]schema.ExportSpec{{Path: path}}); !errors.Is(err, schema.ErrBadExport) {
			t.Errorf("%q: %v", path, err)
		}
	}
	if err := schema.CheckExports([]schema.ExportSpec{{Path: "/a"}, {Path: "/a"}}); !errors.Is(err, schema.ErrBadExport) {
		t.Errorf("twice the same: %v", err)
	}
	if err := schema.CheckExports([]schema.ExportSpec{{Path: "/"}, {Path: "/a b/ä"}}); err != nil {
		t.Error(err)
	}
}

func TestEntryRoundTrip(t *testing.T) {
	e := Entry{
		Kind: EntryCall, Proposal: 7<<48 | 9, Time: 1e18, Client: netip.MustParseAddrPort("10.1.2.3:700"), Room: txn.Room{Full: true}, Notes: []byte("notes"), Random: 1 << 63,
		Rules: []exportfs.Rule{{Export: 5, ReadOnly: true, Squash: exportfs.SquashAll, AnonUID: 1, AnonGID: 2}, {Export: 6, NamedGroups: true, NoSnapshotDir: true}}, Groups: []uint32{7, 8, 9},
		Call: rpc.Call{XID: 1, Prog: 2, Vers: 3, Proc: 4, Auth: rpc.Auth{Flavor: rpc.AuthSys, UID: 5, GID: 6, Groups: []uint32{7}, Machine: "host1"}, Args: []byte("args")},
	}
	var got Entry
	if err := DecodeEntry(e.Encode(), &got); err != nil {
		t.Fatal(err)
	}
	if fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", e) {
		t.Errorf("%+v, want %+v", got, e)
	}
	newer := e.Encode()
	newer[entryFixedBytes] = 200
	if err := DecodeEntry(newer, &got); !errors.Is(err, ErrUnknownEntry) {
		t.Errorf("an entry with an unknown field: %v", err)
	}
}

func FuzzDecodeEntry(f *testing.F) {
	f.Add((&Entry{Kind: EntryCall, Rules: []exportfs.Rule{{Export: 5}}, Call: rpctest.MustParse(callRecord(1, 2, 3, nil))}).Encode())
	f.Add((&Entry{Kind: EntryCall, Rules: []exportfs.Rule{{Export: 5}}, Groups: []uint32{7}, Call: rpctest.MustParse(callRecord(1, 2, 3, nil))}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		var e, again Entry
		if DecodeEntry(b, &e) != nil {
			return
		}
		if err := DecodeEntry(e.Encode(), &again); err != nil || fmt.Sprintf("%+v", e) != fmt.Sprintf("%+v", again) {
			t.Fatalf("%+v became %+v, %v", e, again, err)
		}
	})
}

func FuzzDecodeExports(f *testing.F) {
	f.Add(schema.EncodeExports([]schema.ExportSpec{{Path: "/a", UID: 1}, {Path: "/b/c", NFS4Root: true}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		specs, err := schema.DecodeExports(b)
		if err != nil {
			return
		}
		// The bytes may differ, because a uvarint has more than one encoding.
		if again, err := schema.DecodeExports(schema.EncodeExports(specs)); err != nil || !reflect.DeepEqual(again, specs) {
			t.Fatalf("%+v became %+v, %v", specs, again, err)
		}
	})
}

func FuzzInstall(f *testing.F) {
	_, _, r := randomLog(f, 1, 100)
	img, err := r.v.Image(0)
	if err != nil {
		f.Fatal(err)
	}
	var b bytes.Buffer
	if _, err := img.WriteTo(&b); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	f.Add(b.Bytes()[:binary.Size(uint64(0))*5])
	f.Fuzz(func(t *testing.T, b []byte) {
		r := newReplica(t, store.NewMem())
		if err := r.v.Install(bytes.NewReader(b)); err == nil && !r.v.Valid() {
			t.Fatal("installed without an error but invalid")
		}
	})
}
