package adopt

import (
	"strings"
	"testing"

	"holdfast/internal/cluster/config"
)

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
		{"/srv", []string{"/", "/srv"}, `# the export "/" was outside /srv: decide what its clients may see` +
			"\n/to *(rw)"},
		{"/srv", []string{"/srv", "/srv/team"}, "/to *(rw)\n" +
			`# the next line does not restrict the clients of the export "/srv", which contains it` +
			"\n/to/team *(rw)"},
	} {
		spec := &config.VolumeSpec{NFS4Root: "/root"}
		for _, path := range tt.paths {
			clients := []config.Client{{Match: "*", Options: []string{"rw", "no_manage_gids"}}}
			spec.Exports = append(spec.Exports, config.Export{Path: path, Clients: clients})
		}

		release := &Release{To: "/to", At: tt.at, Spec: spec}
		if got := strings.Join(release.ExportLines(), "\n"); got != tt.want {
			t.Errorf("%q at %q:\n%s\nwant:\n%s", tt.paths, tt.at, got, tt.want)
		}
	}
}
