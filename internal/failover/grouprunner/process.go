package grouprunner

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// maxProcessName is the length to which the kernel truncates process names.
const maxProcessName = 15

// process is a process on this machine.
type process struct {
	pid, group, session int
	name                string
	stopped             bool // by a signal
}

// processes lists the processes that have not exited.
func processes() ([]process, error) {
	list, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	var all []process
	for _, f := range list {
		pid, err := strconv.Atoi(f.Name())
		if err != nil {
			continue
		}
		stat, err := os.ReadFile(filepath.Join("/proc", f.Name(), "stat"))
		if err != nil {
			continue // it has just exited
		}
		// The name, in parentheses, can contain any character (proc(5)).
		_, rest, _ := strings.Cut(string(stat), "(")
		end := strings.LastIndexByte(rest, ')')
		fields := strings.Fields(rest[end+1:])
		if end < 0 || len(fields) < 4 || fields[0] == "Z" {
			continue
		}
		p := process{pid: pid, name: rest[:end], stopped: fields[0] == "T"}
		p.group, _ = strconv.Atoi(fields[2]) // the kernel writes numbers there
		p.session, _ = strconv.Atoi(fields[3])
		all = append(all, p)
	}
	return all, nil
}
