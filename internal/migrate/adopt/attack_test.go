//go:build integration

package adopt

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume/schema"
)

// attacked returns a fixture with a compromised service. The test fails if the directory victim is
// modified.
func attacked(t *testing.T) (o *fixture, victim string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Fatal("needs root, and another user")
	}
	o, victim = newFixture(t), t.TempDir()
	must(t, os.Mkdir(victim+"/deep", 0o700), os.WriteFile(victim+"/large", []byte("secret"), 0o640))
	before := listing(t, victim)
	t.Cleanup(func() { same(t, before, victim) })
	return o, victim
}

// swap replaces a directory, which need not exist, with a symlink.
func swap(t *testing.T, path, target string) {
	t.Helper()
	_ = os.Rename(path, path+".away")
	must(t, os.Symlink(target, path))
}

// at returns a hook that calls do after the given step.
func at(step string, do func()) func(string) error {
	return func(name string) error {
		if name == step {
			step = ""
			do()
		}
		return nil
	}
}

// object finds the object with the given content.
func object(t *testing.T, dir, content string) string {
	t.Helper()
	all, err := filepath.Glob(dir + "/store/objects/*/*")
	must(t, err)
	return all[slices.IndexFunc(all, func(path string) bool {
		info, _ := os.Stat(path)
		return info.Size() == int64(len(content))
	})]
}

func TestSwappedWhileAdopting(t *testing.T) {
	for name, step := range map[string]string{"data/adopt": "journal", "data/restore": "owners", "data": "journal", "files": "store"} {
		t.Run(name, func(t *testing.T) {
			o, victim := attacked(t)
			o.step = at(step, func() { swap(t, filepath.Join(o.Data, "..", name), victim) })
			if a, err := o.Begin(t.Context()); name == "data/restore" {
				refused(t, err, "is a link")
			} else {
				must(t, err)
				must(t, a.Forget())
			}
		})
	}
}

// TestSwappedWhileWalking replaces names between their check and their use.
func TestSwappedWhileWalking(t *testing.T) {
	for name, why := range map[string]string{"team": "is a link", "hello": "changed during the operation"} {
		o, victim := attacked(t)
		path := filepath.Join(o.Dir, name)
		away := filepath.Join(o.Data, "away")
		o.Say = func(string) {
			if _, err := os.Lstat(away); err == nil {
				return
			}
			must(t, os.Rename(path, away))
			if name == "team" {
				must(t, os.Symlink(victim, path))
			} else {
				must(t, os.Link(victim+"/large", path))
			}
		}
		_, err := o.Begin(t.Context())
		refused(t, err, why)
		must(t, os.Remove(path))
	}
}

func TestLinkedAfterTheSurvey(t *testing.T) {
	o, victim := attacked(t)
	must(t, os.Link(victim+"/large", o.Dir+"/stolen"))
	_, err := o.Begin(t.Context())
	refused(t, err, "changed during the operation")
	must(t, os.Remove(o.Dir+"/stolen"))
}

func TestForgedRecords(t *testing.T) {
	o, victim := attacked(t)
	work := o.Data + "/adopt"
	must(t, os.Rename(work, work+".real"), os.MkdirAll(work+"/ID", 0o700))
	_, err := Enter(o.Data) // another root-owned directory now has the name
	refused(t, err, "may be forged")
	must(t, os.Chown(work, service, service), unix.Chmod(work, privateMode))
	_, err = Enter(o.Data)
	refused(t, err, "may be forged")
	swap(t, work, victim)
	_, err = Enter(o.Data)
	refused(t, err, "is a link")

	forged := o.Data + "/release/files-5"
	must(t, os.MkdirAll(forged, 0o700), os.WriteFile(forged+"/"+releaseFile, fmt.Appendf(nil, `{"volume":"files","to":%q}`, victim+"/new"), 0o600))
	if r, err := o.site.FindRelease("files"); r != nil || err != nil {
		t.Errorf("found %+v, %v", r, err)
	}
}

func TestResolve(t *testing.T) {
	o, victim := attacked(t)
	must(t, os.Symlink(victim, o.Data+"/projects"), os.Symlink("team/deep/..", o.Dir+"/ours"))
	_, err := Resolve(o.Data + "/projects/deep")
	refused(t, err, "another user may have created")
	if got, err := Resolve(o.Dir + "/ours/deep"); got != o.Dir+"/team/deep" {
		t.Errorf("got %s, %v", got, err)
	}
}

// TestUndoChangedProgram covers a service that writes to a setuid program, or prepares to.
func TestUndoChangedProgram(t *testing.T) {
	for _, written := range []bool{true, false} {
		o, _ := attacked(t)
		var warned string
		o.Warn = func(text string) { warned += text }
		a, err := o.Begin(t.Context())
		must(t, err)
		f, err := os.OpenFile(object(t, a.restored(), "#!/bin/sh"), os.O_RDWR, 0)
		must(t, err)
		defer f.Close()
		if written {
			_, err := f.WriteString("evil")
			must(t, err, f.Close())
		}
		must(t, a.Undo())
		program := o.Dir + "/team/program"
		if info, err := os.Stat(program); err != nil || info.Mode() != 0o755 || !strings.Contains(warned, program) {
			t.Errorf("written %v: %v, %v; warned: %s", written, info.Mode(), err, warned)
		}
	}
}

// TestForgedCopy modifies a replica after it was checked.
func TestForgedCopy(t *testing.T) {
	for name, c := range map[string]struct {
		forge func(t *testing.T, dir, victim string)
		why   string
	}{
		"the copy is a link":  {func(t *testing.T, dir, victim string) { swap(t, dir, victim) }, "is a link"},
		"the store is a link": {func(t *testing.T, dir, victim string) { swap(t, dir+"/store", victim) }, "is a link"},
		"an object is a file of root": {func(t *testing.T, dir, victim string) {
			path := object(t, dir, "hello")
			must(t, os.Remove(path), os.Link(victim+"/large", path))
		}, "owned by another user"},
		"an object has another name": {func(t *testing.T, dir, _ string) {
			must(t, os.Link(object(t, dir, "hello"), dir+"/../other"))
		}, "has another hard link"},
		"a name leads out":      {func(t *testing.T, dir, _ string) { forgeName(t, dir, "sparse", "../../") }, "forged"},
		"a name is there twice": {func(t *testing.T, dir, _ string) { forgeName(t, dir, "program", "symlink") }, "exists"},
	} {
		t.Run(name, func(t *testing.T) {
			o, victim := attacked(t)
			c.forge(t, o.startRelease(t), victim)
			refused(t, o.finish(KeepPrivileged, nil), c.why)
			must(t, os.RemoveAll(o.Data))
		})
	}
}

// forgeName changes a name in the metadata of a replica.
func forgeName(t *testing.T, dir, from, to string) {
	st, err := diskstore.Open(dir+"/store", diskstore.Options{})
	must(t, err)
	var b store.Batch
	must(t, st.Scan([]byte{0}, []byte{0xff}, func(key, value []byte) bool {
		b.Set(bytes.Clone(key), bytes.ReplaceAll(value, []byte(from), []byte(to)))
		return true
	}))
	must(t, st.Commit(&b), st.FlushMeta(t.Context()))
	must(t, st.Close(), filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Lchown(path, service, service))
	}))
}

// TestSeized covers a service that keeps a directory of the replica open and uses it while root
// works there.
func TestSeized(t *testing.T) {
	o, victim := attacked(t)
	held, err := os.Open(o.startRelease(t) + "/store")
	must(t, err)
	defer held.Close()
	asService := func(line string) error {
		cmd := exec.Command("sh", "-ec", "cd -P /proc/self/fd/3; "+line)
		cmd.ExtraFiles = []*os.File{held}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: service, Gid: service}}
		return cmd.Run()
	}
	must(t, asService("mkdir new; rmdir new"))
	must(t, o.finish(KeepPrivileged, at("seized", func() {
		if asService("mv meta away; ln -s "+victim+" meta") == nil {
			t.Error("the service can change the copy")
		}
	})))
}

func TestPrivileged(t *testing.T) {
	o, _ := attacked(t)
	must(t, os.Chmod(o.Dir+"/device", 0o666), unix.Chmod(o.Dir+"/team/deep", privateMode))
	held, err := os.Open(object(t, o.startRelease(t), "#!/bin/sh"))
	must(t, err)
	defer held.Close()
	refused(t, o.finish("", nil), `"/srv/files/device", "/srv/files/team/program"`)
	if info, err := held.Stat(); err != nil || info.Mode() != 0o755 {
		t.Errorf("before an administrator has decided: %v, %v", info.Mode(), err)
	}
	must(t, o.finish(DropPrivileged, nil))
	for name, want := range map[string]os.FileMode{"device": os.ModeDevice | 0o600, "team/program": 0o755, "team/deep": os.ModeDir | 0o700} {
		if info, err := os.Stat(filepath.Join(o.out(), o.At, name)); err != nil || info.Mode() != want {
			t.Errorf("%s: %v, %v", name, info.Mode(), err)
		}
	}
}

// TestLossyRelease checks that one oversized attribute does not make all files inaccessible.
func TestLossyRelease(t *testing.T) {
	o, _ := attacked(t)
	if err := unix.Setxattr(o.Dir+"/hello", "user.large", []byte("small at first"), 0); err != nil {
		t.Fatal("needs TMPDIR on a file system with extended attributes:", err)
	}
	forgeName(t, o.startRelease(t), "small at first", strings.Repeat("x", schema.MaxXattrBytes+1))
	refused(t, o.finish(KeepPrivileged, nil), "add --lossy")
	r, err := o.site.FindRelease("files")
	must(t, err)
	var lost error
	r.Lose = func(what error) { lost = errors.Join(lost, what) }
	must(t, r.Finish(t.Context(), func(dir string) Copy { return plainCopy{dir} }, KeepPrivileged, func(string) {}))
	refused(t, lost, `"user.large" of "/srv/files/hello"`)
	if a, err := readAttributes(filepath.Join(o.out(), o.At, "hello")); len(a.user) != 1 || string(a.user["color"]) != "red" {
		t.Errorf("it has %q, %v", a.user, err)
	}
}
