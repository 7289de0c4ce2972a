package volumeserver

import (
	"sync/atomic"
	"testing"

	"holdfast/internal/cluster/config"
)

func TestOldFilesAreDelegatedOnlyOnRequest(t *testing.T) {
	const export = 1
	for _, tc := range []struct {
		name          string
		spec          config.VolumeSpec
		audited, want bool
	}{
		{name: "default"},
		{name: "auto", spec: config.VolumeSpec{Delegations: config.DelegationsAuto}},
		{name: "old", spec: config.VolumeSpec{Delegations: config.DelegationsOld}, want: true},
		{name: "audited opens", spec: config.VolumeSpec{Delegations: config.DelegationsOld}, audited: true},
	} {
		rights := &access{environment: environment{spec: new(atomic.Pointer[config.VolumeSpec])}}
		rights.spec.Store(&tc.spec)
		rights.opensAudited.Store(&map[uint32]bool{export: tc.audited})
		if got := rights.delegatesOld(export); got != tc.want {
			t.Errorf("%s: got %t, want %t", tc.name, got, tc.want)
		}
	}
}
