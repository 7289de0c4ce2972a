package grouprunner

import (
	"os"
	"path/filepath"
	"testing"
)

func TestFencingIsEnforcedAfterFailedQuery(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	install := func(name, script string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	install("drbdadm", `case $1 in
		dump) echo 'fencing resource-and-stonith; fence-peer "holdfast group fence-peer";' ;;
		adjust) : >"$0.adjusted" ;;
		esac`)
	disk := newDRBD(programTracker{stateDir: t.TempDir(), group: "web"}, "r0", "disk")

	install("drbdsetup", "exit 20")
	if err := disk.enforceFencing(t.Context()); err != nil {
		t.Fatalf("while drbdsetup fails: got %v, want no error", err)
	}

	install("drbdsetup", "echo 'resource r0 { }'")
	if err := disk.enforceFencing(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "drbdadm.adjusted")); err != nil {
		t.Errorf("want `drbdadm adjust` for a resource without the policy, but it did not run: %v", err)
	}
}
