package adopt

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// maxUsers is the maximum number of programs that ProgramsUsing returns.
const maxUsers = 5

// ProgramsUsing returns the local programs that have a file open in dir or use it as their working
// directory. It sees only the processes that the caller may inspect. If the data directory is
// inside dir, it is ignored.
func ProgramsUsing(dir, data string) (users []string) {
	processes, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil
	}

	own := fmt.Sprintf("/proc/%d", os.Getpid())
	for _, process := range processes {
		if process == own || len(users) == maxUsers {
			continue
		}
		if usesDir(process, dir, data) {
			name, _ := os.ReadFile(process + "/comm")
			pid := filepath.Base(process)
			users = append(users, fmt.Sprintf("%s (process %s)", strings.TrimSpace(string(name)), pid))
		}
	}
	return users
}

// usesDir reports whether a process, given as its directory in /proc, uses dir (ProgramsUsing).
func usesDir(process, dir, data string) bool {
	open, _ := filepath.Glob(process + "/fd/*")
	for _, link := range append(open, process+"/cwd", process+"/root") {
		target, err := os.Readlink(link)
		if err != nil {
			continue
		}

		ignored := within(data, dir) && within(target, data)
		if within(target, dir) && !ignored {
			return true
		}
	}
	return false
}

// within reports whether path is dir or lies below it.
func within(path, dir string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}
