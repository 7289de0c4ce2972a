package grouprunner

import (
	"context"
	"errors"

	"holdfast/internal/config"
)

// mount is a file system, which its agent mounts and unmounts.
type mount struct {
	*agent
	at string
}

func newMount(s starts, c config.MountResource, instance string) mount {
	with := []string{"device=" + c.Device, "directory=" + c.At}
	if c.Type != "" {
		with = append(with, "fstype="+c.Type)
	}
	if c.Options != "" {
		with = append(with, "options="+c.Options)
	}
	return mount{newAgent(s, "heartbeat", "Filesystem", instance, with), c.At}
}

// notMounted is the exit code of mountpoint(1) that says so. Older ones end with 1, as for errors.
const notMounted = 32

// check spares clients that wait for a move the agent, which starts dozens of programs, where one
// can say that nothing is mounted.
func (m mount) check(ctx context.Context) (condition, error) {
	if code, _, err := run(ctx, agentPath, "mountpoint", "-q", m.at); err == nil && code == notMounted {
		return down, errors.New("it is not mounted")
	}
	return m.agent.check(ctx)
}
