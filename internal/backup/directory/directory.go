// Package directory knows what a node needs of a directory that holds backups. It provides what can
// safely be provided, and says how to provide the rest.
//
// The directory must exist, on the storage that is meant for it, and the node's user must be able
// to write there. The systemd unit adds little to that: it leaves the decision to the directory's
// permissions, except in the system's own directories.
//
// The danger is a mount point on which nothing is mounted. Backups would fill the system's disk,
// and disappear beneath the next mount. Nothing is therefore written where the machine's
// configuration expects a mount that is missing, and nothing is created or handed over where the
// path merely looks like that.
//
// Most methods use the directory's file system, which may hang; see bucket.Dir.Do.
package directory

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	sdunit "github.com/coreos/go-systemd/v22/unit"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/mounts"
	"holdfast/internal/base/shell"
	"holdfast/internal/storage/datadir"
)

var (
	// closedDirs are those that packaging/holdfast.service hides or makes read-only.
	closedDirs = []string{"/boot", "/efi", "/etc", "/proc", "/root", "/run/user", "/sys", "/usr"}
	// systemDirs are part of every system. They are no mount points for backups even if they are
	// empty, and their own file systems count as the system's disk.
	systemDirs = []string{"/", "/home", "/opt", "/srv", "/var", "/var/backups", "/var/lib", "/var/local"}
	// mountDirs are meant to hold only mount points.
	mountDirs = []string{"/media", "/mnt"}
	// managedDirs are the directories in which a node creates and deletes replicas.
	managedDirs = []string{
		datadir.Volumes, datadir.Trash, datadir.Restored, datadir.Adopted, datadir.Released, datadir.Kept,
		datadir.FastParts,
	}
	// scratchDirs do not keep their files. The service has its own /tmp and /var/tmp.
	scratchDirs = []string{"/dev", "/run", "/tmp", "/var/tmp"}
)

func inAny(dirs []string, path string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return mounts.Contains(dir, path) })
}

// Machine is a node's machine at one moment.
type Machine struct {
	// Node is the node's name, for advice.
	Node string
	// UID is that of the node's user.
	UID int

	mounts mounts.Table
	// root is where the file system begins, which is "/" except in tests.
	root string
}

// Here returns this machine as this process sees it, with the process's user as that of the node.
func Here(node string) *Machine {
	return &Machine{Node: node, UID: os.Geteuid(), mounts: mounts.Read("/proc"), root: "/"}
}

// at returns the name by which to open a path.
func (m *Machine) at(path string) string { return filepath.Join(m.root, path) }

// Storage describes the mount that holds dir, without using it. onDemand means that the automounter
// provides it. The description then stays the same whether it is mounted or not.
func (m *Machine) Storage(dir string) (description string, onDemand bool) {
	dir = filepath.Clean(dir)
	for _, mount := range m.mounts {
		if mount.Kind == "autofs" && mounts.Contains(mount.Point, dir) {
			return mount.Point, true
		}
	}

	mount, _ := m.mounts.Find(dir)
	return fmt.Sprintln(mount.Point, mount.Device, mount.Root, slices.Contains(mount.Options, "ro")), false
}

// Split returns the longest part of dir that exists, and the rest, which may be "".
func (m *Machine) Split(dir string) (existing, rest string) {
	existing = filepath.Clean(dir)
	for existing != "/" {
		if _, err := os.Lstat(m.at(existing)); err == nil {
			break
		}
		rest = filepath.Join(filepath.Base(existing), rest)
		existing = filepath.Dir(existing)
	}
	return existing, rest
}

// Resolve returns dir without symbolic links, as far as it exists.
func (m *Machine) Resolve(dir string) string {
	existing, rest := m.Split(dir)
	resolved, err := filepath.EvalSymlinks(m.at(existing))
	if err != nil {
		return filepath.Clean(dir)
	}
	return filepath.Join("/", strings.TrimPrefix(resolved, m.root), rest)
}

// CheckStorage returns an error if what is written to dir would not reach lasting storage.
func (m *Machine) CheckStorage(dir string) error {
	dir = m.Resolve(dir)
	if point := m.missingMount(dir); point != "" {
		return fmt.Errorf("nothing is mounted on %s: run `mount %s` as root on node %s",
			point, shell.Quote(point), m.Node)
	}

	mount, _ := m.mounts.Find(dir)
	if inAny(scratchDirs, dir) && strings.Contains(mount.Root, "/systemd-private-") {
		return fmt.Errorf("the service has its own %s, which is deleted when it stops: use another directory",
			mount.Point)
	}
	return nil
}

// missingMount returns the mount point at or above dir that /etc/fstab or a mount unit names, if
// nothing is mounted there.
func (m *Machine) missingMount(dir string) string {
	fstab, _ := os.ReadFile(m.at("/etc/fstab")) // a missing one lists nothing
	if listed, missing := m.mounts.Unmounted(string(fstab), dir); missing {
		return listed.Point
	}

	for point := dir; point != "/"; point = filepath.Dir(point) {
		unit, err := os.Stat(m.at("/etc/systemd/system/" + sdunit.UnitNamePathEscape(point) + ".mount"))
		// A masked unit is a link to /dev/null.
		if err == nil && unit.Mode().IsRegular() && m.mounts.IsBare(point, dir) {
			return point
		}
	}
	return ""
}

// OnSystemDisk reports whether no file system has been mounted for dir, or above it.
func (m *Machine) OnSystemDisk(dir string) bool {
	for point := dir; !slices.Contains(systemDirs, point); point = filepath.Dir(point) {
		if !m.mounts.IsBare(point, point) {
			return false
		}
	}
	return true
}

// Judge examines the place of a new job's backups. It returns an error if the node itself may
// delete them there, and a warning if they would be lost together with the volumes or the machine.
func (m *Machine) Judge(dir string) (warning string, _ error) {
	dir = m.Resolve(dir)
	for inner := dir; inner != "/"; inner = filepath.Dir(inner) {
		if m.isNodesOwn(inner) {
			return fmt.Sprintf("%s is on a disk of node %s's own data, so its backups would be lost with that disk",
				dir, m.Node), nil
		}
		if slices.Contains(managedDirs, filepath.Base(inner)) && m.isNodesOwn(filepath.Dir(inner)) {
			return "", fmt.Errorf("the node manages %s by itself, and may delete what is there: use another directory",
				inner)
		}
	}

	if m.OnSystemDisk(dir) && !inAny(scratchDirs, dir) {
		return fmt.Sprintf("%s is on the system disk of node %s, so its backups would be lost with that machine. "+
			"If storage should be mounted there, mount it first", dir, m.Node), nil
	}
	return "", nil
}

// isNodesOwn reports whether dir is a node's data directory or one of its disks.
func (m *Machine) isNodesOwn(dir string) bool {
	exists := func(name string) bool { return m.ownerOf(filepath.Join(dir, name)) >= 0 }
	return exists("identity/node.json") || exists(datadir.DiskMark)
}

// suspectedMountPoint returns the part of dir that looks like a mount point without its mount, or
// "". No table lists what an administrator mounts by hand, or what ZFS mounts.
func (m *Machine) suspectedMountPoint(dir string) string {
	existing, rest := m.Split(dir)
	if !m.OnSystemDisk(existing) {
		return ""
	}

	firstMissing, _, _ := strings.Cut(rest, "/")
	switch {
	case rest != "" && (existing == "/" || slices.Contains(mountDirs, existing)):
		return filepath.Join(existing, firstMissing)
	case slices.Contains(systemDirs, existing) || m.isGiven(existing) || !m.isEmpty(existing):
		return ""
	case rest != "" || slices.Contains(mountDirs, filepath.Dir(existing)):
		return existing
	}
	return ""
}

// isGiven reports whether an administrator has given a directory to the node's user.
func (m *Machine) isGiven(dir string) bool { return m.UID != 0 && m.ownerOf(dir) == m.UID }

func (m *Machine) isEmpty(dir string) bool {
	opened, err := os.Open(m.at(dir))
	if err != nil {
		return false
	}
	defer opened.Close()
	return isEmpty(opened)
}

// ownerOf returns the owner of a file, or -1.
func (m *Machine) ownerOf(path string) int {
	var stat unix.Stat_t
	if unix.Stat(m.at(path), &stat) != nil {
		return -1
	}
	return int(stat.Uid)
}

// Explain returns an error that says how to remove the cause of err, which is the outcome of using
// dir. It returns err itself if the cause is none of the directory's needs.
func (m *Machine) Explain(dir string, err error) error {
	if !IsUnmet(err) {
		return err
	}
	if storageErr := m.CheckStorage(dir); storageErr != nil {
		return unmetError{text: storageErr.Error(), err: err}
	}

	dir = m.Resolve(dir)
	var text string
	switch {
	case inAny(closedDirs, dir):
		text = fmt.Sprintf("the service may not write to %s: use another directory, for example under /srv", dir)
	case errors.Is(err, syscall.EROFS):
		text = m.explainReadOnly(dir)
	case errors.Is(err, fs.ErrPermission):
		text = m.explainDenial(dir, err)
	default:
		text = m.explainAbsence(dir)
	}
	return unmetError{text: text, err: err}
}

// ErrMissing means that a directory for backups does not exist.
var ErrMissing = errors.New("does not exist")

// IsUnmet reports whether Explain has something to say about an error.
func IsUnmet(err error) bool {
	return errors.Is(err, ErrMissing) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)
}

// unmetError replaces the text of an error.
type unmetError struct {
	text string
	err  error
}

func (e unmetError) Error() string { return e.text }
func (e unmetError) Unwrap() error { return e.err }

func (m *Machine) explainAbsence(dir string) string {
	if inAny(scratchDirs, dir) {
		return fmt.Sprintf("directory %s does not exist, and Holdfast creates none among temporary files, where "+
			"backups do not last: use another directory, for example under /srv. For a test, create it yourself", dir)
	}

	create := m.asRoot(dir, "install -d -m 700 -o "+m.userName())
	if point := m.suspectedMountPoint(dir); point != "" {
		return fmt.Sprintf("directory %s does not exist, and nothing is mounted on %s: mount its storage there. "+
			"To keep new backups on the system's own disk instead, %s", dir, point, create)
	}
	return fmt.Sprintf("directory %s does not exist: check that its storage is mounted. For new backups, %s",
		dir, create)
}

func (m *Machine) explainReadOnly(dir string) string {
	// An administrator's own copy of the unit may still have the sandbox of release 1.1.
	system, _ := m.mounts.Find("/")
	underSystemd := os.Getenv("INVOCATION_ID") != ""
	if underSystemd && slices.Contains(system.Options, "ro") {
		return fmt.Sprintf("the systemd unit of node %s makes %s read-only: replace its ProtectSystem=strict with "+
			"ProtectSystem=full, as in the packaged unit, and restart the node", m.Node, dir)
	}

	mount, _ := m.mounts.Find(dir)
	return fmt.Sprintf("%s is read-only on node %s: check that %s is mounted, and shared, for writing",
		dir, m.Node, mount.Point)
}

func (m *Machine) explainDenial(dir string, err error) string {
	existing, rest := m.Split(dir)
	if rest != "" && unix.Access(m.at(existing), unix.X_OK) != nil {
		return fmt.Sprintf("the user %s may not enter %s: use another directory, or %s",
			m.userName(), existing, m.asRoot(existing, "setfacl -m u:"+m.userName()+":x"))
	}
	if rest != "" {
		return m.explainAbsence(dir)
	}

	denied := fmt.Sprintf("the user %s may not write to %s", m.userName(), dir)
	mount, _ := m.mounts.Find(dir)
	if mount.Kind == "cifs" || mount.Kind == "smb3" {
		return fmt.Sprintf("%s: on node %s, mount %s with the option uid=%s, as a user who may write to the share",
			denied, m.Node, mount.Point, m.userName())
	}

	// The directory may be open to all, while the files in it are another user's.
	culprit := dir
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok && unix.Access(m.at(dir), unix.W_OK|unix.X_OK) == nil {
		culprit, _ = m.Split(strings.TrimPrefix(pathErr.Path, strings.TrimSuffix(m.root, "/")))
	}
	owner := m.ownerOf(culprit)

	// The path may be a mistake, so only backups and empty directories are handed over.
	var giveAway string
	switch {
	case m.ownerOf(filepath.Join(dir, "format")) >= 0:
		giveAway = m.asRoot(dir, "chown -R "+m.userName()+":")
	case m.isEmpty(dir):
		giveAway = m.asRoot(dir, "chown "+m.userName()+":")
	case unix.Access(m.at(dir), unix.R_OK) == nil:
		giveAway = "leave its files alone, and name a new subdirectory of it instead"
	default:
		giveAway = "check that it is meant for these backups and has no other files, and then " +
			m.asRoot(dir, "chown "+m.userName()+":")
	}

	switch point := m.suspectedMountPoint(dir); {
	case point != "":
		return fmt.Sprintf("%s, and nothing is mounted on it: mount its storage there. "+
			"To keep backups on the system's own disk instead, %s", denied, giveAway)
	case owner == m.UID:
		return fmt.Sprintf("%s, although it owns %s: check its mode, and any rules of its server", denied, culprit)
	case owner > 0:
		return fmt.Sprintf("%s, because %s belongs to UID %d, and the user has UID %d on node %s. If another node "+
			"uses it, give the user the same UID on all nodes, or let the server map all users to one. If not, %s",
			denied, culprit, owner, m.UID, m.Node, giveAway)
	}
	return denied + ": " + giveAway
}

// asRoot returns the advice to run a command with a path as its last argument.
func (m *Machine) asRoot(path, command string) string {
	advice := fmt.Sprintf("run `%s %s` as root on node %s", command, shell.Quote(path), m.Node)
	if mount, _ := m.mounts.Find(path); strings.HasPrefix(mount.Kind, "nfs") {
		advice += fmt.Sprintf(". If the NFS server refuses that, do the same on the server, for UID %d", m.UID)
	}
	return advice
}

func (m *Machine) userName() string {
	id := strconv.Itoa(m.UID)
	if account, err := user.LookupId(id); err == nil {
		return account.Username
	}
	return id
}
