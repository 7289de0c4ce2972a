package config

import "testing"

func TestDelegationsOfNewFilesAreOptInWhereClientsWrite(t *testing.T) {
	for setting, want := range map[string][2]bool{
		"":              {false, true},
		DelegationsAuto: {false, true},
		DelegationsOld:  {false, true},
		"none":          {},
		"read":          {true, true},
	} {
		v := VolumeSpec{Delegations: setting}
		if got := [2]bool{v.Delegates(false), v.Delegates(true)}; got != want {
			t.Errorf("delegations %q: granted in a writable and an unwritable export: %v, want %v", setting, got, want)
		}
	}
}
