package node

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// TestFreeSpace checks which files a node frees when it starts on a full disk, and that it reserves
// space for the next time.
func TestFreeSpace(t *testing.T) {
	dir := t.TempDir()
	free := uint64(1 << 30)
	var mu sync.Mutex
	log := slog.New(slog.DiscardHandler)
	dataDisk := newDisk("", dir, new(config.Local), Tuning{}, log)
	dataDisk.space.MeasureSpace = func(string) (uint64, uint64, error) {
		mu.Lock()
		defer mu.Unlock()
		return free, 2 << 30, nil
	}

	if err := dataDisk.space.EnsureBallast(); err != nil {
		t.Fatal(err)
	}
	if got, _ := vfs.OS().Stat(filepath.Join(dir, "ballast/0/space")); got.Allocated < 2<<20 {
		t.Fatalf("the ballast takes %d bytes, want at least 2 MiB", got.Allocated)
	}

	// Create one partially received replica and one complete replica.
	for name, meta := range map[string]durable.Meta{
		"part-1":  {Conf: durable.ConfState{Voters: []uint64{1}}, Installing: &durable.SnapshotMeta{Index: 7, Term: 1}},
		"whole-2": {Conf: durable.ConfState{Voters: []uint64{1}}},
	} {
		replicaDir := filepath.Join(dir, datadir.Volumes, name)
		if err := os.MkdirAll(filepath.Join(replicaDir, "store"), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(replicaDir, "receiving"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		metaFile := durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(replicaDir, volumeserver.MetaFile)}
		if err := metaFile.Save(&meta); err != nil {
			t.Fatal(err)
		}
	}

	left := func() (names []string) {
		for _, name := range []string{
			"ballast/0", "volumes/part-1/store", "volumes/part-1/receiving", "volumes/whole-2/store",
			"volumes/whole-2/receiving",
		} {
			if _, err := os.Lstat(filepath.Join(dir, name)); err == nil {
				names = append(names, name)
			}
		}
		return names
	}

	if err := dataDisk.makeSpaceToStart(); err != nil || len(left()) != 5 {
		t.Fatalf("makeSpaceToStart with enough space leaves %v, %v, want all 5 paths", left(), err)
	}

	free = 1 << 20
	if err := dataDisk.makeSpaceToStart(); err != nil || !slices.Equal(left(), []string{"volumes/whole-2/store"}) {
		t.Errorf("makeSpaceToStart on a full disk leaves %v, %v, want only the complete store", left(), err)
	}
	if err := dataDisk.space.EnsureBallast(); err != nil || len(left()) != 1 {
		t.Errorf("EnsureBallast on a full disk leaves %v, %v, want only the complete store", left(), err)
	}
	have, err := dataDisk.space.Usage()
	if err != nil || !have.Below(0) {
		t.Errorf("Usage without the ballast: got %+v, %v, want growth refused", have, err)
	}

	free = 1 << 30
	if err := dataDisk.space.EnsureBallast(); err != nil || len(left()) != 2 {
		t.Errorf("EnsureBallast with enough space leaves %v, %v, want the ballast and the store", left(), err)
	}
	if have, err := dataDisk.space.Usage(); err != nil || have.Below(0) {
		t.Errorf("Usage with the ballast: got %+v, %v, want growth allowed", have, err)
	}

	dataDisk.space.MeasureInodes = func(string) (free, total uint64) { return 10, 1000 }
	if err := dataDisk.makeSpaceToStart(); err != nil || len(left()) != 1 {
		t.Errorf("makeSpaceToStart without inodes leaves %v, %v, want only the complete store", left(), err)
	}
}

// TestWhyKept checks that only the files of deleted volumes are deleted.
func TestWhyKept(t *testing.T) {
	state := &cluster.State{
		Volumes: []cluster.Volume{
			{ID: 7, FormerGroups: []uint32{2, 3}},
			{ID: 4, Group: cluster.Group{Rebuild: []uint64{1}}},
			{ID: 5, Group: cluster.Group{Rebuild: []uint64{1}, Discard: true}},
		},
		Abandoned: []uint32{6},
	}

	for group, kept := range map[uint32]bool{1: false, 2: true, 3: true, 4: true, 5: false, 6: true} {
		got := whyKept(state, state.VolumeByID(group), group, 1)
		abandoned := group == 6
		if (got.why != "") != kept || got.mayBeLast != abandoned {
			t.Errorf("group %d: got %+v, want kept %t and mayBeLast %t", group, got, kept, abandoned)
		}
	}
}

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
