package replicas

import (
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/node/disk"
)

func TestFastPartNeedsFinalUpgrade(t *testing.T) {
	for version, want := range map[uint32]bool{clusterversion.Oldest: false, clusterversion.FastParts: true} {
		why := whyNotFast(&cluster.State{Version: version}, &cluster.Volume{}, new(disk.Disk))
		if got := why == ""; got != want {
			t.Errorf("version %d: got the refusal %q, want a fast part: %v", version, why, want)
		}
	}
}
