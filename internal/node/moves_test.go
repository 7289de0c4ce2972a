package node

import (
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
)

func TestFastPartNeedsFinalUpgrade(t *testing.T) {
	for version, want := range map[uint32]bool{clusterversion.Oldest: false, clusterversion.FastParts: true} {
		disk := new(dataDisk)
		disk.fastPart.Store(new(dataDisk))
		why := whyNotFast(&cluster.State{Version: version}, &cluster.Volume{}, disk)
		if got := why == ""; got != want {
			t.Errorf("version %d: got the refusal %q, want a fast part: %v", version, why, want)
		}
	}
}
