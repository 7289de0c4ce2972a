package driver

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// Mounter mounts NFS.
type Mounter interface {
	// Mount and Unmount return the errors of mount(2) and umount(2).
	Mount(source, target string, flags uintptr, data string) error
	Unmount(target string) error
	// Mounted describes the mount at target, or returns nil. It does not contact the server.
	Mounted(target string) (*Mount, error)
}

// Mount is an entry of the mount table.
type Mount struct {
	Source   string
	ReadOnly bool
}

// Kernel is the Mounter for this machine. NFSv4 needs no helper programs.
type Kernel struct{}

// Mount implements Mounter.
func (Kernel) Mount(source, target string, flags uintptr, data string) error {
	return unix.Mount(source, target, "nfs4", flags, data)
}

// Unmount implements Mounter. It uses no force, which would discard cached writes, and fail the
// requests of other pods.
func (Kernel) Unmount(target string) error { return unix.Unmount(target, unix.UMOUNT_NOFOLLOW) }

// Mounted implements Mounter.
func (Kernel) Mounted(target string) (*Mount, error) {
	// The mount table has resolved paths. Resolving the target itself would contact the server.
	target = filepath.Clean(target)
	if dir, err := filepath.EvalSymlinks(filepath.Dir(target)); err == nil {
		target = filepath.Join(dir, filepath.Base(target))
	}

	found, err := mountinfo.GetMounts(mountinfo.SingleEntryFilter(target))
	if err != nil {
		return nil, fmt.Errorf("read the mount table: %w", err)
	}
	if len(found) == 0 {
		return nil, nil
	}

	options := strings.Split(found[0].Options, ",")
	return &Mount{Source: found[0].Source, ReadOnly: slices.Contains(options, "ro")}, nil
}

// mountOptions are the last arguments of mount(2), without the relay's address.
type mountOptions struct {
	flags uintptr
	data  []string
}

func (o mountOptions) readOnly() bool { return o.flags&unix.MS_RDONLY != 0 }

var (
	mountFlags = map[string]uintptr{
		"defaults":   0,
		"rw":         0,
		"ro":         unix.MS_RDONLY,
		"sync":       unix.MS_SYNCHRONOUS,
		"nosuid":     unix.MS_NOSUID,
		"nodev":      unix.MS_NODEV,
		"noexec":     unix.MS_NOEXEC,
		"noatime":    unix.MS_NOATIME,
		"nodiratime": unix.MS_NODIRATIME,
		"relatime":   unix.MS_RELATIME,
	}
	// relayOptions would bypass the relay, or be refused by it.
	relayOptions = []string{
		"addr", "clientaddr", "port", "proto", "udp", "rdma", "noresvport", "xprtsec", "sec", "minorversion",
	}
)

// parseMountOptions translates the mountOptions of a StorageClass or PersistentVolume.
func parseMountOptions(options []string) (mountOptions, error) {
	parsed := mountOptions{data: []string{"vers=4.2", "hard"}}
	for option := range strings.SplitSeq(strings.Join(options, ","), ",") {
		key, value, _ := strings.Cut(option, "=")
		flag, isFlag := mountFlags[option]
		isVersion := key == "vers" || key == "nfsvers"
		supportedVersion := isVersion && (value == "4.1" || value == "4.2")

		switch {
		case isFlag || option == "":
			parsed.flags |= flag
		case slices.Contains(relayOptions, key):
			return parsed, invalid("remove the mount option %s: the driver makes and secures the connection", option)
		case supportedVersion:
			parsed.data[0] = option // It replaces the default version.
		case isVersion:
			return parsed, invalid("remove the mount option %s: claims are mounted with NFS 4.2 or 4.1", option)
		default:
			parsed.data = append(parsed.data, option)
		}
	}
	return parsed, nil
}
