package grouprunner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/cluster/config"
)

// mount is a file system. Its agent starts dozens of programs while clients wait for a move, so the
// usual case is tried without it. Whatever does not succeed at once is left to the agent.
type mount struct {
	*agent
	config.MountResource
	bind bool
}

func newMount(s starts, c config.MountResource, instance string) mount {
	with := []string{"device=" + c.Device, "directory=" + c.At}
	if c.Type != "" {
		with = append(with, "fstype="+c.Type)
	}
	if c.Options != "" {
		with = append(with, "options="+c.Options)
	}
	return mount{newAgent(s, "heartbeat", "Filesystem", instance, with), c, slices.Contains(strings.Split(c.Options, ","), "bind")}
}

// notMounted is the exit code of mountpoint(1) that says so. Older ones end with 1, as for errors.
const notMounted = 32

// glance says how it is. Where it is ailing, the agent has to be asked.
func (m mount) glance(ctx context.Context) (condition, error) {
	code, device, err := run(ctx, agentPath, "mountpoint", "--fs-devno", m.At)
	var root unix.Stat_t
	switch {
	case err != nil:
	case code == notMounted:
		return down, errors.New("it is not mounted")
	case !m.bind && unix.Stat("/", &root) == nil && device == deviceNumber(root.Dev):
		// The agent would take it for the group's, and to unmount it kill every process.
		return unclear, &unableError{"a part of the machine's root file system is mounted at " + m.At + ": unmount that, or name another folder"}
	case code == 0:
		return up, nil
	}
	return ailing, nil
}

func deviceNumber(dev uint64) string { return fmt.Sprintf("%d:%d", unix.Major(dev), unix.Minor(dev)) }

// usual reports whether the file system needs no fsck, is on a disk that is there, and has nothing
// to do with any other mount.
func (m mount) usual() bool {
	var disk unix.Stat_t
	if m.Type != "ext4" && m.Type != "xfs" || !strings.HasPrefix(m.Device, "/dev/") || unix.Stat(m.Device, &disk) != nil || disk.Mode&unix.S_IFMT != unix.S_IFBLK {
		return false
	}
	table, err := os.ReadFile("/proc/self/mountinfo")
	return err == nil && standsAlone(string(table), deviceNumber(disk.Rdev), m.At)
}

// standsAlone reports whether a table as in proc_pid_mountinfo(5) has a device nowhere but at a
// folder, and nothing else there or below.
func standsAlone(table, device, at string) bool {
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		if len(f) < 5 || (f[2] == device) != (f[4] == at) || strings.HasPrefix(f[4], at+"/") {
			return false
		}
	}
	return true
}

func (m mount) check(ctx context.Context) (condition, error) {
	if is, err := m.glance(ctx); is != ailing {
		return is, err
	}
	return m.agent.check(ctx)
}

func (m mount) start(ctx context.Context) error {
	is, err := m.glance(ctx)
	if is == unclear {
		return err
	}
	// What this machine has read of the disk is out of date: another one has written since.
	if is == down && m.usual() && m.starts.try(ctx, "blockdev", "--flushbufs", m.Device) && m.starts.try(ctx, "mount", "-t", m.Type, "-o", cmp.Or(m.Options, "defaults"), m.Device, m.At) {
		return nil
	}
	return m.do(ctx, "start")
}

func (m mount) stop(ctx context.Context) error {
	is, err := m.glance(ctx)
	if is == unclear {
		return err
	}
	if is == up && m.usual() && m.starts.try(ctx, "umount", m.At) {
		return nil
	}
	return m.do(ctx, "stop")
}
