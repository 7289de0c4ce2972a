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
		t.Fatal("only root can give files away")
	}
	disk := t.TempDir()
	log := slog.New(slog.DiscardHandler)
	at := func(name string) string { return filepath.Join(disk, name) }
	owned := func(err error, want map[string]uint32) {
		t.Helper()
		for name, uid := range want {
			var st unix.Stat_t
			if err := errors.Join(err, unix.Stat(at(name), &st)); err != nil || st.Uid != uid {
				t.Errorf("%s belongs to %d, want %d: %v", name, st.Uid, uid, err)
			}
		}
	}
	f := newVolumesDir(at("h"), "", "g", log)
	owned(errors.Join(f.give(t.Context(), 901, 901), os.MkdirAll(at("h/volumes/v-1"), 0o700), os.MkdirAll(at("h/adopt/old"), 0o700),
		os.Mkdir(at("people"), 0o700), os.Symlink("../people", at("h/link"))), map[string]uint32{"h": 901})
	owned(f.give(t.Context(), 902, 902), map[string]uint32{"h": 902, "h/volumes/v-1": 902, "h/adopt/old": 0, "people": 0})

	// Another machine started changing the owners and then failed.
	ended, end := context.WithCancel(t.Context())
	end()
	if f.chownAll(ended, 901, 901) == nil {
		t.Error("it was not interrupted")
	}
	owned(errors.Join(os.Chown(at("h/volumes/v-1"), 901, 901), f.give(t.Context(), 902, 902)), map[string]uint32{"h/volumes/v-1": 902})

	// One of root's files has a hard link outside the directory; the other has both links inside.
	owned(errors.Join(os.WriteFile(at("secret"), nil, 0o600), os.Link(at("secret"), at("h/hard")), os.WriteFile(at("h/one"), nil, 0o600), os.Link(at("h/one"), at("h/two")),
		f.give(t.Context(), 903, 903)), map[string]uint32{"h": 903, "secret": 0, "h/one": 903})

	if whole := newVolumesDir(disk, "", "g", log); whole.give(t.Context(), 901, 901) == nil {
		t.Error("a directory with people's files was given away")
	}
}
