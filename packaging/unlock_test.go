//go:build packaging

package packaging

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// guideCommands returns the commands of a section of the guide to encryption.
func guideCommands(t *testing.T, section string) (script string) {
	t.Helper()
	page, err := os.ReadFile("../docs/how-to/encrypt-data-at-rest.md")
	_, text, found := strings.Cut(string(page), "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	if !found {
		t.Fatalf("the guide has no section %q: %v", section, err)
	}

	for _, m := range regexp.MustCompile(`(?m)^a# (.*)$`).FindAllStringSubmatch(text, -1) {
		script += m[1] + " || echo 'check failed: '$LINENO\n"
	}
	return strings.NewReplacer("/dev/sdb", "/dev/ubdb", "10.0.0.19", "127.0.0.1").Replace(script)
}

// unlockScript prepares the disk and the node at the first boot, and examines them at the second.
// At the third, the disk cannot be unlocked.
const unlockScript = guestPrelude + `
echo >>/root/boots
case $(wc -l </root/boots) in
1)
	COMMANDS
	holdfast init --peer 127.0.0.1:7420 --tick 50ms &&
	await holdfast volume create main --encryption required --copies 1 --listen 127.0.0.1:2049 \
		--reserve 64MiB --export /data --client 127.0.0.1:rw
	;;
2)
	serves() { holdfast status -o json | grep '"encrypted": "yes"' && holdfast volume list | grep 'main .* safe'; }
	await serves
	serves >/dev/null && echo "check served: yes"
	check "core dumps" awk '/core file/ { print $5, $6 }' /proc/$(property MainPID)/limits
	check "swap" property MemorySwapMax
	rm -rf /etc/cryptsetup-keys.d /var/lib/tang/*
	;;
3)
	asks() { ls /run/systemd/ask-password/ask.*; }
	await asks
	check "locked" property ActiveState
	check "waits" sh -c "systemctl list-jobs holdfast.service | grep -c 'start *waiting'"
	check "files on the root disk" ls -A /var/lib/holdfast
	;;
esac
sync
systemctl poweroff --force --force
`

// TestUnlock follows docs/how-to/encrypt-data-at-rest.md on Debian with systemd.
func TestUnlock(t *testing.T) {
	for _, section := range []string{"Unlock with a Tang server", "Unlock with a key file"} {
		t.Run(section, func(t *testing.T) {
			debian := newChroot(t, "cryptsetup", "e2fsprogs", "clevis-luks", "clevis-systemd", "tang")
			install(t, debian, "cbc", "ecb", "xts", "dm-crypt")
			debian.write("/etc/modules-load.d/test.conf", []byte("cbc\necb\nxts\ndm-crypt\n"))
			commands := guideCommands(t, "Create the disk") + guideCommands(t, section)
			debian.program("/root/check", strings.Replace(unlockScript, "COMMANDS", commands, 1))

			// A node that waits for its disk holds up multi-user.target.
			service := strings.Replace(guestService, "After=multi-user.target", "After=dbus.service", 1)
			debian.write("/etc/systemd/system/check.service", []byte(service))
			debian.run("systemctl", "enable", "check", "tangd.socket")

			disk := filepath.Join(t.TempDir(), "data.img")
			if err := os.WriteFile(disk, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := os.Truncate(disk, 2<<30); err != nil {
				t.Fatal(err)
			}

			root := rootImage(t, debian)
			for _, want := range []map[string]string{
				{"failed": ""},
				{"served": "yes", "core dumps": "0 0", "swap": "0"},
				{"locked": "inactive", "waits": "1", "files on the root disk": ""},
			} {
				compareFindings(t, boot(t, root, "ubd1="+disk), want)
				if t.Failed() {
					return
				}
			}
		})
	}
}
