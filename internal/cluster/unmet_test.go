package cluster

import (
	"testing"

	"holdfast/internal/base/clusterversion"
)

// firstUnmetSetting returns the first setting of a volume that is not met, or the zero value.
func firstUnmetSetting(state *State, volume *Volume) UnmetSetting {
	unmet := state.UnmetSettings(volume)
	if len(unmet) == 0 {
		return UnmetSetting{}
	}
	return unmet[0]
}

func TestUnmet(t *testing.T) {
	for _, tt := range []struct {
		name   string
		zones  string // zones of nodes a to d; d has no replica
		prefer []string
		want   string
	}{
		{"one zone each", "1234", []string{"b"}, ""},
		{"no other zone", "1122", nil, ""},
		{"a zone is unused", "1123", nil, "the distribution across zones"},
		{"the preferred node has no copy", "1234", []string{"d"}, "the preference for node d"},
	} {
		s := &State{Version: clusterversion.Newest}
		for i := range 4 {
			s.Nodes = append(s.Nodes, Node{
				Number: uint64(i + 1),
				Name:   "abcd"[i : i+1],
				Role:   RoleData,
				Zone:   tt.zones[i : i+1],
			})
		}
		v := &Volume{Group: Group{Members: []uint64{1, 2, 3}}}
		v.Spec.Copies = 3
		v.Spec.Prefer = tt.prefer

		if got := firstUnmetSetting(s, v); got.Setting != tt.want {
			t.Errorf("%s: %+v, want %q", tt.name, got, tt.want)
		}
	}
}
