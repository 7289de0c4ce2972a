package grouprunner

import (
	"os"
	"path/filepath"
	"testing"
)

func TestGroupInSync(t *testing.T) {
	// This drbdadm prints the resource's name as its state.
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "drbdadm"), []byte("#!/bin/sh\necho \"$2\"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)

	const synced, syncing = "UpToDate/UpToDate", "UpToDate/Inconsistent"
	for _, tt := range []struct {
		states []string
		want   bool
	}{
		{[]string{synced}, true},
		{[]string{""}, false},
		{[]string{synced + "\n" + synced}, true},
		{[]string{synced + "\n" + syncing}, false},
		{[]string{synced, synced}, true},
		{[]string{synced, "UpToDate/DUnknown"}, false},
	} {
		g := new(group)
		for _, state := range tt.states {
			g.resources = append(g.resources, drbd{name: state})
		}

		if got := g.inSync(t.Context()); got != tt.want {
			t.Errorf("%q: in sync is %t, want %t", tt.states, got, tt.want)
		}
	}
}
