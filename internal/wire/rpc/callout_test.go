package rpc

import (
	"errors"
	"reflect"
	"testing"

	"holdfast/internal/wire/xdr"
)

func TestParseReply(t *testing.T) {
	accepted := func(s AcceptStat, more ...uint32) []byte {
		e := xdr.NewEncoder(nil)
		AppendAccepted(e, 77, s)
		for _, m := range more {
			e.Uint32(m)
		}
		return e.Bytes()
	}
	rejected := func(r RejectError) []byte {
		e := xdr.NewEncoder(nil)
		r.XID = 77
		AppendRejected(e, &r)
		return e.Bytes()
	}

	tests := []struct {
		name string
		in   []byte
		want ReplyError
	}{
		{"unavailable", accepted(ProgUnavail), ReplyError{Stat: ProgUnavail}},
		{"mismatch", accepted(ProgMismatch, 3, 4), ReplyError{Stat: ProgMismatch, Low: 3, High: 4}},
		{"garbage", accepted(GarbageArgs), ReplyError{Stat: GarbageArgs}},
		{"too weak", rejected(RejectError{AuthStat: AuthTooWeak}), ReplyError{Denied: true, AuthStat: AuthTooWeak}},
		{"rpc version", rejected(RejectError{Mismatch: true}), ReplyError{Denied: true, Low: 2, High: 2}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			xid, _, err := ParseReply(tt.in)
			var re *ReplyError
			if !errors.As(err, &re) || *re != tt.want || xid != 77 {
				t.Errorf("xid %d, error %#v, want %#v", xid, err, tt.want)
			}

			for n := range tt.in {
				if _, _, err := ParseReply(tt.in[:n]); err == nil {
					t.Errorf("the first %d bytes are taken for a reply, want an error", n)
				}
			}
		})
	}

	if xid, results, err := ParseReply(accepted(Success, 5)); err != nil || xid != 77 || len(results) != 4 {
		t.Errorf("a successful reply: got XID %d, results %x, %v, want 77 and 4 bytes", xid, results, err)
	}
	if _, _, err := ParseReply(callRecord(1, nil)); !errors.Is(err, ErrNotReply) {
		t.Errorf("ParseReply of a call: got %v, want ErrNotReply", err)
	}
}

func TestAppendCallCutsCredentials(t *testing.T) {
	long := make([]byte, 300)
	for i := range long {
		long[i] = 'x'
	}
	e := xdr.NewEncoder(nil)
	AppendCall(e, 1, 2, 3, 4, &Auth{Flavor: AuthSys, Machine: string(long), Groups: make([]uint32, 40)})

	var c Call
	if err := ParseCall(e.Bytes(), &c); err != nil {
		t.Fatal(err)
	}
	if len(c.Auth.Machine) != maxMachineNameBytes || len(c.Auth.Groups) != MaxGroups {
		t.Errorf("got a machine name of %d bytes and %d groups, want %d and %d",
			len(c.Auth.Machine), len(c.Auth.Groups), maxMachineNameBytes, MaxGroups)
	}
}

func TestParseCallKeepsCredentialsApart(t *testing.T) {
	sent := []Auth{
		{Flavor: AuthSys, UID: 1, Machine: "one", Groups: []uint32{1, 2}},
		{Flavor: AuthSys, UID: 2, Machine: "one", Groups: []uint32{1, 2}},
		{Flavor: AuthSys, UID: 2, Machine: "two", Groups: []uint32{1, 3}},
		{Flavor: AuthSys, UID: 2},
		{Flavor: AuthSys, UID: 2, Machine: "two", Groups: []uint32{1}},
		{Flavor: AuthNone, UID: anonymousID, GID: anonymousID},
	}

	var call Call
	var got []Auth
	for i := range sent {
		var e xdr.Encoder
		AppendCall(&e, 1, ProgNFS, 4, 1, &sent[i])
		if err := ParseCall(e.Bytes(), &call); err != nil {
			t.Fatal(err)
		}
		got = append(got, call.Auth)
	}
	if !reflect.DeepEqual(got, sent) {
		t.Errorf("got the credentials %v, want %v", got, sent)
	}
}
