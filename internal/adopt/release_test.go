package adopt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/datafolder"
	"holdfast/internal/store/diskstore"
	"holdfast/internal/volume"
)

// plainCopy is a copy whose log holds nothing.
type plainCopy struct{ dir string }

func (c plainCopy) Read(ctx context.Context, use func(ctx context.Context, v *volume.Volume, until time.Time) error) error {
	st, err := diskstore.Open(filepath.Join(c.dir, "store"), diskstore.Options{})
	if err != nil {
		return err
	}
	v, err := volume.Open(volume.Config{ID: 5, Name: "files", Store: st})
	if err == nil {
		err = use(ctx, v, time.Time{})
	}
	return errors.Join(err, st.Close())
}

func (c plainCopy) Object(ino volume.Ino) (path string, whole bool) {
	return diskstore.ObjectFile(filepath.Join(c.dir, "store"), uint64(ino))
}

// TestThereAndBack takes a folder over, and makes a folder of the volume, in a process that ends
// after any of its steps, and another one. All is as it was.
func TestThereAndBack(t *testing.T) {
	ctx := context.Background()
	for _, last := range []string{"", "links", "built", "named"} {
		t.Run(last, func(t *testing.T) {
			o := people(t)
			before := picture(t, o.Folder)
			a, err := o.Begin(ctx)
			if err != nil {
				t.Fatal(err)
			}
			if err := a.Forget(); err != nil {
				t.Fatal(err)
			}
			to := filepath.Join(filepath.Dir(o.Data), "out")
			if err := CheckRelease(o.Data, a.restored(), to); err != nil {
				t.Fatal(err)
			}
			r := &Release{Volume: "files", To: to}
			if err := r.Note(a.restored()); err != nil {
				t.Fatal(err)
			}
			// The node does this when the volume is deleted.
			kept := filepath.Join(o.Data, datafolder.Released, "files-5.now")
			if err := errors.Join(os.Mkdir(filepath.Dir(kept), 0o700), os.Rename(a.restored(), kept)); err != nil {
				t.Fatal(err)
			}
			finish := func(step func(string) error) error {
				r, err := FindRelease(o.Data, "files")
				if err != nil || r == nil {
					return fmt.Errorf("found %+v, %w", r, err)
				}
				r.step = step
				return r.Finish(ctx, func(dir string) Copy { return plainCopy{dir} }, func(string) {})
			}
			if last != "" {
				err := finish(func(name string) error {
					if name == last {
						return errCrash
					}
					return nil
				})
				if !errors.Is(err, errCrash) {
					t.Fatalf("it went on: %v", err)
				}
			}
			if err := finish(nil); err != nil {
				t.Fatal(err)
			}
			if after := picture(t, filepath.Join(to, o.At)); !slices.Equal(before, after) {
				t.Errorf("before:\n%s\nafter:\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
			}
			if r, err := FindRelease(o.Data, "files"); r != nil || err != nil {
				t.Errorf("it is still there: %+v, %v", r, err)
			}
			if err := CheckRelease(o.Data, kept, to); err == nil {
				t.Error("a folder with files would be replaced")
			}
		})
	}
}

func TestFindNamed(t *testing.T) {
	folder := &datafolder.Folder{Path: t.TempDir()}
	for _, name := range []string{"a-4", "b-4", "b-5"} {
		if err := os.MkdirAll(folder.Join(datafolder.Volumes, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]string{"a": "a-4", "b-4": "b-4", "b": "", "c": ""} {
		if dir, err := findNamed(folder, name); !strings.HasSuffix(dir, want) || (err != nil) != (want == "") {
			t.Errorf("%s: %q, %v", name, dir, err)
		}
	}
}
