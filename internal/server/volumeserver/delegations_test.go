package volumeserver

import (
	"sync/atomic"
	"testing"

	"holdfast/internal/cluster/config"
)

func TestDelegationsAreSuggestedOnlyWhereTheyWouldBeNew(t *testing.T) {
	const export = 1
	for _, tc := range []struct {
		setting                 string
		readOnly, audited, want bool
	}{
		{setting: config.DelegationsAuto, want: true},
		{setting: config.DelegationsAuto, readOnly: true},
		{setting: config.DelegationsAuto, audited: true},
		{setting: config.DelegationsOld},
		{setting: config.DelegationsRead},
		{setting: config.DelegationsNone},
	} {
		rights := &access{environment: environment{spec: new(atomic.Pointer[config.VolumeSpec])}}
		rights.spec.Store(&config.VolumeSpec{Delegations: tc.setting})
		rights.readOnly.Store(&map[uint32]bool{export: tc.readOnly})
		rights.opensAudited.Store(&map[uint32]bool{export: tc.audited})
		if got := rights.couldDelegateOld(export); got != tc.want {
			t.Errorf("%+v: got %t, want %t", tc, got, tc.want)
		}
	}
}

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
