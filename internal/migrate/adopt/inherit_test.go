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
	return []schema.FormerHandle{{Via: 1, Export: 1, Bytes: name[max(0, len(name)-60):]}}, nil
}

func (byName) Inherited() *predecessor.Server {
	return &predecessor.Server{Exports: []predecessor.Export{{Path: "/"}}}
}

// stripped adopts the fixture for a predecessor, with a crash during Strip.
func stripped(t *testing.T, o *fixture) (a *Attempt, replica string) {
	o.Predecessor = byName{}
	o.At = o.Dir
	a, err := o.Begin(t.Context())
	replica = filepath.Join(o.Data, datadir.Volumes, "files-1")
	must(t, err, os.Mkdir(filepath.Dir(replica), 0o700), os.Rename(a.restored(), replica))
	a.options.step = crashAt("stripping")
	if !errors.Is(a.Strip(t.Context()), errCrash) {
		t.Fatal("no crash")
	}
	a, err = o.Find()
	must(t, err, a.Strip(t.Context()))
	return a, replica
}

// TestStripAndRelink checks that only the volume holds the files' data, and that the same files
// come back all the same.
func TestStripAndRelink(t *testing.T) {
	o := newFixture(t)
	before := listing(t, o.Dir)
	deep, err := os.Stat(filepath.Join(o.Dir, "team/deep"))
	must(t, err)
	a, replica := stripped(t, o)
	must(t, a.walkOld(func(_ *file, entries []*file) error {
		for _, f := range entries {
			if f.isRegular() && f.size > 0 {
				t.Errorf("%s has kept its old name", f.name)
			}
		}
		return nil
	}))
	a.options.step = crashAt("relinking")
	if !errors.Is(a.Relink(t.Context(), "files-1"), errCrash) {
		t.Fatal("no crash")
	}
	a, err = o.Find()
	must(t, err, a.Relink(t.Context(), "files-1"), os.RemoveAll(replica), a.Undo())
	same(t, before, o.Dir)
	if now, err := os.Stat(filepath.Join(o.Dir, "team/deep")); err != nil || !os.SameFile(deep, now) {
		t.Errorf("the directory has another inode: %v", err)
	}
}

// TestStrippedVolumeIsGone checks that the remains of the old tree do not come back alone.
func TestStrippedVolumeIsGone(t *testing.T) {
	o := newFixture(t)
	a, replica := stripped(t, o)
	must(t, os.RemoveAll(filepath.Join(replica, "store/objects")), os.Mkdir(filepath.Join(replica, "store/objects"), 0o700))
	must(t, os.Chown(filepath.Join(replica, "store/objects"), int(o.site.uid), -1))
	if a.Relink(t.Context(), "files-1") == nil || o.Unfinished() {
		t.Error("the files are gone, but the attempt can be resumed")
	}
	must(t, a.Undo())
	if empty, err := o.Empty(); err != nil || !empty {
		t.Errorf("empty: %t, %v", empty, err)
	}
}

// TestStrippedProgramIsChanged checks that the service cannot get its code a setuid bit.
func TestStrippedProgramIsChanged(t *testing.T) {
	o := newFixture(t)
	a, replica := stripped(t, o)
	must(t, a.Relink(t.Context(), "files-1"), os.WriteFile(a.dir(oldDir, "team/program"), []byte("#!/bin/xx"), 0), os.RemoveAll(replica), a.Undo())
	if info, err := os.Stat(filepath.Join(o.Dir, "team/program")); err != nil || info.Mode()&os.ModeSetuid != 0 {
		t.Errorf("%v, %v", info, err)
	}
}
