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

func (h *harness) applyEntry(entry Entry) ([]byte, error) {
	return h.v.Apply(h.v.Applied()+1, entry.Encode())
}

func (h *harness) mustApply(entry Entry) []byte {
	h.t.Helper()
	reply, err := h.applyEntry(entry)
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
		{
			"unknown program",
			callRecord(1, 1, 0, nil),
			reply(func(e *xdr.Encoder) { rpc.AppendAccepted(e, 99, rpc.ProgUnavail) }),
		},
		{"unknown version", callRecord(harnessProg, 9, 0, nil), reply(func(e *xdr.Encoder) {
			rpc.AppendAccepted(e, 99, rpc.ProgMismatch)
			e.Uint32(1)
			e.Uint32(1)
		})},
	}

	node := newHarness(t, store.NewMem())
	node.fn = func(*Tx) { t.Error("the program executed a call that is not for it") }
	for _, test := range tests {
		got := node.mustApply(Entry{Kind: EntryCall, Call: rpctest.MustParse(test.record)})
		if !bytes.Equal(got, test.want) {
			t.Errorf("%s: reply %x, want %x", test.name, got, test.want)
		}
	}
}

func TestEntriesThatStopTheReplica(t *testing.T) {
	node := newHarness(t, store.NewMem())
	for _, test := range []struct {
		name  string
		entry Entry
		want  error
	}{
		{"unknown kind", Entry{Kind: 77}, ErrUnknownEntry},
		{
			"version of the future",
			Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest+1, schema.Secret{})},
			ErrUnknownEntry,
		},
		{
			"command of an unknown program",
			Entry{Kind: EntryCommand, Payload: CommandPayload(1, 2, nil)},
			ErrUnknownEntry,
		},
		{
			"option of the future",
			Entry{Kind: EntryDataset, Payload: []byte(`{"destroy": {"only_if_empty": true}}`)},
			ErrUnknownEntry,
		},
		{"short command", Entry{Kind: EntryCommand, Payload: []byte{1}}, schema.ErrBadEntry},
		{"bad exports", Entry{Kind: EntryExports, Payload: []byte{1}}, schema.ErrBadEntry},
		{"bad space", Entry{Kind: EntrySpace}, schema.ErrBadEntry},
		{"bad limit", Entry{Kind: EntryLimit, Payload: []byte{1}}, schema.ErrBadEntry},
		{"bad client", Entry{Kind: EntryClient}, schema.ErrBadEntry},
		{"bad settings", Entry{Kind: EntrySettings, Payload: []byte{1}}, schema.ErrBadEntry},
	} {
		if _, err := node.applyEntry(test.entry); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", test.name, err, test.want)
		}
	}

	if _, err := node.v.Apply(1, []byte("rubbish")); !errors.Is(err, schema.ErrBadEntry) {
		t.Errorf("rubbish: got %v, want ErrBadEntry", err)
	}

	flagged := (&Entry{Kind: EntryMark}).Encode()
	flagged[1] = 0x80
	if _, err := node.v.Apply(1, flagged); !errors.Is(err, ErrUnknownEntry) {
		t.Errorf("flag of the future: got %v, want ErrUnknownEntry", err)
	}

	if _, err := node.v.Apply(5, nil); err == nil {
		t.Error("applied an entry out of order")
	}

	if node.v.Applied() != 0 {
		t.Errorf("the applied index is %d, want 0", node.v.Applied())
	}
}

func TestAdvanceTo(t *testing.T) {
	node := newHarness(t, store.NewMem())
	if err := node.v.AdvanceTo(5); err != nil {
		t.Fatal(err)
	}
	if err := node.v.AdvanceTo(3); err != nil {
		t.Fatal(err)
	}
	if _, err := node.v.Apply(6, nil); err != nil {
		t.Fatal(err)
	}

	node.open()
	if node.v.Applied() != 6 {
		t.Errorf("applied %d, want 6", node.v.Applied())
	}
}

func TestVersionAndSpace(t *testing.T) {
	node := newHarness(t, store.NewMem())
	node.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(1, schema.Secret{})})
	node.mustApply(Entry{Kind: EntrySpace, Payload: SpacePayload(1000, 400, 400)})
	node.open()

	node.do(func(tx *Tx) {
		stats := tx.FSStat()
		if stats.TotalBytes != 1000 || stats.FreeBytes != 400 || stats.AvailBytes != 400 ||
			stats.TotalFiles-stats.FreeFiles != 1 {
			t.Errorf("space in apply: got %+v, want 1000 bytes, 400 of them free and available, and 1 file in use",
				stats)
		}
		if tx.Version() != clusterversion.Oldest {
			t.Errorf("got version %d, want %d", tx.Version(), clusterversion.Oldest)
		}
	})
	node.v.View(func(tx *Tx) {
		if stats := tx.FSStat(); stats.TotalBytes < 1<<30 {
			t.Errorf("space in a read: got %+v, want the store's total of at least 1 GiB", stats)
		}
	})
}

func TestClients(t *testing.T) {
	node := newHarness(t, store.NewMem())
	addr := func(i int) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(i >> 16), 1}), uint16(i))
	}
	entry := func(i int, payload []byte) {
		node.mustApply(Entry{Kind: EntryClient, Client: addr(i), Payload: payload})
	}

	for i := range 5 {
		entry(i, ClientOpened)
	}
	entry(1, ClientOpened) // again: it is the newest connection now
	entry(3, ClientClosed)
	entry(4000, ClientClosed) // unknown

	want := []netip.AddrPort{addr(0), addr(2), addr(4), addr(1)}
	for range 2 {
		if got := node.v.Clients(); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("clients %v, want %v", got, want)
		}
		node.open()
	}

	for i := range maxClients {
		entry(100+i, ClientOpened)
	}
	if got := node.v.Clients(); len(got) != maxClients || got[0] != addr(100) {
		t.Errorf("got %d clients from %v, want %d from %v", len(got), got[0], maxClients, addr(100))
	}
}

// TestFormerClients takes a volume over from a leader that had many clients.
func TestFormerClients(t *testing.T) {
	node := newHarness(t, store.NewMem())
	node.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})})
	if node.v.ForgetClientsPayload() != nil {
		t.Error("there are clients of former leaders although there were none at all")
	}

	addr := func(i int) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i >> 16)}), uint16(i))
	}
	opened := func(i int) { node.mustApply(Entry{Kind: EntryClient, Client: addr(i), Payload: ClientOpened}) }

	const many = 8192
	for i := range many {
		opened(i)
	}
	if got := node.v.Clients(); len(got) != many {
		t.Fatalf("the next leader knows %d clients, want %d", len(got), many)
	}

	former := node.v.ForgetClientsPayload()
	opened(many)
	opened(7) // connects to the new leader from the same port as before
	node.mustApply(Entry{Kind: EntryClient, Payload: former})

	want := []netip.AddrPort{addr(many), addr(7)}
	for range 2 {
		if got := node.v.Clients(); !slices.Equal(got, want) {
			t.Fatalf("%d clients, want %v", len(got), want)
		}
		node.open()
	}
}

// BenchmarkClientOpened measures the per-replica cost of a new connection while the client set is
// full.
func BenchmarkClientOpened(b *testing.B) {
	node := newHarness(b, store.NewMem())
	port := uint16(0)
	open := func() {
		port++
		client := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10}), port)
		entry := Entry{Kind: EntryClient, Client: client, Payload: ClientOpened}
		if _, err := node.v.Apply(node.v.Applied()+1, entry.Encode()); err != nil {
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
	node := newHarness(t, store.NewMem())
	for _, spec := range []schema.ExportSpec{{Path: "/", UID: 5, Mode: 0o1777}, {Path: "/", UID: 6, Mode: 0o700}} {
		node.mustApply(Entry{Kind: EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{spec})})
		if root := node.root(); root.UID != 5 || root.Mode != 0o1777 || len(node.v.Exports()) != 1 {
			t.Errorf("after %+v: got root owner %d, mode %o and %d exports; want 5, 1777 and 1",
				spec, root.UID, root.Mode, len(node.v.Exports()))
		}
	}
}

func TestExports(t *testing.T) {
	node := newHarness(t, store.NewMem())
	root := node.root()
	node.do(func(tx *Tx) { must(t)(tx.Tree.Create(nil, root, "file", schema.TypeFile, namespace.CreateAttr{})) })
	set := func(specs ...schema.ExportSpec) {
		node.mustApply(Entry{Kind: EntryExports, Payload: schema.EncodeExports(specs)})
	}

	set(schema.ExportSpec{Path: "/b/deep", UID: 5, GID: 6, Mode: 0o2770}, schema.ExportSpec{Path: "/a"},
		schema.ExportSpec{Path: "/file/x"}, schema.ExportSpec{Path: "/file"})
	for range 2 {
		table := node.v.Exports()
		if len(table) != 2 || table[0].Path != "/a" || table[1].Path != "/b/deep" {
			t.Fatalf("got exports %+v, want /a and /b/deep", table)
		}
		for _, export := range table {
			if export.ID != exportfs.ID(export.Path) || export.ID == 0 {
				t.Errorf("got export %+v, want the nonzero ID %d", export, exportfs.ID(export.Path))
			}
		}
		if inode := node.inode(table[0].Root); inode.Mode != 0o755 || inode.UID != 0 {
			t.Errorf("/a is %+v, want mode 755 and owner 0", inode)
		}
		if inode := node.inode(table[1].Root); inode.Mode != 0o2770 || inode.UID != 5 || inode.GID != 6 {
			t.Errorf("/b/deep is %+v, want mode 2770 and owner 5:6", inode)
		}
		node.open()
	}

	node.do(func(tx *Tx) {
		if status := tx.Tree.Remove(nil, root, "a", namespace.RemoveAny); status != nfsstatus.ErrAccess {
			t.Errorf("removing the root of an export: got %v, want ErrAccess", status)
		}
		if status := tx.Tree.Rename(nil, root, "a", root, "z"); status != nfsstatus.ErrAccess {
			t.Errorf("renaming the root of an export: got %v, want ErrAccess", status)
		}
	})

	set(schema.ExportSpec{Path: "relative"})
	if len(node.v.Exports()) != 2 {
		t.Errorf("after an invalid table: got exports %+v, want the former two", node.v.Exports())
	}

	set(schema.ExportSpec{Path: "/"}, schema.ExportSpec{Path: "/a", Mode: 0o700})
	table := node.v.Exports()
	if len(table) != 2 || table[0].Root != schema.RootIno || node.inode(table[1].Root).Mode != 0o755 {
		t.Errorf("got exports %+v, want / at the root, and /a with its former mode 755", table)
	}

	set()
	node.open()
	if table := node.v.Exports(); len(table) != 0 {
		t.Errorf("got exports %+v, want none", table)
	}
}

func TestCheckExports(t *testing.T) {
	for _, path := range []string{"", "a", "/a/", "/a/../b", "//a", "/a\x00"} {
		if err := schema.CheckExports([]schema.ExportSpec{{Path: path}}); !errors.Is(err, schema.ErrBadExport) {
			t.Errorf("%q: got %v, want ErrBadExport", path, err)
		}
	}
	err := schema.CheckExports([]schema.ExportSpec{{Path: "/a"}, {Path: "/a"}})
	if !errors.Is(err, schema.ErrBadExport) {
		t.Errorf("the same path twice: got %v, want ErrBadExport", err)
	}
	if err := schema.CheckExports([]schema.ExportSpec{{Path: "/"}, {Path: "/a b/ä"}}); err != nil {
		t.Error(err)
	}
}

func TestEntryRoundTrip(t *testing.T) {
	entry := Entry{
		Kind:     EntryCall,
		Proposal: 7<<48 | 9,
		Time:     1e18,
		Client:   netip.MustParseAddrPort("10.1.2.3:700"),
		Room:     txn.Room{Full: true},
		Notes:    []byte("notes"),
		Random:   1 << 63,
		Rules: []exportfs.Rule{
			{Export: 5, ReadOnly: true, Squash: exportfs.SquashAll, AnonUID: 1, AnonGID: 2},
			{Export: 6, NamedGroups: true, NoSnapshotDir: true},
		},
		Groups: []uint32{7, 8, 9},
		Call: rpc.Call{
			XID:  1,
			Prog: 2,
			Vers: 3,
			Proc: 4,
			Auth: rpc.Auth{Flavor: rpc.AuthSys, UID: 5, GID: 6, Groups: []uint32{7}, Machine: "host1"},
			Args: []byte("args"),
		},
	}

	var got Entry
	if err := DecodeEntry(entry.Encode(), &got); err != nil {
		t.Fatal(err)
	}
	if fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", entry) {
		t.Errorf("decoded %+v, want %+v", got, entry)
	}

	newer := entry.Encode()
	newer[entryFixedBytes] = 200
	if err := DecodeEntry(newer, &got); !errors.Is(err, ErrUnknownEntry) {
		t.Errorf("an entry with an unknown field: got %v, want ErrUnknownEntry", err)
	}
}

func FuzzDecodeEntry(f *testing.F) {
	call := rpctest.MustParse(callRecord(1, 2, 3, nil))
	rules := []exportfs.Rule{{Export: 5}}
	f.Add((&Entry{Kind: EntryCall, Rules: rules, Call: call}).Encode())
	f.Add((&Entry{Kind: EntryCall, Rules: rules, Groups: []uint32{7}, Call: call}).Encode())

	f.Fuzz(func(t *testing.T, b []byte) {
		var entry, again Entry
		if DecodeEntry(b, &entry) != nil {
			return
		}
		if err := DecodeEntry(entry.Encode(), &again); err != nil ||
			fmt.Sprintf("%+v", entry) != fmt.Sprintf("%+v", again) {
			t.Fatalf("%+v became %+v (error %v), want it unchanged", entry, again, err)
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
		again, err := schema.DecodeExports(schema.EncodeExports(specs))
		if err != nil || !reflect.DeepEqual(again, specs) {
			t.Fatalf("%+v became %+v (error %v), want it unchanged", specs, again, err)
		}
	})
}

func FuzzInstall(f *testing.F) {
	_, _, node := randomLog(f, 1, 100)
	img, err := node.v.Image(0)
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
		node := newReplica(t, store.NewMem())
		if err := node.v.Install(bytes.NewReader(b)); err == nil && !node.v.Valid() {
			t.Fatal("Install succeeded, but the volume is invalid")
		}
	})
}
