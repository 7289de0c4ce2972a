package rpc

import (
	"bytes"
	"testing"

	"holdfast/internal/wire/xdr"
)

// FuzzReadRecord feeds arbitrary bytes to a connection. There must be no panic and no record over
// the limit, and correctly framed records must be read unchanged.
func FuzzReadRecord(f *testing.F) {
	f.Add(fragments(callRecord(1, []byte("abcd")), 10))
	f.Add([]byte("GET / HTTP/1.0\r\n"))
	f.Add([]byte{0x80, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0, 0})

	f.Fuzz(func(t *testing.T, in []byte) {
		for _, rec := range readAll(t, in, ConnConfig{MaxRecord: 4096, Headroom: 16}) {
			if len(rec) > 4096 || len(rec) < 8 {
				t.Fatalf("got a record of %d bytes, want 8 to 4096", len(rec))
			}

			framed := fragments(rec, 100)
			again := readAll(t, framed, ConnConfig{MaxRecord: 4096})
			if len(again) != 1 || !bytes.Equal(again[0], rec) {
				t.Fatalf("%x is read as %x, want the one record %x", framed, again, rec)
			}
		}
	})
}

func FuzzParseCall(f *testing.F) {
	f.Add(callRecord(1, []byte("abcd")))
	e := xdr.NewEncoder(nil)
	AppendCall(e, 5, 1, 2, 3, &Auth{Flavor: AuthSys, UID: 1, GID: 2, Groups: []uint32{3, 4}, Machine: "m"})
	f.Add(e.Bytes())

	f.Fuzz(func(t *testing.T, record []byte) {
		var call Call
		if ParseCall(record, &call) != nil {
			return
		}

		e := xdr.NewEncoder(nil)
		AppendCall(e, call.XID, call.Prog, call.Vers, call.Proc, &call.Auth)
		e.Raw(call.Args)
		var again Call
		if err := ParseCall(e.Bytes(), &again); err != nil {
			t.Fatalf("re-encoded: %v", err)
		}

		sameHeader := again.XID == call.XID && again.Prog == call.Prog && again.Proc == call.Proc
		sameAuth := again.Auth.UID == call.Auth.UID && again.Auth.Machine == call.Auth.Machine &&
			len(again.Auth.Groups) == len(call.Auth.Groups)
		if !sameHeader || !sameAuth || !bytes.Equal(again.Args, call.Args) {
			t.Fatalf("after a round trip: got %+v, want %+v", again, call)
		}
	})
}

func FuzzParseReply(f *testing.F) {
	e := xdr.NewEncoder(nil)
	AppendAccepted(e, 1, Success)
	f.Add(e.Bytes())
	e = xdr.NewEncoder(nil)
	AppendRejected(e, &RejectError{XID: 1, AuthStat: AuthTooWeak})
	f.Add(e.Bytes())
	e = xdr.NewEncoder(nil)
	AppendRejected(e, &RejectError{XID: 1, Mismatch: true})
	f.Add(e.Bytes())

	f.Fuzz(func(t *testing.T, record []byte) {
		_, results, err := ParseReply(record)
		if err == nil && len(results) > len(record) {
			t.Fatalf("got %d bytes of results, want at most the record's %d", len(results), len(record))
		}
		if err != nil && err.Error() == "" {
			t.Fatalf("got a %T with an empty message, want a description", err)
		}
	})
}
