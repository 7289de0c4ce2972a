//go:build packaging

package packaging

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// rpm runs the host's rpm on the chroot, where the scriptlets also run. The package's dependencies
// are installed, but are recorded only in dpkg's database.
func (c *chroot) rpm(args ...string) string {
	c.t.Helper()
	enter := []string{"--mount", "--pid", "--fork", "--mount-proc=" + filepath.Join(c.root, "proc"), "rpm", "--root", c.root, "--dbpath", "/root/rpmdb"}
	if args[0] != "--query" {
		enter = append(enter, "--nodeps")
	}
	cmd := exec.Command("unshare", append(enter, args...)...)
	cmd.Dir = filepath.Join(c.root, "root")
	out, err := cmd.CombinedOutput()
	if err != nil || strings.Contains(string(out), "scriptlet failed") {
		c.t.Fatalf("rpm %q: %v\n%s", args, err, out)
	}
	return string(out)
}

// testRPM installs one version, upgrades to another, and removes the package.
func testRPM(t *testing.T, before, after []byte) {
	if _, err := exec.LookPath("rpm"); err != nil {
		t.Fatal("no rpm here: apt-get install rpm")
	}
	c := newChroot(t)
	c.write("/root/before.rpm", before)
	c.write("/root/after.rpm", after)
	says := func(what, got, want string) {
		t.Helper()
		if !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}
	const enabled = "/etc/systemd/system/multi-user.target.wants/"
	clean := c.paths()

	says("the installation", c.rpm("--install", "before.rpm"), "not a cluster node yet")
	c.rpm("--verify", "holdfast")
	says("the version", c.run("holdfast", "--version"), "1.0.0~rc1")
	says("the data directory", c.run("stat", "--format=%U %G %a", "/var/lib/holdfast"), "holdfast holdfast 750")
	if needs := c.rpm("--query", "--requires", "holdfast"); !strings.Contains(needs, "systemd\n") || strings.Contains(needs, "|") {
		t.Errorf("it requires %q", needs)
	}
	c.has(enabled+"holdfast.service", true)
	c.has(enabled+"holdfast-groups.service", false)
	c.has("/usr/share/lintian/overrides/holdfast", false)

	c.write("/etc/holdfast/holdfast.env", []byte("GOMEMLIMIT=1GiB\n"))
	c.write("/var/lib/holdfast/identity/node.json", []byte("{}"))
	c.run("sh", "-c", "systemctl disable holdfast && systemctl enable holdfast-groups")
	c.rpm("--upgrade", "after.rpm")
	says("the version", c.run("holdfast", "--version"), "1.0.0\n")
	says("the changed setting", c.run("cat", "/etc/holdfast/holdfast.env"), "GOMEMLIMIT=1GiB")
	c.has(enabled+"holdfast.service", false)
	c.has(enabled+"holdfast-groups.service", true)

	says("the removal", c.rpm("--erase", "holdfast"), "/var/lib/holdfast is kept")
	c.has("/var/lib/holdfast/identity/node.json", true)
	c.has("/etc/holdfast/holdfast.env.rpmsave", true)
	c.run("rm", "-r", "/var/lib/holdfast", "/etc/holdfast")
	for _, left := range c.since(clean) {
		if strings.Contains(left, "holdfast") {
			t.Errorf("the removal left %s", left)
		}
	}

	// From here on, the scriptlets believe that systemd is running. Every call to it fails, which
	// must not abort them.
	c.run("mkdir", "-p", "/run/systemd/system")
	c.program("/usr/bin/systemctl", "#!/bin/sh\n[ $1 = --quiet ] || echo \"$*\" >>/root/calls\nexit 1\n")
	for _, step := range []struct{ command, want string }{
		{"--install before.rpm", "daemon-reload\nstart holdfast.service\n"},
		{"--upgrade after.rpm", "daemon-reload\ntry-restart holdfast.service\nkill --kill-who=main --signal=HUP holdfast-groups.service\n"},
		{"--erase holdfast", "stop holdfast-groups.service\nstop holdfast.service\ndaemon-reload\n"},
	} {
		c.write("/root/calls", nil)
		c.rpm(strings.Fields(step.command)...)
		if got := c.run("cat", "/root/calls"); got != step.want {
			t.Errorf("rpm %s calls systemd with %q, want %q", step.command, got, step.want)
		}
	}
}
