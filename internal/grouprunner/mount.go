package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/config"
)

// mount is a file system, which its agent mounts and unmounts.
type mount struct {
	*agent
	at   string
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
	return mount{newAgent(s, "heartbeat", "Filesystem", instance, with), c.At, slices.Contains(strings.Split(c.Options, ","), "bind")}
}

// notMounted is the exit code of mountpoint(1) that says so. Older ones end with 1, as for errors.
const notMounted = 32

// glance says how it is where that takes no agent, which starts dozens of programs while clients
// wait for a move. Without an error, the agent has to be asked.
func (m mount) glance(ctx context.Context) (condition, error) {
	code, device, err := run(ctx, agentPath, "mountpoint", "--fs-devno", m.at)
	var root unix.Stat_t
	switch {
	case err != nil:
	case code == notMounted:
		return down, errors.New("it is not mounted")
	case !m.bind && unix.Stat("/", &root) == nil && device == fmt.Sprintf("%d:%d", unix.Major(root.Dev), unix.Minor(root.Dev)):
		// The agent would take it for the group's, and to unmount it kill every process.
		return unclear, &unableError{"a part of the machine's root file system is mounted at " + m.at + ": unmount that, or name another folder"}
	}
	return ailing, nil
}

func (m mount) check(ctx context.Context) (condition, error) {
	if is, err := m.glance(ctx); err != nil {
		return is, err
	}
	return m.agent.check(ctx)
}

func (m mount) start(ctx context.Context) error { return m.unlessForeign(ctx, "start") }

func (m mount) stop(ctx context.Context) error { return m.unlessForeign(ctx, "stop") }

func (m mount) unlessForeign(ctx context.Context, action string) error {
	if is, err := m.glance(ctx); is == unclear {
		return err
	}
	return m.do(ctx, action)
}
