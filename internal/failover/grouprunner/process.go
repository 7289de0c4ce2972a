package grouprunner

import "github.com/prometheus/procfs"

// maxProcessName is the length to which the kernel truncates process names.
const maxProcessName = 15

// processes lists the processes of this machine that have not exited.
func processes() (all []procfs.ProcStat, err error) {
	list, err := procfs.AllProcs()
	for _, p := range list {
		if stat, err := p.Stat(); err == nil && stat.State != "Z" { // it may just have exited
			all = append(all, stat)
		}
	}
	return all, err
}
