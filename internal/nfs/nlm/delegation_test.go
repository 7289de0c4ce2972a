package nlm

import (
	"bytes"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"
	"github.com/buildbarn/go-xdr/pkg/protocols/nlm"

	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

// reader creates an NFSv4 client with a read delegation of the file, and returns a function that
// returns the delegation.
func (s *server) reader() (giveBack func()) {
	var session [16]byte
	seq := uint32(0)
	compound := func(ops ...nfsv4.NfsArgop4) []nfsv4.NfsResop4 {
		s.t.Helper()
		if session != [16]byte{} {
			seq++
			sequence := &nfsv4.NfsArgop4_OP_SEQUENCE{
				Opsequence: nfsv4.Sequence4args{SaSessionid: session, SaSequenceid: seq},
			}
			ops = append([]nfsv4.NfsArgop4{sequence}, ops...)
		}

		e := xdr.NewEncoder(nil)
		rpc.AppendCall(e, 1, rpc.ProgNFS, 4, 1, &rpc.Auth{})
		e.Raw(encode(s.t, &nfsv4.Compound4args{Minorversion: 1, Argarray: ops}))
		reply := s.apply(&volume.Entry{
			Kind:   volume.EntryCall,
			Client: s.client,
			Rules:  []exportfs.Rule{s.rule},
			Notes:  (&nfs4.Notes{Delegate: true}).Encode(),
			Random: 5,
			Call:   rpctest.MustParse(e.Bytes()),
		})

		_, results, err := rpc.ParseReply(reply)
		if err != nil {
			s.t.Fatal(err)
		}
		var res nfsv4.Compound4res
		if _, err := res.ReadFrom(bytes.NewReader(results)); err != nil || res.Status != nfsv4.NFS4_OK {
			s.t.Fatalf("COMPOUND: got status %d, %v; want NFS4_OK", res.Status, err)
		}
		return res.Resarray
	}

	results := compound(&nfsv4.NfsArgop4_OP_EXCHANGE_ID{OpexchangeId: nfsv4.ExchangeId4args{
		EiaClientowner:  nfsv4.ClientOwner4{CoOwnerid: []byte("reader")},
		EiaStateProtect: &nfsv4.StateProtect4A_SP4_NONE{},
	}})
	client := results[0].(*nfsv4.NfsResop4_OP_EXCHANGE_ID).OpexchangeId.(*nfsv4.ExchangeId4res_NFS4_OK).EirResok4

	channel := nfsv4.ChannelAttrs4{
		CaMaxrequestsize:        8192,
		CaMaxresponsesize:       8192,
		CaMaxresponsesizeCached: 4096,
		CaMaxoperations:         8,
		CaMaxrequests:           1,
	}
	results = compound(&nfsv4.NfsArgop4_OP_CREATE_SESSION{OpcreateSession: nfsv4.CreateSession4args{
		CsaClientid:      client.EirClientid,
		CsaSequence:      client.EirSequenceid,
		CsaFlags:         nfsv4.CREATE_SESSION4_FLAG_CONN_BACK_CHAN,
		CsaForeChanAttrs: channel,
		CsaBackChanAttrs: channel,
		CsaSecParms:      []nfsv4.CallbackSecParms4{&nfsv4.CallbackSecParms4_AUTH_NONE{}},
	}})
	created := results[0].(*nfsv4.NfsResop4_OP_CREATE_SESSION).OpcreateSession.(*nfsv4.CreateSession4res_NFS4_OK)
	session = created.CsrResok4.CsrSessionid
	compound(&nfsv4.NfsArgop4_OP_RECLAIM_COMPLETE{})

	file := &nfsv4.NfsArgop4_OP_PUTFH{Opputfh: nfsv4.Putfh4args{Object: s.fh}}
	results = compound(file, &nfsv4.NfsArgop4_OP_OPEN{Opopen: nfsv4.Open4args{
		ShareAccess: 1,
		Owner:       nfsv4.OpenOwner4{Owner: []byte("o")},
		Openhow:     &nfsv4.Openflag4_default{},
		Claim:       &nfsv4.OpenClaim4_CLAIM_FH{},
	}})
	opened := results[2].(*nfsv4.NfsResop4_OP_OPEN).Opopen.(*nfsv4.Open4res_NFS4_OK).Resok4
	compound(file, &nfsv4.NfsArgop4_OP_CLOSE{Opclose: nfsv4.Close4args{OpenStateid: opened.Stateid}})

	given, ok := opened.Delegation.(*nfsv4.OpenDelegation4_OPEN_DELEGATE_READ)
	if !ok {
		s.t.Fatalf("OPEN: got %T, want a read delegation", opened.Delegation)
	}
	return func() {
		compound(file, &nfsv4.NfsArgop4_OP_DELEGRETURN{
			Opdelegreturn: nfsv4.Delegreturn4args{DelegStateid: given.Read.Stateid},
		})
	}
}

// A client with a read delegation may have locked the file locally. Until the delegation is
// returned, no other client gets an exclusive lock or write access.
func TestLocksWithDelegation(t *testing.T) {
	s := newServer(t)
	giveBack := s.reader()
	share := encode(t, &nlm.Nlm4Shareargs{
		Cookie: []byte("cookie"),
		Share:  nlm.Nlm4Share{CallerName: "a", Fh: s.fh, Access: nlm.FSA_RW},
	})
	shares := func() nlm.Nlm4Stats {
		var res nlm.Nlm4Shareres
		if _, err := res.ReadFrom(bytes.NewReader(s.log(rpc.ProgNLM, Version, procShare, share))); err != nil {
			t.Fatal(err)
		}
		return res.Stat
	}

	wantStat(t, "share", shares(), nlm.NLM4_DENIED_GRACE_PERIOD)
	wantStat(t, "lock", s.locks("a", 1, false /* block */), nlm.NLM4_DENIED_GRACE_PERIOD)

	giveBack()
	wantStat(t, "share after the return", shares(), nlm.NLM4_GRANTED)
	wantStat(t, "lock after the return", s.locks("a", 1, false /* block */), nlm.NLM4_GRANTED)
}

// The holder of a delegation decides on access from its cache, so an ACL must not change under it.
func TestSetACLWithDelegation(t *testing.T) {
	s := newServer(t)
	giveBack := s.reader()
	e := xdr.NewEncoder(nil)
	e.Opaque(s.fh)
	for _, v := range []uint32{1, 3, 3, 1, 0, 6, 4, 0, 0, 32, 0, 0, 0, 0} { // u::rw-,g::---,o::---
		e.Uint32(v)
	}
	set := func() nfsstatus.Status {
		return nfsstatus.Status(xdr.NewDecoder(s.log(rpc.ProgNFSACL, 3, 2, e.Bytes())).Uint32())
	}

	if st := set(); st != nfsstatus.ErrDelay {
		t.Errorf("SETACL during the delegation: got %v, want ErrDelay", st)
	}

	giveBack()
	if st := set(); st != nfsstatus.OK {
		t.Errorf("SETACL after the return: got %v, want OK", st)
	}
}
