package atrest

import (
	"os"
	"path/filepath"
	"strings"

	"holdfast/internal/base/mounts"
	"holdfast/internal/cluster/config"
)

// A journal has the names of files, and can have their data, so its device must be encrypted too.

// findXFSDevices returns the directories in sysfs of the log and real-time devices of the file
// system with the given major:minor.
func (d Disk) findXFSDevices(number string) (devices []string) {
	for _, mount := range mounts.Read(d.hostPath("/proc")) {
		if mount.Device != number {
			continue
		}
		for _, option := range mount.Options {
			if name, path, _ := strings.Cut(option, "="); name == "logdev" || name == "rtdev" {
				devices = append(devices, d.deviceAt(path))
			}
		}
		break
	}
	return devices
}

// deviceAt returns the directory in sysfs for a path in /dev, which need not exist. It goes by
// names, because a container has few devices in /dev.
func (d Disk) deviceAt(path string) string {
	path = d.hostPath(path)
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}

	all := filepath.Join(d.sys, "class/block")
	dir, name := filepath.Split(path)
	if filepath.Base(dir) == "mapper" {
		for _, device := range entries(all) {
			if attribute(device, "dm/name") == name {
				return device
			}
		}
	}
	return filepath.Join(all, name)
}

// examineExt4Journal returns the config.Encrypted value of the external journal of an ext4, or
// config.EncryptedYes if there is no sign of one.
func (d Disk) examineExt4Journal() string {
	device, err := filepath.EvalSymlinks(d.sysfsDir)
	if err != nil {
		return config.EncryptedYes
	}
	name := filepath.Base(device)
	if task := attribute(filepath.Join(d.sys, "fs/ext4", name), "journal_task"); task == "" || task == "<none>" {
		return config.EncryptedYes
	}

	// The mount options do not name the journal. The kernel lists an external one as DEVICE, and an
	// internal one as DEVICE-INODE.
	var external []string
	for _, path := range entries(d.hostPath("/proc/fs/jbd2")) {
		journal := filepath.Base(path)
		other := filepath.Join(d.sys, "class/block", journal)
		if _, err := os.Stat(other); err == nil {
			external = append(external, other)
		} else if strings.HasPrefix(journal, name+"-") {
			return config.EncryptedYes
		}
	}

	// Nothing says which file system an external journal belongs to.
	found := weakest(d.examineAll(external))
	if found == config.EncryptedNo && len(external) > 1 {
		return config.EncryptedUnknown
	}
	return found
}
