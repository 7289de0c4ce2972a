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
	fake := newFake(t, "a")
	spec := config.NewVolume("files")
	spec.Address.Kind = config.AddressListen
	spec.Listen = "127.0.0.1:2049"
	spec.Exports = []config.Export{config.NewExport("/data")}
	fake.must(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
	fake.err = api.Errorf(http.StatusServiceUnavailable, "the cluster has no leader")

	session := newSession(fake)
	data := datadir.Dir{Path: session.dir}
	dir := data.Volume("files", 1)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}

	session.run(ExitFailed, "volume", "release", "files", filepath.Join(session.dir, "plain"), "--yes=files")
	if kept, err := data.ReleaseIfMarked(dir); !kept || err != nil {
		t.Errorf("ReleaseIfMarked: got kept %t and error %v, want the files kept", kept, err)
	}
}

// TestReleaseOfDamagedVolume expects the volume to remain, so that its files can be restored.
func TestReleaseOfDamagedVolume(t *testing.T) {
	fake := newFake(t, "a")
	spec := config.NewVolume("files")
	spec.Address.Kind = config.AddressListen
	spec.Listen = "127.0.0.1:2049"
	spec.Exports = []config.Export{config.NewExport("/data")}
	fake.must(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
	fake.check.LostFiles = []api.LostFile{{Path: "/data/f", Bytes: 4096}}

	session := newSession(fake)
	if err := os.MkdirAll((&datadir.Dir{Path: session.dir}).Volume("files", 1), 0o700); err != nil {
		t.Fatal(err)
	}

	session.run(ExitFailed, "volume", "release", "files", filepath.Join(session.dir, "plain"), "--yes=files")
	if fake.machine.State().Volume("files") == nil {
		t.Error("the damaged volume was deleted, want it kept")
	}
}
