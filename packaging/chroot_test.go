//go:build packaging || deploy || release

package packaging

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// These constants describe the system on which the package is tested.
const (
	suite  = "bookworm"
	mirror = "http://deb.debian.org/debian"
	// include lists the dependencies of the package and of a bootable guest. In a chroot, systemd
	// is installed but not running, as during an image build.
	include = "systemd,systemd-sysv,udev,kmod,iproute2,procps"
)

// chroot is a minimal Debian system in a directory.
type chroot struct {
	t    *testing.T
	root string
}

// newChroot unpacks a minimal Debian system with additional packages. The system is created once
// with debootstrap and kept in the user's cache directory.
func newChroot(t *testing.T, packages ...string) *chroot {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Fatal("needs root for chroot")
	}
	for _, tool := range []string{"unshare", "tar", "debootstrap"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Fatalf("no %s here: apt-get install debootstrap util-linux tar", tool)
		}
	}

	base := debianBase(t, strings.Join(append([]string{include}, packages...), ","))
	c := &chroot{t: t, root: filepath.Join(t.TempDir(), "root")}
	if err := os.Mkdir(c.root, 0o755); err != nil {
		t.Fatal(err)
	}

	unpack := exec.Command("tar", "--extract", "--numeric-owner", "--file", base, "--directory", c.root)
	if out, err := unpack.CombinedOutput(); err != nil {
		t.Fatalf("unpack %s: %v\n%s", base, err, out)
	}
	return c
}

// cacheDir returns the directory for what takes long to make, and does not change.
func cacheDir() string {
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = "/var/cache"
	}
	return filepath.Join(cache, "holdfast-test")
}

// debianBase returns an archive of a minimal Debian with the given packages.
func debianBase(t *testing.T, packages string) string {
	t.Helper()
	dir := cacheDir()
	archive := filepath.Join(dir, "debian-"+suite+"-"+runtime.GOARCH+"-"+strings.ReplaceAll(packages, ",", "+")+".tar")
	if _, err := os.Stat(archive); err == nil {
		return archive
	}

	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	root := filepath.Join(t.TempDir(), "base")
	bootstrap := exec.Command("debootstrap", "--variant=minbase", "--include="+packages, "--arch="+runtime.GOARCH,
		suite, root, mirror)
	if out, err := bootstrap.CombinedOutput(); err != nil {
		tail := out[max(0, len(out)-2000):]
		t.Fatalf("debootstrap cannot make a Debian here, is %s out of reach? %v\n%s", mirror, err, tail)
	}

	// The archive gets its name last, so that an interrupted run leaves no partial one in use.
	unfinished := archive + ".tmp"
	cmd := exec.Command("tar", "--create", "--numeric-owner", "--exclude=./var/cache/apt/archives/*.deb",
		"--exclude=./var/lib/apt/lists/*", "--file", unfinished, "--directory", root, ".")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("archive the Debian: %v\n%s", err, out)
	}
	if err := os.Rename(unfinished, archive); err != nil {
		t.Fatal(err)
	}
	return archive
}

// in returns the same chroot, bound to a subtest.
func (c *chroot) in(t *testing.T) *chroot { return &chroot{t: t, root: c.root} }

// run runs a command in the chroot, in its own mount and PID namespaces, and returns the output.
// The test stops if the command fails.
func (c *chroot) run(command ...string) string {
	c.t.Helper()
	out, err := c.try(command...)
	if err != nil {
		c.t.Fatalf("%q: %v\n%s", command, err, out)
	}
	return out
}

// try is like run, but returns a failure.
func (c *chroot) try(command ...string) (string, error) {
	enter := []string{"--mount", "--pid", "--fork", "--mount-proc=" + filepath.Join(c.root, "proc"), "chroot", c.root}
	cmd := exec.Command("unshare", append(enter, command...)...)
	cmd.Env = []string{
		"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LC_ALL=C",
		"DEBIAN_FRONTEND=noninteractive",
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// write creates a file in the chroot.
func (c *chroot) write(name string, content []byte) {
	c.t.Helper()
	path := filepath.Join(c.root, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		c.t.Fatal(err)
	}
	if err := os.WriteFile(path, content, 0o644); err != nil {
		c.t.Fatal(err)
	}
}

// program creates an executable file in the chroot.
func (c *chroot) program(name, script string) {
	c.t.Helper()
	c.write(name, []byte(script))
	if err := os.Chmod(filepath.Join(c.root, name), 0o755); err != nil {
		c.t.Fatal(err)
	}
}

// has checks that the file's existence matches want.
func (c *chroot) has(name string, want bool) {
	c.t.Helper()
	_, err := os.Lstat(filepath.Join(c.root, name))
	if exists := err == nil; exists != want {
		c.t.Errorf("%s exists: got %v (%v), want %v", name, exists, err, want)
	}
}

// devPackage runs `./dev package` and returns its output.
func devPackage(version, dist string) (string, error) {
	cmd := exec.Command("../dev", "package", version, runtime.GOARCH)
	cmd.Env = append(os.Environ(), "DIST="+dist)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// packages holds the packages of one version.
type packages struct{ deb, rpm []byte }

// buildPackage builds the packages for this machine's architecture.
func buildPackage(t *testing.T, version string) packages {
	t.Helper()
	dist := t.TempDir()
	if out, err := devPackage(version, dist); err != nil {
		t.Fatalf("./dev package %s: %v\n%s", version, err, out)
	}
	return readPackages(t, version, dist)
}

// releasedPackages returns the packages of an earlier release, as its own commit builds them. They
// are kept in the user's cache directory.
func releasedPackages(t *testing.T, version, commit string) packages {
	t.Helper()
	dist := filepath.Join(cacheDir(), "packages-"+commit+"-"+runtime.GOARCH)
	if _, err := os.Stat(dist); err == nil {
		return readPackages(t, version, dist)
	}

	// The directory gets its name last, so that an interrupted run leaves no partial one in use.
	const script = `git -C .. archive "$0" | tar -xC "$1"
		DIST="$2.tmp" WITHOUT_AWS=1 "$1/dev" package "$3"
		mv "$2.tmp" "$2"`
	build := exec.Command("bash", "-eo", "pipefail", "-c", script, commit, t.TempDir(), dist, version)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build release %s (a shallow clone needs `git fetch --unshallow`): %v\n%s", version, err, out)
	}
	return readPackages(t, version, dist)
}

// readPackages reads the packages of a version from the directory in which they were built.
func readPackages(t *testing.T, version, dist string) packages {
	t.Helper()
	read := func(name string) []byte {
		b, err := os.ReadFile(filepath.Join(dist, name))
		if err != nil {
			t.Fatal(err)
		}
		return b
	}

	machine := map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH]
	return packages{
		deb: read("holdfast_" + version + "_" + runtime.GOARCH + ".deb"),
		rpm: read("holdfast-" + version + "-1." + machine + ".rpm"),
	}
}

// copyModules copies the named user-mode kernel modules and their dependencies into the chroot.
func copyModules(t *testing.T, debian *chroot, names ...string) {
	t.Helper()
	versions, err := filepath.Glob("/usr/lib/uml/modules/*")
	if err != nil || len(versions) == 0 {
		t.Fatal("no modules of user-mode Linux here: apt-get install user-mode-linux")
	}

	from := versions[len(versions)-1]
	to := filepath.Join("/lib/modules", filepath.Base(from))
	copyFile := func(name string) {
		content, err := os.ReadFile(filepath.Join(from, name))
		if err != nil {
			t.Fatal(err)
		}
		debian.write(filepath.Join(to, name), content)
	}

	indexes, _ := filepath.Glob(filepath.Join(from, "modules.*"))
	for _, index := range indexes {
		copyFile(filepath.Base(index))
	}

	dependencies, err := os.ReadFile(filepath.Join(from, "modules.dep"))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(dependencies)) {
		module, needs, _ := strings.Cut(strings.TrimSpace(line), ":")
		if slices.Contains(names, strings.TrimSuffix(filepath.Base(module), ".ko")) {
			for _, name := range append(strings.Fields(needs), module) {
				copyFile(name)
			}
		}
	}
}

// keepTicking revives the clock of a user-mode kernel that has lost a timer signal, until the
// kernel exits; see test/lab/awake.go.
func keepTicking(kernel *os.Process) {
	time.Sleep(time.Minute) // the signal would kill a kernel that has no handler yet
	for kernel.Signal(syscall.SIGALRM) == nil {
		time.Sleep(time.Second)
	}
}
