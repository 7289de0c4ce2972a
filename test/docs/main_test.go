//go:build integration || docs

// Package docs runs the commands in the documentation on machines built from network, mount and UTS
// namespaces. That needs root. The commands run as printed, including addresses, directories and
// host names. Only the heartbeat is slower.
//
// Package manual describes how a page shows commands and their output, and (*book).direct lists
// the directives.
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

// hubEnv is set to the directory of the programs in the process that runs in its own namespaces.
// machineEnv is set to the machine's name in a machine's process.
const (
	hubEnv     = "HOLDFAST_DOCS_HUB"
	machineEnv = "HOLDFAST_DOCS_MACHINE"
)

func TestMain(m *testing.M) {
	if shim := shims[filepath.Base(os.Args[0])]; shim != nil {
		exitWith(shim(os.Args[1:]))
	}
	if os.Getenv(machineEnv) != "" {
		exitWith(machineMain())
	}
	if os.Getenv(hubEnv) == "" {
		exitWith(runInNamespaces())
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

// programs lists the source directories of the machines' programs.
var programs = []string{"cmd/holdfast"}

// runInNamespaces builds the programs while modules can still be downloaded, and then re-executes
// this program in new namespaces.
func runInNamespaces() error {
	if os.Geteuid() != 0 {
		return errors.New("the documentation's commands need root")
	}

	bin, err := os.MkdirTemp("", "docs")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(bin) }() // a leftover does not affect the result

	// The machines do not see the home directory, in which `./dev test` keeps this program.
	self := filepath.Join(bin, "docs.test")
	err = host("cp", fmt.Sprintf("/proc/%d/exe", os.Getpid()), self)
	for name := range shims {
		err = errors.Join(err, os.Symlink(self, filepath.Join(bin, name)))
	}
	for _, dir := range programs {
		err = errors.Join(err, host("go", "-C", filepath.Join(root, dir), "build", "-ldflags=-w", "-o", bin))
	}
	if err != nil {
		return err
	}

	// Agents kill the processes that use a file system, so they must not see the host's processes.
	// The shell is PID 1 and reaps orphans.
	cmd := exec.Command("unshare", "--net", "--uts", "--pid", "--kill-child", "--mount-proc",
		"sh", "-c", `"$@"; exit $?`, "sh", self)
	cmd.Args = append(cmd.Args, os.Args[1:]...)
	cmd.Env = append(os.Environ(), hubEnv+"="+bin)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd.Run()
}
