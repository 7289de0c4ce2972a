package node

import (
	"strings"
	"sync/atomic"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/node/capacity"
)

// TestRebuildNeedsSpace checks that a rebuild does not start if the old and the new copy would not
// both fit.
func TestRebuildNeedsSpace(t *testing.T) {
	var free atomic.Uint64
	free.Store(1 << 40)
	c := newCluster(t, clusterOptions{space: func(string) (uint64, uint64, error) { return free.Load(), 1 << 41, nil }}).startAll()
	c.mustWrite(c.mount("3", "/data"), "f", make([]byte, 1<<20))
	c.inSync(3)
	free.Store(capacity.KeptFree)
	defer free.Store(1 << 40)
	leader := c.leader()
	cmd := cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: c.other(leader).name}}
	if _, err := leader.api().Do(c.context(), cmd); err == nil || !strings.Contains(err.Error(), "--discard") {
		t.Errorf("it begins, with %v", err)
	}
}

// TestWhyKept checks that only the files of deleted volumes are deleted.
func TestWhyKept(t *testing.T) {
	s := &cluster.State{Volumes: []cluster.Volume{{ID: 7, FormerGroups: []uint32{2, 3}}, {ID: 4, Group: cluster.Group{Rebuild: []uint64{1}}}, {ID: 5, Group: cluster.Group{Rebuild: []uint64{1}, Discard: true}}}, Abandoned: []uint32{6}}
	for group, kept := range map[uint32]bool{1: false, 2: true, 3: true, 4: true, 5: false, 6: true} {
		if k := whyKept(s, s.VolumeByID(group), group, 1); (k.why != "") != kept || k.last != (group == 6) {
			t.Errorf("group %d: %+v", group, k)
		}
	}
}
