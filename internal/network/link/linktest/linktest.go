// Package linktest gives tests private networks that can drop packets.
package linktest

import (
	"fmt"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"testing"
)

var loopbacks atomic.Uint32

// Loopback returns a loopback address with port 0, to listen on. Other calls and other processes
// get other addresses, so a port on this address stays free after its listener is closed.
func Loopback() string {
	const (
		usable     = 254 * 256 * 254 // the second and fourth octets avoid 0 and 255
		perProcess = 1021            // distance between the first addresses of consecutive process IDs
	)
	call := uint64(loopbacks.Add(1))
	index := (uint64(os.Getpid())*perProcess + call) % usable

	second := 1 + index/254/256
	third := index / 254 % 256
	fourth := 1 + index%254
	return fmt.Sprintf("127.%d.%d.%d:0", second, third, fourth)
}

// InNetwork reruns the test in a child process with its own network namespace, whose loopback
// device has the Ethernet MTU. It returns true in the child and false in the parent.
func InNetwork(t *testing.T) bool {
	t.Helper()

	const inside = "HOLDFAST_TEST_NETWORK"
	if os.Getenv(inside) != "" {
		setup := [][]string{
			{"ip", "link", "set", "lo", "mtu", "1500", "up"},
			{"nft", "add table inet lab; add chain inet lab in { type filter hook input priority 0; }"},
			{"nft", "add chain inet lab out { type filter hook output priority 0; }"},
		}
		for _, args := range setup {
			if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
				t.Fatalf("%v: %v: %s", args, err, out)
			}
		}
		return true
	}

	for _, tool := range []string{"ip", "nft"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Fatalf("needs %s: install the packages iproute2 and nftables", tool)
		}
	}
	if os.Geteuid() != 0 {
		t.Fatal("needs root, for a network namespace")
	}

	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=5m")
	cmd.Env = append(os.Environ(), inside+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}

	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%v:\n%s", err, out)
	} else {
		t.Logf("%s", out)
	}
	return false
}

// Lose drops the packets that match any of the given nft expressions, replacing the rules of
// earlier calls.
func Lose(t *testing.T, matches ...string) {
	t.Helper()
	drop(t, "in", matches)
}

// Block is like Lose, but the sender's own firewall drops the packets, which its kernel notices.
func Block(t *testing.T, matches ...string) {
	t.Helper()
	drop(t, "out", matches)
}

func drop(t *testing.T, chain string, matches []string) {
	t.Helper()

	command := "flush chain inet lab " + chain
	for _, match := range matches {
		command += "; add rule inet lab " + chain + " " + match + " drop"
	}

	if out, err := exec.Command("nft", command).CombinedOutput(); err != nil {
		t.Fatalf("nft: %v: %s", err, out)
	}
}
