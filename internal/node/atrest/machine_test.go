package atrest

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// machine is a directory with the files of sysfs, procfs and /dev. It is itself on its device dm-0,
// which is LUKS on the local disk sda.
type machine struct {
	t      *testing.T
	root   string
	number string // of dm-0
}

func newMachine(t *testing.T) *machine {
	m := &machine{t: t, root: t.TempDir()}
	var stat unix.Stat_t
	m.must(unix.Stat(m.root, &stat))
	m.number = fmt.Sprintf("%d:%d", unix.Major(stat.Dev), unix.Minor(stat.Dev))

	m.addDevice("sda", "", "")
	m.addDevice("sdb", "", "")
	m.addDevice("dm-0", "data", "CRYPT-LUKS2-01-data", "sda")
	m.addDevice("dm-1", "log", "CRYPT-LUKS2-02-log", "sdb")
	m.link("sys/dev/block/"+m.number, "sys/class/block/dm-0")
	return m
}

func (m *machine) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) write(path, text string) {
	path = filepath.Join(m.root, path)
	m.must(os.MkdirAll(filepath.Dir(path), 0o700))
	m.must(os.WriteFile(path, []byte(text+"\n"), 0o600))
}

func (m *machine) link(path, target string) {
	path = filepath.Join(m.root, path)
	m.must(os.MkdirAll(filepath.Dir(path), 0o700))
	m.must(os.Symlink(filepath.Join(m.root, target), path))
}

func (m *machine) addDevice(name, mapperName, uuid string, slaves ...string) {
	dir := "sys/devices/ata1/" + name
	m.write(dir+"/dm/name", mapperName)
	m.write(dir+"/dm/uuid", uuid)
	m.link("sys/class/block/"+name, dir)
	for _, slave := range slaves {
		m.link(dir+"/slaves/"+slave, "sys/class/block/"+slave)
	}
}

func (m *machine) disk() Disk { return Find(m.root+"/sys", m.root, false /* declared */) }

func TestExt4Journal(t *testing.T) {
	for _, tt := range []struct {
		name, task string
		journals   []string
		want       string
	}{
		{"internal", "99", []string{"dm-0-8", "sdb"}, "yes"},
		{"none", "<none>", []string{"sdb"}, "yes"},
		{"hidden", "99", nil, "yes"},
		{"plain", "99", []string{"sdb", "dm-1-8"}, "no"},
		{"encrypted", "99", []string{"dm-1", "sdb-8"}, "yes"},
		{"one of two", "99", []string{"dm-1", "sdb"}, "unknown"},
	} {
		m := newMachine(t)
		m.write("sys/fs/ext4/dm-0/journal_task", tt.task)
		for _, journal := range tt.journals {
			m.write("proc/fs/jbd2/"+journal+"/info", "")
		}
		if got := m.disk().Encryption(); got != tt.want {
			t.Errorf("journal %q: got %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestXFSDevices(t *testing.T) {
	for option, want := range map[string]string{
		"noquota":                "yes",
		"logdev=/dev/sdb":        "no",
		"rtdev=/dev/sdb":         "no",
		"logdev=/dev/dm-1":       "yes",
		"logdev=/dev/mapper/log": "yes",
		"logdev=/dev/vg/log":     "yes",
		"logdev=/dev/vg/missing": "unknown",
	} {
		m := newMachine(t)
		m.write("dev/dm-1", "")
		m.link("dev/vg/log", "dev/dm-1")
		m.write("proc/self/mountinfo", "21 20 0:999 / /other rw - xfs /dev/sdc rw,logdev=/dev/sdb\n"+
			"22 20 "+m.number+" / /data rw - xfs /dev/mapper/data rw,"+option)
		if got := m.disk().Encryption(); got != want {
			t.Errorf("%s: got %s, want %s", option, got, want)
		}
	}
}

// startReencryption adds the devices that `cryptsetup reencrypt` puts below dm-0 while it runs.
func (m *machine) startReencryption() {
	m.addDevice("dm-2", "data-hotzone-forward", "CRYPT-SUBDEV-01-data-hotzone-forward", "sda")
	m.addDevice("dm-3", "data-overlay", "CRYPT-SUBDEV-01-data-overlay", "dm-2", "sda")
	m.must(os.Remove(m.root + "/sys/class/block/dm-0/slaves/sda"))
	m.link("sys/class/block/dm-0/slaves/dm-3", "sys/class/block/dm-3")
}

func TestRunningEncryption(t *testing.T) {
	m := newMachine(t)
	m.startReencryption()
	if got := m.disk().Encryption(); got != "unknown" {
		t.Errorf("without the table: got %s, want unknown", got)
	}
}

// encodeTable returns what DM_TABLE_STATUS does for lines of the form "KIND PARAMETERS".
func encodeTable(lines []string) (data []byte) {
	for _, line := range lines {
		kind, parameters, _ := strings.Cut(line, " ")
		spec := unix.DmTargetSpec{Next: uint32(len(data) + unix.SizeofDmTargetSpec + len(parameters) + 1)}
		copy(spec.Target_type[:], kind)
		data, _ = binary.Append(data, binary.NativeEndian, spec)
		data = append(data, parameters+"\x00"...)
	}
	return data
}

func TestTables(t *testing.T) {
	const aes, linear = "crypt aes-xts-plain64 :64:logon:cryptsetup:01-d0 0 8:0 32768", "linear 8:0 32768"
	for _, tt := range []struct {
		device string
		lines  []string
		want   string
	}{
		{"data", []string{aes}, "yes"},
		{"data", []string{aes, aes}, "yes"},
		{"data", []string{"crypt cipher_null-ecb - 0 8:0 32768"}, "no"},
		{"data", []string{"crypt capi:ecb(cipher_null)-plain - 0 8:0 32768"}, "no"},
		{"data", []string{aes, linear}, "no"},
		{"data-overlay", []string{linear, aes, aes}, "no"},
		{"data-overlay", []string{aes, aes, aes}, "yes"},
	} {
		m := newMachine(t)
		tables := map[string][]string{"data": {linear}}
		tables[tt.device] = tt.lines
		if tt.device == "data-overlay" {
			m.startReencryption()
		}

		disk := m.disk()
		disk.readTable = func(name string) []target {
			return parseTable(encodeTable(tables[name]), uint32(len(tables[name])))
		}
		if got := disk.Encryption(); got != tt.want {
			t.Errorf("%s with the table %q: got %s, want %s", tt.device, tt.lines, got, tt.want)
		}
	}
}
