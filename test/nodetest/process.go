package nodetest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// serveAsProcess runs Options.Program until it ends, or is stopped or killed.
func (n *Node) serveAsProcess(ctx context.Context, current *run, log *os.File) error {
	cmd := exec.Command(n.cluster.Options.Program, "serve", "--config", n.File)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	current.pid.Store(int64(cmd.Process.Pid))

	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()

	// A signal fails only if the process has ended already.
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		_ = cmd.Process.Signal(syscall.SIGTERM)
		return <-ended
	case err := <-current.kill:
		_ = cmd.Process.Kill()
		<-ended //nolint:errcheck // the error only says that the process was killed
		return err
	}
}

// PeakMemory returns the largest resident set that a running node has had, in bytes. It requires
// Options.Program.
func (c *Cluster) PeakMemory(member *Node) uint64 {
	c.T.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", member.run.pid.Load()))
	c.Must(member.failure(), err)

	var kibibytes uint64
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	_, err = fmt.Sscan(peak, &kibibytes)
	c.Must(err)
	return kibibytes << 10
}
