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
func attacked(t *testing.T) (env *fixture, victim string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Fatalf("running as user %d, want root: the test needs a second user", os.Geteuid())
	}

	env = newFixture(t)
	victim = t.TempDir()
	must(t, os.Mkdir(victim+"/deep", 0o700))
	must(t, os.WriteFile(victim+"/large", []byte("secret"), 0o640))

	before := listing(t, victim)
	t.Cleanup(func() { same(t, before, victim) })
	return env, victim
}

// swap replaces a directory, which need not exist, with a symlink.
func swap(t *testing.T, path, target string) {
	t.Helper()
	_ = os.Rename(path, path+".away")
	must(t, os.Symlink(target, path))
}

// at returns a hook that calls do once, after the given step.
func at(step string, do func()) func(string) error {
	return func(name string) error {
		if name == step {
			step = ""
			do()
		}
		return nil
	}
}

// object finds the object with the given content, by its size.
func object(t *testing.T, dir, content string) string {
	t.Helper()
	all, err := filepath.Glob(dir + "/store/objects/*/*")
	must(t, err)

	i := slices.IndexFunc(all, func(path string) bool {
		info, _ := os.Stat(path)
		return info.Size() == int64(len(content))
	})
	return all[i]
}

func TestSwappedWhileAdopting(t *testing.T) {
	stepByDir := map[string]string{
		"data/adopt":   "journal",
		"data/restore": "owners",
		"data":         "journal",
		"files":        "store",
	}
	for name, step := range stepByDir {
		t.Run(name, func(t *testing.T) {
			env, victim := attacked(t)
			env.stepHook = at(step, func() { swap(t, filepath.Join(env.Data, "..", name), victim) })

			attempt, err := env.Begin(t.Context())
			if name == "data/restore" {
				refused(t, err, "is a link")
			} else {
				must(t, err)
				must(t, attempt.Forget())
			}
		})
	}
}

// TestSwappedWhileWalking replaces names between their check and their use.
func TestSwappedWhileWalking(t *testing.T) {
	for name, why := range map[string]string{"team": "is a link", "hello": "changed during the operation"} {
		env, victim := attacked(t)
		path := filepath.Join(env.Dir, name)
		away := filepath.Join(env.Data, "away")

		// Progress is reported after a directory has been read, and before its entries are adopted.
		env.Say = func(string) {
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

		_, err := env.Begin(t.Context())
		refused(t, err, why)
		must(t, os.Remove(path))
	}
}

func TestLinkedAfterTheSurvey(t *testing.T) {
	env, victim := attacked(t)
	must(t, os.Link(victim+"/large", env.Dir+"/stolen"))
	_, err := env.Begin(t.Context())
	refused(t, err, "changed during the operation")
	must(t, os.Remove(env.Dir+"/stolen"))
}

func TestForgedRecords(t *testing.T) {
	env, victim := attacked(t)
	work := env.Data + "/adopt"
	must(t, os.Rename(work, work+".real"), os.MkdirAll(work+"/ID", 0o700))
	_, err := Enter(env.Data) // another root-owned directory now has the name
	refused(t, err, "may be forged")

	must(t, os.Chown(work, service, service), unix.Chmod(work, privateMode))
	_, err = Enter(env.Data)
	refused(t, err, "may be forged")

	swap(t, work, victim)
	_, err = Enter(env.Data)
	refused(t, err, "is a link")

	forged := env.Data + "/release/files-5"
	record := fmt.Appendf(nil, `{"volume":"files","to":%q}`, victim+"/new")
	must(t, os.MkdirAll(forged, 0o700))
	must(t, os.WriteFile(forged+"/"+releaseFile, record, 0o600))
	if release, err := env.site.FindRelease("files"); release != nil || err != nil {
		t.Errorf("FindRelease with a forged record: got %+v, %v; want no release", release, err)
	}
}

func TestResolve(t *testing.T) {
	env, victim := attacked(t)
	must(t, os.Symlink(victim, env.Data+"/projects"), os.Symlink("team/deep/..", env.Dir+"/ours"))

	_, err := Resolve(env.Data + "/projects/deep")
	refused(t, err, "another user may have created")

	if got, err := Resolve(env.Dir + "/ours/deep"); got != env.Dir+"/team/deep" {
		t.Errorf("Resolve through root's own link: got %s, %v; want %s/team/deep", got, err, env.Dir)
	}
}

// TestUndoChangedProgram covers a service that writes to a setuid program, or prepares to.
func TestUndoChangedProgram(t *testing.T) {
	for _, written := range []bool{true, false} {
		env, _ := attacked(t)
		var warned string
		env.Warn = func(text string) { warned += text }
		attempt, err := env.Begin(t.Context())
		must(t, err)

		f, err := os.OpenFile(object(t, attempt.restored(), "#!/bin/sh"), os.O_RDWR, 0)
		must(t, err)
		defer f.Close()
		if written {
			_, err := f.WriteString("evil")
			must(t, err, f.Close())
		}

		must(t, attempt.Undo())
		program := env.Dir + "/team/program"
		info, err := os.Stat(program)
		must(t, err)
		if info.Mode() != 0o755 || !strings.Contains(warned, program) {
			t.Errorf("written %v: got mode %v and warning %q, want -rwxr-xr-x and a warning about %s",
				written, info.Mode(), warned, program)
		}
	}
}

// TestForgedCopy modifies a replica after it was checked.
func TestForgedCopy(t *testing.T) {
	for name, test := range map[string]struct {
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
		"a name leads out": {func(t *testing.T, dir, _ string) {
			forgeName(t, dir, "sparse", "../../")
		}, "forged"},
		"a name is there twice": {func(t *testing.T, dir, _ string) {
			forgeName(t, dir, "program", "symlink")
		}, "exists"},
	} {
		t.Run(name, func(t *testing.T) {
			env, victim := attacked(t)
			test.forge(t, env.startRelease(t), victim)
			refused(t, env.finish(KeepPrivileged, nil), test.why)
			must(t, os.RemoveAll(env.Data))
		})
	}
}

// forgeName changes a name in the metadata of a replica.
func forgeName(t *testing.T, dir, from, to string) {
	disk, err := diskstore.Open(dir+"/store", diskstore.Options{})
	must(t, err)

	var batch store.Batch
	must(t, disk.Scan([]byte{0}, []byte{0xff}, func(key, value []byte) bool {
		batch.Set(bytes.Clone(key), bytes.ReplaceAll(value, []byte(from), []byte(to)))
		return true
	}))
	must(t, disk.Commit(&batch))
	must(t, disk.FlushMeta(t.Context()))
	must(t, disk.Close())

	// The store's new files belong to root, for which a release would refuse them.
	must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Lchown(path, service, service))
	}))
}

// TestSeized covers a service that keeps a directory of the replica open and uses it while root
// works there.
func TestSeized(t *testing.T) {
	env, victim := attacked(t)
	held, err := os.Open(env.startRelease(t) + "/store")
	must(t, err)
	defer held.Close()

	asService := func(line string) error {
		cmd := exec.Command("sh", "-ec", "cd -P /proc/self/fd/3; "+line)
		cmd.ExtraFiles = []*os.File{held}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: service, Gid: service}}
		return cmd.Run()
	}

	must(t, asService("mkdir new; rmdir new"))
	must(t, env.finish(KeepPrivileged, at("seized", func() {
		if asService("mv meta away; ln -s "+victim+" meta") == nil {
			t.Error("the service changed the seized copy, want it denied")
		}
	})))
}

func TestPrivileged(t *testing.T) {
	env, _ := attacked(t)
	must(t, os.Chmod(env.Dir+"/device", 0o666), unix.Chmod(env.Dir+"/team/deep", privateMode))
	held, err := os.Open(object(t, env.startRelease(t), "#!/bin/sh"))
	must(t, err)
	defer held.Close()

	refused(t, env.finish("", nil), `"/srv/files/device", "/srv/files/team/program"`)
	info, err := held.Stat()
	must(t, err)
	if info.Mode() != 0o755 {
		t.Errorf("the program before an administrator has decided: got mode %v, want -rwxr-xr-x", info.Mode())
	}

	must(t, env.finish(DropPrivileged, nil))
	modes := map[string]os.FileMode{
		"device":       os.ModeDevice | 0o600,
		"team/program": 0o755,
		"team/deep":    os.ModeDir | 0o700,
	}
	for name, want := range modes {
		info, err := os.Stat(filepath.Join(env.out(), env.At, name))
		must(t, err)
		if info.Mode() != want {
			t.Errorf("%s: got mode %v, want %v", name, info.Mode(), want)
		}
	}
}

// TestLossyRelease checks that one oversized attribute does not make all files inaccessible.
func TestLossyRelease(t *testing.T) {
	env, _ := attacked(t)
	if err := unix.Setxattr(env.Dir+"/hello", "user.large", []byte("small at first"), 0); err != nil {
		t.Fatal("needs TMPDIR on a file system with extended attributes:", err)
	}
	forgeName(t, env.startRelease(t), "small at first", strings.Repeat("x", schema.MaxXattrBytes+1))
	refused(t, env.finish(KeepPrivileged, nil), "add --lossy")

	release, err := env.site.FindRelease("files")
	must(t, err)
	var lost error
	release.Lose = func(what error) { lost = errors.Join(lost, what) }
	must(t, release.Finish(t.Context(), openPlainCopy, KeepPrivileged, func(string) {}))

	refused(t, lost, `"user.large" of "/srv/files/hello"`)
	attrs, err := readAttributes(filepath.Join(env.out(), env.At, "hello"))
	if len(attrs.user) != 1 || string(attrs.user["color"]) != "red" {
		t.Errorf("the released file has the attributes %q, %v; want only color=red", attrs.user, err)
	}
}
