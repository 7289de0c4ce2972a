//go:build deploy

package deploy

import (
	"os/exec"
	"strings"
	"testing"
)

// TestOldPackage offers a cluster of version 5 packages for the versions 4 and 5.
func TestOldPackage(t *testing.T) {
	const script = `set -e; check=$PWD/../../deploy/ansible/roles/holdfast/files/check-release; cd "$1"
		program() {
			mkdir -p $1
			printf '#!/bin/sh\ncat <<END\n  "cluster_version": %s,\nEND\n' $2 >$1/holdfast
			chmod +x $1/holdfast
		}
		program bin 5; program p/usr/bin $2; mkdir p/DEBIAN
		printf 'Package: holdfast\nVersion: 1\nArchitecture: all\n' >p/DEBIAN/control; dpkg-deb --build p
		PATH=$PWD/bin:$PATH $check $PWD/p.deb`

	for version, refused := range map[string]bool{"4": true, "5": false} {
		out, err := exec.Command("sh", "-c", script, "sh", t.TempDir(), version).CombinedOutput()
		if (err != nil) != refused || strings.Contains(string(out), "use a newer release") != refused {
			t.Errorf("version %s: got %v and %q, want refused=%v (with \"use a newer release\")",
				version, err, out, refused)
		}
	}
}
