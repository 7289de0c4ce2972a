//go:build packaging

package packaging

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/test/uml"
)

// guestPrelude is the start of a script that runs on Debian with systemd as PID 1. Each line that
// starts with "check" is a result.
const guestPrelude = `#!/bin/bash
exec >/dev/console 2>&1
echo
check() { name=$1; shift; echo "check $name: $("$@" | tr '\n' ' ')"; }
property() { systemctl show holdfast --value --property="$1"; }
# await COMMAND...: until it succeeds, or two minutes are over.
await() { for i in $(seq 1200); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; }
gone() { [ "$(property MainPID)" != "$1" ]; }
back() { [ "$(property MainPID)" != "$1" ] && [ "$(property ActiveState)" = active ]; }

ip link add v0 type veth peer name v1
ip link set v0 up
ip link set v1 up
ip addr add 10.94.0.1/24 dev v0
`

const guestScript = guestPrelude + `
check "no node yet" property ConditionResult
check "no node yet, state" property ActiveState
check "system" systemctl is-system-running

mkdir -p /var/lib/holdfast/identity
echo '{}' >/var/lib/holdfast/identity/node.json
systemctl start holdfast
check "started" property ActiveState
check "status" property StatusText
journalctl --unit holdfast --output cat | grep '^probe:' | while read -r _ what; do echo "check $what"; done

before=$(property MainPID)
touch /var/lib/holdfast/hang
await gone "$before"
rm /var/lib/holdfast/hang
await back "$before"
check "restarts after a hang" property NRestarts
check "stacks in the journal" sh -c "journalctl --unit holdfast | grep -c 'SIGABRT: abort'"

before=$(property MainPID)
kill -KILL "$before"
await back "$before"
check "restarts after a kill" property NRestarts

before=$(property MainPID)
dpkg --install /root/holdfast.deb >/dev/null
check "after an upgrade" property ActiveState
[ "$(property MainPID)" != "$before" ] && echo "check upgrade restarts: yes"

systemctl stop holdfast
check "stopped" property ActiveState
check "stopped, result" property Result
check "stopped in order" sh -c "journalctl --unit holdfast --output cat | grep -c '^probe: stopped'"
systemctl start holdfast
dpkg --purge holdfast >/dev/null
check "after a purge" pgrep --exact --count probe
check "data after a purge" ls /var/lib/holdfast
sync
systemctl poweroff --force --force
`

const guestService = `[Unit]
After=multi-user.target
[Service]
ExecStart=/root/check
[Install]
WantedBy=multi-user.target
`

// probeDropIn runs the probe instead of the daemon, with a watchdog timeout short enough for a
// test.
const probeDropIn = `[Service]
ExecStart=
ExecStart=/usr/local/bin/probe
WatchdogSec=20s
`

// TestUnit boots Debian with the package under user-mode Linux and runs a probe, instead of the
// daemon, that tries every operation the daemon needs.
func TestUnit(t *testing.T) {
	debian := newGuest(t)
	build := exec.Command("go", "build", "-o", filepath.Join(debian.root, "usr/local/bin/probe"), "./probe")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the probe: %v\n%s", err, out)
	}
	debian.write("/etc/systemd/system/holdfast.service.d/probe.conf", []byte(probeDropIn))

	want := map[string]string{
		"no node yet": "no", "no node yet, state": "inactive", "system": "running",
		"started": "active", "status": "holds the address",
		"address": "ok", "privileged port": "ok", "data directory": "ok", "runtime directory": "ok",
		"timer slack": "ok", "listen backlog": "ok", "files": "ok", "confinement": "ok",
		"restarts after a hang": "1", "stacks in the journal": "1", "restarts after a kill": "2",
		"after an upgrade": "active", "upgrade restarts": "yes",
		"stopped": "inactive", "stopped, result": "success", "stopped in order": "2",
		"after a purge": "0", "data after a purge": "identity",
	}
	findings(t, debian, guestScript, want)
}

// newGuest returns a bootable Debian system with the package and the given additional kernel
// modules.
func newGuest(t *testing.T, modules ...string) *chroot {
	t.Helper()
	debian := newChroot(t)
	install(t, debian, modules...)
	return debian
}

// install adds the package and kernel modules to a Debian system.
func install(t *testing.T, debian *chroot, modules ...string) {
	t.Helper()
	for _, tool := range []string{uml.Program, "mke2fs"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Fatalf("no %s here: apt-get install user-mode-linux e2fsprogs", tool)
		}
	}

	copyModules(t, debian, append(modules, "tun", "veth")...)
	debian.write("/root/holdfast.deb", buildPackage(t, "1.0.0").deb)
	debian.run("dpkg", "--install", "/root/holdfast.deb")
}

// findings boots a guest that runs the script and compares the results with want.
func findings(t *testing.T, debian *chroot, script string, want map[string]string) {
	t.Helper()
	debian.program("/root/check", script)
	debian.write("/etc/systemd/system/check.service", []byte(guestService))
	debian.run("systemctl", "enable", "check")

	compareFindings(t, boot(t, rootImage(t, debian)), want)
}

// compareFindings compares the results on a guest's console with want.
func compareFindings(t *testing.T, console string, want map[string]string) {
	t.Helper()
	got := make(map[string]string)
	for line := range strings.Lines(console) {
		// The console is a terminal, so a slow command shows its progress there, and erases it.
		const eraseLine = "\x1b[K"
		if i := strings.LastIndex(line, eraseLine); i >= 0 {
			line = line[i+len(eraseLine):]
		}

		if finding, ok := strings.CutPrefix(strings.TrimSpace(line), "check "); ok {
			name, value, _ := strings.Cut(finding, ":")
			got[name] = strings.TrimSpace(value)
		}
	}

	for name, value := range want {
		if got[name] != value {
			t.Errorf("%s: %q, want %q", name, got[name], value)
		}
	}
	if t.Failed() {
		t.Logf("console:\n%s", console)
	}
}

// rootImage returns a disk with a copy of the chroot.
func rootImage(t *testing.T, c *chroot) string {
	t.Helper()
	image := filepath.Join(t.TempDir(), "root.img")
	mkfs := exec.Command("mke2fs", "-q", "-t", "ext4", "-d", c.root, image, "1536M")
	if out, err := mkfs.CombinedOutput(); err != nil {
		t.Fatalf("make the guest's disk: %v\n%s", err, out)
	}
	return image
}

// boot runs a guest until it powers off, and returns its console output.
func boot(t *testing.T, image string, options ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()

	argv, err := uml.Prepare(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	argv = append(argv, uml.Program, "ubd0="+image, "root=/dev/ubda", "rw", "mem=512M", "con=null",
		"con0=null,fd:1", "quiet", "systemd.show_status=0")
	argv = append(argv, options...)

	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	var out strings.Builder
	cmd.Stdout = &out
	cmd.Stderr = &out

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go keepTicking(cmd.Process)

	if err := cmd.Wait(); err != nil {
		t.Fatalf("the guest did not power itself off (%v): %s\n%s", err, uml.Cause(out.String()), &out)
	}
	return out.String()
}
