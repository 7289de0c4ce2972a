package disklist

import (
	"maps"
	"path/filepath"
	"syscall"
	"testing"

	"holdfast/internal/cluster/config"
)

func TestApply(t *testing.T) {
	type dirs = map[string]string
	const mounted = "/data-disks/x"
	for name, test := range map[string]struct {
		configured dirs
		overrides  Overrides
		want       dirs
	}{
		"added":            {nil, Overrides{"a": {Dir: mounted}}, dirs{"a": mounted}},
		"removed":          {dirs{"a": "/a/"}, Overrides{"a": {Configured: "/a"}}, nil},
		"moved":            {dirs{"a": "/a"}, Overrides{"a": {Dir: mounted, Configured: "/a"}}, dirs{"a": mounted}},
		"configured later": {dirs{"a": "/a"}, Overrides{"a": {Dir: mounted}}, dirs{"a": "/a"}},
		"conflict":         {dirs{"b": mounted}, Overrides{"a": {Dir: mounted}}, dirs{"b": mounted}},
		"renamed": {
			dirs{"b": mounted}, Overrides{"a": {Dir: mounted}, "b": {Configured: mounted}}, dirs{"a": mounted},
		},
		"forged paths": {nil, Overrides{"a": {Dir: "/etc"}, "b": {Dir: "/data-disks/.."}}, nil},
		"below a disk": {nil, Overrides{"a": {Dir: mounted + "/link"}}, nil},
		"forged name":  {nil, Overrides{"../a": {Dir: mounted}}, nil},
	} {
		got := test.overrides.Apply(&config.Local{Data: "/data", Disks: test.configured})
		if !maps.Equal(got.Disks, test.want) {
			t.Errorf("%s: got %v, want %v", name, got.Disks, test.want)
		}
	}
}

func TestLoadRefusesPipe(t *testing.T) {
	data := t.TempDir()
	if err := syscall.Mkfifo(filepath.Join(data, FileName), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := Load(data); err == nil {
		t.Errorf("got %v, want an error", got)
	}
}
