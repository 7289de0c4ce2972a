package cli

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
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

func TestExportLines(t *testing.T) {
	for _, tt := range []struct {
		at    string
		paths []string
		want  string
	}{
		{"", []string{"/data"}, "/to/data *(rw)"},
		{"", []string{"/root"}, "/to/root *(rw,fsid=0)"},
		{"", []string{`/a "b" #\`}, `"/to/a \042b\042 \043\134" *(rw)`},
		{"/srv", []string{"/srv/team"}, "/to/team *(rw)"},
		{"/srv", []string{"/srv2"}, `# the export "/srv2" was outside /srv: decide what its clients may see`},
		{"/srv", []string{"/", "/srv"}, `# the export "/" was outside /srv: decide what its clients may see` + "\n/to *(rw)"},
		{"/srv", []string{"/srv", "/srv/team"}, "/to *(rw)\n" + `# the next line does not restrict the clients of the export "/srv", which contains it` + "\n/to/team *(rw)"},
	} {
		spec := &config.VolumeSpec{NFS4Root: "/root"}
		for _, path := range tt.paths {
			spec.Exports = append(spec.Exports, config.Export{Path: path, Clients: []config.Client{{Match: "*", Options: []string{"rw", "no_manage_gids"}}}})
		}
		if got := strings.Join(exportLines(&adopt.Release{To: "/to", At: tt.at, Spec: spec}), "\n"); got != tt.want {
			t.Errorf("%q at %q:\n%s\nwant:\n%s", tt.paths, tt.at, got, tt.want)
		}
	}
}
