// Package atrest finds out whether a directory is encrypted at rest. Holdfast has no cipher of its
// own for disks: dm-crypt or the storage does the work.
//
// It only asks the kernel, and never waits for the disk. sysfs and procfs, which need no
// privileges, say which devices a file system is on. Only a device's table shows the null cipher,
// or the plain part of an encryption in place that is not running. Reading it needs CAP_SYS_ADMIN,
// which the packaged service lacks, and without it both pass for encryption.
package atrest

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/cluster/config"
)

var (
	// cryptsetup also starts the UUIDs of dm-verity and dm-integrity with CRYPT-.
	cryptUUID = regexp.MustCompile(`^CRYPT-(LUKS[12]|PLAIN)-`)
	// opalUUID is a LUKS device that the drive encrypts, so that its table need have no cipher.
	opalUUID = regexp.MustCompile(`^CRYPT-LUKS2-OPAL-`)
	// overlayUUID is the device to which a LUKS device is mapped while `cryptsetup reencrypt` runs.
	overlayUUID = regexp.MustCompile(`^CRYPT-SUBDEV-.*-overlay$`)
	// localBus matches the path of a disk inside the machine, unless its model is virtual.
	localBus     = regexp.MustCompile(`/(ata\d+|nvme|usb\d+|end_device-[\d:]+)/`)
	virtualModel = regexp.MustCompile(`(?i)qemu|vbox|vmware|virtual|amazon|google|nvme_card|msft|microsoft|cloud`)
)

// Disk is the storage of a directory.
type Disk struct {
	sys               string   // where sysfs is mounted
	sysfsDir          string   // the directory of its device in sysfs
	xfsDevices        []string // the directories of the other devices of an XFS
	declaredEncrypted bool
	// readTable returns the table of a mapped device, or nil if it cannot be read.
	readTable func(name string) []target
}

// Find returns the storage of a directory. sys is where sysfs is mounted, or "" for /sys; proc and
// dev must be beside it. declared means that the administrator has declared the directory to be
// encrypted (config.Local.Encrypted).
func Find(sys, dir string, declared bool) Disk {
	disk := Disk{sys: cmp.Or(sys, "/sys"), declaredEncrypted: declared}
	control := disk.hostPath("/dev/mapper/control")
	disk.readTable = func(name string) []target { return readTable(control, name) }

	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err == nil {
		number := fmt.Sprintf("%d:%d", unix.Major(stat.Dev), unix.Minor(stat.Dev))
		disk.sysfsDir = filepath.Join(disk.sys, "dev/block", number)
		disk.xfsDevices = disk.findXFSDevices(number)
	}
	return disk
}

// hostPath returns where a path in /proc or /dev is.
func (d Disk) hostPath(path string) string { return filepath.Join(filepath.Dir(d.sys), path) }

// Encryption returns config.EncryptedYes if dm-crypt protects the disk, or else
// config.EncryptedDeclared if the administrator vouches for it, or else config.EncryptedNo or
// config.EncryptedUnknown. The result can change while the disk is mounted, as when LVM moves it.
func (d Disk) Encryption() string {
	found := config.EncryptedUnknown
	if d.sysfsDir != "" {
		found = weakest(append(d.examineAll(d.xfsDevices), d.examine(d.sysfsDir), d.examineExt4Journal()))
	}
	if d.declaredEncrypted && found != config.EncryptedYes {
		return config.EncryptedDeclared
	}
	return found
}

// examine returns the config.Encrypted value of a block device, given its directory in sysfs. It
// follows the device down to dm-crypt or to the disks.
func (d Disk) examine(device string) string {
	device, err := filepath.EvalSymlinks(device)
	if err != nil { // Btrfs, ZFS and overlays have device numbers of their own
		return config.EncryptedUnknown
	}
	if attribute(device, "partition") != "" {
		return d.examine(filepath.Dir(device)) // a partition's directory is inside that of its disk
	}

	slaves := entries(filepath.Join(device, "slaves"))
	uuid := attribute(device, "dm/uuid")
	if opalUUID.MatchString(uuid) {
		return config.EncryptedYes
	}
	if cryptUUID.MatchString(uuid) {
		overlay := slices.IndexFunc(slaves, func(slave string) bool {
			return overlayUUID.MatchString(attribute(slave, "dm/uuid"))
		})
		mapping := device
		if overlay >= 0 {
			mapping = slaves[overlay]
		}

		table := d.readTable(attribute(mapping, "dm/name"))
		switch {
		case table == nil && overlay >= 0:
			// A first encryption looks like the change of a key.
			return config.EncryptedUnknown
		case !slices.ContainsFunc(table, target.isPlain):
			return config.EncryptedYes
		}
	}

	if len(slaves) > 0 {
		return weakest(d.examineAll(slaves))
	}
	if localBus.MatchString(device) && !virtualModel.MatchString(attribute(device, "device/model")) {
		return config.EncryptedNo
	}
	// A virtual machine's host or a SAN may encrypt the disk.
	return config.EncryptedUnknown
}

func (d Disk) examineAll(devices []string) (found []string) {
	for _, device := range devices {
		found = append(found, d.examine(device))
	}
	return found
}

// weakest returns the value of storage that is built on several devices.
func weakest(found []string) string {
	switch {
	case slices.Contains(found, config.EncryptedNo):
		return config.EncryptedNo
	case slices.Contains(found, config.EncryptedUnknown):
		return config.EncryptedUnknown
	}
	return config.EncryptedYes
}

// attribute returns the text of a file in sysfs, or "". Each kind of device has only some files.
func attribute(dir, name string) string {
	text, _ := os.ReadFile(filepath.Join(dir, name))
	return strings.TrimSpace(string(text))
}

// entries returns the paths of a directory's entries, or none if it cannot be read.
func entries(dir string) (paths []string) {
	all, _ := os.ReadDir(dir)
	for _, entry := range all {
		paths = append(paths, filepath.Join(dir, entry.Name()))
	}
	return paths
}
