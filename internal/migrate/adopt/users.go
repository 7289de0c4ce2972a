package adopt

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// maxUsers is the maximum number of programs that Users returns.
const maxUsers = 5

// Users returns the local programs that have a file open in dir or use it as their working
// directory. It sees only the processes that the caller may inspect. If the data directory is
// inside dir, it is ignored.
func Users(dir, data string) (users []string) {
	processes, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil
	}
	own := fmt.Sprintf("/proc/%d", os.Getpid())
	for _, p := range processes {
		if p == own || len(users) == maxUsers {
			continue
		}
		open, _ := filepath.Glob(p + "/fd/*")
		for _, link := range append(open, p+"/cwd", p+"/root") {
			at, err := os.Readlink(link)
			if err == nil && within(at, dir) && !(within(data, dir) && within(at, data)) {
				name, _ := os.ReadFile(p + "/comm")
				users = append(users, fmt.Sprintf("%s (process %s)", strings.TrimSpace(string(name)), filepath.Base(p)))
				break
			}
		}
	}
	return users
}

func within(path, dir string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}
