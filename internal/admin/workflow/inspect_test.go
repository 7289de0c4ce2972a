package workflow

import (
	"context"
	"slices"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// volumeNames is an Inspector that records the volumes that it is asked about.
type volumeNames []string

func (n *volumeNames) Inspect(_ context.Context, spec *config.Spec) []api.Finding {
	for _, v := range spec.Volumes {
		*n = append(*n, v.Name)
	}
	return nil
}

func TestInspectsNewAgents(t *testing.T) {
	volume := func(name, agent string) config.VolumeSpec {
		return config.VolumeSpec{Name: name, Address: config.Address{Agent: agent}}
	}
	old := &config.Spec{Volumes: []config.VolumeSpec{volume("same", "a:b"), volume("changed", "a:b")}}
	next := &config.Spec{
		Volumes: []config.VolumeSpec{
			volume("same", "a:b"), volume("changed", "a:c"), volume("new", "a:b"), volume("plain", ""),
		},
	}

	var got volumeNames
	Volumes{Inspector: &got}.inspect(t.Context(), old, next)
	if want := (volumeNames{"changed", "new"}); !slices.Equal(got, want) {
		t.Errorf("inspected %v, want %v", got, want)
	}
}
