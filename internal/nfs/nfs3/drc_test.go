package nfs3

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv3"
	"github.com/google/go-cmp/cmp"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
)

// mutating returns one call of each mutating procedure, chosen so that a second execution would
// fail or be visible.
func mutating(server *server) map[string][]byte {
	root := server.root("/data")
	file := server.create(root, "file", attrs{})
	guarded := server.create(root, "guarded", attrs{})
	server.create(root, "victim", attrs{})
	server.create(root, "old", attrs{})
	server.mkdir(root, "emptydir")
	sattr := attrs{mode: p32(0o600)}.sattr()
	ctime := server.getattr(guarded).Ctime

	calls := map[string][]byte{}
	add := func(name string, proc uint32, args io.WriterTo) {
		server.xid++
		calls[name] = server.record(server.xid, proc, encode(server.t, args))
	}

	add("SETATTR", procSetAttr, &nfsv3.Setattr3args{
		Object:        guarded,
		NewAttributes: sattr,
		Guard:         &nfsv3.Sattrguard3_TRUE{ObjCtime: ctime},
	})
	add("WRITE", procWrite, &nfsv3.Write3args{File: file, Count: 3, Data: []byte("abc")})
	add("CREATE", procCreate, &nfsv3.Create3args{
		Where: in(root, "created"),
		How:   &nfsv3.Createhow3_GUARDED{ObjAttributes: sattr},
	})
	add("MKDIR", procMkdir, &nfsv3.Mkdir3args{Where: in(root, "made"), Attributes: sattr})
	add("SYMLINK", procSymlink, &nfsv3.Symlink3args{
		Where:   in(root, "link"),
		Symlink: nfsv3.Symlinkdata3{SymlinkAttributes: sattr, SymlinkData: "x"},
	})
	add("MKNOD", procMknod, &nfsv3.Mknod3args{
		Where: in(root, "fifo"),
		What:  &nfsv3.Mknoddata3_NF3FIFO{PipeAttributes: sattr},
	})
	add("REMOVE", procRemove, &nfsv3.Remove3args{Object: in(root, "victim")})
	add("RMDIR", procRmdir, &nfsv3.Rmdir3args{Object: in(root, "emptydir")})
	add("RENAME", procRename, &nfsv3.Rename3args{From: in(root, "old"), To: in(root, "new")})
	add("LINK", procLink, &nfsv3.Link3args{File: file, Link: in(root, "hardlink")})
	return calls
}

func (s *server) status(reply []byte) status {
	s.t.Helper()
	stat, results := s.results(reply)
	if stat != rpc.Success || len(results) < statusBytes {
		s.t.Fatalf("got accept_stat %d and %d bytes, want SUCCESS and a status", stat, len(results))
	}
	return status(binary.BigEndian.Uint32(results))
}

// snapshot describes all files: every name with its inode.
func (s *server) snapshot() string {
	s.t.Helper()
	var listing bytes.Buffer
	var walk func(tx *volume.Tx, inode *schema.Inode, path string)
	walk = func(tx *volume.Tx, inode *schema.Inode, path string) {
		fmt.Fprintf(&listing, "%s %+v\n", path, *inode)
		if inode.Type != schema.TypeDir {
			return
		}

		_, _ = tx.Tree.ReadDir(inode, 0, func(e schema.DirEntry) bool {
			child, errno := tx.Inode(e.Ino, 0)
			if errno != nfsstatus.OK {
				s.t.Fatalf("reading the inode of %s/%s: got %v, want OK", path, e.Name, errno)
			}
			walk(tx, child, path+"/"+e.Name)
			return true
		})
	}

	s.v.View(func(tx *volume.Tx) {
		root, _ := tx.Inode(schema.RootIno, 0)
		walk(tx, root, "")
	})
	return listing.String()
}

// TestExactlyOnce repeats every mutating call immediately, from another port, and on the replica
// after a restart. Each repetition must get the recorded reply and change nothing.
func TestExactlyOnce(t *testing.T) {
	server := newServer(t)
	for name, record := range mutating(server) {
		t.Run(name, func(t *testing.T) {
			server.t = t
			server.client = netip.MustParseAddrPort("10.0.0.1:700")
			first := server.send(record)
			if st := server.status(first); st != stOK {
				t.Fatalf("the first call: got status %d, want OK", st)
			}

			before := server.snapshot()
			for _, how := range []string{"at once", "from another port", "after a restart"} {
				switch how {
				case "from another port":
					server.client = netip.MustParseAddrPort("10.0.0.1:999")
				case "after a restart":
					server.open()
				}

				index := server.index
				if again := server.send(record); !bytes.Equal(again, first) {
					t.Errorf("%s: reply %x, want %x", how, again, first)
				}
				if server.index != index+1 {
					t.Errorf("%s: the repetition caused %d log entries, want 1", how, server.index-index)
				}
				if after := server.snapshot(); after != before {
					t.Errorf("%s: the repetition changed the files to\n%swant\n%s", how, after, before)
				}
			}
		})
	}
}

// TestNotADuplicate checks each part of the key.
func TestNotADuplicate(t *testing.T) {
	s := newServer(t)
	root := s.root("/data")
	remove := func(name string) []byte { return encode(t, &nfsv3.Remove3args{Object: in(root, name)}) }
	s.create(root, "f", attrs{})
	s.create(root, "g", attrs{})

	const xid = 1 << 20
	if st := s.status(s.send(s.record(xid, procRemove, remove("f")))); st != stOK {
		t.Fatalf("the first REMOVE: got status %d, want OK", st)
	}

	send := func(what string, xid, proc uint32, args []byte, want status) {
		t.Helper()
		if st := s.status(s.send(s.record(xid, proc, args))); st != want {
			t.Errorf("%s: status %d, want %d", what, st, want)
		}
	}
	send("another xid", xid+1, procRemove, remove("f"), stNoEnt)
	send("another procedure", xid, procRmdir, remove("f"), stNoEnt)
	send("other arguments", xid, procRemove, remove("g"), stOK)
	s.as(5, 5, func() { send("another user", xid, procRemove, remove("f"), stNoEnt) })
	s.client = netip.MustParseAddrPort("10.0.0.2:700")
	send("another client", xid, procRemove, remove("f"), stNoEnt)
	s.client = netip.MustParseAddrPort("10.0.0.1:700")
	send("the same call", xid, procRemove, remove("f"), stOK)
}

// TestFailuresAreRecorded checks that a call that failed is not executed later, when it could
// succeed.
func TestFailuresAreRecorded(t *testing.T) {
	s := newServer(t)
	root := s.root("/data")
	record := s.record(5000, procRemove, encode(t, &nfsv3.Remove3args{Object: in(root, "f")}))
	if st := s.status(s.send(record)); st != stNoEnt {
		t.Fatalf("REMOVE of a missing file: got status %d, want NFS3ERR_NOENT", st)
	}

	s.create(root, "f", attrs{})
	if st := s.status(s.send(record)); st != stNoEnt {
		t.Errorf("the repeated REMOVE: got status %d, want the recorded NFS3ERR_NOENT", st)
	}
	wantStatus(t, "the file", s.lookup(root, "f"), stOK)
}

func TestGarbageIsNotRecorded(t *testing.T) {
	s := newServer(t)
	root := s.root("/data")
	args := encode(t, &nfsv3.Remove3args{Object: in(root, "f")})
	for range 2 {
		if stat, _ := s.results(s.send(s.record(1, procRemove, args[:len(args)-4]))); stat != rpc.GarbageArgs {
			t.Errorf("a truncated REMOVE: got accept_stat %d, want GARBAGE_ARGS", stat)
		}
	}

	if n := len(s.p.drc.entries); n != 0 {
		t.Errorf("%d replies are recorded, want none", n)
	}

	if shouldCacheReply([]byte{0, 0, 0x27, 0x18, 0}) {
		t.Error("shouldCacheReply is true for NFS3ERR_JUKEBOX, want false")
	}
}

// TestRefusedCallsAreNotLogged checks that a client without access cannot make the log grow.
func TestRefusedCallsAreNotLogged(t *testing.T) {
	s := newServer(t)
	before := s.index
	for path, want := range map[string]status{"/ro": stROFS, "/hidden": stAccess} {
		res := do(s, procRemove, &nfsv3.Remove3args{Object: in(s.root(path), "f")}, nfsv3.ReadRemove3res)
		wantStatus(t, path, res, want)
	}
	if s.index != before {
		t.Errorf("the refused calls caused %d log entries, want none", s.index-before)
	}
}

// checkCache compares the lists with the map and the limits.
func checkCache(t *testing.T, cache *replyCache) {
	t.Helper()

	total := 0
	last := uint64(0)
	perClient := map[[16]byte]int{}
	for entry := cache.oldest; entry != nil; entry = entry.next {
		if entry.index <= last {
			t.Fatalf("entry %d follows %d, want rising indexes", entry.index, last)
		}
		if cache.entries[entry.key] != entry {
			t.Fatalf("entry %d is in the list, but not in the map", entry.index)
		}
		if entry.next == nil && cache.newest != entry {
			t.Fatalf("the list ends with entry %d, want the newest", entry.index)
		}
		last = entry.index
		perClient[entry.key.client]++
		total++
	}

	if total != len(cache.entries) || total > drcMaxEntries {
		t.Fatalf("%d entries in the list and %d in the map, want the same number, at most %d",
			total, len(cache.entries), drcMaxEntries)
	}
	if len(perClient) != len(cache.clients) {
		t.Fatalf("%d clients in the list and %d in the map, want the same number", len(perClient), len(cache.clients))
	}

	for addr, client := range cache.clients {
		count := 0
		last := uint64(0)
		for entry := client.oldest; entry != nil; entry = entry.newer {
			if entry.index <= last || entry.key.client != addr {
				t.Fatalf("entry %d of client %x follows %d, want rising indexes of client %x",
					entry.index, entry.key.client, last, addr)
			}
			last = entry.index
			count++
		}

		if count != client.count || count != perClient[addr] || count > drcMaxClientEntries {
			t.Fatalf("a client lists %d entries, counts %d and has %d in the cache; want the same number, at most %d",
				count, client.count, perClient[addr], drcMaxClientEntries)
		}
		if client.newest.index != last {
			t.Fatalf("a client's list ends with entry %d, want its newest, %d", last, client.newest.index)
		}
	}
}

// fill makes n calls from a client. The calls fail, which makes them fast.
func (s *server) fill(client string, n int) {
	s.t.Helper()
	s.client = netip.MustParseAddrPort(client)
	args := encode(s.t, &nfsv3.Remove3args{Object: in(s.root("/data"), "nothing")})
	for range n {
		s.xid++
		s.send(s.record(s.xid, procRemove, args))
	}
}

// TestAllInFlightCallsAreRecognized repeats the oldest of the calls that a client can have in
// flight when a node dies.
func TestAllInFlightCallsAreRecognized(t *testing.T) {
	s := newServer(t)
	root := s.root("/data")
	s.create(root, "f", attrs{})
	oldest := s.record(1<<30, procRemove, encode(t, &nfsv3.Remove3args{Object: in(root, "f")}))
	if st := s.status(s.send(oldest)); st != stOK {
		t.Fatalf("the first REMOVE: got status %d, want OK", st)
	}

	const connections = 16
	s.fill(s.client.String(), connections*rpc.DefaultMaxInflight-2)
	s.create(root, "f", attrs{})
	if st := s.status(s.send(oldest)); st != stOK {
		t.Errorf("the repeated REMOVE: got status %d, want OK", st)
	}
	wantStatus(t, "the file", s.lookup(root, "f"), stOK)
}

func TestCacheLimits(t *testing.T) {
	s := newServer(t)
	s.fill("10.0.0.1:1", drcMaxClientEntries+10)
	checkCache(t, &s.p.drc)
	if n := len(s.p.drc.entries); n != drcMaxClientEntries {
		t.Errorf("one client holds %d entries, want the limit of %d", n, drcMaxClientEntries)
	}

	s.fill("10.0.0.2:1", 3)
	quiet := netip.MustParseAddr("10.0.0.2").As16()
	for i := range 5 {
		s.fill(fmt.Sprintf("10.0.1.%d:1", i), drcMaxClientEntries+1)
		checkCache(t, &s.p.drc)
	}
	if n := len(s.p.drc.entries); n != drcMaxEntries {
		t.Errorf("%d entries, want %d", n, drcMaxEntries)
	}
	if cl := s.p.drc.clients[quiet]; cl == nil || cl.count != 3 {
		t.Errorf("the quiet client has %+v, want its 3 entries", cl)
	}

	kept := s.p.drc
	s.open()
	checkCache(t, &s.p.drc)
	for want, got := kept.oldest, s.p.drc.oldest; want != nil || got != nil; want, got = want.next, got.next {
		if want == nil || got == nil {
			t.Fatalf("after a restart, the list has another length: got the entry %+v, want %+v", got, want)
		}
		if want.key != got.key || want.index != got.index {
			t.Fatalf("after a restart: got the entry %+v, want %+v", got, want)
		}
	}
}

// TestCacheOfManyClients exceeds the number of clients among which the cache is shared fairly.
func TestCacheOfManyClients(t *testing.T) {
	s := newServer(t)
	for i := range drcMaxEntries + 50 {
		s.fill(fmt.Sprintf("10.1.%d.%d:1", i/256, i%256), 1)
	}

	checkCache(t, &s.p.drc)
	if n := len(s.p.drc.clients); n != drcMaxEntries {
		t.Errorf("%d clients, want %d", n, drcMaxEntries)
	}
	if _, there := s.p.drc.clients[netip.MustParseAddr("10.1.0.49").As16()]; there {
		t.Error("the 50th oldest client is still cached, want it evicted")
	}
}

// TestReplicasAgree applies the log of one replica to another and compares all of their metadata.
func TestReplicasAgree(t *testing.T) {
	s := newServer(t)
	for _, record := range mutating(s) {
		s.send(record)
		s.send(record)
	}
	for i := range 5 {
		s.fill(fmt.Sprintf("10.0.2.%d:1", i), 900)
	}

	other := &server{t: t, store: store.NewMem()}
	other.open()
	for i, e := range s.entries {
		if i == len(s.entries)/2 {
			other.open() // a restart halfway through must not matter
		}
		if _, err := other.v.Apply(uint64(i+1), e); err != nil {
			t.Fatal(err)
		}
	}

	want, got := s.metadata(), other.metadata()
	if len(want) < 4096 {
		t.Errorf("got %d keys to compare, want at least 4096", len(want))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the second replica's metadata (-want +got):\n%s", diff)
	}
}

// metadata returns the entire contents of the store.
func (s *server) metadata() map[string]string {
	s.t.Helper()
	all := map[string]string{}
	err := s.store.Scan(nil, []byte{0xff}, func(key, value []byte) bool {
		all[string(key)] = string(value)
		return true
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return all
}

// TestRestoreDropsReplies checks that a restore clears the cache, because it may have undone a call
// that a client repeats.
func TestRestoreDropsReplies(t *testing.T) {
	s := newServer(t)
	s.fill("10.0.2.1:1", 20)
	s.fill("10.0.2.2:1", 20)

	epoch := volume.Epoch{Now: s.now, Random: 5, Version: clusterversion.Newest, TakeOver: true}
	if err := s.v.StartEpoch(s.v.Applied(), epoch); err != nil {
		t.Fatal(err)
	}

	for range 2 {
		if n := len(s.p.drc.entries); n != 0 {
			t.Errorf("%d replies are left after the restore, want none", n)
		}
		checkCache(t, &s.p.drc)
		s.open() // from the metadata
	}

	s.fill("10.0.2.1:1", 3)
	checkCache(t, &s.p.drc)
}

// TestRepliesAge simulates a program that restarts its xids. Its repeated create must be executed,
// not answered with the old reply.
func TestRepliesAge(t *testing.T) {
	server := newServer(t)
	root := server.root("/data")
	const xid = 1000
	how := &nfsv3.Createhow3_GUARDED{ObjAttributes: attrs{}.sattr()}
	createArgs := encode(t, &nfsv3.Create3args{Where: in(root, "f"), How: how})
	create := server.record(xid, procCreate, createArgs)
	remove := func() {
		server.send(server.record(xid+1, procRemove, encode(t, &nfsv3.Remove3args{Object: in(root, "f")})))
	}
	exists := func() bool { return server.lookup(root, "f").GetStatus() == nfsv3.NFS3_OK }
	send := func(what string, creates bool) {
		t.Helper()
		if st := server.status(server.send(create)); st != stOK || exists() != creates {
			t.Errorf("%s: status %d, created %t, want %t", what, st, exists(), creates)
		}
	}
	send("at first", true)
	remove()

	var ages ReplyAges
	age := func(from, to int64) {
		t.Helper()
		for now := from; now <= to; now += 1e9 {
			if command := ages.ExpiryCommand(server.p, server.v, now); command != nil {
				server.apply(&volume.Entry{
					Kind:    volume.EntryCommand,
					Payload: volume.CommandPayload(rpc.ProgNFS, Version, command),
				})
			}
		}
	}

	age(0, 119e9)
	send("sent again within two minutes", false)
	server.open()
	send("the same after a restart", false)
	server.now += 3600e9
	send("sent again to a leader whose clock is an hour ahead", false)
	server.now -= 7200e9
	send("sent again to one whose clock is behind", false)

	age(120e9, 121e9)
	send("another call that looks the same", true)
	if ages.ExpiryCommand(server.p, server.v, 122e9) != nil {
		t.Error("ExpiryCommand returned a command, want none: all replies are either dropped or too young")
	}

	remove()
	server.auth.Machine = "other"
	create = server.record(xid, procCreate, createArgs)
	send("another machine with the same address", true)
	checkCache(t, &server.p.drc)
}

func TestDatagramsEvictOnlyEachOther(t *testing.T) {
	s := newServer(t)
	s.fill("192.0.2.1:700", 1)
	first := s.p.drc.oldest

	args := encode(t, &nfsv3.Remove3args{Object: in(s.root("/data"), "nothing")})
	call := rpctest.MustParse(s.record(s.xid, procRemove, args))
	for range drcMaxClientEntries + 1 {
		s.apply(&volume.Entry{
			Kind:      volume.EntryCall,
			Client:    s.client,
			Transport: exportfs.TransportUDP,
			Rules:     s.rules,
			Call:      call,
		})
		call.XID++
	}

	checkCache(t, &s.p.drc)
	if s.p.drc.oldest != first || len(s.p.drc.entries) != 1+drcMaxClientEntries {
		t.Errorf("got %d entries, with that of TCP: %t; want %d, with it",
			len(s.p.drc.entries), s.p.drc.oldest == first, 1+drcMaxClientEntries)
	}
}

func TestFullCacheSparesDatagrams(t *testing.T) {
	const datagrams = drcMaxClientEntries
	for _, clients := range []int{8, 2 * drcFairClients} {
		s := newServer(t)
		args := encode(t, &nfsv3.Remove3args{Object: in(s.root("/data"), "nothing")})
		call := rpctest.MustParse(s.record(s.xid, procRemove, args))
		for range datagrams {
			s.apply(&volume.Entry{
				Kind:      volume.EntryCall,
				Client:    s.client,
				Transport: exportfs.TransportUDP,
				Rules:     s.rules,
				Call:      call,
			})
			call.XID++
		}
		for i := range clients {
			s.fill(fmt.Sprintf("10.1.%d.%d:1", i/256, i%256), drcMaxEntries/clients+1)
		}

		if got := len(s.p.drc.entries); got != drcMaxEntries+datagrams {
			t.Errorf("with %d clients: got %d entries, want %d", clients, got, drcMaxEntries+datagrams)
		}
	}
}
