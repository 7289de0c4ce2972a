package volume

import (
	"slices"
	"testing"

	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

func TestRootSquashCoversFurtherGroups(t *testing.T) {
	var req Request
	req.Call.Auth = rpc.Auth{Flavor: rpc.AuthSys, UID: 7, GID: 7, Groups: []uint32{5, 0, 6, 0}}
	if got := req.Cred(exportfs.Rule{AnonGID: 99}).Groups; !slices.Equal(got, []uint32{5, 99, 6, 99}) {
		t.Errorf("got groups %v, want [5 99 6 99]", got)
	}
}
