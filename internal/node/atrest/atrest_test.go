package atrest

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestEncrypted(t *testing.T) {
	sys := t.TempDir()
	devices := map[string]string{}

	// add creates a device with one file, on top of other devices.
	add := func(path, file, text string, slaves ...string) {
		dir := filepath.Join(sys, "devices", path)
		devices[filepath.Base(path)] = dir

		err := errors.Join(
			os.MkdirAll(dir+"/slaves", 0o700),
			os.MkdirAll(filepath.Dir(dir+"/"+file), 0o700),
			os.WriteFile(dir+"/"+file, []byte(text+"\n"), 0o600),
		)
		for _, name := range slaves {
			err = errors.Join(err, os.Symlink(devices[name], dir+"/slaves/"+name))
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	add("pci0000:00/0000:00:17.0/ata1/host0/target0:0:0/0:0:0:0/block/sata", "device/model", "ST4000NM0035")
	add("pci0000:00/0000:00:17.0/ata1/host0/target0:0:0/0:0:0:0/block/sata/part", "partition", "1")
	add("pci0000:00/0000:01:00.0/nvme/nvme0/ssd", "device/model", "Samsung SSD 990")
	add("pci0000:00/0000:00:1f.0/nvme/nvme1/ebs", "device/model", "Amazon Elastic Block Store")
	add("pci0000:00/0000:00:1f.0/nvme/nvme1/ebs/ebspart", "partition", "1")
	add("pci0000:00/0000:00:05.0/virtio2/block/virtio", "size", "1")
	add("platform/host3/session1/target3:0:0/3:0:0:0/block/iscsi", "device/model", "LUN")
	add("virtual/block/luks", "dm/uuid", "CRYPT-LUKS2-01-a", "part")
	add("virtual/block/plain", "dm/uuid", "CRYPT-PLAIN-b", "ebs")
	add("virtual/block/integrity", "dm/uuid", "CRYPT-INTEGRITY-c", "ssd")
	add("virtual/block/verity", "dm/uuid", "CRYPT-VERITY-01-d", "virtio")
	add("virtual/block/md", "size", "1", "luks", "plain")
	add("virtual/block/md/mdpart", "partition", "1")
	add("virtual/block/lvm", "dm/uuid", "LVM-1", "mdpart")
	add("virtual/block/drbd", "size", "1", "lvm")
	add("virtual/block/diskless", "size", "1")
	add("virtual/block/halfplain", "dm/uuid", "LVM-2", "luks", "ssd", "virtio")
	add("virtual/block/halfvirtual", "dm/uuid", "LVM-3", "luks", "virtio")
	devices["btrfs"] = filepath.Join(sys, "dev/block/0:40")

	for want, names := range map[string][]string{
		"yes":     {"luks", "plain", "md", "lvm", "drbd"},
		"no":      {"sata", "part", "ssd", "integrity", "halfplain"},
		"unknown": {"ebs", "ebspart", "virtio", "iscsi", "verity", "diskless", "halfvirtual", "btrfs"},
	} {
		for _, name := range names {
			disk := Find(sys, sys, false /* declared */)
			disk.sysfsDir = devices[name]
			if got := disk.Encryption(); got != want {
				t.Errorf("%s: %s, want %s", name, got, want)
			}

			wantDeclared := "declared"
			if want == "yes" {
				wantDeclared = "yes"
			}
			disk.declaredEncrypted = true
			if got := disk.Encryption(); got != wantDeclared {
				t.Errorf("%s with a declaration: %s, want %s", name, got, wantDeclared)
			}
		}
	}
}
