package cli

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/datadir"
)

// TestReleaseWithoutAnswer covers a cluster that deletes the volume after the command has stopped
// waiting.
func TestReleaseWithoutAnswer(t *testing.T) {
	f := newFake(t, "a")
	spec := config.NewVolume("files")
	spec.Address.Kind, spec.Listen, spec.Exports = config.AddressListen, "127.0.0.1:2049", []config.Export{config.NewExport("/data")}
	f.must(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
	f.err = api.Errorf(http.StatusServiceUnavailable, "the cluster has no leader")
	s := newSession(f)
	data := datadir.Dir{Path: s.dir}
	dir := data.Volume("files", 1)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	s.run(ExitFailed, "volume", "release", "files", filepath.Join(s.dir, "plain"), "--yes=files")
	if kept, err := data.Release(dir); !kept || err != nil {
		t.Errorf("the node would delete the files: %v", err)
	}
}

// TestReleaseOfDamagedVolume expects the volume to remain, so that its files can be restored.
func TestReleaseOfDamagedVolume(t *testing.T) {
	f := newFake(t, "a")
	spec := config.NewVolume("files")
	spec.Address.Kind, spec.Listen, spec.Exports = config.AddressListen, "127.0.0.1:2049", []config.Export{config.NewExport("/data")}
	f.must(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
	f.check.LostFiles = []api.LostFile{{Path: "/data/f", Bytes: 4096}}
	s := newSession(f)
	if err := os.MkdirAll((&datadir.Dir{Path: s.dir}).Volume("files", 1), 0o700); err != nil {
		t.Fatal(err)
	}
	s.run(ExitFailed, "volume", "release", "files", filepath.Join(s.dir, "plain"), "--yes=files")
	if f.machine.State().Volume("files") == nil {
		t.Error("the volume was deleted")
	}
}
