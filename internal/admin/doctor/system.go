package doctor

import (
	"cmp"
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

func checkMemory(_ context.Context, machine *host, cfg *Config) []finding {
	meminfo := parseMeminfo(machine.read("/proc/meminfo"))
	all := withFacts(evaluateMemory(meminfo), api.MachineFacts{MemoryBytes: meminfo["MemTotal"]})

	total := cmp.Or(cfg.MemoryLimit, meminfo["MemTotal"])
	if cfg.MemoryProblem != nil {
		all = append(all, finding{
			status: api.FindingProblem,
			found:  fmt.Sprintf("The kernel may kill the node under load: %v.", cfg.MemoryProblem),
			advice: "Raise the memory limit of the service or container, or add memory, and restart the node.",
		})
	} else if total < meminfo["MemTotal"] {
		all = append(all, fine("The node is limited to %s.", humanize.IBytes(total)))
	}
	if total > 0 && cfg.Cache > total/2 {
		all = append(all, finding{
			status: api.FindingWarning,
			found:  fmt.Sprintf("The cache may use up to %s of it.", humanize.IBytes(cfg.Cache)),
			advice: "Lower `cache` in the node's configuration file, and restart the service.",
		})
	}
	return all
}

// parseMeminfo parses /proc/meminfo and returns the values in bytes.
func parseMeminfo(content string) map[string]uint64 {
	all := make(map[string]uint64)
	for line := range strings.Lines(content) {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}

		// The values are in KiB, so they must leave 10 bits for the conversion.
		if kib, err := strconv.ParseUint(fields[1], 10, 64-10); err == nil {
			all[strings.TrimSuffix(fields[0], ":")] = kib << 10
		}
	}
	return all
}

func evaluateMemory(meminfo map[string]uint64) []finding {
	total := meminfo["MemTotal"]
	available := meminfo["MemAvailable"]
	if total == 0 {
		return []finding{skip("The kernel does not report the amount of memory.")}
	}

	result := fine("%s, of which %s are available.", humanize.IBytes(total), humanize.IBytes(available))
	switch {
	case available < memoryProblem:
		result.status = api.FindingProblem
		result.advice = "Add memory, or stop other programs: the kernel kills processes when memory runs out."
	case total < memoryWarning:
		result.status = api.FindingWarning
		result.advice = "Less than 1 GiB slows down a data node, whose speed depends on caches. " +
			"It is plenty for a witness."
	}
	all := []finding{result}

	swapped := meminfo["SwapTotal"] - min(meminfo["SwapFree"], meminfo["SwapTotal"])
	if swapped*100 > total*swapWarningPercent {
		all = append(all, finding{
			status: api.FindingWarning,
			found:  fmt.Sprintf("%s are swapped out.", humanize.IBytes(swapped)),
			advice: "A node that waits for swapped-out memory loses leadership: add memory, or turn swap off.",
		})
	}
	return all
}

func checkKernel(_ context.Context, machine *host, _ *Config) []finding {
	release := machine.read("/proc/sys/kernel/osrelease")
	return withFacts(evaluateKernel(release), api.MachineFacts{Kernel: release})
}

func evaluateKernel(release string) []finding {
	var major, minor int
	if n, _ := fmt.Sscanf(release, "%d.%d", &major, &minor); n != 2 {
		return []finding{skip("The kernel version is not known (%q).", release)}
	}

	oldestMajor := oldestKernel[0]
	oldestMinor := oldestKernel[1]
	olderMinor := major == oldestMajor && minor < oldestMinor
	if major < oldestMajor || olderMinor {
		return []finding{{
			status: api.FindingWarning,
			found:  fmt.Sprintf("Linux %s is older than %d.%d.", release, oldestMajor, oldestMinor),
			advice: "Holdfast is not tested on kernels that old: upgrade the distribution.",
		}}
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
	result := fine("Up to %d.", limit)
	switch {
	case limit < filesProblem:
		result.status = api.FindingProblem
	case limit < filesWarning:
		result.status = api.FindingWarning
	}

	if result.status != api.FindingOK {
		result.advice = fmt.Sprintf("Allow %d or more (LimitNOFILE in the systemd unit, ulimit -Hn otherwise): "+
			"each connection and open file uses a descriptor.", filesWarning)
	}
	return []finding{result}
}

func checkCapabilities(_ context.Context, machine *host, cfg *Config) []finding {
	var effective uint64
	known := false
	for line := range strings.Lines(machine.read("/proc/self/status")) {
		if value, ok := strings.CutPrefix(line, "CapEff:"); ok {
			mask, err := strconv.ParseUint(strings.TrimSpace(value), 16, 64)
			effective = mask
			known = err == nil
		}
	}
	if !known {
		return []finding{skip("The kernel does not report the capabilities.")}
	}

	firstUnprivileged, err := strconv.Atoi(machine.read("/proc/sys/net/ipv4/ip_unprivileged_port_start"))
	if err != nil {
		firstUnprivileged = 1024 // the kernel's default
	}

	// A planned node, which has a User, is assumed to get floating addresses.
	floating := len(cfg.Addresses) > 0 || cfg.User != nil
	var tunErr error
	if floating {
		tunErr = checkTun(machine.path("/dev/net/tun"), cfg.User)
	}

	want, _ := requiredPorts(cfg) // checkPorts reports invalid addresses
	return evaluateCapabilities(effective, uint16(firstUnprivileged), want, floating, tunErr)
}

// checkTun checks that the TUN device can be opened. If nodeUser is not nil, it also checks that
// this user has permission to open it.
func checkTun(path string, nodeUser *user.User) error {
	device, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer device.Close()

	info, err := device.Stat()
	if err != nil {
		return err
	}
	if nodeUser == nil {
		return nil
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return nil
	}

	const (
		readWrite  = 0o6
		ownerShift = 6
		groupShift = 3
	)
	permissions := info.Mode().Perm() // the lowest bits are for others
	switch {
	case nodeUser.Uid == strconv.FormatUint(uint64(stat.Uid), 10):
		permissions >>= ownerShift
	case nodeUser.Gid == strconv.FormatUint(uint64(stat.Gid), 10):
		permissions >>= groupShift
	}
	if permissions&readWrite != readWrite {
		return fmt.Errorf("%v, which user %s may not open", info.Mode(), nodeUser.Username)
	}
	return nil
}

// evaluateCapabilities judges the mask of effective capabilities. floating means that the node has
// floating addresses, and tunErr is the result of checkTun. want lists the node's ports, of which
// those below firstUnprivileged need a capability.
func evaluateCapabilities(
	effective uint64, firstUnprivileged uint16, want []requiredPort, floating bool, tunErr error,
) []finding {
	has := func(capability int) bool { return effective&(1<<capability) != 0 }
	const advice = "Run this the way Holdfast runs; its systemd unit grants the capabilities " +
		"(AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW CAP_NET_BIND_SERVICE)."

	var all []finding
	if floating && !has(capNetAdmin) {
		all = append(all, finding{
			status: api.FindingProblem,
			found:  "CAP_NET_ADMIN is missing: addresses cannot be moved.",
			advice: advice,
		})
	}
	if floating && !has(capNetRaw) {
		all = append(all, finding{
			status: api.FindingProblem,
			found:  "CAP_NET_RAW is missing: clients and switches are not notified when an address moves.",
			advice: advice,
		})
	}
	for _, required := range want {
		if required.port < firstUnprivileged && !has(capNetBindService) {
			all = append(all, finding{
				status: api.FindingProblem,
				found: fmt.Sprintf("CAP_NET_BIND_SERVICE is missing: cannot listen on port %d (%s).",
					required.port, required.purpose),
				advice: advice,
			})
		}
	}

	if floating && tunErr != nil {
		all = append(all, finding{
			status: api.FindingWarning,
			found: fmt.Sprintf("/dev/net/tun cannot be opened (%v): a floating IPv4 address briefly outlives a "+
				"killed node, which delays clients by a few seconds.", tunErr),
			advice: "Load the module (modprobe tun), pass the device to the container if there is one, " +
				"and let all users open it (chmod 666 /dev/net/tun), as udev does.",
		})
	}

	if all == nil {
		all = append(all, fine("All required capabilities are present."))
	}
	return all
}
