package doctor

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
)

func repeat(d time.Duration, n int) (all []time.Duration) {
	for range n {
		all = append(all, d)
	}
	return all
}

// TestJudge checks the status and part of the message that each set of facts yields.
func TestJudge(t *testing.T) {
	const ms = time.Millisecond
	peer := Peer{Name: "n2", Address: "n2:7420"}
	synced := clockState{synchronized: true, daemons: []string{"chronyd"}}
	one := func(f finding) []finding { return []finding{f} }

	tests := []struct {
		name string
		in   []finding
		want api.FindingStatus
		says string
	}{
		{"clock", evaluateClock(synced), api.FindingOK, "chronyd"},
		{"clock by the hypervisor", evaluateClock(clockState{synchronized: true}), api.FindingOK, "synchronized"},
		{
			"clock unsynchronized",
			evaluateClock(clockState{daemons: []string{"ntpd"}}),
			api.FindingWarning,
			"although ntpd is running",
		},
		{"clock without a daemon", evaluateClock(clockState{}), api.FindingWarning, "no time daemon is running"},

		{
			"where others look",
			one(evaluateSelf("10.0.0.11:7420", []netip.Prefix{netip.MustParsePrefix("10.0.0.11/24")}, nil)),
			api.FindingOK,
			"which is correct",
		},
		{
			"where others look in vain",
			one(evaluateSelf("10.0.0.99:7420", []netip.Prefix{netip.MustParsePrefix("10.0.0.11/24")}, nil)),
			api.FindingProblem,
			"does not have",
		},
		{
			"another port",
			one(evaluateSelf("10.0.0.11:7430", []netip.Prefix{netip.MustParsePrefix("10.0.0.11/24")},
				syscall.ECONNREFUSED)),
			api.FindingWarning,
			"refused",
		},

		{"ext4", evaluateKind("data directory", unix.EXT4_SUPER_MAGIC), api.FindingOK, "ext4"},
		{"xfs", evaluateKind("data directory", unix.XFS_SUPER_MAGIC), api.FindingOK, "xfs"},
		{"nfs", evaluateKind("data directory", unix.NFS_SUPER_MAGIC), api.FindingProblem, "another machine"},
		{"tmpfs", evaluateKind("data directory", unix.TMPFS_MAGIC), api.FindingProblem, "in memory"},
		{"overlay", evaluateKind("data directory", unix.OVERLAYFS_SUPER_MAGIC), api.FindingProblem, "container"},
		{"btrfs", evaluateKind("data directory", unix.BTRFS_SUPER_MAGIC), api.FindingWarning, "btrfs"},
		{"zfs", evaluateKind("data directory", 0x2fc12fc1), api.FindingWarning, "fallocate"},
		{"nodatacow", evaluateBtrfs("/d", btrfsFacts{noCopyOnWrite: true}), api.FindingWarning, "RAID"},
		{"btrfs quotas", evaluateBtrfs("/d", btrfsFacts{quotas: true}), api.FindingWarning, "quotas"},
		{
			"no room for metadata",
			evaluateBtrfs("/d", btrfsFacts{devices: 1 << 40, allocated: 1 << 40, dataFree: 50 << 30}),
			api.FindingWarning,
			"although 50 GiB",
		},
		{"zfs without sync", evaluateZFS("p", map[string]string{"sync": "disabled"}), api.FindingProblem, "power cut"},
		{"zfs uncompressed", evaluateZFS("p", map[string]string{"compression": "off"}), api.FindingWarning, "records"},
		{"zfs unreadable", evaluateZFS("p", nil), api.FindingWarning, "cannot read"},
		{"unknown file system", evaluateKind("data directory", 1), api.FindingWarning, "0x1"},

		{"space", evaluateSpace(50<<30, 100<<30, 1<<30), api.FindingOK, "50 GiB of 100 GiB"},
		{"space near the reserve", evaluateSpace(15<<30, 100<<30, 10<<30), api.FindingWarning, "15 GiB"},
		{"space near the end", evaluateSpace(9<<30, 100<<30, 1<<30), api.FindingWarning, "9.0 GiB"},
		{"space below the reserve", evaluateSpace(9<<30, 20<<30, 10<<30), api.FindingProblem, "9.0 GiB"},
		{"inodes", evaluateInodes(1e6, 2e6), api.FindingOK, "1000000"},
		{"few inodes", evaluateInodes(4e4, 1e6), api.FindingWarning, "40000"},
		{"no inodes", evaluateInodes(100, 1e6), api.FindingProblem, "100"},
		{"inodes as needed", evaluateInodes(0, 0), api.FindingOK, "on demand"},

		{
			"fsync",
			evaluateSync(repeat(500*time.Microsecond, 100), disk{name: "nvme0n1", hasWriteCache: true}),
			api.FindingOK,
			"500µs",
		},
		{
			"fsync of a platter",
			evaluateSync(repeat(8*ms, 50), disk{name: "sda", rotational: true, hasWriteCache: true}),
			api.FindingOK,
			"rotating disk sda with a write cache",
		},
		{
			"fsync without a cache",
			evaluateSync(repeat(12*time.Microsecond, 100), disk{name: "nvme0n1"}),
			api.FindingOK,
			"12µs",
		},
		{
			"fsync too fast for a platter",
			evaluateSync(repeat(9*time.Microsecond, 100), disk{name: "sda", rotational: true}),
			api.FindingProblem,
			"acknowledges",
		},
		{
			"fsync too fast for a cache",
			evaluateSync(repeat(9*time.Microsecond, 100), disk{name: "vda", virtual: true, hasWriteCache: true}),
			api.FindingProblem,
			"acknowledges",
		},
		{
			"fsync suspicious",
			evaluateSync(repeat(9*time.Microsecond, 100), disk{name: "nvme0n1", hasWriteCache: true}),
			api.FindingWarning,
			"unusually fast",
		},
		{
			"fsync of a platter with a controller",
			evaluateSync(repeat(200*time.Microsecond, 100), disk{name: "sda", rotational: true}),
			api.FindingWarning,
			"unusually fast",
		},
		{"fsync slow", evaluateSync(repeat(30*ms, 20), disk{}), api.FindingWarning, "unknown disk"},
		{"fsync very slow", evaluateSync(repeat(130*ms, 6), disk{}), api.FindingProblem, "130ms"},
		{"fsync stalls", evaluateSync(append(repeat(ms, 20), 600*ms), disk{}), api.FindingWarning, "600ms"},

		{
			"memory",
			evaluateMemory(parseMeminfo(
				"MemTotal: 16000000 kB\nMemAvailable: 12000000 kB\nSwapTotal: 1000 kB\nSwapFree: 1000 kB\n")),
			api.FindingOK,
			"15 GiB",
		},
		{
			"little memory",
			evaluateMemory(parseMeminfo("MemTotal: 900000 kB\nMemAvailable: 500000 kB\n")),
			api.FindingWarning,
			"879 MiB",
		},
		{
			"no memory left",
			evaluateMemory(parseMeminfo("MemTotal: 16000000 kB\nMemAvailable: 100000 kB\n")),
			api.FindingProblem,
			"98 MiB",
		},
		{
			"swapped",
			evaluateMemory(parseMeminfo(
				"MemTotal: 4000000 kB\nMemAvailable: 3000000 kB\nSwapTotal: 4000000 kB\nSwapFree: 2000000 kB")),
			api.FindingWarning,
			"swapped out",
		},
		{"memory unknown", evaluateMemory(nil), api.FindingSkipped, ""},
		{"kernel", evaluateKernel("6.1.0-41-amd64"), api.FindingOK, "6.1.0"},
		{"old kernel", evaluateKernel("4.18.0-553.el8"), api.FindingWarning, "older than 5.4"},
		{"strange kernel", evaluateKernel("GNU"), api.FindingSkipped, "GNU"},
		{"files", evaluateFiles(1 << 20), api.FindingOK, ""},
		{"few files", evaluateFiles(20000), api.FindingWarning, "20000"},
		{"too few files", evaluateFiles(1024), api.FindingProblem, "1024"},

		{
			"capabilities",
			evaluateCapabilities(1<<capNetAdmin|1<<capNetRaw|1<<capNetBindService, 1024, []requiredPort{{port: 111}},
				true, nil),
			api.FindingOK,
			"",
		},
		{
			"capabilities not needed",
			evaluateCapabilities(0, 1024, []requiredPort{{port: 2049}}, false, nil),
			api.FindingOK,
			"",
		},
		{"no net admin", evaluateCapabilities(1<<capNetRaw, 1024, nil, true, nil), api.FindingProblem, "CAP_NET_ADMIN"},
		{"no net raw", evaluateCapabilities(1<<capNetAdmin, 1024, nil, true, nil), api.FindingProblem, "CAP_NET_RAW"},
		{
			"no low port",
			evaluateCapabilities(0, 1024, []requiredPort{{port: 111, purpose: "the port mapper"}}, false, nil),
			api.FindingProblem,
			"port 111",
		},
		{
			"no tun",
			evaluateCapabilities(1<<capNetAdmin|1<<capNetRaw, 1024, nil, true, os.ErrNotExist),
			api.FindingWarning,
			"/dev/net/tun",
		},

		{"peer", evaluatePeer(peer, ms, nil), api.FindingOK, "1ms"},
		{"peer far", evaluatePeer(peer, 30*ms, nil), api.FindingWarning, "30ms"},
		{"peer too far", evaluatePeer(peer, 200*ms, nil), api.FindingProblem, "200ms"},
		{
			"peer refuses",
			evaluatePeer(peer, 0, &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}),
			api.FindingProblem,
			"refuses",
		},
		{
			"peer silent",
			evaluatePeer(peer, 0, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}),
			api.FindingProblem,
			"is not responding",
		},
		{"peer unroutable", evaluatePeer(peer, 0, syscall.EHOSTUNREACH), api.FindingProblem, "no route"},
		{
			"peer unknown",
			evaluatePeer(peer, 0, &net.DNSError{Err: "no such host", Name: "n2"}),
			api.FindingProblem,
			"no such host",
		},
		{"peer otherwise", evaluatePeer(peer, 0, errors.New("odd")), api.FindingProblem, "odd"},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			var result api.Finding
			summarize(&result, tt.in)
			if result.Status != tt.want || !strings.Contains(result.Found, tt.says) {
				t.Errorf("it is %s: %q; want %s with %q", result.Status, result.Found, tt.want, tt.says)
			}

			harmless := result.Status == api.FindingOK || result.Status == api.FindingSkipped
			if (result.Advice == "") != harmless {
				t.Errorf("with the status %s: got the advice %q, want advice: %v",
					result.Status, result.Advice, !harmless)
			}
		})
	}
}
