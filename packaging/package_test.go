//go:build packaging

// Package packaging holds the sources of the Debian package and the RPM. Its test installs,
// upgrades and removes both on a minimal Debian system.
package packaging

import (
	"bytes"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"holdfast/internal/cluster/config"
)

// unitPath is the path of the unit in the package.
const unitPath = "/usr/lib/systemd/system/holdfast.service"

func TestPackage(t *testing.T) {
	debian := newChroot(t)
	// Release candidates come before the release: 1.0.0~rc1 < 1.0.0.
	before := buildPackage(t, "1.0.0~rc1")
	after := buildPackage(t, "1.0.0")
	if again := buildPackage(t, "1.0.0"); !bytes.Equal(again.deb, after.deb) || !bytes.Equal(again.rpm, after.rpm) {
		t.Error("the same version was built twice and differs")
	}

	debian.write("/root/before.deb", before.deb)
	debian.write("/root/after.deb", after.deb)
	clean := debian.paths()

	t.Run("rpm", func(t *testing.T) { testRPM(t, before.rpm, after.rpm) })

	t.Run("install", func(t *testing.T) {
		debian := debian.in(t)
		out := debian.run("dpkg", "--install", "/root/before.deb")
		if !strings.Contains(out, "not a cluster node yet") {
			t.Errorf("the package does not say what to do next:\n%s", out)
		}

		if got := debian.run("holdfast", "--version"); !strings.Contains(got, "1.0.0~rc1") {
			t.Errorf("holdfast --version says %q, want 1.0.0~rc1", got)
		}
		if got := debian.run("holdfast", "__complete", "stat"); !strings.Contains(got, "status") {
			t.Errorf("the completion of stat is %q, want status", got)
		}

		const homeAndShell = ":/var/lib/holdfast:/usr/sbin/nologin\n"
		if got := debian.run("getent", "passwd", "holdfast"); !strings.HasSuffix(got, homeAndShell) {
			t.Errorf("the user is %q, want it to end in %q", got, homeAndShell)
		}
		if got := debian.run("stat", "--format=%U %G %a", "/var/lib/holdfast"); got != "holdfast holdfast 750\n" {
			t.Errorf("the data directory has owner, group and mode %q, want holdfast holdfast 750", got)
		}

		for _, name := range []string{
			"/etc/holdfast/holdfast.env", "/etc/holdfast/holdfast.yaml", "/usr/share/man/man8/holdfast.8.gz",
			"/usr/share/man/man8/holdfast-serve.8.gz",
			"/usr/share/bash-completion/completions/holdfast", "/usr/share/zsh/vendor-completions/_holdfast",
			"/usr/share/fish/vendor_completions.d/holdfast.fish",
			"/usr/share/doc/holdfast/copyright", unitPath, "/usr/lib/firewalld/services/holdfast.xml",
			"/usr/lib/firewalld/services/holdfast-nfs.xml",
			"/usr/share/doc/holdfast/manual/index.html", "/usr/share/doc/holdfast/manual/guide/symptoms.html",
		} {
			if got := debian.run("stat", "--format=%U %G %a", name); got != "root root 644\n" {
				t.Errorf("%s has owner, group and mode %q, want root root 644", name, got)
			}
		}

		local, err := config.LoadLocal(filepath.Join(debian.root, config.DefaultLocalPath))
		if err != nil || !cmp.Equal(local, defaults(t), cmpopts.IgnoreUnexported(config.Local{})) {
			t.Errorf("the node's own file as it is installed says %+v, %v; want the defaults, %+v",
				local, err, defaults(t))
		}

		if got := debian.run("systemctl", "is-enabled", "holdfast"); got != "enabled\n" {
			t.Errorf("the service is %q, want enabled", got)
		}
	})

	t.Run("unit", func(t *testing.T) {
		debian := debian.in(t)
		if out := debian.run("systemd-analyze", "verify", "--man=no", unitPath); out != "" {
			t.Errorf("systemd-analyze verify: want no output, got:\n%s", out)
		}
		// This fails if the unit's exposure exceeds 2.5 on systemd's scale of 10.
		debian.run("systemd-analyze", "security", "--offline=true", "--threshold=25", unitPath)
	})

	const setting = "GOMEMLIMIT=1GiB\n"
	t.Run("upgrade", func(t *testing.T) {
		debian := debian.in(t)
		debian.write("/etc/holdfast/holdfast.env", []byte(setting))
		debian.write("/var/lib/holdfast/identity/node.json", []byte("{}"))
		debian.run("systemctl", "disable", "holdfast")

		out := debian.run("dpkg", "--install", "/root/after.deb")
		if strings.Contains(out, "not a cluster node yet") {
			t.Errorf("the machine is a node, but the package says that it is not:\n%s", out)
		}
		if got := debian.run("holdfast", "--version"); !strings.Contains(got, "1.0.0\n") {
			t.Errorf("holdfast --version says %q, want 1.0.0", got)
		}
		if got := debian.run("cat", "/etc/holdfast/holdfast.env"); got != setting {
			t.Errorf("the changed setting is %q now, want %q", got, setting)
		}
		if got := debian.run("sh", "-c", "systemctl is-enabled holdfast || true"); got != "disabled\n" {
			t.Errorf("the service is %q now, want it to stay disabled", got)
		}
	})

	t.Run("remove", func(t *testing.T) {
		debian := debian.in(t)
		debian.run("dpkg", "--remove", "holdfast")
		debian.has("/usr/bin/holdfast", false)
		debian.has(unitPath, false)
		debian.has("/etc/holdfast/holdfast.env", true)
		debian.has("/var/lib/holdfast/identity/node.json", true)

		debian.run("dpkg", "--install", "/root/after.deb")
		if got := debian.run("cat", "/etc/holdfast/holdfast.env"); got != setting {
			t.Errorf("after removal and installation the changed setting is %q, want %q", got, setting)
		}
		if got := debian.run("sh", "-c", "systemctl is-enabled holdfast || true"); strings.Contains(got, "masked") {
			t.Errorf("after removal and installation the service is %q, want it unmasked", got)
		}
	})

	t.Run("purge", func(t *testing.T) {
		debian := debian.in(t)
		out := debian.run("dpkg", "--purge", "holdfast")
		if !strings.Contains(out, "/var/lib/holdfast is kept") {
			t.Errorf("the purge does not say that data is kept:\n%s", out)
		}
		debian.has("/var/lib/holdfast/identity/node.json", true)
		want := []string{"/var/lib/holdfast", "/var/lib/holdfast/identity", "/var/lib/holdfast/identity/node.json"}
		if left := debian.since(clean); !slices.Equal(left, want) {
			t.Errorf("the purge left %q, want %q", left, want)
		}

		debian.run("rm", "-r", "/var/lib/holdfast/identity")
		// The data may be on a separate file system, as the manual recommends.
		debian.run("dpkg", "--install", "/root/after.deb")
		out = debian.run("sh", "-c",
			"mount -t tmpfs none /var/lib/holdfast && mkdir /var/lib/holdfast/lost+found && dpkg --purge holdfast")
		if strings.Contains(out, "is kept") {
			t.Errorf("the purge speaks of data where there is none:\n%s", out)
		}

		debian.run("dpkg", "--install", "/root/after.deb")
		debian.run("dpkg", "--purge", "holdfast")
		if left := debian.since(clean); len(left) > 0 {
			t.Errorf("the purge of a node without data left %q, want nothing", left)
		}
	})

	// From here on, the scripts believe that systemd is running.
	t.Run("running", func(t *testing.T) {
		debian := debian.in(t)
		debian.program("/usr/local/sbin/systemctl", "#!/bin/sh\n")
		debian.program("/usr/local/sbin/deb-systemd-invoke", "#!/bin/sh\necho \"$*\" >>/root/calls\n")
		for _, step := range []struct{ name, command, want string }{
			{"first installation", "dpkg --install /root/before.deb", "start holdfast.service\n"},
			// The old daemon keeps running until the files are installed, then hands over as it
			// stops.
			{"upgrade", "dpkg --install /root/after.deb", "try-restart holdfast.service\n"},
			{"removal", "dpkg --remove holdfast", "stop holdfast.service holdfast-shutdown.service\n"},
			{"installation after removal", "dpkg --install /root/after.deb", "start holdfast.service\n"},
			{"removal once more", "dpkg --remove holdfast", "stop holdfast.service holdfast-shutdown.service\n"},
			{"purge", "dpkg --purge holdfast", ""},
		} {
			got := debian.run("sh", "-c",
				"mkdir -p /run/systemd/system; : >/root/calls; "+step.command+" >/dev/null; cat /root/calls")
			if got != step.want {
				t.Errorf("%s calls systemd with %q, want %q", step.name, got, step.want)
			}
		}
	})
}

// defaults returns a node's default local settings.
func defaults(t *testing.T) *config.Local {
	t.Helper()
	local, err := config.ParseLocal(config.DefaultLocalPath, nil)
	if err != nil {
		t.Fatal(err)
	}
	return local
}

// TestVersionIsChecked passes `./dev package` a version that Debian would reject.
func TestVersionIsChecked(t *testing.T) {
	for _, version := range []string{"v1.0", "1.0-1", "1.0 ", "1:2"} {
		out, err := devPackage(version, t.TempDir())
		if err == nil || !strings.Contains(out, "invalid package version") {
			t.Errorf("./dev package %q: got %v, want it to fail with \"invalid package version\"\n%s",
				version, err, out)
		}
	}
}

// paths returns all files and directories except those that dpkg always leaves behind.
func (c *chroot) paths() map[string]bool {
	c.t.Helper()
	all := make(map[string]bool)
	err := filepath.WalkDir(c.root, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		path = strings.TrimPrefix(path, c.root)
		switch path {
		case "/var/lib/dpkg", "/var/log", "/root", "/run", "/proc", "/tmp":
			return filepath.SkipDir
		}
		all[path] = true
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}
	return all
}

// since returns the paths that exist now but are not in before, ignoring copies of the user
// database.
func (c *chroot) since(before map[string]bool) []string {
	c.t.Helper()
	var added []string
	for path := range c.paths() {
		isBackup := strings.HasPrefix(path, "/etc/") && strings.HasSuffix(path, "-")
		ofUserDatabase := isBackup || path == "/etc/.pwd.lock"
		if !before[path] && !ofUserDatabase {
			added = append(added, path)
		}
	}

	slices.Sort(added)
	return added
}

// TestAWSPackage installs holdfast-aws and runs its agents under the names that Holdfast uses.
func TestAWSPackage(t *testing.T) {
	debian := newChroot(t)
	dist := t.TempDir()
	build := exec.Command("../dev", "package", "-aws", "1.0.0", runtime.GOARCH)
	build.Env = append(os.Environ(), "DIST="+dist)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("./dev package: %v\n%s", err, out)
	}

	for _, name := range []string{"holdfast", "holdfast-aws"} {
		deb, err := os.ReadFile(filepath.Join(dist, name+"_1.0.0_"+runtime.GOARCH+".deb"))
		if err != nil {
			t.Fatal(err)
		}
		debian.write("/root/"+name+".deb", deb)
		debian.run("dpkg", "--install", "/root/"+name+".deb")
	}

	const agents = "/usr/lib/ocf/resource.d/holdfast/"
	for command, want := range map[string]string{
		"holdfast-aws --version":                               "1.0.0",
		"dpkg --listfiles holdfast-aws":                        "holdfast-aws-boot.8.gz",
		"/usr/sbin/fence_holdfast_aws -o metadata":             `name="plug"`,
		agents + "aws-route meta-data":                         `name="aws-route"`,
		agents + "aws-address meta-data":                       `name="aws-address"`,
		agents + "aws-route53 meta-data":                       `name="aws-route53"`,
		"systemd-analyze verify --man=no holdfast-aws.service": "",
	} {
		if got := debian.run(strings.Fields(command)...); !strings.Contains(got, want) {
			t.Errorf("%s prints %q, want it to contain %q", command, got, want)
		}
	}
}
