package grouprunner

import (
	"testing"

	"holdfast/client/api"
)

var drbdStatuses = []struct {
	name, status string
	want         api.DRBDStatus
}{
	{"down", "", api.DRBDStatus{Role: "Unconfigured"}},
	{"8.4 in sync", `r0 role:Primary suspended:no
  volume:0 minor:0 disk:UpToDate blocked:no
  peer connection:Connected role:Secondary congested:no
    volume:0 replication:Established peer-disk:UpToDate resync-suspended:no`,
		api.DRBDStatus{Role: "Primary", Disk: "UpToDate", Replication: "Established"}},
	{"8.4 alone", `r0 role:Secondary suspended:no
  volume:0 minor:0 disk:Outdated blocked:no
  peer connection:Connecting role:Unknown congested:no
    volume:0 replication:Off peer-disk:DUnknown resync-suspended:no`,
		api.DRBDStatus{Role: "Secondary", Disk: "Outdated", Replication: "Connecting"}},
	{"9 with two volumes", `r0 node-id:1 role:Secondary suspended:no
  volume:0 minor:0 disk:UpToDate quorum:yes blocked:no
  volume:1 minor:1 disk:Inconsistent quorum:yes blocked:no
  alpha node-id:0 connection:Connected role:Primary congested:no
    volume:0 replication:Established peer-disk:UpToDate resync-suspended:no
    volume:1 replication:SyncTarget peer-disk:UpToDate done:37.25 resync-suspended:no`,
		api.DRBDStatus{Role: "Secondary", Disk: "Inconsistent", Replication: "SyncTarget", Percent: 37.25}},
}

func TestParseDRBDStatus(t *testing.T) {
	for _, tt := range drbdStatuses {
		if got := parseDRBDStatus("", tt.status); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
	}
}

func FuzzParseDRBDStatus(f *testing.F) {
	for _, tt := range drbdStatuses {
		f.Add(tt.status)
	}

	f.Fuzz(func(t *testing.T, status string) {
		// JSON cannot encode NaN, so it would keep the machine from renewing its leases.
		if r := parseDRBDStatus("r0", status); !(r.Percent >= 0 && r.Percent <= 100) {
			t.Errorf("got %v percent, want 0 to 100", r.Percent)
		}
	})
}
