// Package docs runs the commands in the documentation on machines built from network, mount and UTS
// namespaces. It needs root, or permission for users to create namespaces. The commands run exactly
// as printed, including addresses, directories and host names, in the order that scenarios gives.
//
// A fenced block with the info string console contains commands. A line that starts with MACHINE#
// is a command that root runs on that machine. A command that is expected to fail ends with the
// comment "# exit code N". Other lines are output, which is shown to the reader but not compared.
// Comments that are not rendered describe other events on the machines; see (*book).direct.
package docs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// hubEnv is set in the process that runs in its own namespaces. machineEnv is set to the machine's
// name in a machine's process.
const (
	hubEnv     = "HOLDFAST_DOCS_HUB"
	machineEnv = "HOLDFAST_DOCS_MACHINE"
)

// noNamespaces is the reason why the commands cannot run here, or nil if they can.
var noNamespaces error

func TestMain(m *testing.M) {
	if shim := shims[filepath.Base(os.Args[0])]; shim != nil {
		exitWith(shim(os.Args[1:]))
	}
	if os.Getenv(machineEnv) != "" {
		exitWith(machineMain())
	}
	if os.Getenv(hubEnv) == "" {
		code, err := runInNamespaces()
		if err == nil {
			os.Exit(code)
		}
		noNamespaces = err
	}
	os.Exit(m.Run())
}

func exitWith(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// runInNamespaces re-executes this program as root in new namespaces. It returns an error if that
// is not possible.
func runInNamespaces() (int, error) {
	for _, tool := range []string{"nsenter", "unshare", "sh"} {
		if _, err := exec.LookPath(tool); err != nil {
			return 0, err
		}
	}
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	cmd := exec.Command(self, os.Args[1:]...)
	if os.Geteuid() == 0 {
		// Agents kill the processes that use a file system, so they must not see the host's
		// processes. The shell is PID 1 and reaps orphans.
		cmd = exec.Command("unshare", append([]string{"--pid", "--kill-child", "--mount-proc", "sh", "-c", `"$@"; exit $?`, "sh"}, cmd.Args...)...)
	}
	cmd.Env = append(os.Environ(), hubEnv+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS, Pdeathsig: syscall.SIGKILL}
	if os.Geteuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getegid(), Size: 1}}
	}
	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("this machine gives us no namespaces of our own (%w): run the tests as root", err)
	}
	err = cmd.Wait()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		return 0, err
	}
	return cmd.ProcessState.ExitCode(), nil
}
