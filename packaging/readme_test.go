//go:build packaging

package packaging

import (
	"regexp"
	"strings"
	"testing"
)

// readmeScript runs the README's commands on a machine in the network that they assume, and mounts
// the volume that they create.
const readmeScript = guestPrelude + `
ip addr flush dev v0
ip addr add 10.0.0.11/24 dev v0
ip route add default dev v0

cd /srv
bash -ex /root/readme
check "exit code" echo $?
check "service" property ActiveState

modprobe nfsv4
timeout 120 mount -t nfs4 -o vers=4.2,addr=10.0.0.50,clientaddr=10.0.0.11 10.0.0.50:/data /mnt
check "mounted" stat -f -c %T /mnt
check "mode" stat -c %a /mnt
umount /mnt
systemctl poweroff --force --force
`

// TestReadmeInstallation runs the README's installation as it is written. It builds in a clone
// without tags, and installs on a Debian machine that can download nothing.
func TestReadmeInstallation(t *testing.T) {
	build, setUp := installationCommands(t, "../README.md", "Install")

	// The guide's first way is the start of the README's, so one run covers both.
	guideBuild, guideSetUp := installationCommands(t, "../docs/guide/install.md", "From source")
	if guideBuild != build {
		t.Errorf("the guide builds with %q, want the README's %q", guideBuild, build)
	}
	contains(t, setUp, guideSetUp)

	clone := t.TempDir()
	shell(t, clone, `git clone --quiet "$1" .`, newCheckout(t))
	shell(t, clone, build)

	debian := newChroot(t)
	copyModules(t, debian, "nfsv4", "tun", "veth")
	shell(t, clone, `cp -r dist "$1/srv"`, debian.root)
	debian.write("/root/readme", []byte(setUp))

	findings(t, debian, readmeScript, map[string]string{
		"exit code": "0",
		"service":   "active",
		"mounted":   "nfs",
		"mode":      "777",
	})
}

// installationCommands returns the two blocks of commands in a section of a page: those for the
// clone, and those for the new node.
func installationCommands(t *testing.T, page, heading string) (build, setUp string) {
	t.Helper()
	_, section, _ := strings.Cut(readText(t, page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")

	blocks := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1)
	if len(blocks) != 2 {
		t.Fatalf("%s has %d blocks of commands under %q, want 2", page, len(blocks), heading)
	}
	return blocks[0][1], blocks[1][1]
}
