package config

import "testing"

func TestDelegationsAreOptIn(t *testing.T) {
	for setting, want := range map[string]bool{"": false, "none": false, "read": true} {
		v := VolumeSpec{Delegations: setting}
		if got := v.Delegates(); got != want {
			t.Errorf("delegations %q: granted: %v, want %v", setting, got, want)
		}
	}
}
