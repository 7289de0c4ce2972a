//go:build integration && long

package fulldisks

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs/vfstest"
	"holdfast/test/nodetest"
)

func TestLifeOnFullDisks(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) { testLifeOnFullDisks(t, fullOptions(), 10 /* rounds */) })
}

// TestFullFileSystems runs the tests of full disks on real file systems and in real time, in which
// clients can outrun checkpoints and compactions.
func TestFullFileSystems(t *testing.T) {
	for _, kind := range vfstest.Kinds() {
		newOptions := func(t *testing.T) nodetest.Options {
			replace := tmpfsReplacer(t, kind)
			options := fullOptions()
			options.Prepare = func(n *nodetest.Node) { replace(n.Dir) }
			return options
		}

		t.Run(kind+"/clients", func(t *testing.T) { testLifeOnFullDisks(t, newOptions(t), 2) })
		t.Run(kind+"/another program", func(t *testing.T) { testLastByte(t, newOptions(t)) })
		if vfstest.CopiesOnWrite(kind) {
			t.Run(kind+"/restart", func(t *testing.T) { testFullToTheBrim(t, newOptions(t)) })
		}

		for part, fastFills := range fillingParts {
			newOptions := func(t *testing.T) nodetest.Options {
				replace := tmpfsReplacer(t, kind)
				options := withFastPart(fullOptions(), fastFills)
				options.Prepare = func(n *nodetest.Node) { replace(smallerPart(t, n)) }
				return options
			}

			t.Run(kind+"/"+part+"/clients", func(t *testing.T) { testLifeOnFullDisks(t, newOptions(t), 1) })
			t.Run(kind+"/"+part+"/another program", func(t *testing.T) { testLastByte(t, newOptions(t)) })
		}
	}
}

// tmpfsReplacer returns a function that replaces a node's tmpfs with a small file system of the
// given type. It must be called before the cluster is created, so that it cleans up last.
func tmpfsReplacer(t *testing.T, kind string) func(dir string) {
	size := int64(420 << 20)
	if vfstest.CopiesOnWrite(kind) {
		size = 720 << 20 // they keep more for themselves
	}

	files := t.TempDir()
	var images []vfstest.Image
	t.Cleanup(func() {
		for _, image := range images {
			if err := image.Release(); err != nil {
				t.Error(err)
			}
		}
	})

	return func(dir string) {
		image := vfstest.Image{Kind: kind, File: filepath.Join(files, filepath.Base(dir)), Dir: dir}
		unmountErr := unix.Unmount(dir, 0)
		createErr := image.Create(size)
		removeErr := os.RemoveAll(filepath.Join(dir, "lost+found"))
		if err := errors.Join(unmountErr, createErr, removeErr); err != nil {
			t.Fatalf("create a file system: %v", err)
		}
		images = append(images, image)
	}
}
