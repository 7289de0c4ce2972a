package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"path"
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
	[ -f "$1" ] && [ "$size" -le 1 ] || ` +
	`{ echo "refusing to overwrite an existing file; give the monitor a file of its own"; exit 1; }
fi
exec dd if=/dev/zero of="$1" bs=1 count=1 conv=notrunc,fsync oflag=nofollow status=none`

// probe checks a monitor's target once.
//
// Only child processes touch files. A thread that hangs on a disk would prevent this process from
// exiting, and the agent that unmounts a file system kills every process that has a file open
// there. children tracks those child processes.
func probe(ctx context.Context, spec *config.Monitor, children programTracker) error {
	shell := func(script, argument string) (string, error) {
		if err := children.killAbandoned(ctx); err != nil {
			return "", errors.New("the previous attempt is still blocked on disk or network I/O")
		}

		// "monitor" becomes the script's $0, and argument its $1.
		code, out, err := children.run(ctx, agentEnv, "/bin/sh", "-c", script, "monitor", argument)
		if err != nil {
			return "", err
		}
		return out, commandError(code, secret.Known{}.AddCommands(spec.Command).Hide(out))
	}

	switch {
	case spec.Write != "":
		_, err := shell(writeByte, spec.Write)
		return err
	case spec.Command != "":
		_, err := shell(spec.Command, "")
		return err
	case path.IsAbs(spec.Process):
		// An absolute path names a PID file.
		line, err := shell(`exec head -n 1 "$1"`, spec.Process)
		if err != nil {
			return err
		}
		pid, err := strconv.Atoi(line)
		if err != nil {
			return errors.New("the file does not start with a process ID")
		}
		return probeProcess(func(p procfs.ProcStat) bool { return p.PID == pid })
	case spec.Process != "":
		name := spec.Process[:min(len(spec.Process), maxProcessName)]
		return probeProcess(func(p procfs.ProcStat) bool { return p.Comm == name })
	case spec.Port != "":
		address, _ := spec.Server()
		conn, err := platform.Dial(ctx, "tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	case spec.NFS != "":
		return probeNFS(ctx, spec)
	}
	return errUnknown
}

// probeProcess returns an error unless a matching process is running.
func probeProcess(matches func(procfs.ProcStat) bool) error {
	all, err := processes()
	if err != nil {
		return err
	}

	const stoppedBySignal = "T"
	for _, process := range all {
		if matches(process) && process.State != stoppedBySignal {
			return nil
		}
	}
	return errors.New("the process is not running")
}

// probeNFS requests the attributes of the monitor's export. If the monitor names no export, it
// calls the NULL procedure, which needs no authorization.
func probeNFS(ctx context.Context, spec *config.Monitor) error {
	address, export := spec.Server()
	if export != "" {
		client, err := nfsclient.Mount(ctx, nfsclient.Config{Address: address, Export: export, Slots: 1})
		if err != nil {
			return err
		}
		_, err = client.GetAttr(ctx, client.Root())
		closeErr := client.Close(ctx)
		return errors.Join(err, closeErr)
	}

	conn, err := rpc.Dial(ctx, address, rpc.ConnConfig{})
	if err != nil {
		return err
	}
	stop := conn.Go()
	defer stop()

	const null = 0
	for _, version := range []uint32{4, 3} {
		if _, err = conn.Call(ctx, rpc.ProgNFS, version, null, &rpc.Auth{}, nil); err == nil {
			return nil
		}
	}
	return fmt.Errorf("the server accepts connections but does not respond to NFS requests: %w", err)
}
