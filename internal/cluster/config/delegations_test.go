package config

import "testing"

func TestDelegationsAreOptIn(t *testing.T) {
	for setting, want := range map[string][2]bool{"": {}, "none": {}, "read": {true, false}, "all": {true, true}} {
		v := VolumeSpec{Delegations: setting}
		if got := [2]bool{v.Delegates(false), v.Delegates(true)}; got != want {
			t.Errorf("delegations %q: read and write delegations are granted: %v, want %v", setting, got, want)
		}
	}
}
