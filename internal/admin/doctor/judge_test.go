package doctor

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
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
	late := Peer{Name: "n2", ClockKnown: true, ClockOffset: -2 * time.Second}
	hour := Peer{Name: "n2", ClockKnown: true, ClockOffset: time.Hour}
	near := Peer{Name: "n2", ClockKnown: true, ClockOffset: 3 * ms}
	slow := Peer{Name: "n2", ClockKnown: true, ClockOffset: 1200 * ms, ClockUncertainty: 300 * ms}
	synced := clockState{synchronized: true, daemons: []string{"chronyd"}}
	one := func(f finding) []finding { return []finding{f} }
	tests := []struct {
		name string
		in   []finding
		want Status
		says string
	}{
		{"clock", evaluateClock(synced, []Peer{peer, near}), OK, "chronyd"},
		{"clock by the hypervisor", evaluateClock(clockState{synchronized: true}, nil), OK, "synchronized"},
		{"clock unsynchronized", evaluateClock(clockState{daemons: []string{"ntpd"}}, nil), Warning, "although ntpd is running"},
		{"clock without a daemon", evaluateClock(clockState{}, nil), Warning, "no time daemon is running"},
		{"clocks differ", evaluateClock(synced, []Peer{near, late}), Warning, "2s behind this node's"},
		{"clocks differ much", evaluateClock(synced, []Peer{hour}), Problem, "1h0m0s ahead of this node's"},
		{"a clock that could not be read well", evaluateClock(synced, []Peer{slow}), OK, "chronyd"},
		{"clocks agree", []finding{evaluateOffset(&near)}, OK, "to within 4ms"},
		{"clocks may agree", []finding{evaluateOffset(&slow)}, OK, "to within 1.501s"},

		{"where others look", one(evaluateSelf("10.0.0.11:7420", []netip.Prefix{netip.MustParsePrefix("10.0.0.11/24")}, nil)), OK, "which is correct"},
		{"where others look in vain", one(evaluateSelf("10.0.0.99:7420", []netip.Prefix{netip.MustParsePrefix("10.0.0.11/24")}, nil)), Problem, "does not have"},
		{"another port", one(evaluateSelf("10.0.0.11:7430", []netip.Prefix{netip.MustParsePrefix("10.0.0.11/24")}, syscall.ECONNREFUSED)), Warning, "refused"},

		{"no pause", evaluatePauses(3*ms, 0), OK, "3ms"},
		{"pause", evaluatePauses(60*ms, 0), Warning, "60ms"},
		{"long pause", evaluatePauses(160*ms, 0), Problem, "160ms"},
		{"steal", evaluatePauses(ms, 30), Warning, "30 %"},

		{"ext4", evaluateKind(unix.EXT4_SUPER_MAGIC), OK, "ext4"},
		{"xfs", evaluateKind(unix.XFS_SUPER_MAGIC), OK, "xfs"},
		{"nfs", evaluateKind(unix.NFS_SUPER_MAGIC), Problem, "another machine"},
		{"tmpfs", evaluateKind(unix.TMPFS_MAGIC), Problem, "in memory"},
		{"overlay", evaluateKind(unix.OVERLAYFS_SUPER_MAGIC), Problem, "container"},
		{"btrfs", evaluateKind(unix.BTRFS_SUPER_MAGIC), Warning, "btrfs"},
		{"unknown file system", evaluateKind(1), Warning, "0x1"},

		{"space", evaluateSpace(50<<30, 100<<30, 1<<30), OK, "50 GiB of 100 GiB"},
		{"space near the reserve", evaluateSpace(15<<30, 100<<30, 10<<30), Warning, "15 GiB"},
		{"space near the end", evaluateSpace(9<<30, 100<<30, 1<<30), Warning, "9.0 GiB"},
		{"space below the reserve", evaluateSpace(9<<30, 20<<30, 10<<30), Problem, "9.0 GiB"},
		{"inodes", evaluateInodes(1e6, 2e6), OK, "1000000"},
		{"few inodes", evaluateInodes(4e4, 1e6), Warning, "40000"},
		{"no inodes", evaluateInodes(100, 1e6), Problem, "100"},
		{"inodes as needed", evaluateInodes(0, 0), OK, "on demand"},

		{"fsync", evaluateSync(repeat(500*time.Microsecond, 100), disk{name: "nvme0n1", cached: true}), OK, "500µs"},
		{"fsync of a platter", evaluateSync(repeat(8*ms, 50), disk{name: "sda", rotational: true, cached: true}), OK, "rotating disk sda with a write cache"},
		{"fsync without a cache", evaluateSync(repeat(12*time.Microsecond, 100), disk{name: "nvme0n1"}), OK, "12µs"},
		{"fsync too fast for a platter", evaluateSync(repeat(9*time.Microsecond, 100), disk{name: "sda", rotational: true}), Problem, "acknowledges"},
		{"fsync too fast for a cache", evaluateSync(repeat(9*time.Microsecond, 100), disk{name: "vda", virtual: true, cached: true}), Problem, "acknowledges"},
		{"fsync suspicious", evaluateSync(repeat(9*time.Microsecond, 100), disk{name: "nvme0n1", cached: true}), Warning, "unusually fast"},
		{"fsync of a platter with a controller", evaluateSync(repeat(200*time.Microsecond, 100), disk{name: "sda", rotational: true}), Warning, "unusually fast"},
		{"fsync slow", evaluateSync(repeat(30*ms, 20), disk{}), Warning, "unknown disk"},
		{"fsync very slow", evaluateSync(repeat(130*ms, 6), disk{}), Problem, "130ms"},
		{"fsync stalls", evaluateSync(append(repeat(ms, 20), 600*ms), disk{}), Warning, "600ms"},

		{"memory", evaluateMemory(parseMeminfo("MemTotal: 16000000 kB\nMemAvailable: 12000000 kB\nSwapTotal: 1000 kB\nSwapFree: 1000 kB\n")), OK, "15 GiB"},
		{"little memory", evaluateMemory(parseMeminfo("MemTotal: 900000 kB\nMemAvailable: 500000 kB\n")), Warning, "879 MiB"},
		{"no memory left", evaluateMemory(parseMeminfo("MemTotal: 16000000 kB\nMemAvailable: 100000 kB\n")), Problem, "98 MiB"},
		{"swapped", evaluateMemory(parseMeminfo("MemTotal: 4000000 kB\nMemAvailable: 3000000 kB\nSwapTotal: 4000000 kB\nSwapFree: 2000000 kB")), Warning, "swapped out"},
		{"memory unknown", evaluateMemory(nil), Skipped, ""},
		{"volumes", evaluateVolumes(150, 2), OK, "150"},
		{"many volumes", evaluateVolumes(151, 2), Warning, "151"},
		{"kernel", evaluateKernel("6.1.0-41-amd64"), OK, "6.1.0"},
		{"old kernel", evaluateKernel("4.18.0-553.el8"), Warning, "older than 5.4"},
		{"strange kernel", evaluateKernel("GNU"), Skipped, "GNU"},
		{"files", evaluateFiles(1 << 20), OK, ""},
		{"few files", evaluateFiles(20000), Warning, "20000"},
		{"too few files", evaluateFiles(1024), Problem, "1024"},

		{"capabilities", evaluateCapabilities(1<<capNetAdmin|1<<capNetRaw|1<<capNetBindService, 1024, []requiredPort{{port: 111}}, true, nil), OK, ""},
		{"capabilities not needed", evaluateCapabilities(0, 1024, []requiredPort{{port: 2049}}, false, nil), OK, ""},
		{"no net admin", evaluateCapabilities(1<<capNetRaw, 1024, nil, true, nil), Problem, "CAP_NET_ADMIN"},
		{"no net raw", evaluateCapabilities(1<<capNetAdmin, 1024, nil, true, nil), Problem, "CAP_NET_RAW"},
		{"no low port", evaluateCapabilities(0, 1024, []requiredPort{{port: 111, purpose: "the port mapper"}}, false, nil), Problem, "port 111"},
		{"no tun", evaluateCapabilities(1<<capNetAdmin|1<<capNetRaw, 1024, nil, true, os.ErrNotExist), Warning, "/dev/net/tun"},

		{"peer", evaluatePeer(peer, ms, nil), OK, "1ms"},
		{"peer far", evaluatePeer(peer, 30*ms, nil), Warning, "30ms"},
		{"peer too far", evaluatePeer(peer, 200*ms, nil), Problem, "200ms"},
		{"peer refuses", evaluatePeer(peer, 0, &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}), Problem, "refuses"},
		{"peer silent", evaluatePeer(peer, 0, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}), Problem, "is not responding"},
		{"peer unroutable", evaluatePeer(peer, 0, syscall.EHOSTUNREACH), Problem, "no route"},
		{"peer unknown", evaluatePeer(peer, 0, &net.DNSError{Err: "no such host", Name: "n2"}), Problem, "no such host"},
		{"peer otherwise", evaluatePeer(peer, 0, errors.New("odd")), Problem, "odd"},

		{"peer accepts NFS", one(evaluateNFS(peer, "n2:2049", nil)), OK, "n2:2049"},
		{"peer refuses NFS", one(evaluateNFS(peer, "n2:2049", syscall.ECONNREFUSED)), Warning, "n2:2049"},

		{"path", evaluatePath(peer, path{"eth0", 1500, 1500, true, true}), OK, "1500"},
		{"path narrow", evaluatePath(peer, path{"eth0", 9000, 1500, true, true}), Warning, "eth0 allows 9000"},
		{"path with a hole", evaluatePath(peer, path{"eth0", 9000, 9000, true, false}), Problem, "do not reach n2"},
		{"path unknown", evaluatePath(peer, path{"eth0", 1500, 1500, false, false}), Skipped, "does not report"},
		{"path of loopback", evaluatePath(peer, path{"lo", 65536, 65535, true, true}), OK, "65535"},
		{"devices differ", evaluateDevices([]path{{device: "eth1", deviceMTU: 9000}, {device: "eth0", deviceMTU: 1500}, {device: "lo", deviceMTU: 65536}}), Warning, "eth0 1500, eth1 9000"},

		{"name", one(evaluateName("n2", false, []netip.Addr{netip.MustParseAddr("192.0.2.1")}, ms, nil)), OK, "n2 is 192.0.2.1"},
		{"name slow", one(evaluateName("n2", false, []netip.Addr{netip.MustParseAddr("192.0.2.1")}, time.Second, nil)), Warning, "took 1s"},
		{"name of another is here", one(evaluateName("n2", false, []netip.Addr{netip.MustParseAddr("127.0.1.1")}, ms, nil)), Problem, "127.0.1.1"},
		{"own name", one(evaluateName("n1", true, []netip.Addr{netip.MustParseAddr("127.0.1.1")}, ms, nil)), OK, "127.0.1.1"},
		{"own name unknown", one(evaluateName("n1", true, nil, ms, errors.New("no such host"))), Warning, "no such host"},
		{"name unknown", one(evaluateName("n2", false, nil, ms, errors.New("no such host"))), Problem, "no such host"},

		{"address occupied", one(evaluateAddressProbe(Address{Prefix: netip.MustParsePrefix("192.0.2.1/24")}, "02:00:00:00:00:01", nil)), Problem, "02:00:00:00:00:01"},
		{"address free", one(evaluateAddressProbe(Address{Prefix: netip.MustParsePrefix("192.0.2.1/24")}, "", nil)), OK, "No other machine"},
		{"address unknown", one(evaluateAddressProbe(Address{Prefix: netip.MustParsePrefix("192.0.2.1/24")}, "", errors.New("odd"))), Skipped, "odd"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			var r Result
			summarize(&r, tt.in)
			if r.Status != tt.want || !strings.Contains(r.Found, tt.says) {
				t.Errorf("it is %s: %q; want %s with %q", r.Status, r.Found, tt.want, tt.says)
			}
			if (r.Advice == "") != (r.Status == OK || r.Status == Skipped) {
				t.Errorf("advice of what is %s: %q", r.Status, r.Advice)
			}
		})
	}
}

func TestJudgeAddress(t *testing.T) {
	networks := []network{
		{name: "lo", up: true, prefixes: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/8")}},
		{name: "eth0", up: true, prefixes: []netip.Prefix{netip.MustParsePrefix("192.0.2.10/24")}},
		{name: "eth1", prefixes: []netip.Prefix{netip.MustParsePrefix("2001:db8::10/64")}},
	}
	for _, tt := range []struct {
		prefix, device string
		want           Status
		says           string
	}{
		{"192.0.2.50/24", "", OK, "eth0"},
		{"192.0.2.50/24", "eth0", OK, "eth0"},
		{"198.51.100.1/24", "eth0", OK, "eth0"},
		{"198.51.100.1/24", "", Problem, "No device"},
		{"192.0.2.10/24", "", Problem, "No device"}, // the address is the device's only address
		{"192.0.2.50/24", "eth7", Problem, "does not have"},
		{"2001:db8::50/64", "", Problem, "down"},
	} {
		got := evaluateAddress(Address{Prefix: netip.MustParsePrefix(tt.prefix), Device: tt.device}, networks)
		if got.status != tt.want || !strings.Contains(got.found, tt.says) {
			t.Errorf("%s on %q: %+v, want %s with %q", tt.prefix, tt.device, got, tt.want, tt.says)
		}
	}
}

type proberFunc func(addr netip.Addr, device string) (string, error)

func (f proberFunc) Probe(_ context.Context, addr netip.Addr, device string) (string, error) {
	return f(addr, device)
}

// TestProbe checks that an address is probed unless the cluster already holds it.
func TestProbe(t *testing.T) {
	asked := 0
	cfg := &Config{
		Addresses: []Address{{Prefix: netip.MustParsePrefix("127.0.0.99/8"), Device: "lo"}},
		Prober:    proberFunc(func(netip.Addr, string) (string, error) { asked++; return "02:00:00:00:00:01", nil }),
	}
	if got := checkAddresses(t.Context(), nil, cfg); got[0].status != Problem || asked != 1 {
		t.Errorf("asked %d times: %+v", asked, got)
	}
	cfg.Addresses[0].Held = true
	if got := checkAddresses(t.Context(), nil, cfg); got[0].status != OK || asked != 1 {
		t.Errorf("asked %d times: %+v", asked, got)
	}
	cfg.Addresses[0].Rival = "02:00:00:00:00:66" // the holding node has detected a rival
	if got := checkAddresses(t.Context(), nil, cfg); got[0].status != Problem || !strings.Contains(got[0].found, "02:00:00:00:00:66") {
		t.Errorf("another machine has the address: %+v", got)
	}
}
