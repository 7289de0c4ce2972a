package nfs3

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv3"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

func words(all ...uint32) (b []byte) {
	for _, v := range all {
		b = binary.BigEndian.AppendUint32(b, v)
	}
	return b
}

// callACL calls a procedure of the NFSACL program. It returns stServerFault if the RPC is rejected,
// and otherwise also what follows the attributes.
func (s *server) callACL(xid, proc uint32, h nfsv3.NfsFh3, args []byte) (status, []byte) {
	s.t.Helper()
	record := s.record(xid, proc, append(encode(s.t, &h), args...))
	binary.BigEndian.PutUint32(record[12:], rpc.ProgNFSACL)
	stat, results := s.results(s.send(record))
	if stat != rpc.Success {
		return stServerFault, nil
	}

	d := xdr.NewDecoder(results)
	st := status(d.Uint32())
	if d.Bool() {
		d.Fixed(fattrBytes)
	}
	return st, d.Rest()
}

// bobReads is a secattr with u::rw-,u:200:r--,g::---,m::r--,o::--- for a file of root.
var bobReads = words(15, 5, 5, 1, 0, 6, 2, 200, 4, 4, 0, 0, 16, 0, 4, 32, 0, 0, 0, 0)

func TestACL(t *testing.T) {
	server := newServer(t)
	file := server.create(server.root("/data"), "f", attrs{mode: p32(0o640)})
	plain := words(15, 4, 4, 1, 0, 6, 4, 0, 4, 16, 0, 4, 32, 0, 0, 0, 0)

	for _, step := range []struct {
		name       string
		xid        uint32
		set        []byte
		st, bob    status
		afterwards []byte
	}{
		{"no parts", 101, words(0, 0, 0, 0, 0), stOK, stAccess, plain},
		{"a named user", 102, bobReads, stOK, stOK, bobReads},
		{"no mask", 103, words(1, 4, 4, 1, 0, 6, 2, 200, 4, 4, 0, 0, 32, 0, 0, 0, 0), stInval, stOK, bobReads},
		{"a wrong count", 104, words(1, 1, 0, 0, 0), stServerFault, stOK, bobReads},
		{"only a mode", 105, plain, stOK, stAccess, plain},
		{"a retransmission", 102, bobReads, stOK, stAccess, plain},
	} {
		server.open() // as after a failover
		if st, _ := server.callACL(step.xid, procSetACL, file, step.set); st != step.st {
			t.Errorf("%s: status %d, want %d", step.name, st, step.st)
		}
		if st, got := server.callACL(100, procGetACL, file, words(15)); st != stOK ||
			!bytes.Equal(got, step.afterwards) {
			t.Errorf("%s: GETACL: got status %d and %x, want OK and %x", step.name, st, got, step.afterwards)
		}
		server.as(200, 200, func() { wantStatus(t, step.name, server.read(file, 0, 1), step.bob) })
	}

	if st, got := server.callACL(100, procGetACL, file, words(10)); st != stOK ||
		!bytes.Equal(got, words(10, 4, 0, 0, 0)) {
		t.Errorf("GETACL of only the counts: got status %d and %x, want OK and %x", st, got, words(10, 4, 0, 0, 0))
	}

	for path, want := range map[string]status{"/ro": stROFS, "/hidden": stAccess, "/squashed": stPerm} {
		if st, _ := server.callACL(106, procSetACL, server.root(path), bobReads); st != want {
			t.Errorf("%s: status %d, want %d", path, st, want)
		}
	}
}

func FuzzSetACL(f *testing.F) {
	f.Add(bobReads)
	f.Fuzz(func(t *testing.T, args []byte) {
		s := newServer(t)
		dir := s.root("/data")
		s.callACL(1, procSetACL, dir, args)
		s.open()

		_, first := s.callACL(2, procGetACL, dir, words(15))
		st, _ := s.callACL(3, procSetACL, dir, first)
		if _, second := s.callACL(4, procGetACL, dir, words(15)); st != stOK || !bytes.Equal(first, second) {
			t.Errorf("SETACL of the current ACL: got status %d, and %x became %x; want OK and no change",
				st, first, second)
		}
	})
}
