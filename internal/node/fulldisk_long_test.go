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
		newOptions := func(t *testing.T) nodetest.Options {
			const script = `umount "$1" && truncate -s 420M "$2" && mkfs.$3 -q $4 "$2" && ` +
				`mount -o loop "$2" "$1" && rm -rf "$1"/lost+found`
			options := fullOptions()
			images := t.TempDir()
			options.Prepare = func(n *nodetest.Node) {
				image := filepath.Join(images, n.Name)
				create := exec.Command("sh", "-c", script, "sh", n.Dir, image, kind, mkfs)
				if out, err := create.CombinedOutput(); err != nil {
					t.Fatalf("create a file system, which needs e2fsprogs and xfsprogs: %v: %s", err, out)
				}
			}
			return options
		}

		t.Run(kind+"/clients", func(t *testing.T) { testLifeOnFullDisks(t, newOptions(t), 2) })
		t.Run(kind+"/another program", func(t *testing.T) { testLastByte(t, newOptions(t)) })
	}
}
