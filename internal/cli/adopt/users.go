package adopt

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// usersNamed is how many programs are named.
const usersNamed = 5

// Users names programs of this machine that have something in a folder open, or work there, as far
// as we may know. A data folder within it does not count.
func Users(folder, data string) (users []string) {
	processes, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil
	}
	own := fmt.Sprintf("/proc/%d", os.Getpid())
	for _, p := range processes {
		if p == own || len(users) == usersNamed {
			continue
		}
		open, _ := filepath.Glob(p + "/fd/*")
		for _, link := range append(open, p+"/cwd", p+"/root") {
			at, err := os.Readlink(link)
			if err == nil && within(at, folder) && !(within(data, folder) && within(at, data)) {
				name, _ := os.ReadFile(p + "/comm")
				users = append(users, fmt.Sprintf("%s (process %s)", strings.TrimSpace(string(name)), filepath.Base(p)))
				break
			}
		}
	}
	return users
}

func within(path, folder string) bool {
	return path == folder || strings.HasPrefix(path, strings.TrimSuffix(folder, "/")+"/")
}

// Where the kernel's NFS server tells of itself.
const (
	nfsdThreads = "/proc/fs/nfsd/threads"
	nfsdExports = "/var/lib/nfs/etab"
)

// Exported returns what the kernel's NFS server lets clients use of a folder now.
func Exported(folder string) []string { return exported(folder, nfsdThreads, nfsdExports) }

func exported(folder, threads, exports string) (paths []string) {
	if n, err := os.ReadFile(threads); err != nil || strings.TrimSpace(string(n)) == "0" {
		return nil
	}
	table, err := os.ReadFile(exports)
	if err != nil {
		return nil
	}
	for _, line := range strings.Split(string(table), "\n") {
		path, _, _ := strings.Cut(line, "\t")
		path = strings.ReplaceAll(path, `\040`, " ")
		if path != "" && (within(path, folder) || within(folder, path)) && (len(paths) == 0 || paths[len(paths)-1] != path) {
			paths = append(paths, path)
		}
	}
	return paths
}
