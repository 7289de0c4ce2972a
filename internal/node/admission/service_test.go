package admission

import (
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// TestWitnessUse checks in which clusters a witness is useful.
func TestWitnessUse(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	token := func(role cluster.Role, lives time.Duration, replaces string) cluster.Token {
		return cluster.Token{ID: "t", Role: role, Expires: now.Add(lives), Replaces: replaces}
	}

	for _, tt := range []struct {
		name    string
		data    int
		witness bool
		leaving bool // the witness is leaving
		tokens  []cluster.Token
		volume  *config.VolumeSpec
		refused string
	}{
		{"one node", 1, false, false, nil, nil, "Add the second data node first"},
		{
			"one node and one that may join", 1, false, false, []cluster.Token{token(cluster.RoleData, time.Hour, "")},
			nil, "",
		},
		{
			"one node and one that may join no more", 1, false, false,
			[]cluster.Token{token(cluster.RoleData, -time.Hour, "")}, nil, "Add the second data node first",
		},
		{
			"one node that may be replaced", 1, false, false, []cluster.Token{token(cluster.RoleData, time.Hour, "a")},
			nil, "Add the second data node first",
		},
		{"two nodes", 2, false, false, nil, nil, ""},
		{
			"two nodes and one that may join", 2, false, false, []cluster.Token{token(cluster.RoleData, time.Hour, "")},
			nil, "",
		},
		{"there is one", 2, true, false, nil, nil, "holdfast node replace w"},
		{"there is one that leaves", 2, true, true, nil, nil, ""},
		{"three nodes", 3, false, false, nil, nil, "an odd number"},
		{
			"three nodes and a volume with three copies", 3, false, false, nil, &config.VolumeSpec{Copies: 3},
			"an odd number",
		},
		{"three nodes and a volume with two copies", 3, false, false, nil, &config.VolumeSpec{Copies: 2}, ""},
		{
			"three nodes and a volume for two of them", 3, false, false, nil,
			&config.VolumeSpec{Copies: 3, Nodes: []string{"a", "b"}}, "",
		},
		{
			"three nodes and one that may join", 3, false, false,
			[]cluster.Token{token(cluster.RoleData, time.Hour, "")}, nil, "",
		},
		{"four nodes", 4, false, false, nil, nil, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			state := &cluster.State{Tokens: tt.tokens}
			for i := range tt.data {
				state.Nodes = append(state.Nodes, cluster.Node{
					Number: uint64(i + 1),
					Name:   string(rune('a' + i)),
					Role:   cluster.RoleData,
				})
			}
			if tt.witness {
				state.Nodes = append(state.Nodes, cluster.Node{
					Number:  9,
					Name:    "w",
					Role:    cluster.RoleWitness,
					Leaving: tt.leaving,
				})
			}
			if tt.volume != nil {
				state.Volumes = []cluster.Volume{{ID: 1, Spec: *tt.volume}}
			}

			err := checkWitnessUseful(state, now)
			if tt.refused == "" && err != nil {
				t.Errorf("got %v, want no error", err)
			}
			if tt.refused != "" && (err == nil || !strings.Contains(err.Error(), tt.refused)) {
				t.Errorf("got %v, want %q", err, tt.refused)
			}
		})
	}
}
