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

	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// plainCopy is a replica with an empty log.
type plainCopy struct{ dir string }

func openPlainCopy(dir string) Copy { return plainCopy{dir: dir} }

func (c plainCopy) Read(
	ctx context.Context, use func(ctx context.Context, vol *volume.Volume, until time.Time) error,
) error {
	disk, err := diskstore.Open(filepath.Join(c.dir, "store"), diskstore.Options{})
	if err != nil {
		return err
	}

	vol, err := volume.Open(volume.Config{ID: 5, Name: "files", Store: disk})
	if err == nil {
		err = use(ctx, vol, time.Time{})
	}
	return errors.Join(err, disk.Close())
}

func (c plainCopy) Object(ino schema.Ino) (path string, whole bool) {
	return diskstore.ObjectFile(filepath.Join(c.dir, "store"), uint64(ino))
}

// out returns the directory to release into.
func (f *fixture) out() string {
	if f.At == f.Dir {
		return f.Dir
	}
	return filepath.Join(filepath.Dir(f.Data), "out")
}

// startRelease adopts the directory and starts to release it, playing the node's part in both. It
// returns the resulting location of the replica.
func (f *fixture) startRelease(t *testing.T) string {
	t.Helper()
	attempt, err := f.Begin(t.Context())
	must(t, err)
	data := datadir.Dir{Path: f.Data}
	dir := data.Volume("files", 5)
	must(t, data.MoveInto(attempt.restored(), dir))

	// The old names of the files stand in the way until the attempt is forgotten.
	release := &Release{Volume: "files", Copy: "files-5", To: f.out()}
	refused(t, f.site.CheckRelease(release), "has another hard link")
	must(t, attempt.Forget())
	must(t, f.site.CheckRelease(release))
	tight := capacity.Inodes{Free: 1000, Total: 1 << 20}
	refused(t, f.site.checkInodes(release, 2000, tight), "only 1000 are free")
	must(t, f.site.checkInodes(release, 1001, tight), f.site.checkInodes(release, 2000, capacity.Inodes{}))

	must(t, f.site.BeginRelease(release))
	must(t, release.withdraw())
	if _, err := os.Stat(filepath.Join(dir, datadir.ReleaseMark)); err == nil || Releasing(f.Data, "files") {
		t.Fatal("a withdrawn release has left its mark or its record, want neither")
	}

	// It can be repeated, but then no longer withdrawn.
	must(t, f.site.BeginRelease(release))
	must(t, f.site.BeginRelease(release))
	must(t, release.withdraw())
	if found, err := f.site.FindRelease("files"); found != nil || err != nil {
		t.Fatalf("FindRelease while the node has the copy: got %+v, %v; want no release", found, err)
	}

	_, err = data.ReleaseIfMarked(dir)
	must(t, err)
	must(t, os.Chown(data.Join(datadir.Released), int(f.site.uid), -1))
	return data.Join(datadir.Released, release.Copy)
}

// finish finds the release as a new process would, and finishes it. The step hook may be nil.
func (f *fixture) finish(privileged Privileged, step func(string) error) error {
	release, err := f.site.FindRelease("files")
	if err != nil || release == nil {
		return fmt.Errorf("FindRelease: got %+v, %w; want the release", release, err)
	}

	release.stepHook = step
	if !release.Built {
		release.At = release.To
	}
	return release.Finish(context.Background(), openPlainCopy, privileged, func(string) {})
}

// TestRoundTrip adopts a directory and releases the volume, with a crash after each step and a
// second process that resumes. The result must match the original.
func TestRoundTrip(t *testing.T) {
	for _, last := range []string{"", "seizing", "seized", "links", "built", "named"} {
		t.Run(last, func(t *testing.T) {
			env := newFixture(t)
			before := listing(t, env.Dir)
			env.startRelease(t)

			if last == "" {
				must(t, os.Mkdir(env.out(), 0o755)) // an empty directory will do
			} else if err := env.finish(KeepPrivileged, crashAt(last)); !errors.Is(err, errCrash) {
				t.Fatalf("Finish: got %v, want the simulated crash", err)
			}
			must(t, env.finish(KeepPrivileged, nil))

			same(t, before, filepath.Join(env.out(), env.At))
			if release, err := env.site.FindRelease("files"); release != nil || err != nil {
				t.Errorf("FindRelease after Finish: got %+v, %v; want no release", release, err)
			}
			refused(t, env.site.CheckRelease(&Release{To: env.out()}), "not empty")
		})
	}
}

// TestReleaseInPlace releases a volume into the directory that it was adopted from. If that is the
// top of a file system, it cannot be replaced.
func TestReleaseInPlace(t *testing.T) {
	for _, tt := range []struct {
		name, crash string
		top         bool
	}{
		{name: "empty"},
		{name: "top", top: true},
		{name: "crash while moving", crash: "entry", top: true},
		{name: "crash after moving", crash: "named", top: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			env := newFixture(t)
			env.At = env.Dir
			if tt.top {
				must(t, os.Mkdir(filepath.Join(env.Dir, "lost+found"), 0o700))
			}
			before := listing(t, env.Dir)
			env.startRelease(t)
			must(t, os.Chmod(env.Dir, 0o777))

			if tt.crash != "" {
				if err := env.finish(KeepPrivileged, crashAt(tt.crash)); !errors.Is(err, errCrash) {
					t.Fatalf("Finish: got %v, want the simulated crash", err)
				}
			}
			must(t, env.finish(KeepPrivileged, nil))
			same(t, before, env.Dir)
		})
	}
}

// TestReleaseCollision releases a volume in place although it has a file outside the directory, and
// a file whose name is taken.
func TestReleaseCollision(t *testing.T) {
	env := newFixture(t)
	adopted := env.Dir
	env.At = env.Dir
	env.startRelease(t)
	env.Dir = filepath.Join(adopted, "team")
	must(t, os.MkdirAll(filepath.Join(env.Dir, "deep"), 0o700))

	release, err := env.site.FindRelease("files")
	must(t, err)
	var warnings []string
	release.To = env.Dir
	release.At = env.Dir
	release.Warn = func(text string) { warnings = append(warnings, text) }
	must(t, release.Finish(t.Context(), openPlainCopy, KeepPrivileged, func(string) {}))

	if path, ok := release.Path(adopted); ok {
		t.Errorf("Path above the released directory: got %s, want none, because the machine has other files there",
			path)
	}

	large, _ := release.Path(env.Dir + "/large")
	renamed := env.Dir + "/deep.1/other name"
	outside := filepath.Join(env.Dir, restDir, adopted, "hello")
	for _, path := range []string{large, renamed, outside} {
		if _, err := os.Stat(path); err != nil {
			t.Error(err)
		}
	}

	info, err := os.Stat(filepath.Join(env.Dir, restDir))
	if err != nil || info.Mode().Perm() != 0o700 || len(warnings) != 2 {
		t.Errorf("%s: got %+v, %v and the warnings %q; want mode 0700 and 2 warnings", restDir, info, err, warnings)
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
		wantErr := want == ""
		if got, err := findNamed(dir, name); !strings.HasSuffix(got, want) || (err != nil) != wantErr {
			t.Errorf("findNamed(%q): got %q, %v; want %q (an error: %t)", name, got, err, want, wantErr)
		}
	}
}

// TestLongPaths covers paths, created by clients, that are longer than the kernel accepts in one
// call.
func TestLongPaths(t *testing.T) {
	env := newFixture(t)
	deep := strings.Repeat(strings.Repeat("x", 200)+"/", 22)
	in, err := os.OpenRoot(env.Dir)
	must(t, err)
	must(t, in.MkdirAll(deep, 0o755))
	must(t, in.WriteFile(deep+"a", []byte("deep"), 0o644))
	must(t, in.Link(deep+"a", deep+"b"))
	must(t, in.Close())

	env.startRelease(t)
	must(t, env.finish(KeepPrivileged, nil))

	out, err := os.OpenRoot(filepath.Join(env.out(), env.At))
	must(t, err)
	defer out.Close()
	for _, name := range []string{"a", "b"} {
		if text, err := out.ReadFile(deep + name); string(text) != "deep" {
			t.Errorf(`%s: got %q, %v; want "deep"`, name, text, err)
		}
	}
}

// TestReleaseSharedFile releases a file whose blocks are no longer at their own offsets, because it
// was changed after a snapshot.
func TestReleaseSharedFile(t *testing.T) {
	env := newFixture(t)
	want := bytes.Repeat([]byte("0123456789"), 2000)
	must(t, os.WriteFile(filepath.Join(env.Dir, "shared"), want, 0o644))
	disk, err := diskstore.Open(filepath.Join(env.startRelease(t), "store"), diskstore.Options{})
	must(t, err)
	vol, err := volume.Open(volume.Config{ID: 5, Name: "files", Store: disk})
	must(t, err)

	apply := func(kind volume.EntryKind, payload []byte) {
		reply, err := vol.Apply(vol.Applied()+1, (&volume.Entry{Kind: kind, Payload: payload}).Encode())
		must(t, err)
		if reply != nil {
			must(t, volume.Outcome(reply))
		}
	}
	settle := func() {
		for vol.HasWork() {
			apply(volume.EntryWork, nil)
		}
	}

	// The volume becomes a mirror with a snapshot, and then receives a change to the file.
	apply(volume.EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/"}}))
	for _, command := range []dataset.Command{
		{SetMirror: &dataset.SetMirror{Path: "/", Mirror: true}},
		{
			CreateSnapshot: &dataset.CreateSnapshot{
				Paths:        []string{"/"},
				SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "s"},
			},
		},
		{BeginTransfer: &dataset.BeginTransfer{Path: "/", ID: "t", Base: "s"}},
	} {
		apply(volume.EntryDataset, command.Encode())
	}

	batch := snapdiff.Batch{Path: "/", Transfer: "t"}
	changeShared := func(changes []snapdiff.Change, _ []byte) error {
		if i := slices.IndexFunc(changes, func(c snapdiff.Change) bool { return c.Name == "shared" }); i >= 0 {
			data := bytes.Repeat([]byte("x"), 9000)
			batch.Changes = []snapdiff.Change{{Kind: snapdiff.ChangeData, ID: changes[i].Child, Off: 100, Data: data}}
		}
		return nil
	}
	must(t, vol.Send(t.Context(), snapdiff.SendOptions{Path: "/", Target: "s"}, changeShared))
	apply(volume.EntryReceive, batch.Encode())

	finish := &dataset.FinishTransfer{Path: "/", ID: "t", Snapshot: &schema.SnapshotSpec{Name: "t", ID: "t"}}
	apply(volume.EntryDataset, (&dataset.Command{FinishTransfer: finish}).Encode())
	settle()

	_, err = vol.Checkpoint(t.Context())
	must(t, err, disk.Close())
	released := filepath.Join(env.Data, datadir.Released)
	must(t, filepath.WalkDir(released, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Lchown(path, int(env.site.uid), -1))
	}))

	must(t, env.finish(KeepPrivileged, nil))
	copy(want[100:], batch.Changes[0].Data)
	if got, err := os.ReadFile(filepath.Join(env.out(), env.At, "shared")); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the released file: got %d bytes %.120q, %v; want %d bytes %.120q",
			len(got), got, err, len(want), want)
	}
}
