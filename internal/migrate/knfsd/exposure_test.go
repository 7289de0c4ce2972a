package knfsd

import (
	"slices"
	"testing"

	"github.com/prometheus/procfs"
)

func TestExposing(t *testing.T) {
	mounts := []*procfs.MountInfo{
		{MajorMinorVer: "8:1", Root: "/", MountPoint: "/"},
		{MajorMinorVer: "8:2", Root: "/", MountPoint: `/mnt/old\040disk`},
		{MajorMinorVer: "8:2", Root: "/holdfast", MountPoint: "/var/lib/holdfast"},
		{MajorMinorVer: "8:3", Root: "/", MountPoint: "/srv/own"},
		{MajorMinorVer: "8:4", Root: "/", MountPoint: "/pool/own"},
	}
	entries := parseExports("/mnt/old\\040disk\t*(rw)\n/srv\t*(rw)\n/pool\t*(rw,crossmnt)\n")

	for dir, want := range map[string][]string{
		"/var/lib/holdfast":  {"/mnt/old disk"},
		"/srv/holdfast":      {"/srv"},
		"/pool/own/holdfast": {"/pool"},
		"/srv/own/holdfast":  nil,
		"/var/lib/other":     nil,
	} {
		if got := exposing(entries, mounts, dir); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", dir, got, want)
		}
	}
}
