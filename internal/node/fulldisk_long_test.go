//go:build integration && long

package node_test

import (
	"os/exec"
	"path/filepath"
	"testing"

	"holdfast/test/nodetest"
)

// TestFullFileSystems runs the tests of full disks on real file systems and in real time, in which
// clients can outrun checkpoints and compactions.
func TestFullFileSystems(t *testing.T) {
	for kind, mkfs := range map[string]string{"ext4": "-m 0", "xfs": ""} {
		options := func(t *testing.T) nodetest.Options {
			o, images := fullOptions(), t.TempDir()
			o.Prepare = func(n *nodetest.Node) {
				script := `umount "$1" && truncate -s 420M "$2" && mkfs.$3 -q $4 "$2" && mount -o loop "$2" "$1" && rm -rf "$1"/lost+found`
				if out, err := exec.Command("sh", "-c", script, "sh", n.Dir, filepath.Join(images, n.Name), kind, mkfs).CombinedOutput(); err != nil {
					t.Fatalf("create a file system, which needs e2fsprogs and xfsprogs: %v: %s", err, out)
				}
			}
			return o
		}
		t.Run(kind+"/clients", func(t *testing.T) { testLifeOnFullDisks(t, options(t), 2) })
		t.Run(kind+"/another program", func(t *testing.T) { testLastByte(t, options(t)) })
	}
}
