package grouprunner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"holdfast/internal/cluster/config"
)

// mount is a file system. Its agent starts dozens of programs while clients wait for a move, so the
// common case is tried without the agent. If that does not succeed immediately, the agent takes
// over.
type mount struct {
	*agent
	config.MountResource
	bind bool
}

func newMount(tracker programTracker, spec config.MountResource, instance string) mount {
	with := []string{"device=" + spec.Device, "directory=" + spec.At}
	if spec.Type != "" {
		with = append(with, "fstype="+spec.Type)
	}
	if spec.Options != "" {
		with = append(with, "options="+spec.Options)
	}

	return mount{
		agent:         newAgent(tracker, "heartbeat", "Filesystem", instance, with),
		MountResource: spec,
		bind:          slices.Contains(strings.Split(spec.Options, ","), "bind"),
	}
}

// notMounted is the exit code of mountpoint(1) for a path that is not a mount point. Older versions
// exit with 1, as they do for errors.
const notMounted = 32

// quickCheck returns the mount's condition without running the agent. The result failing means only
// that it cannot tell, so the agent must be consulted. The result unclear means that the agent must
// not be run for this mount point.
func (m mount) quickCheck(ctx context.Context) (condition, error) {
	code, device, err := run(ctx, agentEnv, "mountpoint", "--fs-devno", m.At)
	switch {
	case err != nil:
		return failing, nil
	case code == notMounted:
		return down, errors.New("the file system is not mounted")
	case !m.bind && isRootDevice(device):
		// The agent would mistake the root file system for the group's and kill every process in
		// order to unmount it.
		return unclear, &unableError{
			"part of the node's root file system is mounted at " + m.At + "; unmount it, or use another mount point",
		}
	case code == 0:
		return up, nil
	}
	return failing, nil
}

// isRootDevice reports whether a device number is that of the root file system.
func isRootDevice(device string) bool {
	var root unix.Stat_t
	err := unix.Stat("/", &root)
	return err == nil && device == deviceNumber(root.Dev)
}

func deviceNumber(dev uint64) string { return fmt.Sprintf("%d:%d", unix.Major(dev), unix.Minor(dev)) }

// isSimple reports whether the file system needs no fsck, is on a disk that exists, and is
// unrelated to any other mount.
func (m mount) isSimple() bool {
	needsFsck := m.Type != "ext4" && m.Type != "xfs"
	if needsFsck || !strings.HasPrefix(m.Device, "/dev/") {
		return false
	}

	var disk unix.Stat_t
	if err := unix.Stat(m.Device, &disk); err != nil || disk.Mode&unix.S_IFMT != unix.S_IFBLK {
		return false
	}

	table, err := procfs.GetMounts()
	return err == nil && standsAlone(table, deviceNumber(disk.Rdev), m.At)
}

// standsAlone reports whether, according to table, the device is mounted nowhere but at the given
// directory and nothing else is mounted at or below that directory. device has the form
// MAJOR:MINOR.
func standsAlone(table []*procfs.MountInfo, device, dir string) bool {
	for _, entry := range table {
		sameDevice := entry.MajorMinorVer == device
		sameDir := entry.MountPoint == dir
		below := strings.HasPrefix(entry.MountPoint, dir+"/")
		if sameDevice != sameDir || below {
			return false
		}
	}
	return true
}

func (m mount) check(ctx context.Context) (condition, error) {
	if state, err := m.quickCheck(ctx); state != failing {
		return state, err
	}
	return m.agent.check(ctx)
}

func (m mount) start(ctx context.Context) error {
	state, err := m.quickCheck(ctx)
	if state == unclear {
		return err // the agent must not touch this mount point; see quickCheck
	}

	if state == down && m.isSimple() {
		if mounted := m.quickMount(ctx); mounted {
			return nil
		}
	}
	return m.do(ctx, "start")
}

// quickMount mounts the file system without the agent, and reports whether it succeeded.
func (m mount) quickMount(ctx context.Context) bool {
	// This machine's cached disk blocks are stale, because another machine has written since.
	if flushed := m.programTracker.try(ctx, "blockdev", "--flushbufs", m.Device); !flushed {
		return false
	}
	return m.programTracker.try(ctx, "mount", "-t", m.Type, "-o", cmp.Or(m.Options, "defaults"), m.Device, m.At)
}

func (m mount) stop(ctx context.Context) error {
	state, err := m.quickCheck(ctx)
	if state == unclear {
		return err // the agent must not touch this mount point; see quickCheck
	}

	if state == up && m.isSimple() {
		if unmounted := m.programTracker.try(ctx, "umount", m.At); unmounted {
			return nil
		}
	}
	return m.do(ctx, "stop")
}
