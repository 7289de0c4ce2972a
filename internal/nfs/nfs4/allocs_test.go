//go:build !race

package nfs4

import (
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// The paths that Linux takes thousands of times a second allocate nothing.
func TestReadPathDoesNotAllocate(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	fh := c.create("f", string(make([]byte, 8192))) // too large to be stored inline in the metadata

	for name, ops := range map[string][]nfsv4.NfsArgop4{
		"GETATTR": {
			putfh(fh),
			getattr(attrType, attrChange, attrSize, attrFSID, attrFileID, attrMode, attrOwner, attrTimeModify,
				attrMountedOnFileID),
		},
		"ACCESS": {putfh(fh), &nfsv4.NfsArgop4_OP_ACCESS{Opaccess: nfsv4.Access4args{Access: 63}}},
		"READ":   {putfh(fh), read(nfsv4.Stateid4{}, 0, 4096)},
	} {
		req := volume.Request{Client: testClient, Time: s.now, Rules: s.rules}
		args := encodeCompound(t, 2, append([]nfsv4.NfsArgop4{c.sequence()}, ops...))
		if err := rpc.ParseCall(s.record(procCompound, args), &req.Call); err != nil {
			t.Fatal(err)
		}

		buf := make([]byte, 0, 16<<10)
		var e xdr.Encoder
		allocs := testing.AllocsPerRun(100, func() {
			e.Reset(buf)
			if !s.program.Mutates(&req) {
				_ = s.volume.Read(&req, &e)
			}
		})
		if allocs != 0 {
			t.Errorf("%s: got %v allocations, want 0", name, allocs)
		}
	}
}
