//go:build integration || docs

package docs

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"holdfast/test/manual"
)

// plugDisk gives a machine a private /dev, in which loop device %[1]s appears as %[2]s, and the
// files in /etc that agents need.
const plugDisk = `set -e
mkdir /run/dev; /bin/mount -t tmpfs none /run/dev; cp -ax /dev/. /run/dev
rm -f /run%[2]s; cp -a %[1]s /run%[2]s; /bin/mount --bind /run/dev /dev
mkdir -p /etc/alternatives; ln -sf /usr/bin/gawk /etc/alternatives/awk
ln -sf /usr/bin/which.debianutils /etc/alternatives/which`

// disk attaches one shared, empty ext4 disk to the machines under the given name in /dev.
func (b *book) disk(device string, machines []string) error {
	if _, err := os.Stat("/usr/lib/ocf/resource.d/heartbeat/Filesystem"); err != nil {
		b.t.Fatal("the package resource-agents is not installed")
	}

	image := filepath.Join(b.site.dir, "disk.img")
	if out, err := exec.Command("mkfs.ext4", "-q", "-L", "files", image, "4G").CombinedOutput(); err != nil {
		return fmt.Errorf("make a file system: %w: %s", err, out)
	}
	loop, err := b.loopDevice(image)
	if err != nil {
		return err
	}

	for _, m := range machines {
		if err := b.run(&manual.Step{Machine: m, Command: fmt.Sprintf(plugDisk, loop, device)}); err != nil {
			return err
		}
	}
	return nil
}

// loopDevice returns a device for an image, which exists until the test ends.
func (b *book) loopDevice(image string) (string, error) {
	out, err := exec.Command("losetup", "--find", "--show", image).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("there is no loop device: %s", out)
	}
	loop := strings.TrimSpace(string(out))

	// A loop device that is detached while open disappears when its last user exits, however that
	// happens.
	held, err := os.Open(loop)
	if err != nil {
		return "", err
	}
	b.t.Cleanup(func() { held.Close() })
	if out, err := exec.Command("losetup", "--detach", loop).CombinedOutput(); err != nil {
		return "", fmt.Errorf("detach %s: %w: %s", loop, err, out)
	}
	return loop, nil
}
