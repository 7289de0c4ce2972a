// Command run executes user-mode Linux on one core, for scripts. See package uml.
//
// Usage:
//
//	run DIRECTORY KERNEL-ARGUMENT...
package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"

	"holdfast/test/uml"
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: run DIRECTORY KERNEL-ARGUMENT...")
		os.Exit(2)
	}

	err := execute(os.Args[1], os.Args[2:])
	fmt.Fprintln(os.Stderr, "start user-mode Linux:", err)
	os.Exit(1)
}

// execute replaces this process with the kernel. It returns only if that fails.
func execute(dir string, args []string) error {
	prefix, err := uml.Prepare(dir)
	if err != nil {
		return err
	}

	argv := slices.Concat(prefix, []string{"taskset", "-c", uml.Core(1), uml.Program}, args)
	path, err := exec.LookPath(argv[0])
	if err != nil {
		return err
	}
	return syscall.Exec(path, argv, os.Environ())
}
