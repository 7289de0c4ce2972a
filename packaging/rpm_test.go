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
	enter := []string{
		"--mount", "--pid", "--fork", "--mount-proc=" + filepath.Join(c.root, "proc"), "rpm", "--root", c.root,
		"--dbpath", "/root/rpmdb",
	}
	if args[0] != "--query" {
		enter = append(enter, "--nodeps")
	}

	cmd := exec.Command("unshare", append(enter, args...)...)
	cmd.Dir = filepath.Join(c.root, "root")
	out, err := cmd.CombinedOutput()
	if err != nil || strings.Contains(string(out), "scriptlet failed") {
		c.t.Fatalf("rpm %q: got error %v, want it and all scriptlets to succeed\n%s", args, err, out)
	}
	return string(out)
}

// testRPM installs one version, upgrades to another, and removes the package.
func testRPM(t *testing.T, before, after []byte) {
	if _, err := exec.LookPath("rpm"); err != nil {
		t.Fatal("no rpm here: apt-get install rpm")
	}

	debian := newChroot(t)
	debian.write("/root/before.rpm", before)
	debian.write("/root/after.rpm", after)
	says := func(what, got, want string) {
		t.Helper()
		if !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}
	const enabled = "/etc/systemd/system/multi-user.target.wants/"
	clean := debian.paths()

	says("the installation", debian.rpm("--install", "before.rpm"), "not a cluster node yet")
	debian.rpm("--verify", "holdfast")
	says("the version", debian.run("holdfast", "--version"), "1.0.0~rc1")
	says("the data directory", debian.run("stat", "--format=%U %G %a", "/var/lib/holdfast"), "holdfast holdfast 750")
	needs := debian.rpm("--query", "--requires", "holdfast")
	if !strings.Contains(needs, "systemd\n") || strings.Contains(needs, "|") {
		t.Errorf("the package requires %q, want systemd, and no alternatives with |", needs)
	}
	debian.has(enabled+"holdfast.service", true)
	debian.has(enabled+"holdfast-groups.service", false)
	debian.has("/usr/share/lintian/overrides/holdfast", false)

	debian.write("/etc/holdfast/holdfast.env", []byte("GOMEMLIMIT=1GiB\n"))
	debian.write("/var/lib/holdfast/identity/node.json", []byte("{}"))
	debian.run("sh", "-c", "systemctl disable holdfast && systemctl enable holdfast-groups")
	debian.rpm("--upgrade", "after.rpm")
	says("the version", debian.run("holdfast", "--version"), "1.0.0\n")
	says("the changed setting", debian.run("cat", "/etc/holdfast/holdfast.env"), "GOMEMLIMIT=1GiB")
	debian.has(enabled+"holdfast.service", false)
	debian.has(enabled+"holdfast-groups.service", true)

	says("the removal", debian.rpm("--erase", "holdfast"), "/var/lib/holdfast is kept")
	debian.has("/var/lib/holdfast/identity/node.json", true)
	debian.has("/etc/holdfast/holdfast.env.rpmsave", true)
	debian.run("rm", "-r", "/var/lib/holdfast", "/etc/holdfast")
	for _, left := range debian.since(clean) {
		if strings.Contains(left, "holdfast") {
			t.Errorf("the removal left %s, want it gone", left)
		}
	}

	// From here on, the scriptlets believe that systemd is running. Every call to it fails, which
	// must not abort them.
	debian.run("mkdir", "-p", "/run/systemd/system")
	debian.program("/usr/bin/systemctl", "#!/bin/sh\n[ $1 = --quiet ] || echo \"$*\" >>/root/calls\nexit 1\n")
	for _, step := range []struct{ command, want string }{
		{"--install before.rpm", "daemon-reload\nstart holdfast.service\n"},
		{
			"--upgrade after.rpm",
			"daemon-reload\ntry-restart holdfast.service\nkill --kill-who=main --signal=HUP holdfast-groups.service\n",
		},
		{
			"--erase holdfast",
			"stop holdfast-groups.service\nstop holdfast.service holdfast-shutdown.service\ndaemon-reload\n",
		},
	} {
		debian.write("/root/calls", nil)
		debian.rpm(strings.Fields(step.command)...)
		if got := debian.run("cat", "/root/calls"); got != step.want {
			t.Errorf("rpm %s calls systemd with %q, want %q", step.command, got, step.want)
		}
	}
}
