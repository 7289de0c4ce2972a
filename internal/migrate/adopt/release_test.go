package adopt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// plainCopy is a replica with an empty log.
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

func (c plainCopy) Object(ino schema.Ino) (path string, whole bool) {
	return diskstore.ObjectFile(filepath.Join(c.dir, "store"), uint64(ino))
}

// out returns the directory to release into.
func (o *fixture) out() string {
	if o.At == o.Dir {
		return o.Dir
	}
	return filepath.Join(filepath.Dir(o.Data), "out")
}

// startRelease adopts the directory and starts to release it, playing the node's part in both. It
// returns the resulting location of the replica.
func (o *fixture) startRelease(t *testing.T) string {
	t.Helper()
	a, err := o.Begin(t.Context())
	must(t, err)
	data, r := datadir.Dir{Path: o.Data}, &Release{Volume: "files", Copy: "files-5", To: o.out()}
	dir := data.Volume("files", 5)
	must(t, data.MoveInto(a.restored(), dir))
	refused(t, o.site.CheckRelease(r), "has another hard link")
	must(t, a.Forget(), o.site.CheckRelease(r), o.site.BeginRelease(r), o.site.BeginRelease(r))
	if r, err := o.site.FindRelease("files"); r != nil || err != nil {
		t.Fatalf("while the node has the copy: %+v, %v", r, err)
	}
	_, err = data.Release(dir)
	must(t, err, os.Chown(data.Join(datadir.Released), int(o.site.uid), -1))
	return data.Join(datadir.Released, r.Copy)
}

func (o *fixture) finish(p Privileged, step func(string) error) error {
	r, err := o.site.FindRelease("files")
	if err != nil || r == nil {
		return fmt.Errorf("found %+v, %w", r, err)
	}
	r.step = step
	if !r.Built {
		r.At = r.To
	}
	return r.Finish(context.Background(), func(dir string) Copy { return plainCopy{dir} }, p, func(string) {})
}

// TestRoundTrip adopts a directory and releases the volume, with a crash after each step and a
// second process that resumes. The result must match the original.
func TestRoundTrip(t *testing.T) {
	for _, last := range []string{"", "seizing", "seized", "links", "built", "named"} {
		t.Run(last, func(t *testing.T) {
			o := newFixture(t)
			before := listing(t, o.Dir)
			o.startRelease(t)
			if last == "" {
				must(t, os.Mkdir(o.out(), 0o755)) // an empty directory will do
			} else if err := o.finish(KeepPrivileged, crashAt(last)); !errors.Is(err, errCrash) {
				t.Fatalf("it went on: %v", err)
			}
			must(t, o.finish(KeepPrivileged, nil))
			same(t, before, filepath.Join(o.out(), o.At))
			if r, err := o.site.FindRelease("files"); r != nil || err != nil {
				t.Errorf("it is still there: %+v, %v", r, err)
			}
			refused(t, o.site.CheckRelease(&Release{To: o.out()}), "not empty")
		})
	}
}

// TestReleaseInPlace releases a volume into the directory that it was adopted from. If that is the
// top of a file system, it cannot be replaced.
func TestReleaseInPlace(t *testing.T) {
	for _, tt := range []struct {
		name, crash string
		top         bool
	}{{"empty", "", false}, {"top", "", true}, {"crash while moving", "entry", true}, {"crash after moving", "named", true}} {
		t.Run(tt.name, func(t *testing.T) {
			o := newFixture(t)
			o.At = o.Dir
			if tt.top {
				must(t, os.Mkdir(filepath.Join(o.Dir, "lost+found"), 0o700))
			}
			before := listing(t, o.Dir)
			o.startRelease(t)
			must(t, os.Chmod(o.Dir, 0o777))
			if tt.crash != "" && !errors.Is(o.finish(KeepPrivileged, crashAt(tt.crash)), errCrash) {
				t.Fatal("it went on")
			}
			must(t, o.finish(KeepPrivileged, nil))
			same(t, before, o.Dir)
		})
	}
}

// TestReleaseCollision releases a volume in place although it has a file outside the directory, and
// a file whose name is taken.
func TestReleaseCollision(t *testing.T) {
	o := newFixture(t)
	adopted := o.Dir
	o.At = o.Dir
	o.startRelease(t)
	o.Dir = filepath.Join(adopted, "team")
	must(t, os.MkdirAll(filepath.Join(o.Dir, "deep"), 0o700))
	r, err := o.site.FindRelease("files")
	must(t, err)
	var warnings []string
	r.To = o.Dir
	r.At = o.Dir
	r.Warn = func(text string) { warnings = append(warnings, text) }
	must(t, r.Finish(t.Context(), func(dir string) Copy { return plainCopy{dir} }, KeepPrivileged, func(string) {}))
	if path, ok := r.Path(adopted); ok {
		t.Errorf("an export above the directory would show the machine's %s", path)
	}
	large, _ := r.Path(o.Dir + "/large")
	for _, path := range []string{large, o.Dir + "/deep.1/other name", filepath.Join(o.Dir, restDir, adopted, "hello")} {
		if _, err := os.Stat(path); err != nil {
			t.Error(err)
		}
	}
	if info, err := os.Stat(filepath.Join(o.Dir, restDir)); err != nil || info.Mode().Perm() != 0o700 || len(warnings) != 2 {
		t.Errorf("%v, %v, %q", info, err, warnings)
	}
}

func TestFindNamed(t *testing.T) {
	dir := &datadir.Dir{Path: t.TempDir()}
	for _, name := range []string{"a-4", "b-4", "b-5"} {
		if err := os.MkdirAll(dir.Join(datadir.Volumes, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]string{"a": "a-4", "b-4": "b-4", "b": "", "c": ""} {
		if dir, err := findNamed(dir, name); !strings.HasSuffix(dir, want) || (err != nil) != (want == "") {
			t.Errorf("%s: %q, %v", name, dir, err)
		}
	}
}

// TestLongPaths covers paths, created by clients, that are longer than the kernel accepts in one
// call.
func TestLongPaths(t *testing.T) {
	o := newFixture(t)
	deep := strings.Repeat(strings.Repeat("x", 200)+"/", 22)
	in, err := os.OpenRoot(o.Dir)
	must(t, err)
	must(t, in.MkdirAll(deep, 0o755), in.WriteFile(deep+"a", []byte("deep"), 0o644), in.Link(deep+"a", deep+"b"), in.Close())
	o.startRelease(t)
	must(t, o.finish(KeepPrivileged, nil))
	out, err := os.OpenRoot(filepath.Join(o.out(), o.At))
	must(t, err)
	defer out.Close()
	for _, name := range []string{"a", "b"} {
		if text, err := out.ReadFile(deep + name); string(text) != "deep" {
			t.Errorf("%s: %q, %v", name, text, err)
		}
	}
}

// TestReleaseSharedFile releases a file whose blocks are no longer at their own offsets, because it
// was changed after a snapshot.
func TestReleaseSharedFile(t *testing.T) {
	o := newFixture(t)
	want := bytes.Repeat([]byte("0123456789"), 2000)
	must(t, os.WriteFile(filepath.Join(o.Dir, "shared"), want, 0o644))
	st, err := diskstore.Open(filepath.Join(o.startRelease(t), "store"), diskstore.Options{})
	must(t, err)
	v, err := volume.Open(volume.Config{ID: 5, Name: "files", Store: st})
	must(t, err)
	apply := func(kind volume.EntryKind, payload []byte) {
		reply, err := v.Apply(v.Applied()+1, (&volume.Entry{Kind: kind, Payload: payload}).Encode())
		must(t, err)
		if reply != nil {
			must(t, volume.Outcome(reply))
		}
	}
	settle := func() {
		for v.HasWork() {
			apply(volume.EntryWork, nil)
		}
	}
	apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/"}}))
	for _, c := range []dataset.Command{
		{SetMirror: &dataset.SetMirror{Path: "/", Mirror: true}},
		{CreateSnapshot: &dataset.CreateSnapshot{Paths: []string{"/"}, SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "s"}}},
		{BeginTransfer: &dataset.BeginTransfer{Path: "/", ID: "t", Base: "s"}},
	} {
		apply(volume.EntryDataset, c.Encode())
	}
	b := snapdiff.Batch{Path: "/", Transfer: "t"}
	must(t, v.Send(t.Context(), snapdiff.SendOptions{Path: "/", Target: "s"}, func(changes []snapdiff.Change, _ []byte) error {
		if i := slices.IndexFunc(changes, func(c snapdiff.Change) bool { return c.Name == "shared" }); i >= 0 {
			b.Changes = []snapdiff.Change{{Kind: snapdiff.ChangeData, ID: changes[i].Child, Off: 100, Data: bytes.Repeat([]byte("x"), 9000)}}
		}
		return nil
	}))
	apply(volume.EntryReceive, b.Encode())
	apply(volume.EntryDataset, (&dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/", ID: "t", Snapshot: &schema.SnapshotSpec{Name: "t", ID: "t"}}}).Encode())
	settle()
	_, err = v.Checkpoint(t.Context())
	must(t, err, st.Close())
	must(t, filepath.WalkDir(filepath.Join(o.Data, datadir.Released), func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Lchown(path, int(o.site.uid), -1))
	}))

	must(t, o.finish(KeepPrivileged, nil))
	copy(want[100:], b.Changes[0].Data)
	if got, err := os.ReadFile(filepath.Join(o.out(), o.At, "shared")); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file has %d bytes %.120q: %v", len(got), got, err)
	}
}
