package nfs3

import (
	"bytes"
	"io"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv3"

	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// results reads the results of a procedure, and returns their status and length.
func results[R interface{ GetStatus() nfsv3.Nfsstat3 }](
	read func(io.Reader) (R, int64, error),
) func(io.Reader) (nfsv3.Nfsstat3, int64, error) {
	return func(r io.Reader) (nfsv3.Nfsstat3, int64, error) {
		res, n, err := read(r)
		if err != nil {
			return 0, n, err
		}
		return res.GetStatus(), n, nil
	}
}

// TestPostpone checks that clients can decode the replies that ask them to retry.
func TestPostpone(t *testing.T) {
	p := New()
	for proc, read := range map[uint32]func(io.Reader) (nfsv3.Nfsstat3, int64, error){
		procGetAttr:     results(nfsv3.ReadGetattr3res),
		procSetAttr:     results(nfsv3.ReadSetattr3res),
		procLookup:      results(nfsv3.ReadLookup3res),
		procAccess:      results(nfsv3.ReadAccess3res),
		procReadlink:    results(nfsv3.ReadReadlink3res),
		procRead:        results(nfsv3.ReadRead3res),
		procWrite:       results(nfsv3.ReadWrite3res),
		procCreate:      results(nfsv3.ReadCreate3res),
		procMkdir:       results(nfsv3.ReadMkdir3res),
		procSymlink:     results(nfsv3.ReadSymlink3res),
		procMknod:       results(nfsv3.ReadMknod3res),
		procRemove:      results(nfsv3.ReadRemove3res),
		procRmdir:       results(nfsv3.ReadRmdir3res),
		procRename:      results(nfsv3.ReadRename3res),
		procLink:        results(nfsv3.ReadLink3res),
		procReaddir:     results(nfsv3.ReadReaddir3res),
		procReaddirplus: results(nfsv3.ReadReaddirplus3res),
		procFSStat:      results(nfsv3.ReadFsstat3res),
		procFSInfo:      results(nfsv3.ReadFsinfo3res),
		procPathConf:    results(nfsv3.ReadPathconf3res),
		procCommit:      results(nfsv3.ReadCommit3res),
	} {
		var e xdr.Encoder
		if !p.Postpone(&volume.Request{Call: rpc.Call{Proc: proc}}, &e) {
			t.Errorf("Postpone of %s: got false, want true", ProcedureNames[proc])
		}

		st, n, err := read(bytes.NewReader(e.Bytes()))
		if err != nil || nfsstatus.Status(st) != nfsstatus.ErrDelay || n != int64(e.Len()) {
			t.Errorf("%s: got status %d in %d of %d bytes, %v; want NFS3ERR_JUKEBOX and no bytes left over",
				ProcedureNames[proc], st, n, e.Len(), err)
		}
	}
}
