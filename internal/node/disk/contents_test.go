package disk

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"holdfast/internal/cluster/config"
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
	set := &Set{cfg: Config{Log: slog.New(slog.DiscardHandler)}}
	dataDisk := set.newDisk(DataDir, dir, new(config.Local))
	dataDisk.Space.MeasureSpace = func(string) (uint64, uint64, error) {
		mu.Lock()
		defer mu.Unlock()
		return free, 2 << 30, nil
	}

	if err := dataDisk.Space.EnsureBallast(); err != nil {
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
	if err := dataDisk.Space.EnsureBallast(); err != nil || len(left()) != 1 {
		t.Errorf("EnsureBallast on a full disk leaves %v, %v, want only the complete store", left(), err)
	}
	have, err := dataDisk.Space.Usage()
	if err != nil || !have.Below(0) {
		t.Errorf("Usage without the ballast: got %+v, %v, want growth refused", have, err)
	}

	free = 1 << 30
	if err := dataDisk.Space.EnsureBallast(); err != nil || len(left()) != 2 {
		t.Errorf("EnsureBallast with enough space leaves %v, %v, want the ballast and the store", left(), err)
	}
	if have, err := dataDisk.Space.Usage(); err != nil || have.Below(0) {
		t.Errorf("Usage with the ballast: got %+v, %v, want growth allowed", have, err)
	}

	dataDisk.Space.MeasureInodes = func(string) (free, total uint64) { return 10, 1000 }
	if err := dataDisk.makeSpaceToStart(); err != nil || len(left()) != 1 {
		t.Errorf("makeSpaceToStart without inodes leaves %v, %v, want only the complete store", left(), err)
	}
}
