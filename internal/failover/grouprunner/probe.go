package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"

	"github.com/prometheus/procfs"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/secret"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
)

// writeByte is a shell script that writes one byte to the file $1, unless the file may contain user
// data. It does not follow symbolic links, because it runs as root in a directory where other users
// may create them.
const writeByte = `if [ -e "$1" ]; then
	size=$(stat -c %s "$1") || exit
	[ -f "$1" ] && [ "$size" -le 1 ] || { echo "refusing to overwrite an existing file; give the monitor a file of its own"; exit 1; }
fi
exec dd if=/dev/zero of="$1" bs=1 count=1 conv=notrunc,fsync oflag=nofollow status=none`

// probe checks a monitor's target once.
//
// Only child processes touch files. A thread that hangs on a disk would prevent this process from
// exiting, and the agent that unmounts a file system kills every process that has a file open
// there.
func probe(ctx context.Context, m *config.Monitor, children programTracker) error {
	shell := func(script, argument string) (string, error) {
		if children.end(ctx) != nil {
			return "", errors.New("the previous attempt is still blocked on disk or network I/O")
		}
		code, out, err := children.run(ctx, agentEnv, "/bin/sh", "-c", script, "monitor", argument)
		if err != nil {
			return "", err
		}
		return out, outcome(code, secret.Known{}.Commands(m.Command).Hide(out))
	}
	switch {
	case m.Write != "":
		_, err := shell(writeByte, m.Write)
		return err
	case m.Command != "":
		_, err := shell(m.Command, "")
		return err
	case path.IsAbs(m.Process):
		line, err := shell(`exec head -n 1 "$1"`, m.Process)
		if err != nil {
			return err
		}
		pid, err := strconv.Atoi(line)
		if err != nil {
			return errors.New("the file does not start with a process ID")
		}
		return probeProcess(func(p procfs.ProcStat) bool { return p.PID == pid })
	case m.Process != "":
		return probeProcess(func(p procfs.ProcStat) bool { return p.Comm == m.Process[:min(len(m.Process), maxProcessName)] })
	case m.Port != "":
		address, _ := m.Server()
		c, err := platform.Dial(ctx, "tcp", address)
		if err != nil {
			return err
		}
		return c.Close()
	case m.NFS != "":
		return probeNFS(ctx, m)
	}
	return errUnknown
}

func probeProcess(is func(procfs.ProcStat) bool) error {
	all, err := processes()
	if err == nil && !slices.ContainsFunc(all, func(p procfs.ProcStat) bool { return is(p) && p.State != "T" }) { // T is stopped by a signal
		return errors.New("the process is not running")
	}
	return err
}

// probeNFS requests the attributes of the monitor's export. If the monitor names no export, it
// calls the NULL procedure, which needs no authorization.
func probeNFS(ctx context.Context, m *config.Monitor) error {
	address, export := m.Server()
	if export != "" {
		c, err := nfsclient.Mount(ctx, nfsclient.Config{Address: address, Export: export, Slots: 1})
		if err != nil {
			return err
		}
		_, err = c.GetAttr(ctx, c.Root())
		return errors.Join(err, c.Close(ctx))
	}
	c, err := rpc.Dial(ctx, address, rpc.ConnConfig{})
	if err != nil {
		return err
	}
	stop := c.Go()
	defer stop()
	const null = 0
	for _, version := range []uint32{4, 3} {
		if _, err = c.Call(ctx, rpc.ProgNFS, version, null, &rpc.Auth{}, nil); err == nil {
			return nil
		}
	}
	return fmt.Errorf("the server accepts connections but does not respond to NFS requests: %w", err)
}
