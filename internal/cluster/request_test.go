package cluster

import (
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
)

// TestCheckVersion wants nothing proposed that nodes of an earlier release would leave out.
func TestCheckVersion(t *testing.T) {
	plain := config.VolumeSpec{Name: "v"}
	more := plain
	more.Address.Also = make([]config.MoreAddress, 1)
	nested := plain
	nested.Exports = []config.Export{{Path: "/"}, {Path: "/in"}}
	option := plain
	option.Exports = []config.Export{{Clients: []config.Client{{Options: []string{"rw", "no_manage_gids"}}}}}
	for _, tt := range []struct {
		cmd     Command
		version uint32
		ok      bool
	}{
		{Command{AddVolume: &AddVolume{Spec: plain}}, clusterversion.MoreAddresses - 1, true},
		{Command{AddVolume: &AddVolume{Spec: more}}, clusterversion.MoreAddresses - 1, false},
		{Command{SetVolume: &SetVolume{Spec: more}}, clusterversion.MoreAddresses - 1, false},
		{Command{ApplySpec: &ApplySpec{Spec: config.Spec{Volumes: []config.VolumeSpec{plain, more}}}}, clusterversion.MoreAddresses - 1, false},
		{Command{AddVolume: &AddVolume{Spec: more}}, clusterversion.MoreAddresses, true},
		{Command{SetVolume: &SetVolume{Spec: nested}}, clusterversion.NestedExports - 1, false},
		{Command{SetVolume: &SetVolume{Spec: nested}}, clusterversion.NestedExports, true},
		{Command{SetVolume: &SetVolume{Spec: option}}, clusterversion.ManagedGroups - 1, false},
		{Command{SetVolume: &SetVolume{Spec: option}}, clusterversion.ManagedGroups, true},
	} {
		if err := tt.cmd.CheckVersion(tt.version); (err == nil) != tt.ok {
			t.Errorf("version %d: %v", tt.version, err)
		}
	}
}
