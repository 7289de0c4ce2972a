package portmap

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

var (
	addr4 = netip.MustParseAddr("10.94.0.100")
	addr6 = netip.MustParseAddr("fd00::64")
)

// testEntries returns a Server's entries for NFS(2049, 20048) on an address.
func testEntries(ip netip.Addr) []entry {
	s := New(Config{})
	s.Set([]Mapping{{Addr: ip, Services: NFS(2049, 20048)}})
	return s.entries(ip)
}

func call(prog, vers, proc uint32, args func(*xdr.Encoder)) []byte {
	e := xdr.NewEncoder(nil)
	rpc.AppendCall(e, 77, prog, vers, proc, &rpc.Auth{})
	if args != nil {
		args(e)
	}
	return e.Bytes()
}

func getPort(prog, vers, proto uint32) []byte {
	return call(rpc.ProgPortmap, versPortmap, procGet, func(e *xdr.Encoder) {
		for _, v := range []uint32{prog, vers, proto, 0} {
			e.Uint32(v)
		}
	})
}

func getAddr(rpcbVers, proc, prog, vers uint32, netID string) []byte {
	return call(rpc.ProgPortmap, rpcbVers, proc, func(e *xdr.Encoder) { appendRPCB(e, prog, vers, netID, "", "") })
}

// results executes a call and returns its results.
func results(t *testing.T, ip netip.Addr, proto uint32, record []byte) (*xdr.Decoder, error) {
	t.Helper()
	reply, err := answer(&request{record: record, local: ip, proto: proto, entries: testEntries(ip)})
	if err != nil {
		t.Fatal(err)
	}

	xid, res, err := rpc.ParseReply(reply)
	if xid != 77 {
		t.Errorf("the reply has the XID %d, want 77", xid)
	}
	return xdr.NewDecoder(res), err
}

func TestGetPort(t *testing.T) {
	for _, c := range []struct{ prog, vers, proto, want uint32 }{
		{rpc.ProgNFS, 3, protoTCP, 2049},
		{rpc.ProgNFS, 4, protoTCP, 2049},
		{rpc.ProgNFS, 2, protoTCP, 2049}, // NFS itself reports the versions that it supports
		{rpc.ProgNFS, 3, protoUDP, 0},
		{rpc.ProgMount, 3, protoTCP, 20048},
		{rpc.ProgPortmap, 2, protoUDP, 111},
		{rpc.ProgNLM, 4, protoTCP, 2049},
		{rpc.ProgNLM, 1, protoTCP, 2049},
	} {
		for _, by := range []uint32{protoTCP, protoUDP} {
			d, err := results(t, addr4, by, getPort(c.prog, c.vers, c.proto))
			if got := d.Uint32(); err != nil || got != c.want || d.Remaining() != 0 {
				t.Errorf("program %d version %d by %d: port %d, %v, want %d", c.prog, c.vers, c.proto, got, err, c.want)
			}
		}
	}
}

func TestGetAddr(t *testing.T) {
	for _, c := range []struct {
		ip         netip.Addr
		by         uint32
		proc       uint32
		prog, vers uint32
		netID      string
		want       string
	}{
		{addr4, protoTCP, procGet, rpc.ProgNFS, 3, "tcp", "10.94.0.100.8.1"},
		{addr4, protoTCP, procGet, rpc.ProgNFS, 3, "", "10.94.0.100.8.1"},
		{addr4, protoUDP, procGet, rpc.ProgNFS, 3, "tcp", "10.94.0.100.8.1"},
		{addr4, protoUDP, procGet, rpc.ProgNFS, 3, "", ""},
		{addr4, protoTCP, procGet, rpc.ProgNFS, 3, "tcp6", ""},
		{addr4, protoTCP, procGet, rpc.ProgMount, 1, "tcp", "10.94.0.100.78.80"},
		{addr4, protoTCP, procGetVersAddr, rpc.ProgMount, 1, "tcp", ""},
		{addr4, protoTCP, procGetVersAddr, rpc.ProgMount, 3, "tcp", "10.94.0.100.78.80"},
		{addr6, protoTCP, procGet, rpc.ProgNFS, 4, "tcp6", "fd00::64.8.1"},
		{addr6, protoTCP, procGet, rpc.ProgNFS, 4, "tcp", ""},
		{addr4, protoTCP, procGet, 300000, 1, "tcp", ""},
	} {
		d, err := results(t, c.ip, c.by, getAddr(versRPCBind4, c.proc, c.prog, c.vers, c.netID))
		if got := d.String(200); err != nil || got != c.want || d.Err() != nil || d.Remaining() != 0 {
			t.Errorf("%+v: got %q (errors %v, %v) and %d more bytes, want only %q",
				c, got, err, d.Err(), d.Remaining(), c.want)
		}
	}
}

func TestDump(t *testing.T) {
	d, err := results(t, addr4, protoTCP, call(rpc.ProgPortmap, versPortmap, procDump, nil))
	if err != nil {
		t.Fatal(err)
	}
	var got []entry
	for d.Bool() {
		got = append(got, entry{d.Uint32(), d.Uint32(), d.Uint32(), uint16(d.Uint32())})
	}

	want := []entry{
		{rpc.ProgNFS, 3, protoTCP, 2049},
		{rpc.ProgNFS, 4, protoTCP, 2049},
		{rpc.ProgNFSACL, 3, protoTCP, 2049},
		{rpc.ProgMount, 3, protoTCP, 20048},
		{rpc.ProgMount, 3, protoUDP, 20048},
		{rpc.ProgNLM, 4, protoTCP, 2049},
		{rpc.ProgNLM, 4, protoUDP, 2049},
		{rpc.ProgNSM, 1, protoTCP, 2049},
		{rpc.ProgNSM, 1, protoUDP, 2049},
		{rpc.ProgRquota, 1, protoTCP, 2049},
		{rpc.ProgRquota, 1, protoUDP, 2049},
		{rpc.ProgRquota, 2, protoTCP, 2049},
		{rpc.ProgRquota, 2, protoUDP, 2049},
		{rpc.ProgPortmap, 2, protoTCP, 111},
		{rpc.ProgPortmap, 3, protoTCP, 111},
		{rpc.ProgPortmap, 4, protoTCP, 111},
		{rpc.ProgPortmap, 2, protoUDP, 111},
		{rpc.ProgPortmap, 3, protoUDP, 111},
		{rpc.ProgPortmap, 4, protoUDP, 111},
	}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(entry{})); diff != "" || d.Err() != nil || d.Remaining() != 0 {
		t.Errorf("DUMP: error %v and %d more bytes, want neither; entries (-want +got):\n%s",
			d.Err(), d.Remaining(), diff)
	}

	d, err = results(t, addr6, protoTCP, call(rpc.ProgPortmap, versRPCBind3, procDump, nil))
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for d.Bool() {
		prog := d.Uint32()
		vers := d.Uint32()
		id := d.String(10)
		addr := d.String(100)
		d.String(100)
		if n == 0 && (prog != rpc.ProgNFS || vers != 3 || id != "tcp6" || addr != "fd00::64.8.1") {
			t.Errorf("the first entry: got %d, %d, %s, %s; want NFS, 3, tcp6, fd00::64.8.1", prog, vers, id, addr)
		}
		n++
	}
	if n != 17 || d.Err() != nil || d.Remaining() != 0 {
		t.Errorf("DUMP for IPv6: got %d entries, error %v and %d more bytes; want only 17 entries",
			n, d.Err(), d.Remaining())
	}
}

func TestGetAddrList(t *testing.T) {
	d, err := results(t, addr6, protoTCP, getAddr(versRPCBind4, procGetAddrList, rpc.ProgMount, 3, ""))
	if err != nil {
		t.Fatal(err)
	}

	type item struct {
		Addr, NetID     string
		Semantics       uint32
		Family, Network string
	}
	var got []item
	for d.Bool() {
		got = append(got, item{d.String(100), d.String(10), d.Uint32(), d.String(10), d.String(10)})
	}

	want := []item{{"fd00::64.78.80", "tcp6", 3, "inet6", "tcp"}, {"fd00::64.78.80", "udp6", 1, "inet6", "udp"}}
	if diff := cmp.Diff(want, got); diff != "" || d.Err() != nil || d.Remaining() != 0 {
		t.Errorf("error %v and %d more bytes, want neither; addresses (-want +got):\n%s", d.Err(), d.Remaining(), diff)
	}
}

// TestRefusals checks the unsupported calls and their replies.
func TestRefusals(t *testing.T) {
	for _, tc := range []struct {
		name   string
		ip     netip.Addr
		proto  uint32
		record []byte
		want   rpc.ReplyError
	}{
		{"another program", addr4, protoTCP, call(rpc.ProgNFS, 3, 0, nil), rpc.ReplyError{Stat: rpc.ProgUnavail}},
		{
			"version 1",
			addr4,
			protoTCP,
			call(rpc.ProgPortmap, 1, 0, nil),
			rpc.ReplyError{Stat: rpc.ProgMismatch, Low: 2, High: 4},
		},
		{
			"version 2 for IPv6",
			addr6,
			protoTCP,
			call(rpc.ProgPortmap, 2, 0, nil),
			rpc.ReplyError{Stat: rpc.ProgMismatch, Low: 3, High: 4},
		},
		{"CALLIT", addr4, protoTCP, call(rpc.ProgPortmap, 2, procCallit, nil), rpc.ReplyError{Stat: rpc.ProcUnavail}},
		{
			"INDIRECT of version 3",
			addr4,
			protoTCP,
			call(rpc.ProgPortmap, 3, procIndirect, nil),
			rpc.ReplyError{Stat: rpc.ProcUnavail},
		},
		{
			"GETVERSADDR of version 3",
			addr4,
			protoTCP,
			getAddr(3, procGetVersAddr, 1, 1, ""),
			rpc.ReplyError{Stat: rpc.ProcUnavail},
		},
		{
			"no arguments",
			addr4,
			protoTCP,
			call(rpc.ProgPortmap, 2, procGet, nil),
			rpc.ReplyError{Stat: rpc.GarbageArgs},
		},
		{
			"half of the arguments",
			addr4,
			protoTCP,
			getAddr(4, procGet, 1, 1, "tcp")[:60],
			rpc.ReplyError{Stat: rpc.GarbageArgs},
		},
		{"DUMP by UDP", addr4, protoUDP, call(rpc.ProgPortmap, 2, procDump, nil), rpc.ReplyError{Stat: rpc.SystemErr}},
	} {
		_, err := results(t, tc.ip, tc.proto, tc.record)
		var re *rpc.ReplyError
		if !errors.As(err, &re) || *re != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, err, &tc.want)
		}
	}

	for _, proc := range []uint32{procSet, procUnset} {
		d, err := results(t, addr4, protoTCP, getAddr(4, proc, rpc.ProgNFS, 3, "tcp"))
		if done := d.Bool(); err != nil || done || d.Err() != nil {
			t.Errorf("procedure %d from a client: got %t (errors %v, %v), want false", proc, done, err, d.Err())
		}
	}

	reply, err := answer(&request{record: call(rpc.ProgPortmap, 2, procCallit, nil), local: addr4, proto: protoUDP})
	if reply != nil || err != nil {
		t.Errorf("CALLIT by UDP: got the reply %x and error %v, want neither", reply, err)
	}
}

// FuzzAnswer checks that every record is either rejected or gets a reply that parses and, over UDP,
// is short.
func FuzzAnswer(f *testing.F) {
	f.Add(getPort(rpc.ProgNFS, 3, protoTCP), false, true)
	f.Add(getAddr(versRPCBind4, procGet, rpc.ProgNFS, 3, "tcp6"), true, false)
	f.Add(getAddr(versRPCBind4, procGetAddrList, rpc.ProgNFS, 3, "tcp6"), true, true)
	f.Add(call(rpc.ProgPortmap, versRPCBind3, procDump, nil), false, true)
	f.Add(call(rpc.ProgPortmap, 9, 9, nil), false, false)

	entries := map[netip.Addr][]entry{addr4: testEntries(addr4), addr6: testEntries(addr6)}
	f.Fuzz(func(t *testing.T, record []byte, v6, udp bool) {
		q := request{record: record, local: addr4, proto: protoTCP}
		if v6 {
			q.local = addr6
		}
		if udp {
			q.proto = protoUDP
		}
		q.entries = entries[q.local]

		reply, err := answer(&q)
		if err != nil || reply == nil {
			return
		}

		if udp && len(reply) > maxAmplification*len(record) {
			t.Fatalf("%d bytes are answered with %d, want at most %d",
				len(record), len(reply), maxAmplification*len(record))
		}
		var re *rpc.ReplyError
		if _, _, err := rpc.ParseReply(reply); err != nil && !errors.As(err, &re) {
			t.Fatalf("%x is answered with %x, which does not parse: %v", record, reply, err)
		}
		if len(reply)%4 != 0 {
			t.Fatalf("got a reply of %d bytes, want a multiple of 4", len(reply))
		}
	})
}
