package workflow

import (
	"net/http"
	"testing"

	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

func TestProvisionerCannotRefer(t *testing.T) {
	ctx := apiserver.WithCaller(t.Context(), apiserver.Caller{Party: cluster.PartyProvisioner, Volume: "own"})
	referral := config.Export{Path: "/a", Clients: []config.Client{{Match: "*"}}, Refer: "other:/secret"}
	set := &cluster.SetExport{Volume: "own", Path: referral.Path, Export: &referral, Add: true}

	err := Volumes{}.checkExport(ctx, &config.VolumeSpec{Name: "own"}, set)
	if apiserver.StatusOf(err) != http.StatusForbidden {
		t.Errorf("got %v, want the referral to be forbidden", err)
	}
}
