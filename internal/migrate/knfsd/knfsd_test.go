package knfsd

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/predecessor"
)

// These are tables of Linux 6.1.
const (
	etab = "/srv/a\\040b\t10.0.0.0/24(rw,fsid=7)\n/srv/a\\040b\tclient(ro)\n/srv\t*(ro)\n/home\t*(rw)\n"
	info = `clientid: 0x68e0cfd26b33c84c
address: "10.0.0.2:793"
status: confirmed
name: "Linux NFSv4.2 \"b\"\x0a"
minor version: 2
callback address: 10.0.0.9:0
`
	states = `- 0x01: { type: open, access: r-, deny: --, superblock: "07:00:134", filename: "/r", ` +
		`owner: "open id:\x00" }
- 0x02: { type: deleg, access: r, superblock: "07:00:134", filename: "/r" }
- 0x03: { type: open, access: rw, deny: -w, superblock: "07:00:135", filename: "/l", owner: "open id:\x00" }
- 0x04: { type: lock, superblock: "07:00:135", filename: "/l", owner: "lock id:\x00" }
`
	locks = `1: DELEG  ACTIVE    READ 871 07:00:134 0 EOF
2: POSIX  ADVISORY  READ 871 07:00:135 50 59
3: POSIX  ADVISORY  WRITE 862 07:00:135 5 14
3: -> POSIX  ADVISORY  WRITE 862 07:00:135 0 EOF
4: POSIX  ADVISORY  WRITE 862 07:00:136 0 EOF
5: POSIX  ADVISORY  WRITE 900 07:00:137 0 EOF
6: POSIX  ADVISORY  WRITE 862 08:00:135 0 EOF
`
)

func newHoldings() *Holdings {
	return &Holdings{
		state:   predecessor.State{ClientsKnown: true, ClaimsKnown: true},
		claims:  map[string][]predecessor.Claim{},
		lockers: map[file][]netip.Addr{},
	}
}

func TestExports(t *testing.T) {
	entries := parseExports(etab)

	want := []string{"/srv", "/srv/a b"}
	if got := Overlapping(entries, "/srv/a b/c"); !slices.Equal(got, want) {
		t.Errorf("Overlapping in %+v: got %q, want %q", entries, got, want)
	}
	if got := entries[0].option("fsid"); got != "7" {
		t.Errorf("the fsid of %+v: got %q, want 7", entries[0], got)
	}
}

func TestHoldings(t *testing.T) {
	clientV4 := netip.MustParseAddr("10.0.0.2")
	clientV3 := netip.MustParseAddr("10.0.0.3")
	holdings := newHoldings()
	holdings.addClient(info, states)
	ownerByPID := map[string]owner{"871": nfsdOwner, "900": localOwner}
	holdings.addLocks(locks, []netip.Addr{clientV3}, func(pid string, _ file) owner { return ownerByPID[pid] })

	want := predecessor.State{
		ClientsKnown: true,
		Clients:      []predecessor.Client{{Addr: clientV4, Version: "4.2", Owner: []byte("Linux NFSv4.2 \"b\"\n")}},
		ClaimsKnown:  true,
		Claims: []predecessor.Claim{
			{Kind: predecessor.ReadDelegation, Number: 134, Client: clientV4},
			{Kind: predecessor.Share, Number: 135, Client: clientV4},
			predecessor.Lock(135, clientV4, 50, false /* write */),
			predecessor.Lock(135, netip.Addr{}, 5, true /* write */), // either client may hold it
			predecessor.Lock(136, clientV3, 0, true /* write */),
		},
	}
	if got := holdings.State("07:00"); !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}

	for range predecessor.MaxClaims {
		holdings.addClient(info, states)
	}
	server := predecessor.Server{State: holdings.State("07:00")}
	if err := server.Check(); server.ClaimsKnown || server.ClientsKnown || err != nil {
		t.Errorf("with lists that are too long: got ClaimsKnown %t, ClientsKnown %t, %v; want both false and no error",
			server.ClaimsKnown, server.ClientsKnown, err)
	}
}

// TestHandlesOfTops checks which exports reach a directory, and whose rules apply.
func TestHandlesOfTops(t *testing.T) {
	id := Identity{
		Server: predecessor.Server{
			Exports: []predecessor.Export{{Path: "/", Handle: []byte("p")}, {Path: "/srv"}, {Path: "/srv/disk"}},
		},
		Tops:    [][]byte{[]byte("p"), []byte("outer"), []byte("inner")},
		Mounts:  []string{"/", "/srv/disk"},
		Exports: []string{"/srv", "/srv/disk"},
	}

	for name, want := range map[string][]schema.FormerHandle{
		"/":         nil,
		"/srv":      {{Via: 2, Export: exportfs.ID("/srv"), Bytes: "outer"}},
		"/srv/disk": {{Via: 3, Export: exportfs.ID("/srv/disk"), Bytes: "inner"}},
	} {
		if got, err := id.Handles(name, "/nonexistent", 1); err != nil || !slices.Equal(got, want) {
			t.Errorf("the handles of %s: got %v, %v; want %v", name, got, err, want)
		}
	}
}

// FuzzTables feeds the parsers text, parts of which clients choose.
func FuzzTables(f *testing.F) {
	f.Add(info, states, locks, etab)
	f.Fuzz(func(t *testing.T, info, states, locks, etab string) {
		holdings := newHoldings()
		holdings.addClient(info, states)
		holdings.addLocks(locks, nil, func(string, file) owner { return unknownOwner })
		if err := (&predecessor.Server{State: holdings.State("07:00")}).Check(); err != nil {
			t.Error(err)
		}
		Overlapping(parseExports(etab), "/srv")
	})
}
