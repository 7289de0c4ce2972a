package adopt

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLinksAreRefused(t *testing.T) {
	for name, refused := range map[string]bool{
		"adopt": true, "adopt/lock": true, "adopt/ID/old": true, "restore": true, "release": true, "volumes/v-1/release.json.tmp": true,
		"volumes/v-1/store/objects/05/5": true, "adopt/ID/old/peoples": false,
	} {
		o, outside := Options{Data: t.TempDir()}, t.TempDir()
		link := filepath.Join(o.Data, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(link), 0o700), os.Symlink(outside, link)); err != nil {
			t.Fatal(err)
		}
		unlock, err := o.Lock()
		if err == nil {
			err = CheckRelease(o.Data, filepath.Join(o.Data, "volumes/v-1"), filepath.Join(o.Data, "out"))
			unlock()
		}
		if made, _ := os.ReadDir(outside); len(made) > 0 || refused != (err != nil && strings.Contains(err.Error(), "is a link")) {
			t.Errorf("%s: %v; made outside: %v", name, err, made)
		}
	}
}
