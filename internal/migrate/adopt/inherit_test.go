package adopt

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/predecessor"
)

// byName is a server whose handles are the files' paths.
type byName struct{}

func (byName) Handles(name, _ string, _ uint64) ([]schema.FormerHandle, error) {
	const maxHandleBytes = 60
	tail := name[max(0, len(name)-maxHandleBytes):]
	return []schema.FormerHandle{{Via: 1, Export: 1, Bytes: tail}}, nil
}

func (byName) Inherited() *predecessor.Server {
	return &predecessor.Server{Exports: []predecessor.Export{{Path: "/"}}}
}

// stripped adopts the fixture for a predecessor, with a crash during Strip.
func stripped(t *testing.T, env *fixture) (attempt *Attempt, replica string) {
	env.Predecessor = byName{}
	env.At = env.Dir
	attempt, err := env.Begin(t.Context())
	must(t, err)

	// The node would pick the replica up like this.
	replica = filepath.Join(env.Data, datadir.Volumes, "files-1")
	must(t, os.Mkdir(filepath.Dir(replica), 0o700))
	must(t, os.Rename(attempt.restored(), replica))

	attempt.options.stepHook = crashAt("stripping")
	if err := attempt.Strip(t.Context()); !errors.Is(err, errCrash) {
		t.Fatalf("Strip: got %v, want the simulated crash", err)
	}

	attempt, err = env.Find()
	must(t, err)
	must(t, attempt.Strip(t.Context()))
	return attempt, replica
}

// TestStripAndRelink checks that only the volume holds the files' data, and that the same files
// come back all the same.
func TestStripAndRelink(t *testing.T) {
	env := newFixture(t)
	before := listing(t, env.Dir)
	deep, err := os.Stat(filepath.Join(env.Dir, "team/deep"))
	must(t, err)

	attempt, replica := stripped(t, env)
	must(t, attempt.walkOld(func(_ *file, entries []*file) error {
		for _, f := range entries {
			if f.isRegular() && f.size > 0 {
				t.Errorf("%s has kept its old name, want it removed by Strip", f.name)
			}
		}
		return nil
	}))

	attempt.options.stepHook = crashAt("relinking")
	if err := attempt.Relink(t.Context(), "files-1"); !errors.Is(err, errCrash) {
		t.Fatalf("Relink: got %v, want the simulated crash", err)
	}

	attempt, err = env.Find()
	must(t, err)
	must(t, attempt.Relink(t.Context(), "files-1"))
	must(t, os.RemoveAll(replica))
	must(t, attempt.Undo())

	same(t, before, env.Dir)
	if now, err := os.Stat(filepath.Join(env.Dir, "team/deep")); err != nil || !os.SameFile(deep, now) {
		t.Errorf("team/deep after the undo: got %+v, %v; want the inode of %+v", now, err, deep)
	}
}

// TestStrippedVolumeIsGone checks that the remains of the old tree do not come back alone.
func TestStrippedVolumeIsGone(t *testing.T) {
	env := newFixture(t)
	attempt, replica := stripped(t, env)
	objects := filepath.Join(replica, "store/objects")
	must(t, os.RemoveAll(objects))
	must(t, os.Mkdir(objects, 0o700))
	must(t, os.Chown(objects, int(env.site.uid), -1))

	if err := attempt.Relink(t.Context(), "files-1"); err == nil {
		t.Error("Relink succeeded although the files are gone, want an error")
	}
	if env.Unfinished() {
		t.Error("Unfinished after the files are gone: got true, want false")
	}

	must(t, attempt.Undo())
	if empty, err := env.Empty(); err != nil || !empty {
		t.Errorf("Empty after the undo: got %t, %v; want true", empty, err)
	}
}

// TestStrippedProgramIsChanged checks that the service cannot get its code a setuid bit.
func TestStrippedProgramIsChanged(t *testing.T) {
	env := newFixture(t)
	attempt, replica := stripped(t, env)
	must(t, attempt.Relink(t.Context(), "files-1"))

	must(t, os.WriteFile(attempt.dir(oldDir, "team/program"), []byte("#!/bin/xx"), 0))
	must(t, os.RemoveAll(replica))
	must(t, attempt.Undo())

	if info, err := os.Stat(filepath.Join(env.Dir, "team/program")); err != nil || info.Mode()&os.ModeSetuid != 0 {
		t.Errorf("the changed program: got %+v, %v; want no setuid bit", info, err)
	}
}
