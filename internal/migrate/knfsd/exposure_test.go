package knfsd

import (
	"slices"
	"testing"

	"github.com/prometheus/procfs"
)

const serviceUID = 749

func TestExposing(t *testing.T) {
	mounts := []*procfs.MountInfo{
		{MajorMinorVer: "8:1", Root: "/", MountPoint: "/"},
		{MajorMinorVer: "8:2", Root: "/", MountPoint: `/mnt/old\040disk`},
		{MajorMinorVer: "8:2", Root: "/holdfast", MountPoint: "/var/lib/holdfast"},
		{MajorMinorVer: "8:3", Root: "/", MountPoint: "/srv/own"},
		{MajorMinorVer: "8:4", Root: "/", MountPoint: "/pool/own"},
	}
	entries := parseExports("/mnt/old\\040disk\t*(rw,subtree_check)\n/srv\t*(rw,subtree_check)\n" +
		"/pool\t*(rw,subtree_check,crossmnt)\n")

	for dir, want := range map[string][]string{
		"/var/lib/holdfast":  {"/mnt/old disk"},
		"/srv/holdfast":      {"/srv"},
		"/pool/own/holdfast": {"/pool"},
		"/srv/own/holdfast":  nil,
		"/var/lib/other":     nil,
	} {
		if got := exposing(entries, mounts, dir, serviceUID); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", dir, got, want)
		}
	}
}

// Unless it checks subtrees, the server accepts the handle of any directory in an exported file
// system, and that of the top one is well known.
func TestExposingOutsideExport(t *testing.T) {
	mounts := []*procfs.MountInfo{
		{MajorMinorVer: "8:1", Root: "/", MountPoint: "/"},
		{MajorMinorVer: "8:2", Root: "/", MountPoint: "/own"},
		{MajorMinorVer: "8:1", Root: "/home", MountPoint: "/own/home"},
	}

	for line, want := range map[string]bool{
		"/srv\t*(ro,root_squash,no_all_squash,no_subtree_check,sec=sys,ro,root_squash,no_all_squash)": true,
		"/srv\t*(rw,subtree_check,sec=sys)":                                                    false,
		"/own\t*(rw,no_subtree_check,sec=sys)":                                                 false,
		"/own\t*(rw,crossmnt,no_subtree_check,sec=sys)":                                        true,
		"/srv\t*(rw,no_subtree_check,sec=krb5:krb5p)":                                          false,
		"/srv\t*(rw,no_subtree_check,sec=krb5,no_all_squash,sec=none:sys,no_all_squash)":       true,
		"/srv\t*(rw,no_subtree_check,anonuid=65534,sec=krb5,no_all_squash,sec=sys,all_squash)": false,
		"/srv\t*(rw,all_squash,no_subtree_check,anonuid=65534,sec=sys,all_squash)":             false,
		"/srv\t*(rw,all_squash,no_subtree_check,anonuid=749,sec=sys,all_squash)":               true,
		"/srv\t*(rw,all_squash,no_subtree_check,anonuid=0,sec=sys,all_squash)":                 true,
	} {
		if got := exposing(parseExports(line), mounts, "/var/lib/holdfast", serviceUID); (len(got) > 0) != want {
			t.Errorf("%s: got %q, want the directory to be exposed: %t", line, got, want)
		}
	}
}
