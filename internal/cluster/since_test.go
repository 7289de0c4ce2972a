package cluster

import (
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
)

func TestNewSettingNeedsFinalizedUpgrade(t *testing.T) {
	spec := config.VolumeSpec{Name: "v", AuditDays: 30}
	for name, cmd := range map[string]*Command{
		"create": {AddVolume: &AddVolume{Spec: spec}},
		"set":    {SetVolume: &SetVolume{Spec: spec}},
		"value":  {SetVolume: &SetVolume{Spec: config.VolumeSpec{Name: "v", Delegations: config.DelegationsOld}}},
		"nested": {
			SetVolume: &SetVolume{Spec: config.VolumeSpec{Name: "v", Backups: []config.Backup{{Rate: 1 << 20}}}},
		},
		"export": {SetExport: &SetExport{Export: &config.Export{Snapshots: config.SnapshotSchedule{Monthly: 1}}}},
		"zone":   {ApplySpec: &ApplySpec{Spec: config.Spec{TimeZone: "Europe/Berlin"}}},
		"tick":   {ApplySpec: &ApplySpec{Spec: config.Spec{Tick: config.Duration(time.Second)}}},
		"apply":  {ApplySpec: &ApplySpec{Spec: config.Spec{Volumes: []config.VolumeSpec{spec}}}},
	} {
		if (&State{Version: clusterversion.Oldest}).CheckSettings(cmd) == nil {
			t.Errorf("%s: a setting that would stop release 1.0 is accepted", name)
		}
		if err := (&State{Version: clusterversion.Newest}).CheckSettings(cmd); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
