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

func newMount(s programTracker, c config.MountResource, instance string) mount {
	with := []string{"device=" + c.Device, "directory=" + c.At}
	if c.Type != "" {
		with = append(with, "fstype="+c.Type)
	}
	if c.Options != "" {
		with = append(with, "options="+c.Options)
	}
	return mount{newAgent(s, "heartbeat", "Filesystem", instance, with), c, slices.Contains(strings.Split(c.Options, ","), "bind")}
}

// notMounted is the exit code of mountpoint(1) for a path that is not a mount point. Older versions
// exit with 1, as they do for errors.
const notMounted = 32

// quickCheck returns the mount's condition without running the agent. If it returns failing, the
// agent must be consulted.
func (m mount) quickCheck(ctx context.Context) (condition, error) {
	code, device, err := run(ctx, agentEnv, "mountpoint", "--fs-devno", m.At)
	var root unix.Stat_t
	switch {
	case err != nil:
	case code == notMounted:
		return down, errors.New("the file system is not mounted")
	case !m.bind && unix.Stat("/", &root) == nil && device == deviceNumber(root.Dev):
		// The agent would mistake the root file system for the group's and kill every process in
		// order to unmount it.
		return unclear, &unableError{"part of the node's root file system is mounted at " + m.At + "; unmount it, or use another mount point"}
	case code == 0:
		return up, nil
	}
	return failing, nil
}

func deviceNumber(dev uint64) string { return fmt.Sprintf("%d:%d", unix.Major(dev), unix.Minor(dev)) }

// isSimple reports whether the file system needs no fsck, is on a disk that exists, and is
// unrelated to any other mount.
func (m mount) isSimple() bool {
	var disk unix.Stat_t
	if (m.Type != "ext4" && m.Type != "xfs") || !strings.HasPrefix(m.Device, "/dev/") || unix.Stat(m.Device, &disk) != nil || disk.Mode&unix.S_IFMT != unix.S_IFBLK {
		return false
	}
	table, err := procfs.GetMounts()
	return err == nil && standsAlone(table, deviceNumber(disk.Rdev), m.At)
}

// standsAlone reports whether, according to table, the device is mounted nowhere but at the given
// directory and nothing else is mounted at or below that directory.
func standsAlone(table []*procfs.MountInfo, device, at string) bool {
	for _, m := range table {
		if (m.MajorMinorVer == device) != (m.MountPoint == at) || strings.HasPrefix(m.MountPoint, at+"/") {
			return false
		}
	}
	return true
}

func (m mount) check(ctx context.Context) (condition, error) {
	if is, err := m.quickCheck(ctx); is != failing {
		return is, err
	}
	return m.agent.check(ctx)
}

func (m mount) start(ctx context.Context) error {
	is, err := m.quickCheck(ctx)
	if is == unclear {
		return err
	}
	// This machine's cached disk blocks are stale, because another machine has written since.
	if is == down && m.isSimple() && m.programTracker.try(ctx, "blockdev", "--flushbufs", m.Device) && m.programTracker.try(ctx, "mount", "-t", m.Type, "-o", cmp.Or(m.Options, "defaults"), m.Device, m.At) {
		return nil
	}
	return m.do(ctx, "start")
}

func (m mount) stop(ctx context.Context) error {
	is, err := m.quickCheck(ctx)
	if is == unclear {
		return err
	}
	if is == up && m.isSimple() && m.programTracker.try(ctx, "umount", m.At) {
		return nil
	}
	return m.do(ctx, "stop")
}
