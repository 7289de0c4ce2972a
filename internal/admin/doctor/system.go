package doctor

import (
	"context"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"strings"
	"syscall"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
)

const (
	memoryWarning = 1 << 30
	memoryProblem = 256 << 20
	// swapWarningPercent is the percentage of memory that may be swapped out before a warning is
	// given. The node slows down whenever it needs that memory again.
	swapWarningPercent = 10
	filesWarning       = 65536 // the device for a floating address uses file descriptor 60000
	filesProblem       = 4096
)

// oldestKernel is the oldest kernel version that Holdfast supports.
var oldestKernel = [2]int{5, 4}

// Capabilities (capabilities(7)).
const (
	capNetBindService = 10
	capNetAdmin       = 12
	capNetRaw         = 13
)

func checkMemory(_ context.Context, h *host, cfg *Config) []finding {
	m := parseMeminfo(h.read("/proc/meminfo"))
	all := evaluateMemory(m)
	if total := m["MemTotal"]; total > 0 && cfg.Cache > total/2 {
		all = append(all, finding{api.FindingWarning, fmt.Sprintf("The cache may use up to %s of it.", humanize.IBytes(cfg.Cache)), "Lower `cache` in the node's configuration file, and restart the service."})
	}
	return all
}

// parseMeminfo parses /proc/meminfo and returns the values in bytes.
func parseMeminfo(s string) map[string]uint64 {
	all := make(map[string]uint64)
	for line := range strings.Lines(s) {
		f := strings.Fields(line)
		if len(f) < 2 {
			continue
		}
		if n, err := strconv.ParseUint(f[1], 10, 54); err == nil {
			all[strings.TrimSuffix(f[0], ":")] = n << 10
		}
	}
	return all
}

func evaluateMemory(m map[string]uint64) []finding {
	total := m["MemTotal"]
	available := m["MemAvailable"]
	if total == 0 {
		return []finding{skip("The kernel does not report the amount of memory.")}
	}
	f := fine("%s, of which %s are available.", humanize.IBytes(total), humanize.IBytes(available))
	switch {
	case available < memoryProblem:
		f.status = api.FindingProblem
		f.advice = "Add memory, or stop other programs: the kernel kills processes when memory runs out."
	case total < memoryWarning:
		f.status = api.FindingWarning
		f.advice = "Less than 1 GiB is too little for a data node, whose speed depends on caches. It is plenty for a witness."
	}
	all := []finding{f}
	if swapped := m["SwapTotal"] - min(m["SwapFree"], m["SwapTotal"]); swapped*100 > total*swapWarningPercent {
		all = append(all, finding{api.FindingWarning, fmt.Sprintf("%s are swapped out.", humanize.IBytes(swapped)), "A node that waits for swapped-out memory loses leadership: add memory, or turn swap off."})
	}
	return all
}

func checkKernel(_ context.Context, h *host, _ *Config) []finding {
	return evaluateKernel(h.read("/proc/sys/kernel/osrelease"))
}

func evaluateKernel(release string) []finding {
	var major, minor int
	if n, _ := fmt.Sscanf(release, "%d.%d", &major, &minor); n != 2 {
		return []finding{skip("The kernel version is not known (%q).", release)}
	}
	if major < oldestKernel[0] || (major == oldestKernel[0] && minor < oldestKernel[1]) {
		return []finding{{api.FindingWarning, fmt.Sprintf("Linux %s is older than %d.%d.", release, oldestKernel[0], oldestKernel[1]), "Holdfast is not tested on kernels that old: upgrade the distribution."}}
	}
	return []finding{fine("Linux %s.", release)}
}

func checkFiles(context.Context, *host, *Config) []finding {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return []finding{skip("The limit cannot be read: %v.", err)}
	}
	return evaluateFiles(limit.Max)
}

// evaluateFiles evaluates the hard limit on open files. The soft limit is irrelevant because Go
// programs raise it to the hard limit.
func evaluateFiles(limit uint64) []finding {
	f := fine("Up to %d.", limit)
	switch {
	case limit < filesProblem:
		f.status = api.FindingProblem
	case limit < filesWarning:
		f.status = api.FindingWarning
	}
	if f.status != api.FindingOK {
		f.advice = fmt.Sprintf("Allow %d or more (LimitNOFILE in the systemd unit, ulimit -Hn otherwise): each connection and open file uses a descriptor.", filesWarning)
	}
	return []finding{f}
}

func checkCapabilities(_ context.Context, h *host, cfg *Config) []finding {
	var effective uint64
	known := false
	for line := range strings.Lines(h.read("/proc/self/status")) {
		if v, ok := strings.CutPrefix(line, "CapEff:"); ok {
			n, err := strconv.ParseUint(strings.TrimSpace(v), 16, 64)
			effective, known = n, err == nil
		}
	}
	if !known {
		return []finding{skip("The kernel does not report the capabilities.")}
	}
	lowest, err := strconv.Atoi(h.read("/proc/sys/net/ipv4/ip_unprivileged_port_start"))
	if err != nil {
		lowest = 1024
	}
	var tun error
	addresses := len(cfg.Addresses) > 0 || cfg.User != nil // assume that a planned node will have floating addresses
	if addresses {
		tun = checkTun(h.path("/dev/net/tun"), cfg.User)
	}
	want, _ := requiredPorts(cfg)
	return evaluateCapabilities(effective, uint16(lowest), want, addresses, tun)
}

// checkTun checks that the TUN device can be opened. If the user argument is not nil, it also
// checks that this user has permission to open it.
func checkTun(path string, as *user.User) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || as == nil {
		return err
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return nil
	}
	const readWrite = 0o6
	may := info.Mode().Perm() & readWrite // permissions for others
	switch {
	case as.Uid == strconv.FormatUint(uint64(stat.Uid), 10):
		may = info.Mode().Perm() >> 6 & readWrite
	case as.Gid == strconv.FormatUint(uint64(stat.Gid), 10):
		may = info.Mode().Perm() >> 3 & readWrite
	}
	if may != readWrite {
		return fmt.Errorf("%v, which user %s may not open", info.Mode(), as.Username)
	}
	return nil
}

func evaluateCapabilities(effective uint64, lowest uint16, want []requiredPort, addresses bool, tun error) []finding {
	has := func(c int) bool { return effective>>c&1 == 1 }
	var all []finding
	const give = "Run this the way Holdfast runs; its systemd unit grants the capabilities (AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW CAP_NET_BIND_SERVICE)."
	if addresses && !has(capNetAdmin) {
		all = append(all, finding{api.FindingProblem, "CAP_NET_ADMIN is missing: addresses cannot be moved.", give})
	}
	if addresses && !has(capNetRaw) {
		all = append(all, finding{api.FindingProblem, "CAP_NET_RAW is missing: clients and switches are not notified when an address moves.", give})
	}
	for _, w := range want {
		if w.port < lowest && !has(capNetBindService) {
			all = append(all, finding{api.FindingProblem, fmt.Sprintf("CAP_NET_BIND_SERVICE is missing: cannot listen on port %d (%s).", w.port, w.purpose), give})
		}
	}
	if addresses && tun != nil {
		all = append(all, finding{api.FindingWarning, fmt.Sprintf("/dev/net/tun cannot be opened (%v): a floating IPv4 address briefly outlives a killed node, which delays clients by a few seconds.", tun),
			"Load the module (modprobe tun), pass the device to the container if there is one, and let all users open it (chmod 666 /dev/net/tun), as udev does."})
	}
	if all == nil {
		all = append(all, fine("All required capabilities are present."))
	}
	return all
}
