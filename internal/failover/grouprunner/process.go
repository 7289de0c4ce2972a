package grouprunner

import "github.com/prometheus/procfs"

// maxProcessName is the length to which the kernel truncates process names.
const maxProcessName = 15

// processes lists the processes of this machine that have not exited.
func processes() (all []procfs.ProcStat, err error) {
	const zombie = "Z"

	list, err := procfs.AllProcs()
	for _, process := range list {
		// Stat fails for a process that has just exited.
		if stat, err := process.Stat(); err == nil && stat.State != zombie {
			all = append(all, stat)
		}
	}
	return all, err
}
