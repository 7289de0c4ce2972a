//go:build integration

package grouprunner

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestVolumesDir(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("this test needs root, to change the owners of files")
	}

	disk := t.TempDir()
	log := slog.New(slog.DiscardHandler)
	at := func(name string) string { return filepath.Join(disk, name) }
	expectOwners := func(err error, want map[string]uint32) {
		t.Helper()
		for name, uid := range want {
			var stat unix.Stat_t
			if err := errors.Join(err, unix.Stat(at(name), &stat)); err != nil || stat.Uid != uid {
				t.Errorf("%s belongs to %d, want %d: %v", name, stat.Uid, uid, err)
			}
		}
	}

	volumes := newVolumesDir(at("h"), "", "g", log)
	err := errors.Join(
		volumes.give(t.Context(), 901, 901),
		os.MkdirAll(at("h/volumes/v-1"), 0o700),
		os.MkdirAll(at("h/adopt/old"), 0o700),
		os.Mkdir(at("people"), 0o700),
		os.Symlink("../people", at("h/link")),
	)
	expectOwners(err, map[string]uint32{"h": 901})

	err = volumes.give(t.Context(), 902, 902)
	expectOwners(err, map[string]uint32{"h": 902, "h/volumes/v-1": 902, "h/adopt/old": 0, "people": 0})

	// Another machine started changing the owners and then failed.
	ended, end := context.WithCancel(t.Context())
	end()
	if volumes.chownAll(ended, 901, 901) == nil {
		t.Error("chownAll with a canceled context succeeded, want an error")
	}
	err = errors.Join(
		os.Chown(at("h/volumes/v-1"), 901, 901),
		volumes.give(t.Context(), 902, 902),
	)
	expectOwners(err, map[string]uint32{"h/volumes/v-1": 902})

	// One of root's files has a hard link outside the directory; the other has both links inside.
	err = errors.Join(
		os.WriteFile(at("secret"), nil, 0o600),
		os.Link(at("secret"), at("h/hard")),
		os.WriteFile(at("h/one"), nil, 0o600),
		os.Link(at("h/one"), at("h/two")),
		volumes.give(t.Context(), 903, 903),
	)
	expectOwners(err, map[string]uint32{"h": 903, "secret": 0, "h/one": 903})

	whole := newVolumesDir(disk, "", "g", log)
	if err := whole.give(t.Context(), 901, 901); err == nil {
		t.Error("a directory with people's files was given away")
	}
}
