// Package atrest finds out whether a directory is encrypted at rest. Holdfast has no cipher of its
// own for disks: dm-crypt or the storage does the work.
//
// It reads only sysfs, which needs no privileges and never waits for the disk. sysfs does not name
// a device's cipher, so the null cipher passes for encryption.
package atrest

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	"holdfast/internal/cluster/config"
)

var (
	// cryptsetup also starts the UUIDs of dm-verity and dm-integrity with CRYPT-.
	cryptUUID = regexp.MustCompile(`^CRYPT-(LUKS[12]|PLAIN)-`)
	// localBus matches the path of a disk inside the machine, unless its model is virtual.
	localBus     = regexp.MustCompile(`/(ata\d+|nvme|usb\d+|end_device-[\d:]+)/`)
	virtualModel = regexp.MustCompile(`(?i)qemu|vbox|vmware|virtual|amazon|google|nvme_card|msft|microsoft|cloud`)
)

// Disk is the storage of a directory.
type Disk struct {
	sysfsDir          string // its directory in sysfs
	declaredEncrypted bool
}

// Find returns the storage of a directory. sys is where sysfs is mounted, or "" for /sys. declared
// means that the administrator has declared the directory to be encrypted (config.Local.Encrypted).
func Find(sys, dir string, declared bool) Disk {
	disk := Disk{declaredEncrypted: declared}
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err == nil {
		disk.sysfsDir = fmt.Sprintf("%s/dev/block/%d:%d",
			cmp.Or(sys, "/sys"), unix.Major(stat.Dev), unix.Minor(stat.Dev))
	}
	return disk
}

// Encryption returns config.EncryptedYes if dm-crypt protects the disk, or else
// config.EncryptedDeclared if the administrator vouches for it, or else config.EncryptedNo or
// config.EncryptedUnknown. The result can change while the disk is mounted, as when LVM moves it.
func (d Disk) Encryption() string {
	found := config.EncryptedUnknown
	if d.sysfsDir != "" {
		found = examine(d.sysfsDir)
	}
	if d.declaredEncrypted && found != config.EncryptedYes {
		return config.EncryptedDeclared
	}
	return found
}

// examine returns the config.Encrypted value of a block device, given its directory in sysfs. It
// follows the device down to dm-crypt or to the disks.
func examine(device string) string {
	device, err := filepath.EvalSymlinks(device)
	if err != nil { // Btrfs, ZFS and overlays have device numbers of their own
		return config.EncryptedUnknown
	}

	read := func(name string) []byte {
		text, _ := os.ReadFile(filepath.Join(device, name)) // each kind of device has only some files
		return text
	}
	if cryptUUID.Match(read("dm/uuid")) {
		return config.EncryptedYes
	}
	if len(read("partition")) > 0 {
		return examine(filepath.Dir(device)) // a partition's directory is inside that of its disk
	}

	var below []string
	slaves, _ := os.ReadDir(filepath.Join(device, "slaves"))
	for _, entry := range slaves {
		below = append(below, examine(filepath.Join(device, "slaves", entry.Name())))
	}

	if len(below) == 0 {
		if localBus.MatchString(device) && !virtualModel.Match(read("device/model")) {
			return config.EncryptedNo
		}
		// A virtual machine's host or a SAN may encrypt the disk.
		return config.EncryptedUnknown
	}

	// A device that is built on several others is only as safe as the weakest of them.
	switch {
	case slices.Contains(below, config.EncryptedNo):
		return config.EncryptedNo
	case slices.Contains(below, config.EncryptedUnknown):
		return config.EncryptedUnknown
	}
	return config.EncryptedYes
}
