package resources

import (
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"
)

// unified is the controller list of the hierarchy of version 2 in /proc/self/cgroup.
const unified = ""

// unescape decodes a path in /proc/self/mountinfo.
var unescape = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// directory is a directory with files of the kernel.
type directory struct {
	root fs.FS
	path string
}

// read returns the content of a file, or "" if it cannot be read.
func (d directory) read(name string) string {
	content, err := fs.ReadFile(d.root, path.Join(d.path, name))
	if err != nil {
		return ""
	}
	return string(content)
}

// cgroups lists the process's cgroup in one hierarchy, followed by its visible ancestors.
type cgroups struct {
	dirs     []directory
	version1 bool
}

// findCgroups returns the cgroups that apply a controller to the process. memberships and mounts
// are the contents of /proc/self/cgroup and /proc/self/mountinfo.
func findCgroups(root fs.FS, memberships, mounts, controller string) cgroups {
	own, found := membership(memberships, controller)
	if !found {
		// A controller belongs to version 2 unless a hierarchy of version 1 has it.
		controller = unified
		own, found = membership(memberships, controller)
	}
	if !found {
		return cgroups{}
	}

	groups := cgroups{version1: controller != unified}
	for line := range strings.Lines(mounts) {
		subtree, mountPoint, ok := parseMount(line, controller)
		if !ok {
			continue
		}

		// A container without a cgroup namespace has only its own subtree mounted. A process that
		// was moved out of its namespace has a path that leads upward.
		below, ok := strings.CutPrefix(own+"/", strings.TrimSuffix(subtree, "/")+"/")
		names := strings.FieldsFunc(below, func(r rune) bool { return r == '/' })
		if !ok || slices.Contains(names, "..") {
			continue
		}

		// A later mount can cover an earlier one, so the last one counts.
		groups.dirs = nil
		for depth := len(names); depth >= 0; depth-- {
			dir := path.Join(".", mountPoint, path.Join(names[:depth]...))
			groups.dirs = append(groups.dirs, directory{root: root, path: dir})
		}
	}
	return groups
}

// membership returns the path in the line of a controller, such as "4:cpu,cpuacct:/a/b".
func membership(memberships, controller string) (own string, found bool) {
	for line := range strings.SplitSeq(memberships, "\n") {
		parts := strings.SplitN(line, ":", 3)
		if len(parts) == 3 && slices.Contains(strings.Split(parts[1], ","), controller) {
			return parts[2], true
		}
	}
	return "", false
}

// parseMount parses a line of proc_pid_mountinfo(5). ok is false unless it has the controller.
func parseMount(line, controller string) (subtree, mountPoint string, ok bool) {
	before, after, found := strings.Cut(line, " - ")
	if !found || !strings.HasPrefix(after, "cgroup") {
		return "", "", false
	}
	mount := strings.Fields(before)
	fileSystem := strings.Fields(after)
	if len(mount) < 5 {
		return "", "", false
	}

	if controller == unified {
		ok = fileSystem[0] == "cgroup2"
	} else {
		options := strings.Split(fileSystem[len(fileSystem)-1], ",")
		ok = slices.Contains(options, controller)
	}
	return unescape.Replace(mount[3]), unescape.Replace(mount[4]), ok
}

// memory returns the limits and the use of one cgroup.
func (c cgroups) memory(dir directory) Memory {
	if c.version1 {
		stat := dir.read("memory.stat")
		return Memory{
			// The hierarchical limit includes the ancestors that a container cannot see.
			Max: lower(number(dir.read("memory.limit_in_bytes")), value(stat, "hierarchical_memory_limit")),
			// Version 1 does not say how much of the kernel's memory is reclaimable.
			Used: value(stat, "total_rss") + value(stat, "total_shmem"),
		}
	}

	memory := Memory{Max: number(dir.read("memory.max")), High: number(dir.read("memory.high"))}
	if memory.Limit() != 0 {
		stat := dir.read("memory.stat")
		caches := value(stat, "active_file") + value(stat, "inactive_file") + value(stat, "slab_reclaimable")
		memory.Used = subtract(number(dir.read("memory.current")), caches)
	}
	return memory
}

// cpu returns the quota and the throttling of one cgroup.
func (c cgroups) cpu(dir directory) CPU {
	stat := dir.read("cpu.stat")
	cpu := CPU{Periods: value(stat, "nr_periods"), ThrottledPeriods: value(stat, "nr_throttled")}

	var quota, period string
	if c.version1 {
		quota = dir.read("cpu.cfs_quota_us")
		period = dir.read("cpu.cfs_period_us")
		cpu.Throttled = duration(value(stat, "throttled_time"), time.Nanosecond)
	} else {
		quota, period, _ = strings.Cut(dir.read("cpu.max"), " ")
		cpu.Throttled = duration(value(stat, "throttled_usec"), time.Microsecond)
	}
	if number(period) > 0 {
		cpu.Quota = float64(number(quota)) / float64(number(period))
	}
	return cpu
}
