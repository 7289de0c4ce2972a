package cluster

import (
	"slices"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
)

// Exports from before go on to let in clients from any port; those that are made later do not say
// so.
func TestExportsStayInsecureThroughAnUpgrade(t *testing.T) {
	volume := func(name string, options ...string) Volume {
		return Volume{Spec: config.VolumeSpec{Name: name, Exports: []config.Export{{Path: "/d", Clients: []config.Client{{Match: "*", Options: options}}}}}}
	}
	s := &State{Version: clusterversion.SecurePorts - 1, Nodes: []Node{{Number: 1, Name: "a", MaxVersion: clusterversion.Newest}}}
	s.Volumes = []Volume{volume("plain", "rw"), volume("said", "insecure", "rw"), volume("none")}
	c := &change{State: s.clone(), cmd: &Command{}}
	if err := c.raiseVersion(&RaiseVersion{To: clusterversion.Newest}); err != nil {
		t.Fatal(err)
	}
	for i, want := range [][]string{{"rw", "insecure"}, {"rw", "insecure"}, {"insecure"}} {
		if got := c.Volumes[i].Spec.Exports[0].Clients[0].Options; !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", c.Volumes[i].Spec.Name, got, want)
		}
	}
	if got := s.Volumes[0].Spec.Exports[0].Clients[0].Options; !slices.Equal(got, []string{"rw"}) {
		t.Errorf("the state before was changed: %q", got)
	}
}
