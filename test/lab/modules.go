package lab

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"

	"holdfast/test/lab/work"
	"holdfast/test/uml"
)

// modulesRoot is where Debian's user-mode-linux package puts the modules of its kernel, by version.
const modulesRoot = "/usr/lib/uml/modules"

// kernelRoot returns a directory with another release's user-mode kernel and C library for guests
// to boot, or "" to use this machine's. `./dev test-long kernels` sets it.
func kernelRoot() string { return os.Getenv("LAB_KERNEL") }

// enterKernelRoot runs a command in the directory $1, with the host resources that a user-mode
// kernel needs. A chroot is required because newer kernels cannot be started through their own
// dynamic loader. The machine's own files, which scripts need, appear in /machine.
const enterKernelRoot = `root=$1; shift
mkdir -p $root/machine && mount --bind / $root/machine && mount --bind ` + labsDir + ` $root/machine` + labsDir + ` &&
mount --rbind /dev $root/dev && mount -t tmpfs shm $root/dev/shm && mount -t proc proc $root/proc &&
mount --bind ` + labsDir + ` $root` + labsDir + ` && exec chroot $root "$@"`

// kernelCommand returns the command that starts a guest's kernel, without the kernel's arguments.
// The kernel is that of the directory root, or this machine's if root is "".
func (l *Lab) kernelCommand(root string) ([]string, error) {
	prefix, err := l.kernelPrefix()
	if err != nil {
		return nil, err
	}

	kernel := []string{uml.Program}
	if root != "" {
		kernel = []string{
			"unshare", "--mount", "sh", "-c", enterKernelRoot, "sh", root, "/usr/bin/" + uml.Program,
			work.HostRootVariable + "=/machine",
		}
	}
	return slices.Concat([]string{"taskset", "-c", nextCore()}, prefix, kernel), nil
}

// guestModules are loaded in every guest, along with their dependencies.
var guestModules = []string{"nfsv3", "nfsv4"}

// moduleDir returns the directory of the latest installed version.
func moduleDir() (string, error) {
	depFiles, err := filepath.Glob(filepath.Join(kernelRoot(), modulesRoot, "*", "modules.dep"))
	if err != nil {
		return "", err
	}
	if len(depFiles) == 0 {
		return "", fmt.Errorf("no modules below %s", modulesRoot)
	}

	sort.Strings(depFiles)
	return filepath.Dir(depFiles[len(depFiles)-1]), nil
}

// loadOrder lists the files that must be loaded for the named modules, dependencies first, relative
// to the directory of modules.dep. Each line of modules.dep has the form "file: dependencies", with
// the dependencies in reverse load order.
func loadOrder(modulesDep []byte, names []string) ([]string, error) {
	deps := make(map[string][]string)
	byName := make(map[string]string)
	for line := range bytes.Lines(modulesDep) {
		file, rest, ok := strings.Cut(strings.TrimSpace(string(line)), ":")
		if !ok {
			continue
		}
		deps[file] = strings.Fields(rest)
		byName[strings.TrimSuffix(filepath.Base(file), ".ko")] = file
	}

	var order []string
	seen := make(map[string]bool)
	add := func(file string) {
		if !seen[file] {
			seen[file] = true
			order = append(order, file)
		}
	}

	for _, name := range names {
		file, ok := byName[name]
		if !ok {
			return nil, fmt.Errorf("module %s is not in modules.dep", name)
		}
		for i := len(deps[file]) - 1; i >= 0; i-- {
			add(deps[file][i])
		}
		add(file)
	}
	return order, nil
}

// readModules returns the modules to load, in order, as archive entries.
func readModules() (names []string, data [][]byte, err error) {
	dir, err := moduleDir()
	if err != nil {
		return nil, nil, err
	}
	modulesDep, err := os.ReadFile(filepath.Join(dir, "modules.dep"))
	if err != nil {
		return nil, nil, err
	}

	wanted := guestModules
	if bytes.Contains(modulesDep, []byte("/ipv6.ko:")) { // newer kernels have it built in
		wanted = append([]string{"ipv6"}, wanted...)
	}
	order, err := loadOrder(modulesDep, wanted)
	if err != nil {
		return nil, nil, err
	}

	for _, file := range order {
		content, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			return nil, nil, err
		}
		names = append(names, filepath.Base(file))
		data = append(data, content)
	}
	return names, data, nil
}
