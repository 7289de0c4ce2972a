package node

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
)

// TestHealthPort checks for conflicts between node ports and the health check port.
func TestHealthPort(t *testing.T) {
	for _, tt := range []struct {
		health string
		port   uint16
		free   bool
	}{
		{"", 7421, true},
		{":7421", 0, true},
		{":7421", 7422, true},
		{":7421", 7421, false},
		{"0.0.0.0:7421", 7421, false},
		{"127.0.0.1:7421", 7421, true},
		{"a.example.com:7421", 7421, false},
	} {
		n := &Node{local: &config.Local{Health: tt.health}, id: &identity.Identity{Name: "a"}}
		if err := n.checkHealthPort(&config.VolumeSpec{Name: "v", NodePort: tt.port}); (err == nil) != tt.free {
			t.Errorf("health at %q, node port %d: got %v, want free = %t", tt.health, tt.port, err, tt.free)
		}
	}
}

// TestCheckRenewed checks that a node keeps its certificate if the new certificate expires earlier
// or is unusable.
func TestCheckRenewed(t *testing.T) {
	made := time.Now().AddDate(-1, 0, 0)
	authority := func() *identity.CA {
		ca, err := identity.NewCA("test", identity.NewClusterID(), made)
		if err != nil {
			t.Fatal(err)
		}
		return ca
	}
	own, foreign := authority(), authority()

	key, err := identity.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	request, err := identity.NewRequest(key, "w")
	if err != nil {
		t.Fatal(err)
	}

	sign := func(by *identity.CA, at time.Time) api.CertificateResult {
		cert, err := by.SignNode(request, identity.NodeInfo{Number: 3, Name: "w"}, at)
		if err != nil {
			t.Fatal(err)
		}
		return api.CertificateResult{Certificate: string(cert), CA: string(own.CertificatePEM())}
	}
	had := sign(own, time.Now().AddDate(0, -2, 0))
	creds, err := identity.NewCredentials([]byte(had.Certificate), key, []byte(had.CA))
	if err != nil {
		t.Fatal(err)
	}

	for name, tt := range map[string]struct {
		next api.CertificateResult
		want string
	}{
		"as usual":                {sign(own, time.Now()), ""},
		"signed with clock ahead": {sign(own, time.Now().AddDate(5, 0, 0)), ""},
		"the same":                {had, ""},
		"signed with dead clock":  {sign(own, time.Unix(0, 0)), "the clock of the data node that signed it is behind"},
		"of another authority":    {sign(foreign, time.Now()), "cannot be used"},
		"nothing":                 {api.CertificateResult{CA: had.CA}, "cannot be used"},
	} {
		t.Run(name, func(t *testing.T) {
			err := checkRenewed(creds, tt.next)
			wrongOutcome := (err == nil) != (tt.want == "")
			wrongReason := err != nil && !strings.Contains(err.Error(), tt.want)
			if wrongOutcome || wrongReason {
				t.Errorf("got %v, want %q", err, tt.want)
			}
		})
	}
}

func TestConnsFor(t *testing.T) {
	for _, tt := range []struct {
		memory, descriptors uint64
		want                int
	}{
		{0, 1 << 20, 1024},
		{256 << 20, 1 << 20, 1365},
		{1 << 30, 1 << 20, 5461},
		{4 << 30, 1 << 20, 21845},
		{1 << 40, 1 << 20, 65536},
		{1 << 40, 512, 512},
	} {
		if got := connsFor(tt.memory, tt.descriptors); got != tt.want {
			t.Errorf("%d MiB, %d descriptors: %d connections, want %d", tt.memory>>20, tt.descriptors, got, tt.want)
		}
	}
}

func TestCheckReady(t *testing.T) {
	for _, tt := range []struct {
		want  string
		spoil func(own *api.Status, led *api.VolumeStatus)
	}{
		{"<nil>", func(*api.Status, *api.VolumeStatus) {}},
		{"no leader", func(s *api.Status, _ *api.VolumeStatus) { s.ClusterLeader = "" }},
		{"not voting", func(s *api.Status, _ *api.VolumeStatus) { s.Quorum.Voters = nil }},
		{"no volume", func(s *api.Status, _ *api.VolumeStatus) { s.Volumes = nil }},
		{"not being served", func(_ *api.Status, v *api.VolumeStatus) { v.Serving = false }},
		{"not in sync", func(_ *api.Status, v *api.VolumeStatus) { v.Replicas[0].InSync = false }},
		{"not in sync", func(_ *api.Status, v *api.VolumeStatus) { v.Replicas[0].Learner = true }},
		{"not in sync", func(_ *api.Status, v *api.VolumeStatus) { v.Replicas[0].ID = 1 }}, // the node that it replaces
	} {
		own := api.Status{
			Node:          "b",
			ID:            2,
			ClusterLeader: "a",
			Quorum:        api.Quorum{Voters: []api.VoterStatus{{ID: 2}}},
			Volumes: []api.VolumeStatus{
				{Name: "elsewhere", Members: []string{"c"}},
				{Name: "main", Leader: "a", Members: []string{"a", "b"}},
			},
		}
		led := api.VolumeStatus{
			Name:     "main",
			Serving:  true,
			Replicas: []api.ReplicaStatus{{Node: "b", ID: 2, Active: true, InSync: true}},
		}
		tt.spoil(&own, &led)

		err := checkReady(t.Context(), own, func(context.Context, string) api.Status {
			return api.Status{Volumes: []api.VolumeStatus{led}}
		})
		if !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("got %v, want %s", err, tt.want)
		}
	}
}
